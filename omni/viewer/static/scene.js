// Drawing of the panes: the video with its tracks, a caption, and any notice.

import { traceCircle, tracePolyline } from "./dom.js";
import { boxBetween } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { drawMarkers } from "./markers.js";
import { paneElement, SOURCE_LABELS } from "./panes.js";
import { state } from "./state.js";
import { coversCurrentTime, mapPoint } from "./timeline.js";
import { paneTransform } from "./viewport.js";

const DECODE_AHEAD_FRAMES = 7;
const PIN_RADIUS_PX = 7;
const CURSOR_RADIUS_PX = 9;

export function drawScene() {
  for (const pane of [state, state.comparison].filter(Boolean)) {
    showCaption(pane);
    const notice = pane.notice ?? findFrameNotice(pane);
    showNotice(pane, notice);
    const isShown = notice || drawPane(pane);
    if (isShown && pane === state) state.drawnStep = state.step;
  }
}

function findFrameNotice(pane) {
  if (!coversCurrentTime(pane)) {
    const { numbers } = pane.info;
    return { kind: "empty", text: `This run has only frames ${numbers[0]} to ${numbers.at(-1)}.` };
  }
  return pane.images.isDownloaded(pane.frame) ? null : { kind: "loading", text: "Loading frames…" };
}

function showNotice(pane, notice) {
  const element = paneElement(pane, ".notice");
  element.hidden = !notice;
  if (!notice) return;
  element.dataset.kind = notice.kind;
  const paragraph = element.querySelector("p");
  if (paragraph.textContent !== notice.text) paragraph.textContent = notice.text;
}

function showCaption(pane) {
  const { info, source, frame } = pane;
  const remark = pane === state ? layerEditor.progress : pane.remark;
  // TensorBoard names a run after its log folder, which can leave just "tensorboard" or ".".
  const name = pane.run.replace(/(^|[\\/])(tensorboard|\.)$/, "") || info?.name;
  paneElement(pane, ".title").textContent = info ? `${name} · ${SOURCE_LABELS[source]}` : "";
  paneElement(pane, ".draft").hidden = !info?.draft;
  const position = info && coversCurrentTime(pane) && `Frame ${info.numbers[frame]}`;
  const detail = paneElement(pane, ".detail");
  detail.title = detail.textContent = [remark, position].filter(Boolean).join(" · ");
}

/** Return false if the pane keeps its previous frame, because this one is not decoded yet. */
function drawPane(pane) {
  const { images, frame, info } = pane;
  const bitmap = images.bitmap(frame);
  if (state.playbackRate) {
    for (let i = 1; i <= DECODE_AHEAD_FRAMES; i++) images.bitmap((frame + i) % info.frames);
  }
  if (!bitmap) return false;
  const canvas = paneElement(pane, "canvas");
  const context = canvas.getContext("2d");
  const { scale, x, y } = paneTransform(pane);
  context.resetTransform();
  context.clearRect(0, 0, canvas.width, canvas.height);
  context.setTransform(scale, 0, 0, scale, x, y);
  context.drawImage(bitmap, 0, 0, info.width, info.height);
  const pixel = devicePixelRatio / scale;
  if (state.mode !== "tracks") layerEditor.draw(context, pixel);
  else drawMarkers(context, pane);

  const toPane = (point) => mapPoint(point, state, pane);
  const { drag, cursor } = state;
  context.lineWidth = pixel;
  context.strokeStyle = "white";
  if (drag?.end) drawDrag(context, drag.kind, toPane(drag.start), toPane(drag.end), pixel);
  if (cursor) drawCursor(context, toPane(cursor), CURSOR_RADIUS_PX * pixel);
  return true;
}

function drawDrag(context, kind, start, end, pixel) {
  if (kind === "pin") {
    traceCircle(context, end, PIN_RADIUS_PX * pixel);
    context.stroke();
  } else {
    const { x, y, width, height } = boxBetween(start, end);
    context.strokeRect(x, y, width, height);
  }
}

function drawCursor(context, { x, y }, radius) {
  tracePolyline(context, [{ x: x - radius, y }, { x: x + radius, y }]);
  context.stroke();
  tracePolyline(context, [{ x, y: y - radius }, { x, y: y + radius }]);
  context.stroke();
}
