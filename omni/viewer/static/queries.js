// Loading, querying and exporting tracks.

import { get } from "./api.js";
import { byId, setStatus, withStatus } from "./dom.js";
import { select } from "./selection.js";
import { requestRedraw, state } from "./state.js";
import { decodeTracks, formatQueries } from "./track.js";
import { updateUrl } from "./url.js";

export function loadStoredTracks() {
  const { info } = state;
  const source = byId("source").value;
  return withStatus("Loading tracks…", async () => {
    const tracks = source === "none" ? [] : await decodeTracks(await get("tracks", { source }));
    if (info !== state.info) return; // another run was opened meanwhile
    state.storedTracks = tracks;
    requestRedraw();
  });
}

export const queryAt = ({ x, y }) => [state.frame, y, x];

/** Track queries on the server, then list and select the results. */
export function trackQueries(queries, { append = false } = {}) {
  const { info } = state;
  return withStatus("Tracking…", async () => {
    const tracks = await decodeTracks(await get("query", { points: formatQueries(queries) }));
    if (info === state.info) listTracks(tracks, { append, queries });
  });
}

/** List and select tracks. They replace the current list unless append is set. */
export function listTracks(tracks, { append = false, queries = tracks.map((t) => t.query) } = {}) {
  state.queries = append ? [...state.queries, ...queries] : queries;
  state.userTracks = append ? [...state.userTracks, ...tracks] : tracks;
  updateUrl();
  select(append ? [...state.selected, ...tracks] : tracks);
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
