// The toolbar's display options: which tracks are shown, and in what color.

import { byId } from "./dom.js";
import { clamp, distance, isInFrame } from "./geometry.js";
import { state } from "./state.js";
import { hasPosition } from "./track.js";

const GOLDEN_ANGLE_DEGREES = 137;

/** Map 0 to green and 1 to red. */
export const greenToRed = (value) => `hsl(${120 * (1 - clamp(value, 0, 1))} 90% 50%)`;

const hueColor = (degrees) => `hsl(${degrees % 360} 85% 60%)`;

const hashText = (text) => [...text].reduce((hash, char) => (31 * hash + char.charCodeAt()) % 360, 7);

const COLOR_SCHEMES = {
  position: ({ query: [, y, x] }, _, info) => hueColor(240 * y / info.height + 60 * x / info.width),
  group: (track) => hueColor(hashText(track.group)),
  label: (track) => hueColor(track.label * GOLDEN_ANGLE_DEGREES),
  sigma: (_, sample, info) => greenToRed(sample.sigma / (0.01 * info.height)),
  visibility: (_, sample) => greenToRed(1 - sample.visibility),
  priority: (_, sample) => greenToRed(5 * sample.priority),
  speed: (track, sample, info) => {
    const previous = track.at(Math.max(0, sample.frame - 1));
    return greenToRed(distance(sample, previous) / (0.02 * info.width));
  },
};

export function trackColor(track, { frame, info } = state) {
  return track.color || COLOR_SCHEMES[byId("color-by").value](track, track.at(frame), info);
}

const colorParser = new OffscreenCanvas(1, 1).getContext("2d");

/** Convert an opaque CSS color to "#rrggbb". */
export function toHexColor(color) {
  colorParser.fillStyle = color;
  return colorParser.fillStyle;
}

/** Return a function that checks whether a track has a marker at one of its samples. */
export function createMarkerTest({ info, selected }) {
  const slider = byId("max-sigma");
  const maxSigma = slider.value === slider.max ? Infinity : slider.valueAsNumber;
  const minVisibleFraction = byId("min-visible").valueAsNumber / 100;
  const label = byId("object-filter").value;
  const showsOccluded = byId("show-occluded").checked;
  const passesFilters = (track, sample) => sample.sigma <= maxSigma
    && track.visibleFraction >= minVisibleFraction
    && (label === "all" || track.label === Number(label))
    && (sample.visible || showsOccluded && isInFrame(sample, info));
  // Keys act on the selected tracks, so no filter hides them.
  const exempt = new Set(selected);
  return (track, sample) => hasPosition(sample, info) && (exempt.has(track) || passesFilters(track, sample));
}

/** Return the tracks that have a marker in a pane's current frame. */
export function filterTracks(tracks, pane = state) {
  const hasMarker = createMarkerTest(pane);
  return state.showMarkers ? tracks.filter((track) => hasMarker(track, track.at(pane.frame))) : [];
}
