// Loading, querying and exporting tracks.

import { get } from "./api.js";
import { updateComparedTracks } from "./comparison.js";
import { byId, setStatus, withStatus } from "./dom.js";
import { select } from "./selection.js";
import { requestRedraw, state } from "./state.js";
import { coversCurrentTime, mapFrame } from "./timeline.js";
import { fetchStoredTracks, fetchTracks, formatQueries } from "./track.js";
import { updateUrl } from "./url.js";

export function loadStoredTracks() {
  const { info, source } = state;
  const kind = byId("stored").value;
  return withStatus("Loading tracks…", async () => {
    const tracks = await fetchStoredTracks(kind, state);
    if (!isStillOpen(info, source) || kind !== byId("stored").value) return;
    state.storedTracks = tracks;
    requestRedraw();
  });
}

const isStillOpen = (info, source) => info === state.info && source === state.source;

/** Compute all tracks again after the edits or the source have changed. */
export async function reloadTracks() {
  // Edits can remove or restore tracks, so the selection is restored by query.
  const selectedQueries = state.selected.map((track) => track.query);
  if (state.queries.length) await trackQueries(state.queries);
  select(state.userTracks.filter((track) => selectedQueries.some((query) => track.hasQuery(query))));
  await loadStoredTracks();
}

/** Track points, in the main pane's coordinates, from the frame that a pane displays. */
export function trackPoints(points, { pane = state, append = false } = {}) {
  const time = coversCurrentTime(pane) ? mapFrame(pane.frame, pane, state) : null;
  if (time === null) return setStatus("Points must start in a frame of the run on the left");
  return trackQueries(points.map(({ x, y }) => [time, y, x]), { append });
}

/** Track queries on the server, then list and select the results. */
export function trackQueries(queries, { append = false } = {}) {
  const { info, source } = state;
  return withStatus("Tracking…", async () => {
    const tracks = await fetchTracks(queries, { ...state });
    if (isStillOpen(info, source)) listTracks(tracks, { append, queries });
  });
}

/** List and select tracks. They replace the current list unless append is set. */
export function listTracks(tracks, { append = false, queries = tracks.map((t) => t.query) } = {}) {
  state.queries = append ? [...state.queries, ...queries] : queries;
  state.userTracks = append ? [...state.userTracks, ...tracks] : tracks;
  updateUrl();
  select(append ? [...state.selected, ...tracks] : tracks);
  updateComparedTracks();
}

export async function exportTracks() {
  if (!state.userTracks.length) return setStatus("Nothing to export: click a point to track it");
  await withStatus("Exporting…", async () => {
    const points = formatQueries(state.queries);
    const response = await get("export", { points, format: byId("format").value });
    const link = document.createElement("a");
    link.href = URL.createObjectURL(await response.blob());
    link.download = response.headers.get("Content-Disposition").match(/"(?<name>.*)"/).groups.name;
    link.click();
  });
}
