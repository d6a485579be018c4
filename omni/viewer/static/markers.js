// Drawing of track markers, trails and error ellipses.

import { filterTracks, trackColor } from "./display.js";
import { byId, traceCircle, tracePolyline } from "./dom.js";
import { affineMatrix, clamp, distance, errorEllipse, isInFrame } from "./geometry.js";
import { state } from "./state.js";
import { toVideoLength } from "./viewport.js";

const MARKER_RADIUS_PX = 2.4;
const SELECTION_RADIUS_PX = 6;
const UNSELECTED_OPACITY = 0.35;
const MAX_SPACING_TRACKS = 200; // bounds the quadratic search in minSpacing

export function drawMarkers(context) {
  drawTracks(context, state.storedTracks, new Set(), Infinity);
  // Markers shrink so that they do not cover closely spaced points.
  drawTracks(context, state.userTracks, new Set(state.selected), minSpacing(state.userTracks) / 3);
  context.globalAlpha = 1;
}

function drawTracks(context, tracks, selected, maxRadius) {
  const showOccluded = byId("show-occluded").checked;
  const showEllipses = byId("show-ellipses").checked;
  const transforms = trailTransforms();
  const radius = (pixels) => clamp(maxRadius, toVideoLength(1), toVideoLength(pixels));
  for (const track of filterTracks(tracks)) {
    const sample = track.at(state.frame);
    const isSelected = selected.has(track);
    const isProminent = isSelected || sample.visible;
    if (!isProminent && !(showOccluded && isInFrame(sample, state.info))) continue;

    const isDimmed = !isSelected && state.selected.length > 0;
    context.globalAlpha = isDimmed ? UNSELECTED_OPACITY : 1;
    context.strokeStyle = context.fillStyle = trackColor(track);
    context.lineWidth = toVideoLength(isSelected ? 2.5 : 1.3);
    if (!isDimmed) drawTrail(context, track, transforms);
    traceCircle(context, sample, radius(MARKER_RADIUS_PX));
    if (sample.visible) context.fill();
    else context.stroke();
    // The large ellipses of all occluded points would cover the video.
    if (showEllipses && isProminent) drawEllipse(context, sample);
    if (isSelected) drawSelection(context, sample, track.name, radius(SELECTION_RADIUS_PX));
  }
}

/** Return one entry per trail frame, newest first: the camera motion since then, or null. */
function trailTransforms() {
  const length = Math.min(byId("trail-length").valueAsNumber, state.frame) + 1;
  if (!byId("stabilize-trails").checked) return Array(length).fill(null);
  const toFirstFrame = (frame) => affineMatrix(state.info.camera[frame]);
  const fromFirstFrame = toFirstFrame(state.frame).inverse();
  return Array.from({ length }, (_, age) => fromFirstFrame.multiply(toFirstFrame(state.frame - age)));
}

function drawTrail(context, track, transforms) {
  const points = [];
  for (const [age, transform] of transforms.entries()) {
    const sample = track.at(state.frame - age);
    if (!sample.visible) break;
    points.push(transform ? transform.transformPoint(sample) : sample);
  }
  tracePolyline(context, points);
  context.stroke();
}

function drawEllipse(context, sample) {
  const { major, minor, angle } = errorEllipse(sample);
  context.lineWidth = toVideoLength(1);
  context.beginPath();
  context.ellipse(sample.x, sample.y, major, minor, angle, 0, 2 * Math.PI);
  context.stroke();
}

function drawSelection(context, point, name, radius) {
  traceCircle(context, point, radius);
  for (const [color, width] of [["black", 3.5], ["white", 1.8]]) {
    context.strokeStyle = color;
    context.lineWidth = toVideoLength(width);
    context.stroke();
  }
  if (!name) return;
  context.font = `${toVideoLength(12)}px system-ui, sans-serif`;
  context.fillStyle = "white";
  context.fillText(name, point.x + toVideoLength(9), point.y - toVideoLength(7));
}

/** Return the smallest nonzero distance between two tracks in the current frame. */
function minSpacing(tracks) {
  const points = tracks.slice(0, MAX_SPACING_TRACKS).map((track) => track.at(state.frame));
  let spacing = Infinity;
  for (const a of points) {
    for (const b of points) spacing = Math.min(spacing, distance(a, b) || Infinity);
  }
  return spacing;
}
