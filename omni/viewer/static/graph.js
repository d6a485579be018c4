// The sidebar's plot of position and visibility over time.

import { greenToRed } from "./display.js";
import { byId, resizeCanvas, traceCircle, tracePolyline } from "./dom.js";
import { clamp, distance } from "./geometry.js";
import { openPanes, state } from "./state.js";
import { coversCurrentTime, frameAtStep, mapPoint } from "./timeline.js";
import { hasPosition } from "./track.js";

const MAX_PLOTTED_TRACKS = 20;
const AXIS_COLORS = { x: "#39f", y: "#e5a" };
const LAYOUT = { curveBottom: 0.84, curveHeight: 0.8, barHeight: 0.06 }; // fractions of the height

const curves = document.createElement("canvas"); // kept, because playback moves only the playhead
let hoveredStep = null;

const getStepWidth = () => curves.width / Math.max(1, state.timeline.length - 1);

export function drawGraph() {
  resizeCanvas(byId("graph"));
  const canvas = Object.assign(curves, { width: byId("graph").width, height: byId("graph").height });
  const context = canvas.getContext("2d");
  const stepWidth = getStepWidth();
  const steps = new Map(state.timeline.map((time, step) => [time, step]));
  const toX = (pane, frame) => steps.get(pane.times[frame]) * stepWidth;
  for (const [axis, color] of Object.entries(AXIS_COLORS)) {
    const { min, span } = valueRange(axis);
    for (const pane of openPanes()) {
      const toCanvas = (sample) => {
        const fraction = (mapPoint(sample, pane, state)[axis] - min) / span;
        const y = canvas.height * (LAYOUT.curveBottom - LAYOUT.curveHeight * fraction);
        return { x: toX(pane, sample.frame), y };
      };
      for (const track of plottedTracks(pane)) {
        drawCurve(context, pane, track, toCanvas, color);
        if (pane === state) drawPins(context, track, toCanvas);
      }
    }
  }
  const barHeight = LAYOUT.barHeight * canvas.height;
  for (const [row, pane] of openPanes().reverse().entries()) {
    for (const { frame, visibility } of pane.selected[0]?.samples() ?? []) {
      const left = toX(pane, frame) - stepWidth / 2;
      const width = toX(pane, frame + 1) - toX(pane, frame) || stepWidth;
      context.fillStyle = greenToRed(1 - visibility);
      context.fillRect(left, canvas.height - (row + 1) * barHeight + 1, width + 1, barHeight - 1);
    }
  }
  drawPlayhead();
}

/** Update what depends on the current frame: the playhead, and the numbers below the plot. */
export function drawPlayhead() {
  const { width, height } = curves;
  const context = byId("graph").getContext("2d");
  context.clearRect(0, 0, width, height);
  if (width && height) context.drawImage(curves, 0, 0);
  context.fillStyle = "#8888";
  context.fillRect(state.step * getStepWidth() - 1, 0, 2, height);
  showValues();
  showDifference();
}

const plottedTracks = (pane) => pane.selected.slice(0, MAX_PLOTTED_TRACKS);

function valueRange(axis) {
  let min = Infinity;
  let max = -Infinity;
  for (const pane of openPanes()) {
    for (const sample of plottedTracks(pane).flatMap((track) => track.samples())) {
      if (!hasPosition(sample, pane.info)) continue;
      const value = mapPoint(sample, pane, state)[axis];
      min = Math.min(min, value);
      max = Math.max(max, value);
    }
  }
  return { min, span: max - min || 1 };
}

function drawCurve(context, pane, track, toCanvas, color) {
  context.strokeStyle = color;
  context.setLineDash(pane === state ? [] : [3 * devicePixelRatio]);
  context.lineDashOffset = 0;
  for (const sample of track.samples().slice(1)) {
    if (!hasPosition(sample, pane.info)) continue;
    const segment = [track.at(sample.frame - 1), sample].map(toCanvas);
    context.lineWidth = (sample.visible ? 1.8 : 0.5) * devicePixelRatio;
    tracePolyline(context, segment);
    context.stroke();
    context.lineDashOffset += distance(...segment);
  }
  context.setLineDash([]);
}

/** Show how far apart the two panes put the selected point, in pixels of the main pane. */
function showDifference() {
  const { comparison: other, selected } = state;
  let text = "Dashed: right side.";
  const isSameTime = other?.info && coversCurrentTime(other) && coversCurrentTime(state)
    && other.times[other.frame] === state.times[state.frame];
  if (isSameTime && selected.length === 1 && other.selected.length === 1) {
    const point = mapPoint(other.selected[0].at(other.frame), other, state);
    text += ` Distance: ${distance(selected[0].at(state.frame), point).toFixed(1)} px.`;
  }
  byId("difference").textContent = text;
  byId("difference").hidden = !other;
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

/** Return the step of the timeline under a mouse event on the graph. */
export function stepAtEvent(event) {
  const fraction = clamp(event.offsetX / event.target.clientWidth, 0, 1);
  return Math.round(fraction * (state.timeline.length - 1));
}

/** Show the numbers of another step than the current one, or of the current one again for null. */
export function hoverStep(step) {
  hoveredStep = step;
  showValues();
}

function showValues() {
  const [track] = state.selected;
  byId("values").textContent = track ? describe(track.at(frameAtStep(state, hoveredStep ?? state.step))) : "";
}

function describe({ frame, x, y, visibility, sigma }) {
  return `Frame ${state.info.numbers[frame]}: x ${x.toFixed(1)}, y ${y.toFixed(1)}, `
    + `visibility ${Math.round(100 * visibility)}%, sigma ${sigma.toFixed(2)}`;
}
