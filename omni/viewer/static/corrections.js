// Manual corrections. The edit objects are those of omni/tracking/edits/corrections.py.

import { post } from "./api.js";
import { reloadComparedTracks } from "./comparison.js";
import { setStatus } from "./dom.js";
import { isInFrame } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { seekFrame, setPlaybackRate } from "./playback.js";
import { listTracks, reloadTracks, trackQueries } from "./queries.js";
import { select } from "./selection.js";
import { state } from "./state.js";
import { coversCurrentTime } from "./timeline.js";
import { formatQuery } from "./track.js";

const REVIEW_SEGMENT_FRAMES = 8;

/** Send a list of edits, "undo" or "redo", and reload everything that depends on edits. */
export async function applyChange(change) {
  const reply = await post("edit", change);
  if (!reply) return;
  if (state.comparison?.info?.name === state.info.name) reloadComparedTracks();
  await reloadTracks();
  layerEditor.reload();
  setStatus(`Corrections: ${reply.edits.length}`);
}

export async function editSelected(kind, fields = {}) {
  if (!state.selected.length) return setStatus("Select a track first");
  if ("first" in fields && !coversCurrentTime(state)) return setStatus("This run lacks this frame");
  await applyChange(state.selected.map(({ query }) => ({ kind, query, ...fields })));
}

export function setVisibleFromHere(visible) {
  return editSelected(visible ? "show" : "hide", { first: state.frame, last: state.info.frames - 1 });
}

export async function pinSelected(point) {
  if (state.selected.length !== 1) return setStatus("Select exactly one track to pin");
  if (!isInFrame(point, state.info)) return setStatus("A pin must be inside the frame");
  await editSelected("pin", { first: state.frame, x: point.x, y: point.y });
}

/** End the selected track at the current frame, and start a new one at its position. */
export async function splitSelected() {
  if (state.selected.length !== 1) return setStatus("Select exactly one track to split");
  if (!coversCurrentTime(state)) return setStatus("This run lacks this frame");
  const { frame, x, y } = state.selected[0].at(state.frame);
  await editSelected("split", { first: frame, x, y });
  await trackQueries([[frame, y, x]], { append: true });
  select(state.selected.slice(-1));
}

/** Jump to the unreviewed track and frame with the highest review priority. */
export function reviewNext() {
  let best = { priority: 0 };
  for (const track of [...state.userTracks, ...state.storedTracks]) {
    for (const { frame, priority } of track.samples()) {
      if (priority <= best.priority) continue;
      const segment = `${formatQuery(track.query)} ${Math.floor(frame / REVIEW_SEGMENT_FRAMES)}`;
      if (!state.reviewed.has(segment)) best = { priority, track, frame, segment };
    }
  }
  if (!best.track) return setStatus("Nothing left to review");
  state.reviewed.add(best.segment);
  if (!state.userTracks.includes(best.track)) listTracks([best.track], { append: true });
  select([best.track]);
  setPlaybackRate(0);
  seekFrame(best.frame);
}
