// Manual corrections. The edit objects are those of omni/tracking/edits/edit.py.

import { send } from "./api.js";
import { showError } from "./dom.js";
import { isInRegion } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { enqueue, fetchChangedRun, findListed, showEditCount } from "./queries.js";
import { select } from "./selection.js";
import { state } from "./state.js";
import { coversCurrentTime } from "./timeline.js";
import { hasPosition } from "./track.js";

let numChanges = 0;

/** Send a list of edits, "undo" or "redo", and reload what depends on edits. Return true if done. */
export function applyChange(change) {
  if (state.mode === "tracks" && state.source === "uncorrected") {
    return showError("The source “uncorrected” shows no corrections: choose another one to edit");
  }
  const number = ++numChanges;
  return enqueue("Saving…", async () => {
    const { info } = state;
    await send("edit", change);
    if (info !== state.info) return false;
    layerEditor.reload();
    await fetchChangedRun().catch(({ message }) => {
      throw new Error(`Saved, but the tracks shown are out of date. ${message}`);
    });
    if (info !== state.info) return false;
    if (number === numChanges) showEditCount(); // a later change is still being saved otherwise
    return true;
  });
}

/** Edit the selected tracks. The fields may be a function of the track. */
export function editSelected(kind, fields = {}) {
  if (!state.selected.length) return showError("Select a track first");
  const getFields = typeof fields === "function" ? fields : () => fields;
  const edits = state.selected.map((track) => ({ kind, query: track.query, ...getFields(track) }));
  if ("first" in edits[0] && !coversCurrentTime(state)) return showError("This run lacks this frame");
  return applyChange(edits);
}

export function labelSelected(kind, text) {
  if (!state.selected.length || state.selected.some((track) => track[kind] !== text)) {
    editSelected(kind, { text });
  }
}

export function setVisibleFromHere(visible) {
  const { frame: first, info } = state;
  if (visible) return editSelected("show", { first, last: info.frames - 1 });
  return editSelected("hide", (track) => ({ first, last: findNextSighting(track, first) - 1 }));
}

/** Return the next frame in which the user has placed a point, or else the number of frames. */
function findNextSighting(track, frame) {
  const pins = state.info.edits.filter(({ kind, query }) => kind === "pin" && track.hasQuery(query));
  const sightings = [Math.round(track.query[0]), ...pins.map(({ first }) => first)];
  return Math.min(state.info.frames, ...sightings.filter((sighting) => sighting > frame));
}

export function pinSelected(point) {
  if (state.selected.length !== 1) return showError("Select exactly one track to pin");
  if (!isInRegion(point, state.info)) return showError("A pin must be inside the processed frame");
  return editSelected("pin", { first: state.frame, x: point.x, y: point.y });
}

/** End the selected track at the current frame, and start a new one at its position. */
export async function splitSelected() {
  if (state.selected.length !== 1) return showError("Select exactly one track to split");
  const sample = state.selected[0].at(state.frame);
  if (!isInRegion(sample, state.info) || !hasPosition(sample, state.info)) {
    return showError("The point is not in this frame: split its track where it is in view");
  }
  const { frame, x, y } = sample;
  const { selectionCount } = state;
  const isSaved = await editSelected("split", { first: frame, x, y });
  const started = isSaved && findListed([frame, y, x]);
  if (started && selectionCount === state.selectionCount) select([started]);
}
