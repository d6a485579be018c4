// The timeline that the panes share, and the mapping of frames and points between their runs.

import { clamp } from "./geometry.js";
import { openPanes, state } from "./state.js";

/** Align the panes by source frame number or, if their ranges do not overlap, by first frame. */
export function buildTimeline() {
  const panes = openPanes();
  const start = Math.max(...panes.map(({ info }) => info.numbers[0]));
  const overlap = panes.every(({ info }) => info.numbers.at(-1) >= start);
  for (const pane of panes) {
    const { numbers } = pane.info;
    const offset = overlap ? 0 : state.info.numbers[0] - numbers[0];
    pane.times = numbers.map((number) => number + offset);
  }
  state.timeline = [...new Set(panes.flatMap(({ times }) => times))].sort((a, b) => a - b);
}

export function setStep(step) {
  state.step = clamp(step, 0, state.timeline.length - 1);
  for (const pane of openPanes()) pane.frame = frameAtStep(pane, state.step);
}

/** Return the frame that a pane shows at a step. A run that skips frames holds the previous one. */
export function frameAtStep({ times }, step) {
  return Math.max(0, times.findLastIndex((time) => time <= state.timeline[step]));
}

export function coversCurrentTime({ times }) {
  const time = state.timeline[state.step];
  return times[0] <= time && time <= times.at(-1);
}

/** Map a frame index, which may be fractional, to another pane. Return null outside its run. */
export const mapFrame = (frame, from, to) => frameAtTime(to.times, timeAtFrame(from.times, frame));

export function timeAtFrame(times, frame) {
  const whole = Math.floor(frame);
  return times[whole] + (frame - whole) * spacingAfter(times, whole);
}

/** Invert timeAtFrame. Return null outside the times. */
export function frameAtTime(times, time) {
  const before = times.findLastIndex((other) => other <= time);
  if (before < 0 || time > times.at(-1)) return null;
  return before + (time - times[before]) / spacingAfter(times, before);
}

const spacingAfter = (times, frame) => times[frame + 1] - times[frame] || 1;

/** Map a point to the same relative position in another pane's video, which may differ in size. */
export function mapPoint({ x, y }, from, to) {
  return { x: x * (to.info.width / from.info.width), y: y * (to.info.height / from.info.height) };
}
