// Mouse, pen and touch gestures on the video.
//
// state.drag.kind is "pan", "stroke", "pin", "select" or "object". The last three gain an `end`
// point once the pointer has moved; without one, the gesture is a click.

import { pinSelected } from "./corrections.js";
import { filterTracks } from "./display.js";
import { byId, hasCommandKey } from "./dom.js";
import { boxBetween, clampToFrame, distance, isInFrame } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { showPosition } from "./playback.js";
import { listTracks, queryAt, trackQueries } from "./queries.js";
import { select } from "./selection.js";
import { requestRedraw, state } from "./state.js";
import { pan, toVideoLength, toVideoPoint, zoom } from "./viewport.js";

const PICK_RADIUS_PX = 9;
const MIN_DRAG_PX = 4;
const GRID_POINTS = 64;
const MIN_GRID_SPACING_PX = 2;
const ZOOM_PER_WHEEL_PX = 0.002;

export function bindPointer() {
  const canvas = byId("view");
  canvas.addEventListener("pointerdown", onPointerDown);
  canvas.addEventListener("pointermove", onPointerMove);
  canvas.addEventListener("pointerup", onPointerUp);
  canvas.addEventListener("wheel", (event) => {
    zoom(Math.exp(-event.deltaY * ZOOM_PER_WHEEL_PX), toVideoPoint(event));
  });
  canvas.addEventListener("drop", (event) => {
    const [file] = event.dataTransfer.files;
    if (file) layerEditor.dropImage(file, toVideoPoint(event));
  });
  for (const type of ["contextmenu", "wheel", "dragover", "drop"]) {
    canvas.addEventListener(type, (event) => event.preventDefault(), { passive: false });
  }
}

function onPointerDown(event) {
  if (!state.info) return;
  const start = toVideoPoint(event);
  event.target.setPointerCapture(event.pointerId);
  if (event.shiftKey || event.button !== 0) {
    state.drag = { kind: "pan", start };
  } else if (state.mode === "mask" && byId("tool").value === "object") {
    state.drag = { kind: "object", start, remove: hasCommandKey(event) || event.altKey };
  } else if (state.mode !== "tracks") {
    state.drag = { kind: "stroke" };
    layerEditor.beginStroke(start);
  } else {
    const append = hasCommandKey(event);
    const track = pickTrack(state.userTracks, start);
    state.drag = { kind: track ? "pin" : "select", start, append };
    if (track) select(append ? [...state.selected, track] : [track]);
  }
}

function onPointerMove(event) {
  if (!state.info) return;
  const { drag } = state;
  const point = toVideoPoint(event);
  state.pointer = point;
  showPosition();
  if (!drag) return;
  if (drag.kind === "stroke") layerEditor.extendStroke(point);
  else if (drag.kind === "pan") pan(point.x - drag.start.x, point.y - drag.start.y);
  else if (distance(point, drag.start) > toVideoLength(MIN_DRAG_PX)) drag.end = point;
  requestRedraw();
}

function onPointerUp() {
  const { kind, start, end, append, remove } = state.drag ?? {};
  state.drag = null;
  requestRedraw();
  if (kind === "stroke") {
    layerEditor.endStroke();
  } else if (kind === "object" && end) {
    const box = boxBetween(clampToFrame(start, state.info), clampToFrame(end, state.info));
    layerEditor.selectObject([box.top, box.left, box.bottom, box.right], remove);
  } else if (kind === "object" && isInFrame(start, state.info)) {
    layerEditor.selectObject([start.y, start.x], remove);
  } else if (kind === "pin" && end) {
    pinSelected(end);
  } else if (kind === "select") {
    if (!end) selectOrTrack(start, append);
    else if (append) selectInBox(boxBetween(start, end));
    else trackGrid(boxBetween(clampToFrame(start, state.info), clampToFrame(end, state.info)));
  }
}

/** Return the displayed track nearest to a point, or null if none is within reach. */
function pickTrack(tracks, point) {
  if (!state.showMarkers) return null;
  let nearest = null;
  let minDistance = toVideoLength(PICK_RADIUS_PX);
  for (const track of filterTracks(tracks)) {
    const sample = track.at(state.frame);
    if (distance(sample, point) < minDistance && (sample.visible || byId("show-occluded").checked)) {
      nearest = track;
      minDistance = distance(sample, point);
    }
  }
  return nearest;
}

function selectOrTrack(point, append) {
  if (!isInFrame(point, state.info)) return;
  const track = pickTrack(state.storedTracks, point);
  if (track) listTracks([track], { append });
  else trackQueries([queryAt(point)], { append });
}

function selectInBox({ left, right, top, bottom }) {
  const inBox = (tracks) => filterTracks(tracks).filter((track) => {
    const { x, y } = track.at(state.frame);
    return left < x && x < right && top < y && y < bottom;
  });
  const isUnlisted = ({ query }) => !state.userTracks.some((track) => track.hasQuery(query));
  select(inBox(state.userTracks));
  listTracks(inBox(state.storedTracks).filter(isUnlisted), { append: true });
}

function trackGrid({ left, right, top, bottom }) {
  const area = (right - left) * (bottom - top);
  const spacing = Math.max(MIN_GRID_SPACING_PX, Math.sqrt(area / GRID_POINTS));
  const queries = [];
  for (let y = top + spacing / 2; y < bottom; y += spacing) {
    for (let x = left + spacing / 2; x < right; x += spacing) queries.push(queryAt({ x, y }));
  }
  if (queries.length) trackQueries(queries);
}
