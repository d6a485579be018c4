// Manual corrections. The edit objects are those of omni/tracking/edits/edit.py.

import { post } from "./api.js";
import { setStatus, showError } from "./dom.js";
import { isInRegion } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { showNote } from "./messages.js";
import { fetchChangedRun } from "./queries.js";
import { countActions, enqueueAction } from "./queue.js";
import { findSelected } from "./selection.js";
import { state } from "./state.js";
import { coversCurrentTime } from "./timeline.js";
import { findListed, formatQuery, hasPosition, isSameQuery, roundPoint } from "./track.js";

const VISIBILITY_KINDS = ["pin", "hide", "show"];
const KIND_LABELS = { hide: "occlusion", show: "visibility", reject: "rejection" };

export const showEditCount = () => setStatus(`Corrections: ${state.info.edits.length}`);

/** Queue a task that calls save. */
function change(task) {
  if (state.mode === "tracks" && state.source === "uncorrected") {
    showError("The source “uncorrected” shows no corrections: choose another one to edit");
    return;
  }
  enqueueAction("Saving…", async (seen) => {
    showNote("");
    await task(seen);
    // A later change is still being saved otherwise.
    if (countActions() === 1 && seen.info === state.info) showEditCount();
  });
}

/** Send a list of edits, "undo" or "redo", call onSaved, and reload what depends on edits. */
async function save(payload, seen, onSaved) {
  const reply = await post("edit", payload, {}, seen);
  if (seen.info !== state.info) return;
  onSaved?.(reply);
  layerEditor.reload();
  await fetchChangedRun().catch((error) => {
    if (error.isOutdated) return; // the run is being opened again
    throw new Error(`Saved, but the tracks shown are out of date. ${error.message}`, { cause: error });
  });
}

/** Do "undo" or "redo", and say what it has changed, which may be in another frame or mode. */
export function moveInHistory(direction) {
  change((seen) => save(direction, seen, ({ changed }) => {
    const verb = direction === "undo" ? "Undid" : "Redid";
    showNote(changed.length ? `${verb} ${describeChange(changed)}` : `Nothing to ${direction}`);
  }));
}

function describeChange(edits) {
  const [{ kind, query, first }] = edits;
  if (edits.some((edit) => edit.kind !== kind)) return `${edits.length} corrections`;
  const frame = `frame ${state.info.numbers[first]}`;
  if (kind === "paint" || kind === "mask") return `the ${kind} in ${frame}`;
  const label = KIND_LABELS[kind] ?? kind;
  if (edits.some((edit) => !isSameQuery(edit.query, query))) return `the ${label} of several tracks`;
  const place = { pin: ` in ${frame}`, split: ` in ${frame}`, hide: ` from ${frame}`, show: ` from ${frame}` };
  const track = findListed(query)?.name || formatQuery(query);
  return edits.length > 1 ? `${edits.length} corrections of ${track}` : `the ${label} of ${track}${place[kind] ?? ""}`;
}

/** Queue a task, which gets the tracks that are selected now, as the earlier changes leave them. */
function changeSelected(task) {
  change(async (seen) => {
    if (state.revision === null) await fetchChangedRun(); // an earlier request has failed
    const tracks = findSelected(seen.selection);
    if (!tracks.length) throw new Error("Select a track first");
    await task(tracks, seen);
  });
}

/** Do changeSelected for a change that starts in the current frame. */
function changeFromHere(task) {
  if (coversCurrentTime(state)) changeSelected(task);
  else showError("This run lacks this frame");
}

/** Save one edit for each track, except those that would change nothing. */
async function editEach(tracks, seen, createEdit) {
  const edits = tracks.map((track) => ({ query: track.query, ...createEdit(track) }))
    .filter((edit, i) => !isRepeated(edit, tracks[i]));
  if (edits.length) await save(edits, seen);
}

function isRepeated(edit, track) {
  if ("text" in edit) return track[edit.kind] === edit.text;
  const last = state.info.edits.findLast(({ kind, query }) => VISIBILITY_KINDS.includes(kind) && track.hasQuery(query));
  if (last?.kind !== edit.kind) return false;
  if (edit.kind === "pin") return ["first", "x", "y"].every((key) => last[key] === edit[key]);
  // To show a point ends at the next cut, so only the same first frame is sure to add nothing.
  return (edit.kind === "hide" ? last.first <= edit.first : last.first === edit.first) && edit.last <= last.last;
}

export function rejectSelected() {
  changeSelected((tracks, seen) => editEach(tracks, seen, () => ({ kind: "reject" })));
}

export function labelSelected(kind, text) {
  changeSelected((tracks, seen) => editEach(tracks, seen, () => ({ kind, text })));
}

export function setVisibleFromHere(visible) {
  changeFromHere((tracks, seen) => editEach(tracks, seen, (track) => {
    const { frame: first, info } = seen;
    const end = visible ? info.frames : findNextSighting(track, first);
    return { kind: visible ? "show" : "hide", first, last: end - 1 };
  }));
}

/** Return the next frame in which the user has placed a point, or else the number of frames. */
function findNextSighting(track, frame) {
  const pins = state.info.edits.filter(({ kind, query }) => kind === "pin" && track.hasQuery(query));
  const sightings = [Math.round(track.query[0]), ...pins.map(({ first }) => first)];
  return Math.min(state.info.frames, ...sightings.filter((sighting) => sighting > frame));
}

export function pinSelected(point) {
  changeFromHere((tracks, seen) => {
    if (tracks.length > 1) throw new Error("Select exactly one track to pin");
    if (!isInRegion(point, seen.info)) throw new Error("A pin must be inside the processed frame");
    return editEach(tracks, seen, () => ({ kind: "pin", first: seen.frame, ...roundPoint(point) }));
  });
}

/** Cut the selected track at the current frame, and select the new half, which starts there. */
export function splitSelected() {
  changeFromHere((tracks, seen) => {
    if (tracks.length > 1) throw new Error("Select exactly one track to split");
    const { frame, info, selection } = seen;
    const sample = tracks[0].at(frame);
    if (!isInRegion(sample, info) || !hasPosition(sample, info)) {
      throw new Error("The point is not in this frame: split its track where it is in view");
    }
    const { x, y } = roundPoint(sample);
    return save([{ kind: "split", query: tracks[0].query, first: frame, x, y }], seen, () => {
      selection.queries = [[frame, y, x]]; // also for the actions that are waiting
    });
  });
}
