// Seeking and playback.

import { byId } from "./dom.js";
import { showExplanation } from "./explanation.js";
import { isInFrame } from "./geometry.js";
import { drawGraph, drawPlayhead } from "./graph.js";
import { layerEditor } from "./layer_editor.js";
import { requestRedraw, state } from "./state.js";
import { coversCurrentTime, setStep } from "./timeline.js";
import { formatQuery, roundPoint } from "./track.js";
import { updateUrl } from "./url.js";

const MAX_LAG_MS = 100; // playback does not try to catch up on longer stalls

let nextFrameDueMs = 0;

/** Show a frame of the main pane's run. */
export const seekFrame = (frame) => seek(state.timeline.indexOf(state.times[frame]));

/** Show the frame of a link, or else the nearest one before it. */
export function seekLink({ step, time }) {
  seek(Number.isNaN(time) ? step : state.timeline.findLastIndex((other) => other <= time));
}

/** Move all panes to a step of the timeline. */
export function seek(step) {
  setStep(step);
  byId("time").max = state.timeline.length - 1;
  byId("time").value = state.step;
  showPosition();
  requestRedraw();
  layerEditor.showCurrentFrame();
  showExplanation();
  if (state.playbackRate) {
    drawPlayhead();
  } else {
    drawGraph();
    updateUrl();
  }
}

/** Show the source frame number, and the mouse position in the format of --points. */
export function showPosition() {
  const { frame, pointer, info } = state;
  const pane = coversCurrentTime(state) ? state : state.comparison;
  let text = `Frame ${pane.info.numbers[pane.frame]}`;
  if (pane === state && pointer && isInFrame(pointer, info)) {
    const { x, y } = roundPoint(pointer);
    text += `, t,y,x ${formatQuery([frame, y, x])}`;
  }
  byId("number").textContent = text;
}

export function setPlaybackRate(rate) {
  state.playbackRate = rate;
  nextFrameDueMs = performance.now();
  byId("play").textContent = rate ? "❚❚" : "▶";
  if (!rate) seek(state.step);
}

/** Stop any playback at the frame that is on screen. */
export function pause() {
  if (!state.playbackRate) return;
  setStep(state.drawnStep);
  setPlaybackRate(0);
}

/** Play forward (1) or in reverse (-1), doubling the speed if already playing that way. */
export function shuttle(direction) {
  setPlaybackRate(Math.sign(state.playbackRate) === direction ? 2 * state.playbackRate : direction);
}

/** Step to the next frame if it is due, looping at either end. */
export function advancePlayback(nowMs) {
  const { playbackRate, step, timeline, info } = state;
  if (!playbackRate || nowMs < nextFrameDueMs) return;
  const intervalMs = 1000 / (info.fps * Math.abs(playbackRate));
  nextFrameDueMs = Math.max(nextFrameDueMs + intervalMs, nowMs - MAX_LAG_MS);
  seek((step + Math.sign(playbackRate) + timeline.length) % timeline.length);
}
