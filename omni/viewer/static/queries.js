// The listed tracks: the run's own, which only the server decides on, and those of the points that
// the user has clicked. A clicked point becomes one of the run's with its first edit.

import { getJson } from "./api.js";
import { reloadComparedTracks, updateComparedTracks } from "./comparison.js";
import { byId, showError } from "./dom.js";
import { isInRegion } from "./geometry.js";
import { showNote } from "./messages.js";
import { afterActions, enqueue } from "./queue.js";
import { select, showSelection } from "./selection.js";
import { requestRedraw, state } from "./state.js";
import { coversCurrentTime, mapFrame } from "./timeline.js";
import { fetchRunTracks, fetchStoredTracks, fetchTracks, isSameQuery, roundPoint } from "./track.js";

const isRunTrack = ({ query }, tracks = state.runTracks) => tracks.some((track) => track.hasQuery(query));

/** Rebuild the list from the run's tracks and the clicked ones. */
function updateList() {
  const clicked = state.points.filter((point) => point.track && !isRunTrack(point));
  state.userTracks = [...state.runTracks, ...clicked.map(({ track }) => track)];
  showSelection();
  updateComparedTracks();
}

function assignTracks(points, tracks) {
  for (const point of points) point.track = tracks.find((track) => track.hasQuery(point.query)) ?? null;
}

/** Fetch the edits and all tracks again. Call this from a task of the queue. */
async function fetchEverything() {
  const pane = { ...state };
  state.revision = null; // if a request fails, the next poll or change tries again
  const { edits, revision } = await getJson("changes", {}, pane);
  const runTracks = await fetchRunTracks(pane);
  const points = state.points.filter((point) => !isRunTrack(point, runTracks));
  const tracks = await fetchTracks(points.map(({ query }) => query), pane);
  if (pane.info !== state.info) return;
  state.info.edits = edits;
  state.runTracks = runTracks;
  assignTracks(points, tracks);
  updateList();
  await fetchStored();
  if (pane.info === state.info) state.revision = revision;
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
  if (pane.info !== state.info || pane.source !== state.source || kind !== byId("stored").value) return;
  state.storedTracks = tracks;
  requestRedraw();
}

export const loadStoredTracks = () => enqueue("Loading tracks…", fetchStored);

export const reloadTracks = () => enqueue("Loading tracks…", fetchEverything);

/** Track points, in the main pane's coordinates, from the frame that a pane displays. */
export function trackPoints(points, { pane = state, ...options } = {}) {
  const time = coversCurrentTime(pane) ? mapFrame(pane.frame, pane, state) : null;
  const inside = points.map(roundPoint).filter((point) => isInRegion(point, state.info));
  if (time === null) showError("Points must start in a frame of the run on the left");
  else if (!inside.length) showError("Points must start inside the processed frame");
  else trackQueries(inside.map(({ x, y }) => [time, y, x]), options);
}

/** Select queries at once, so that the next key applies to them, and list them once they are tracked. */
function trackQueries(queries, options) {
  const points = listPoints(queries.map((query) => ({ query })), options);
  enqueue("Tracking…", async ({ info }) => {
    const tracks = await fetchTracks(points.map(({ query }) => query), state).catch((error) => {
      // They would also fail every later reload of the list.
      state.points = state.points.filter((point) => point.track !== undefined || !points.includes(point));
      updateList();
      throw error;
    });
    if (info !== state.info) return;
    assignTracks(points, tracks);
    updateList();
    if (!tracks.length) throw new Error("The track of this point was rejected: undo that, or click beside it");
  });
}

/** Add and select points, and return their entries. Without append, they replace the clicked ones. */
function listPoints(added, { append = false, isBox = false } = {}) {
  const points = added.map((point) => state.points.find(({ query }) => isSameQuery(query, point.query)) ?? point);
  const others = new Set(state.points).difference(new Set(points));
  state.points = [...new Set([...state.points, ...points])];
  select(points, { append, isBox });
  updateList();
  if (!append) afterActions(() => unlist(others, 2)); // a single point is clicked again as quickly
  return points;
}

/** Remove a set of clicked points. If at least minRestorable leave the list, they can be restored. */
function unlist(points, minRestorable) {
  const isSelected = ({ query }) => state.selection.queries.some((other) => isSameQuery(query, other));
  const removed = new Set(state.points.filter((point) => points.has(point) && !isSelected(point)));
  if (!removed.size) return;
  state.points = state.points.filter((point) => !removed.has(point));
  const lost = [...removed].filter((point) => point.track !== null && !isRunTrack(point));
  if (lost.length >= minRestorable) {
    state.unlisted.push(lost.map(({ query }) => query));
    showNote(`Cleared ${lost.length === 1 ? "1 point: R restores it" : `${lost.length} points: R restores them`}`);
  }
  updateList();
}

export function clearPoints() {
  const points = new Set(state.points);
  select([]);
  afterActions(() => unlist(points, 1));
}

/** List the points again that were cleared or replaced last. */
export function restorePoints() {
  const { info } = state;
  afterActions(() => {
    if (info !== state.info) return;
    const queries = state.unlisted.pop();
    showNote(queries ? "" : "No points to restore");
    if (!queries) return;
    select([]);
    trackQueries(queries, { append: true, isBox: true });
  });
}

/** List and select stored tracks. Imported ones give way to omni's, which is what gets edited. */
export function listStoredTracks(tracks, options) {
  listPoints(tracks.map((track) => ({ query: track.query, track })), options);
  if (byId("stored").value === "imported") reloadTracks();
}
