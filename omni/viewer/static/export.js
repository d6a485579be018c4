// Download of the listed tracks.

import { send } from "./api.js";
import { byId, showError } from "./dom.js";
import { enqueue, followRun } from "./queries.js";
import { state } from "./state.js";

const NUM_CORNERS = 4;

const needsCorners = () => byId("format").value === "cornerpin";

export function showExportScope() {
  byId("export").textContent = needsCorners() ? "Export selection" : "Export list";
}

function findExported() {
  const { selected, userTracks } = state;
  if (!needsCorners() || (userTracks.length === NUM_CORNERS && selected.length !== NUM_CORNERS)) {
    return userTracks;
  }
  return selected;
}

export async function exportTracks() {
  await enqueue("Exporting…", () => {}); // the list may be about to change
  const count = findExported().length;
  await followRun();
  const tracks = findExported();
  if (tracks.length !== count) {
    return showError("The run was changed elsewhere: check the list, and export again");
  }
  if (needsCorners() && count !== NUM_CORNERS) {
    return showError(`A corner pin needs four selected tracks, not ${count}: Ctrl+click selects more`);
  }
  if (!count) return showError("Nothing to export: click a point to track it");
  await enqueue("Exporting…", async () => {
    const points = new Blob([tracks.map(({ query }) => query).join(";")], { type: "text/plain" });
    const response = await send("export", points, { format: byId("format").value });
    const link = document.createElement("a");
    link.href = URL.createObjectURL(await response.blob());
    link.download = response.headers.get("Content-Disposition").match(/"(?<name>.*)"/).groups.name;
    link.click();
  });
}
