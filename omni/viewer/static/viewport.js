// Zoom and pan of the video canvas.

import { byId, resizeCanvas } from "./dom.js";
import { requestRedraw, state } from "./state.js";

/** Canvas position = video position * scale + (x, y). */
export const viewport = { scale: 1, x: 0, y: 0 };

/** Convert a length in CSS pixels to video pixels. */
export const toVideoLength = (length) => length * devicePixelRatio / viewport.scale;

/** Return the position of a mouse event in video pixels. */
export function toVideoPoint(event) {
  const { left, top } = byId("view").getBoundingClientRect();
  return {
    x: ((event.clientX - left) * devicePixelRatio - viewport.x) / viewport.scale,
    y: ((event.clientY - top) * devicePixelRatio - viewport.y) / viewport.scale,
  };
}

export function fitToWindow() {
  if (!state.info) return;
  const canvas = byId("view");
  const { width, height } = state.info;
  resizeCanvas(canvas);
  viewport.scale = Math.min(canvas.width / width, canvas.height / height);
  viewport.x = (canvas.width - viewport.scale * width) / 2;
  viewport.y = (canvas.height - viewport.scale * height) / 2;
  requestRedraw();
}

/** Shift the video by a distance in video pixels. */
export function pan(dx, dy) {
  viewport.x += dx * viewport.scale;
  viewport.y += dy * viewport.scale;
  requestRedraw();
}

export function zoom(factor, center = { x: state.info.width / 2, y: state.info.height / 2 }) {
  pan((1 - factor) * center.x, (1 - factor) * center.y);
  viewport.scale *= factor;
}
