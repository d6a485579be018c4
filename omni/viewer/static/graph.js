// The sidebar's plot of position and visibility over time.

import { greenToRed } from "./display.js";
import { byId, resizeCanvas, traceCircle, tracePolyline } from "./dom.js";
import { clamp } from "./geometry.js";
import { state } from "./state.js";
import { hasPosition } from "./track.js";

const MAX_PLOTTED_TRACKS = 20;
const AXIS_COLORS = { x: "#39f", y: "#e5a" };
const LAYOUT = { curveBottom: 0.84, curveHeight: 0.8, barTop: 0.92 }; // fractions of the height

export function drawGraph() {
  const canvas = byId("graph");
  resizeCanvas(canvas);
  const context = canvas.getContext("2d");
  const frameWidth = canvas.width / Math.max(1, state.info.frames - 1);
  const tracks = state.selected.slice(0, MAX_PLOTTED_TRACKS);
  for (const [axis, color] of Object.entries(AXIS_COLORS)) {
    const { min, span } = valueRange(tracks, axis);
    const toCanvas = (sample) => ({
      x: sample.frame * frameWidth,
      y: canvas.height * (LAYOUT.curveBottom - LAYOUT.curveHeight * (sample[axis] - min) / span),
    });
    for (const track of tracks) {
      drawCurve(context, track, toCanvas, color);
      drawPins(context, track, toCanvas);
    }
  }
  const barTop = LAYOUT.barTop * canvas.height;
  for (const { frame, visibility } of tracks[0]?.samples() ?? []) {
    context.fillStyle = greenToRed(1 - visibility);
    context.fillRect((frame - 0.5) * frameWidth, barTop, frameWidth + 1, canvas.height - barTop);
  }
  context.fillStyle = "#8888";
  context.fillRect(state.frame * frameWidth - 1, 0, 2, canvas.height);
}

function valueRange(tracks, axis) {
  let min = Infinity;
  let max = -Infinity;
  for (const sample of tracks.flatMap((track) => track.samples())) {
    if (!hasPosition(sample, state.info)) continue;
    min = Math.min(min, sample[axis]);
    max = Math.max(max, sample[axis]);
  }
  return { min, span: max - min || 1 };
}

function drawCurve(context, track, toCanvas, color) {
  context.strokeStyle = color;
  for (const sample of track.samples().slice(1)) {
    if (!hasPosition(sample, state.info)) continue;
    context.lineWidth = (sample.visible ? 1.8 : 0.5) * devicePixelRatio;
    tracePolyline(context, [track.at(sample.frame - 1), sample].map(toCanvas));
    context.stroke();
  }
}

function drawPins(context, track, toCanvas) {
  context.fillStyle = "white";
  context.strokeStyle = "black";
  context.lineWidth = devicePixelRatio;
  for (const edit of state.info.edits) {
    if (edit.kind !== "pin" || !track.hasQuery(edit.query)) continue;
    traceCircle(context, toCanvas(track.at(edit.first)), 3.5 * devicePixelRatio);
    context.fill();
    context.stroke();
  }
}

/** Return the frame under a mouse event on the graph. */
export function frameAtEvent(event) {
  return Math.round(clamp(event.offsetX / event.target.clientWidth, 0, 1) * (state.info.frames - 1));
}

export function showValues({ frame, x, y, visibility, sigma }) {
  byId("values").textContent =
    `Frame ${state.info.numbers[frame]}: x ${x.toFixed(1)}, y ${y.toFixed(1)}, `
    + `visibility ${Math.round(100 * visibility)}%, sigma ${sigma.toFixed(2)}`;
}
