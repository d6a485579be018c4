// Download of the listed tracks.

import { readWarnings, send } from "./api.js";
import { byId } from "./dom.js";
import { followRun } from "./following.js";
import { createWarning } from "./messages.js";
import { enqueueAction } from "./queue.js";
import { findSelected } from "./selection.js";
import { state } from "./state.js";

const NUM_CORNERS = 4;

export function showExportScope() {
  byId("export").textContent = byId("format").value === "cornerpin" ? "Export selection" : "Export list";
}

export function showExportWarnings(warnings) {
  byId("export-warnings").replaceChildren(...warnings.map(createWarning));
  if (warnings.length) byId("export-warnings").scrollIntoView({ block: "nearest" });
}

/** Return the listed tracks, without those that were clicked after the user had seen the state. */
function findExported(format, { points, selection }) {
  const later = new Set(state.points).difference(new Set(points));
  const laterTracks = new Set([...later].map(({ track }) => track));
  const listed = state.userTracks.filter((track) => !laterTracks.has(track));
  if (format !== "cornerpin") return listed;
  const selected = findSelected(selection);
  return listed.length === NUM_CORNERS && selected.length !== NUM_CORNERS ? listed : selected;
}

export function exportTracks() {
  const format = byId("format").value;
  enqueueAction("Exporting…", async (seen) => {
    showExportWarnings([]);
    const count = findExported(format, seen).length;
    await followRun(seen);
    const tracks = findExported(format, seen);
    if (tracks.length !== count) throw new Error("The run was changed elsewhere: check the list, and export again");
    if (format === "cornerpin" && count !== NUM_CORNERS) {
      throw new Error(`A corner pin needs four selected tracks, not ${count}: Ctrl+click selects more`);
    }
    if (!count) throw new Error("Nothing to export: click a point to track it");

    const points = new Blob([tracks.map(({ query }) => query).join(";")], { type: "text/plain" });
    const response = await send("export", points, { format }, seen);
    showExportWarnings(Object.values(readWarnings(response)).flat());
    const link = document.createElement("a");
    link.href = URL.createObjectURL(await response.blob());
    link.download = response.headers.get("Content-Disposition").match(/"(?<name>.*)"/).groups.name;
    link.click();
  }, "Not exported");
}
