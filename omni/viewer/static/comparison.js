// The second pane, which tracks the user's points with another run or source.

import { getJson } from "./api.js";
import { byId, setOptions } from "./dom.js";
import { isInRegion } from "./geometry.js";
import { drawGraph } from "./graph.js";
import { showRunWarnings } from "./messages.js";
import { downloadFrames, openPane, showOptions } from "./panes.js";
import { seekFrame, seekLink } from "./playback.js";
import { initialPaneState, requestRedraw, state } from "./state.js";
import { buildTimeline, mapFrame, mapPoint } from "./timeline.js";
import { fetchStoredTracks, fetchTracks, formatQuery } from "./track.js";
import { updateUrl } from "./url.js";

let lastSource; // of the pane that was open last

/** Close the pane or reopen it as it was, after the mode has changed. */
export const followMode = () => openComparison(state.comparison?.preferredSource ?? lastSource);

/** Open the run selected under "Compare with", or close the pane if there is none. */
export async function openComparison(source, link) {
  const run = state.info && state.mode === "tracks" ? byId("compare-run").value : "";
  const pane = run ? { ...initialPaneState(), run, remark: "", tracksByQuery: new Map() } : null;
  state.comparison?.images?.cancel();
  if (state.comparison && state.comparison.run !== state.run) showRunWarnings(state.comparison.run, []);
  if (state.comparison?.info) lastSource = state.comparison.preferredSource;
  state.comparison = pane;
  byId("compare-pane").hidden = !pane;
  byId("compare-source").disabled = !pane;
  setOptions("compare-source", []);
  if (state.info) realign();
  const { frame } = state;
  if (!pane || !await openPane(pane, source)) return;
  if (!source && run === state.run) {
    pane.preferredSource = pane.info.sources.find((other) => other !== state.source);
    showOptions(pane);
  }
  realign();
  // Only this pane may have the link's frame. The user may have gone to another one meanwhile.
  if (link && frame === state.frame) seekLink(link);
  downloadFrames(pane);
  await reloadComparedTracks();
}

/** Rebuild the timeline, keeping the main pane's frame. */
function realign() {
  buildTimeline();
  seekFrame(state.frame);
}

export function setComparedSource(source) {
  Object.assign(state.comparison, { source, preferredSource: source, storedTracks: [] });
  updateUrl();
  reloadComparedTracks();
}

/** Compute all tracks of the second pane again. */
export async function reloadComparedTracks() {
  const pane = state.comparison;
  if (!pane?.info) return;
  const tracksByQuery = new Map();
  pane.tracksByQuery = tracksByQuery;
  enqueue(pane, async () => { pane.revision = (await getJson("changes", {}, pane)).revision; });
  updateComparedTracks();
  await enqueue(pane, async () => {
    const tracks = await fetchStoredTracks(byId("stored").value, pane);
    if (tracksByQuery === pane.tracksByQuery) pane.storedTracks = tracks;
  });
}

/** Track those of the listed points that the second pane does not have yet. */
export function updateComparedTracks() {
  const pane = state.comparison;
  if (!pane?.info) return;
  showTracks(pane);
  enqueue(pane, async () => {
    const { tracksByQuery } = pane;
    const missing = state.userTracks.map(({ query }) => mapQuery(query))
      .filter((query) => query && !tracksByQuery.has(formatQuery(query)));
    const tracks = await fetchTracks(missing, { ...pane });
    for (const query of missing) tracksByQuery.set(formatQuery(query), null); // if rejected
    for (const track of tracks) tracksByQuery.set(formatQuery(track.query), track);
  });
}

/** Run a pane's requests one after another, with their progress or error in its caption. */
function enqueue(pane, task) {
  Object.assign(pane, { remark: "Tracking…", error: null });
  const done = Promise.resolve(pane.lastTask).then(async () => {
    if (pane !== state.comparison) return;
    await task().catch(({ message }) => { pane.error = message; });
    if (pane !== state.comparison) return;
    showTracks(pane);
    const absent = state.userTracks.length - pane.userTracks.length;
    const summary = absent ? `Points not in this run: ${absent}` : "";
    if (done === pane.lastTask) pane.remark = pane.error ?? summary;
  });
  pane.lastTask = done;
  return done;
}

function showTracks(pane) {
  pane.userTracks = state.userTracks.map(findComparedTrack).filter(Boolean);
  updateComparedSelection();
  drawGraph();
  requestRedraw();
}

export function updateComparedSelection() {
  const pane = state.comparison;
  if (pane?.info) pane.selected = state.selected.map(findComparedTrack).filter(Boolean);
}

/** Return the second pane's track of the same point as a track of the main pane, if it has one. */
export function findComparedTrack(track) {
  const query = mapQuery(track.query);
  return query && state.comparison.tracksByQuery.get(formatQuery(query));
}

/** Map a query to the second pane. Return null if it is outside that run's frames or region. */
function mapQuery([frame, mainY, mainX]) {
  const pane = state.comparison;
  const time = mapFrame(frame, state, pane);
  const { x, y } = mapPoint({ x: mainX, y: mainY }, state, pane);
  return time !== null && isInRegion({ x, y }, pane.info) ? [time, y, x] : null;
}
