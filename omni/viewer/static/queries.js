// The track list. It holds the run's own tracks, which only the server decides on, and the points
// that the user has clicked. A clicked point becomes one of the run's with its first edit.

import { getJson } from "./api.js";
import { reloadComparedTracks, updateComparedTracks } from "./comparison.js";
import { byId, releaseError, reportErrors, setStatus, showError, withStatus } from "./dom.js";
import { keepSelection, select } from "./selection.js";
import { requestRedraw, state } from "./state.js";
import { coversCurrentTime, mapFrame } from "./timeline.js";
import { fetchRunTracks, fetchStoredTracks, fetchTracks, formatQuery, isSameQuery } from "./track.js";
import { updateUrl } from "./url.js";

let lastTask = Promise.resolve();

/** Run a task after all earlier ones, so that no old response can replace a newer one. */
export function enqueue(status, task) {
  const { info } = state;
  const previous = lastTask;
  const run = async () => {
    await previous;
    return info === state.info ? task() : undefined;
  };
  lastTask = status ? withStatus(status, run) : reportErrors(run);
  return lastTask;
}

const isStillOpen = ({ info, source }) => info === state.info && source === state.source;

export const findListed = (query) => state.userTracks.find((track) => track.hasQuery(query));

/** Rebuild the list from the run's tracks and the clicked ones. */
function updateList() {
  const clicked = state.queries.filter((query) => !state.runTracks.some((track) => track.hasQuery(query)))
    .map((query) => state.clickedTracks.get(formatQuery(query)));
  state.userTracks = [...state.runTracks, ...clicked.filter(Boolean)];
  updateUrl();
  keepSelection();
  updateComparedTracks();
}

/** Fetch the edits and all tracks again. Call this from a task of enqueue. */
export async function fetchEverything() {
  const pane = { ...state };
  state.revision = null; // if a request fails, followRun tries again
  const { edits, revision } = await getJson("changes", {}, pane);
  const runTracks = await fetchRunTracks(pane);
  const queries = state.queries.filter((query) => !runTracks.some((track) => track.hasQuery(query)));
  const tracks = await fetchTracks(queries, pane);
  if (!isStillOpen(pane)) return;
  state.info.edits = edits;
  state.runTracks = runTracks;
  for (const query of queries) state.clickedTracks.delete(formatQuery(query)); // it may be rejected
  for (const track of tracks) state.clickedTracks.set(formatQuery(track.query), track);
  updateList();
  await fetchStored();
  if (isStillOpen(pane)) state.revision = revision;
}

/** Do fetchEverything after the run has changed, also for a second pane that shows it. */
export function fetchChangedRun() {
  if (state.comparison?.run === state.run) reloadComparedTracks();
  return fetchEverything();
}

async function fetchStored() {
  const pane = { ...state };
  const kind = byId("stored").value;
  const tracks = await fetchStoredTracks(kind, pane);
  if (!isStillOpen(pane) || kind !== byId("stored").value) return;
  state.storedTracks = tracks;
  requestRedraw();
}

export const loadStoredTracks = () => enqueue("Loading tracks…", fetchStored);

export const reloadTracks = () => enqueue("Loading tracks…", fetchEverything);

export const showEditCount = () => setStatus(`Corrections: ${state.info.edits.length}`);

/** Take over what another tab or a command has changed, or what a failed request has missed. */
export function followRun() {
  return enqueue("", async () => {
    const { info, revision: shown } = state;
    state.revision = null;
    const { revision } = await getJson("changes");
    if (info !== state.info) return;
    state.revision = shown;
    if (revision === shown) return;
    await fetchChangedRun();
    if (shown !== null || info !== state.info) return;
    releaseError();
    showEditCount();
  });
}

/** Track points, in the main pane's coordinates, from the frame that a pane displays. */
export function trackPoints(points, { pane = state, append = false } = {}) {
  const time = coversCurrentTime(pane) ? mapFrame(pane.frame, pane, state) : null;
  if (time === null) return showError("Points must start in a frame of the run on the left");
  if (!append) select([]); // until the new tracks arrive, keys must not edit the old ones
  const { selectionCount } = state;
  return enqueue("Tracking…", async () => {
    const opened = { ...state };
    const tracks = await fetchTracks(points.map(({ x, y }) => [time, y, x]), opened);
    if (!isStillOpen(opened)) return;
    if (!tracks.length) {
      throw new Error("The track of this point was rejected: undo that, or click beside it");
    }
    if (append || selectionCount === state.selectionCount) listTracks(tracks, { append });
    else addClicked(tracks); // the user has selected something else meanwhile
  });
}

function addClicked(tracks) {
  for (const track of tracks) {
    if (state.queries.some((query) => isSameQuery(query, track.query))) continue;
    state.queries.push(track.query);
    state.clickedTracks.set(formatQuery(track.query), track);
  }
  updateList();
}

/** List and select tracks. They replace the other clicked ones unless append is set. */
export function listTracks(tracks, { append = false } = {}) {
  if (!append) Object.assign(state, { queries: [], clickedTracks: new Map() });
  addClicked(tracks);
  const listed = tracks.map(({ query }) => findListed(query)).filter(Boolean);
  select(append ? [...state.selected, ...listed] : listed);
}

/** Do listTracks for stored tracks. Imported ones give way to omni's, which is what gets edited. */
export function listStoredTracks(tracks, options) {
  listTracks(tracks, options);
  if (byId("stored").value === "imported") reloadTracks();
}
