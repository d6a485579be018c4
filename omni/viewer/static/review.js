// "Review next", which leads to the positions that a pin would help most.

import { createMarkerTest } from "./display.js";
import { setStatus } from "./dom.js";
import { seekFrame, setPlaybackRate } from "./playback.js";
import { listStoredTracks } from "./queries.js";
import { select } from "./selection.js";
import { state } from "./state.js";
import { findListed, formatQuery } from "./track.js";

const REVIEW_RADIUS_FRAMES = 8;
const SAME_PROBLEM_FRACTION = 0.5; // of the reviewed frame's priority

/** Jump to the unreviewed track and frame with the highest review priority that the filters show. */
export function reviewNext() {
  const hasMarker = createMarkerTest({ info: state.info, selected: [] });
  let best = { priority: 0 };
  for (const track of [...state.userTracks, ...state.storedTracks]) {
    if (track.maxPriority <= best.priority) continue;
    const reviewed = state.reviewed.get(formatQuery(track.query)) ?? [];
    for (const sample of track.samples()) {
      const { frame, priority } = sample;
      const isReviewed = reviewed.some(([first, last]) => first <= frame && frame <= last);
      if (priority > best.priority && !isReviewed && hasMarker(track, sample)) best = { priority, track, frame };
    }
  }
  const { track, frame } = best;
  if (!track) {
    setStatus("Nothing left to review");
    return;
  }
  const key = formatQuery(track.query);
  state.reviewed.set(key, [...state.reviewed.get(key) ?? [], findProblem(track, frame)]);
  if (!findListed(track.query)) listStoredTracks([track], { append: true });
  select([track]);
  state.showMarkers = true;
  setPlaybackRate(0);
  seekFrame(frame);
}

/** Return the first and the last frame of the doubtful stretch around a frame, with a margin. */
function findProblem(track, frame) {
  const samples = track.samples();
  const threshold = SAME_PROBLEM_FRACTION * samples[frame].priority;
  return [-1, 1].map((direction) => {
    let end = frame;
    while (samples[end + direction]?.priority >= threshold) end += direction;
    return end + direction * REVIEW_RADIUS_FRAMES;
  });
}
