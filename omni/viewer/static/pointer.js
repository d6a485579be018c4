// Mouse, pen and touch gestures on the video.
//
// state.drag.kind is "pan", "stroke", "pin", "select" or "object". The last three gain an `end`
// point once the pointer has moved; without one, the gesture is a click. Its points are in the main
// pane's coordinates, whichever pane it started in. Every gesture but a pan stays in one frame.

import { findComparedTrack } from "./comparison.js";
import { pinSelected } from "./corrections.js";
import { filterTracks } from "./display.js";
import { byId, hasCommandKey } from "./dom.js";
import { boxBetween, clampToFrame, distance, isInFrame } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { MARKER_RADIUS_PX } from "./markers.js";
import { paneAtEvent } from "./panes.js";
import { pause, showPosition } from "./playback.js";
import { listStoredTracks, trackPoints } from "./queries.js";
import { select } from "./selection.js";
import { requestRedraw, state } from "./state.js";
import { mapPoint } from "./timeline.js";
import { pan, toVideoLength, toVideoPoint, zoom } from "./viewport.js";

const PICK_RADIUS_PX = 9;
const MARKER_REACH_PX = MARKER_RADIUS_PX + 1; // with the outline of a hollow marker
const MIN_DRAG_PX = 4;
const GRID_POINTS = 64;
const MIN_GRID_SPACING_PX = 2;
const ZOOM_PER_WHEEL_PX = 0.002;

export function bindPointer() {
  for (const id of ["view", "compare-view"]) bindCanvas(byId(id));
}

function bindCanvas(canvas) {
  canvas.addEventListener("pointerdown", onPointerDown);
  canvas.addEventListener("pointermove", onPointerMove);
  canvas.addEventListener("pointerup", onPointerUp);
  canvas.addEventListener("pointercancel", cancelDrag);
  canvas.addEventListener("wheel", (event) => {
    if (state.info) zoom(Math.exp(-event.deltaY * ZOOM_PER_WHEEL_PX), toVideoPoint(event));
  });
  canvas.addEventListener("drop", (event) => {
    const [file] = event.dataTransfer.files;
    if (file && state.info) layerEditor.dropImage(file, toVideoPoint(event));
  });
  for (const type of ["contextmenu", "wheel", "dragover", "drop"]) {
    canvas.addEventListener(type, (event) => event.preventDefault(), { passive: false });
  }
}

function onPointerDown(event) {
  if (!state.info) return;
  if (!event.isPrimary) { // a second finger or a resting hand must not move a pin or a stroke
    cancelDrag();
    return;
  }
  const start = toVideoPoint(event);
  event.target.setPointerCapture(event.pointerId);
  if (event.shiftKey || event.button !== 0) {
    state.drag = { kind: "pan", start };
    return;
  }
  pause();
  const pane = paneAtEvent(event);
  const append = hasCommandKey(event);
  if (state.mode === "mask" && byId("tool").value === "object") {
    state.drag = { kind: "object", start, remove: append || event.altKey };
  } else if (state.mode !== "tracks") {
    state.drag = { kind: "stroke" };
    layerEditor.beginStroke(start);
  } else if (!append && pane === state && grabTrack(start)) { // corrections apply to the main pane's run
    state.drag = { kind: "pin", start };
  } else {
    state.drag = { kind: "select", start, append, pane };
  }
}

/** Select the track that a drag from a point would pin, and return whether there is one. */
function grabTrack(point) {
  // The markers of a box leave no room between them in which to start another one.
  if (state.selection.isBox && state.selected.length > 1) return false;
  const near = pickTrack(state, state.userTracks, point, PICK_RADIUS_PX);
  if (!near) return listStoredAt(state, point, false);
  if (!state.selected.includes(near) && !pickTrack(state, [near], point, MARKER_REACH_PX)) return false;
  select([near]);
  return true;
}

export function cancelDrag() {
  state.drag = null;
  layerEditor.cancelStroke();
  requestRedraw();
}

function onPointerMove(event) {
  if (!state.info || !event.isPrimary) return;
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
  const { kind, start, end, append, remove, pane } = state.drag ?? {};
  state.drag = null;
  requestRedraw();
  if (kind === "stroke") {
    layerEditor.endStroke();
  } else if (kind === "object" && end) {
    layerEditor.selectObject(clampToFrame(start, state.info), clampToFrame(end, state.info), remove);
  } else if (kind === "object" && isInFrame(start, state.info)) {
    layerEditor.selectObject(start, null, remove);
  } else if (kind === "pin" && end) {
    pinSelected(end);
  } else if (kind === "select") {
    if (!end) selectOrTrack(start, append, pane);
    else if (append) selectInBox(boxBetween(start, end));
    else trackGrid(boxBetween(clampToFrame(start, state.info), clampToFrame(end, state.info)), pane);
  }
}

/** Return the listed track that a pane displays at a point, if there is one. */
function pickUserTrack(pane, point) {
  const picked = pickTrack(pane, pane.userTracks, point, PICK_RADIUS_PX);
  if (!picked || pane === state) return picked;
  return state.userTracks.find((track) => findComparedTrack(track) === picked);
}

/** Return the displayed track nearest to a point, or null if none is within reach. */
function pickTrack(pane, tracks, mainPoint, radiusPx) {
  const point = mapPoint(mainPoint, state, pane);
  const reach = toVideoLength(radiusPx, pane);
  let nearest = { track: null, rank: Infinity };
  for (const track of filterTracks(tracks, pane)) {
    const sample = track.at(pane.frame);
    if (distance(sample, point) >= reach) continue;
    // A visible marker wins, because the two halves of a split track lie on top of each other.
    const rank = distance(sample, point) + (sample.visible ? 0 : reach);
    if (rank < nearest.rank) nearest = { track, rank };
  }
  return nearest.track;
}

function selectOrTrack(point, append, pane) {
  const track = pickUserTrack(pane, point);
  if (track) select([track], { append });
  else if (isInFrame(point, state.info) && !listStoredAt(pane, point, append)) trackPoints([point], { pane, append });
}

/** List the stored track whose marker is at a point, and return whether there is one. */
function listStoredAt(pane, point, append) {
  // The stored tracks are so dense that any wider reach would snap every click to their grid.
  const track = pane === state && pickTrack(state, state.storedTracks, point, MARKER_REACH_PX);
  if (track) listStoredTracks([track], { append });
  return Boolean(track);
}

function selectInBox({ left, right, top, bottom }) {
  const inBox = (tracks) => filterTracks(tracks).filter((track) => {
    const { x, y } = track.at(state.frame);
    return left < x && x < right && top < y && y < bottom;
  });
  select(inBox(state.userTracks));
  listStoredTracks(inBox(state.storedTracks), { append: true, isBox: true });
}

function trackGrid({ left, right, top, bottom }, pane) {
  const area = (right - left) * (bottom - top);
  const spacing = Math.max(MIN_GRID_SPACING_PX, Math.sqrt(area / GRID_POINTS));
  const points = [];
  for (let y = top + spacing / 2; y < bottom; y += spacing) {
    for (let x = left + spacing / 2; x < right; x += spacing) points.push({ x, y });
  }
  if (points.length) trackPoints(points, { pane, isBox: true });
}
