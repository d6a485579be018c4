// Takes over what another tab or a command has changed in the open runs, or a failed request has missed.
//
// If a run has other frames, the server refuses these requests, and runs.js opens it again.

import { getJson, send } from "./api.js";
import { reloadComparedTracks } from "./comparison.js";
import { showEditCount } from "./corrections.js";
import { releaseError, reportErrors } from "./dom.js";
import { layerEditor } from "./layer_editor.js";
import { showOptions } from "./panes.js";
import { fetchChangedRun } from "./queries.js";
import { enqueue, enqueueAction } from "./queue.js";
import { state } from "./state.js";

export async function followChanges() {
  if (!state.info) return;
  await enqueue("", state.mode === "tracks" ? followRun : followLayers);
  await reportErrors(followComparison);
}

/** Reload the main pane's tracks if they are out of date. Call this from a task of the queue. */
export async function followRun({ info }) {
  const shown = state.revision;
  state.revision = null;
  const { revision } = await getJson("changes");
  const hasOtherSources = await updateInfo(state, revision !== shown);
  if (info !== state.info) return;
  state.revision = shown;
  if (revision === shown && !hasOtherSources) return;
  await fetchChangedRun();
  if (shown !== null || info !== state.info) return;
  releaseError();
  showEditCount();
}

/** Segment the objects that tracking has done without, and offer them in the filter. */
export function findObjects() {
  return enqueueAction("Finding objects…", async () => {
    await send("objects", null, {}, state);
    await updateInfo(state, true);
    await fetchChangedRun();
  }, "Objects not found");
}

async function followLayers({ info }) {
  const { edits } = await getJson("changes");
  if (info !== state.info || JSON.stringify(edits) === JSON.stringify(info.edits)) return;
  info.edits = edits;
  layerEditor.reload();
}

async function followComparison() {
  const pane = state.comparison;
  if (!pane?.info) return;
  const { revision } = await getJson("changes", {}, pane);
  const hasChanged = revision !== pane.revision;
  const hasOtherSources = await updateInfo(pane, hasChanged);
  if (pane === state.comparison && (hasChanged || hasOtherSources)) reloadComparedTracks();
}

/** Load a pane's info again if its run has changed or may gain a fit. Return whether its sources differ. */
async function updateInfo(pane, hasChanged) {
  const { info } = pane;
  if (!info || !hasChanged && info.sources.includes("field")) return false;
  const { sources, imported, labels, lacksObjects, draft } = await getJson("info", {}, pane);
  if (info !== pane.info || pane !== state && pane !== state.comparison) return false;
  const hasOtherSources = String(sources) !== String(info.sources);
  Object.assign(info, { sources, imported, labels, lacksObjects, draft });
  showOptions(pane);
  return hasOtherSources;
}
