// Zoom and pan, which the panes share. Points are in the main pane's video pixels.

import { byId, resizeCanvas } from "./dom.js";
import { paneAtEvent, paneElement } from "./panes.js";
import { requestRedraw, state } from "./state.js";
import { mapPoint } from "./timeline.js";

/** Magnification relative to a fitted video, and the canvas center in fractions of the video. */
const FITTED = { zoom: 1, x: 0.5, y: 0.5 };
const view = { ...FITTED };

/** Return a pane's transform: canvas position = video position * scale + (x, y). */
export function paneTransform(pane) {
  const canvas = paneElement(pane, "canvas");
  const { width, height } = pane.info;
  const scale = view.zoom * Math.min(canvas.width / width, canvas.height / height);
  return {
    scale,
    x: canvas.width / 2 - scale * view.x * width,
    y: canvas.height / 2 - scale * view.y * height,
  };
}

/** Convert a length in CSS pixels to a pane's video pixels. */
export const toVideoLength = (length, pane = state) => length * devicePixelRatio / paneTransform(pane).scale;

/** Return the position of a mouse event on either pane. */
export function toVideoPoint(event) {
  const pane = paneAtEvent(event);
  const { left, top } = event.target.getBoundingClientRect();
  const { scale, x, y } = paneTransform(pane);
  const point = {
    x: ((event.clientX - left) * devicePixelRatio - x) / scale,
    y: ((event.clientY - top) * devicePixelRatio - y) / scale,
  };
  return mapPoint(point, pane, state);
}

export function resizePanes() {
  for (const id of ["view", "compare-view"]) resizeCanvas(byId(id));
  requestRedraw();
}

export function fitToWindow() {
  Object.assign(view, FITTED);
  resizePanes();
}

/** Shift the video by a distance in video pixels. */
export function pan(dx, dy) {
  view.x -= dx / state.info.width;
  view.y -= dy / state.info.height;
  requestRedraw();
}

/** Magnify the video around a point, by default the one at the center of the canvas. */
export function zoom(factor, center) {
  if (center) {
    view.x += (1 - 1 / factor) * (center.x / state.info.width - view.x);
    view.y += (1 - 1 / factor) * (center.y / state.info.height - view.y);
  }
  view.zoom *= factor;
  requestRedraw();
}
