// Drawing of the video canvas.

import { byId, traceCircle, tracePolyline } from "./dom.js";
import { boxBetween } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { drawMarkers } from "./markers.js";
import { state } from "./state.js";
import { toVideoLength, viewport } from "./viewport.js";

const DECODE_AHEAD_FRAMES = 7;
const PIN_RADIUS_PX = 7;
const CURSOR_RADIUS_PX = 9;

export function drawScene() {
  const canvas = byId("view");
  const context = canvas.getContext("2d");
  context.resetTransform();
  context.clearRect(0, 0, canvas.width, canvas.height);
  context.setTransform(viewport.scale, 0, 0, viewport.scale, viewport.x, viewport.y);
  drawFrame(context);
  if (state.mode !== "tracks") layerEditor.draw(context);
  else if (state.showMarkers) drawMarkers(context);

  context.lineWidth = toVideoLength(1);
  context.strokeStyle = "white";
  if (state.drag?.end) drawDrag(context, state.drag);
  if (state.cursor) drawCursor(context, state.cursor);
}

function drawFrame(context) {
  const { images, frame, info } = state;
  const bitmap = images.bitmap(frame);
  if (bitmap) context.drawImage(bitmap, 0, 0, info.width, info.height);
  if (!state.playbackRate) return;
  for (let i = 1; i <= DECODE_AHEAD_FRAMES; i++) images.bitmap((frame + i) % info.frames);
}

function drawDrag(context, { kind, start, end }) {
  if (kind === "pin") {
    traceCircle(context, end, toVideoLength(PIN_RADIUS_PX));
    context.stroke();
  } else {
    const { x, y, width, height } = boxBetween(start, end);
    context.strokeRect(x, y, width, height);
  }
}

function drawCursor(context, { x, y }) {
  const radius = toVideoLength(CURSOR_RADIUS_PX);
  tracePolyline(context, [{ x: x - radius, y }, { x: x + radius, y }]);
  context.stroke();
  tracePolyline(context, [{ x, y: y - radius }, { x, y: y + radius }]);
  context.stroke();
}
