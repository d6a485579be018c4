// Drawing of track markers, trails and error ellipses.

import { filterTracks, trackColor } from "./display.js";
import { byId, traceCircle, tracePolyline } from "./dom.js";
import { affineMatrix, clamp, distance, errorEllipse } from "./geometry.js";
import { toVideoLength } from "./viewport.js";

export const MARKER_RADIUS_PX = 2.4;
const SELECTION_RADIUS_PX = 6;
const UNSELECTED_OPACITY = 0.35;
const MAX_SPACING_TRACKS = 200; // bounds the quadratic search in typicalSpacing

export function drawMarkers(context, pane) {
  drawTracks(context, pane, pane.storedTracks, new Set(), Infinity);
  // Markers shrink so that they do not cover closely spaced points.
  drawTracks(context, pane, pane.userTracks, new Set(pane.selected), typicalSpacing(pane) / 3);
  context.globalAlpha = 1;
}

function drawTracks(context, pane, tracks, selected, maxRadius) {
  const pixel = toVideoLength(1, pane);
  const showEllipses = byId("show-ellipses").checked;
  const transforms = trailTransforms(pane);
  const radius = (pixels) => clamp(maxRadius, pixel, pixels * pixel);
  for (const track of filterTracks(tracks, pane)) {
    const sample = track.at(pane.frame);
    const isSelected = selected.has(track);
    const isProminent = isSelected || sample.visible;
    const isDimmed = !isSelected && pane.selected.length > 0;
    context.globalAlpha = isDimmed ? UNSELECTED_OPACITY : 1;
    context.strokeStyle = context.fillStyle = trackColor(track, pane);
    context.lineWidth = (isSelected ? 2.5 : 1.3) * pixel;
    if (!isDimmed) drawTrail(context, track, pane.frame, transforms);
    traceCircle(context, sample, radius(MARKER_RADIUS_PX));
    if (sample.visible) context.fill();
    else context.stroke();
    // The large ellipses of all occluded points would cover the video.
    if (showEllipses && isProminent) drawEllipse(context, sample, pixel);
    if (isSelected) drawSelection(context, sample, track.name, radius(SELECTION_RADIUS_PX), pixel);
  }
}

/** Return one entry per trail frame, newest first: the camera motion since then, or null. */
function trailTransforms(pane) {
  const length = Math.min(byId("trail-length").valueAsNumber, pane.frame) + 1;
  if (!byId("stabilize-trails").checked) return Array(length).fill(null);
  const toFirstFrame = (frame) => affineMatrix(pane.info.camera[frame]);
  const fromFirstFrame = toFirstFrame(pane.frame).inverse();
  return Array.from({ length }, (_, age) => fromFirstFrame.multiply(toFirstFrame(pane.frame - age)));
}

function drawTrail(context, track, frame, transforms) {
  const points = [];
  for (const [age, transform] of transforms.entries()) {
    const sample = track.at(frame - age);
    if (!sample.visible) break;
    points.push(transform ? transform.transformPoint(sample) : sample);
  }
  tracePolyline(context, points);
  context.stroke();
}

function drawEllipse(context, sample, pixel) {
  const { major, minor, angle } = errorEllipse(sample);
  context.lineWidth = pixel;
  context.beginPath();
  context.ellipse(sample.x, sample.y, major, minor, angle, 0, 2 * Math.PI);
  context.stroke();
}

function drawSelection(context, point, name, radius, pixel) {
  traceCircle(context, point, radius);
  for (const [color, width] of [["black", 3.5], ["white", 1.8]]) {
    context.strokeStyle = color;
    context.lineWidth = width * pixel;
    context.stroke();
  }
  if (!name) return;
  context.font = `${12 * pixel}px system-ui, sans-serif`;
  context.fillStyle = "white";
  context.strokeStyle = "black";
  context.strokeText(name, point.x + 9 * pixel, point.y - 7 * pixel);
  context.fillText(name, point.x + 9 * pixel, point.y - 7 * pixel);
}

/** Return the median distance from a listed track to the nearest other, among the visible ones. */
function typicalSpacing(pane) {
  const points = pane.userTracks.map((track) => track.at(pane.frame))
    .filter(({ visible }) => visible).slice(-MAX_SPACING_TRACKS);
  const spacings = points.map((a) => Math.min(...points.map((b) => distance(a, b) || Infinity)));
  return spacings.sort((a, b) => a - b)[Math.floor(spacings.length / 2)] ?? Infinity;
}
