// Start-up: binds the controls, polls the server, and drives the animation loop.

import { frameEvents } from "./api.js";
import { bindCommands } from "./commands.js";
import { followMode, openComparison, reloadComparedTracks, setComparedSource } from "./comparison.js";
import { labelSelected } from "./corrections.js";
import { byId, sleep } from "./dom.js";
import { showContactSheet } from "./explanation.js";
import { showExportScope } from "./export.js";
import { followChanges } from "./following.js";
import { drawGraph, hoverStep, stepAtEvent } from "./graph.js";
import { layerEditor } from "./layer_editor.js";
import { setNotice } from "./panes.js";
import { advancePlayback, seek } from "./playback.js";
import { bindPointer } from "./pointer.js";
import { loadStoredTracks, reloadTracks } from "./queries.js";
import { countActions } from "./queue.js";
import { openChosenRun, reopenPane, retryRun, updateRuns } from "./runs.js";
import { drawScene } from "./scene.js";
import { showColors } from "./selection.js";
import { requestRedraw, state } from "./state.js";
import { updateUrl } from "./url.js";
import { fitToWindow, resizePanes } from "./viewport.js";

const POLL_INTERVAL_MS = 5000;

export async function start() {
  setNotice(state, "loading", "Finding runs…");
  bindControls();
  bindCommands();
  bindPointer();
  updateMode();
  new ResizeObserver(resizePanes).observe(byId("view"));
  new ResizeObserver(drawGraph).observe(byId("graph"));
  frameEvents.addEventListener("change", ({ detail }) => reopenPane(detail));
  addEventListener("hashchange", () => updateRuns({ opensLink: true }));
  addEventListener("focus", followChanges);
  addEventListener("beforeunload", (event) => { if (countActions()) event.preventDefault(); });
  requestAnimationFrame(animate);
  while (true) {
    if (!state.run || !document.hidden) await Promise.all([followChanges(), updateRuns()]);
    await sleep(POLL_INTERVAL_MS);
  }
}

function changeSource() {
  if (!state.info) return;
  const source = byId("source").value;
  Object.assign(state, { source, preferredSource: source, storedTracks: [] });
  updateUrl();
  reloadTracks();
}

function changeStoredTracks() {
  if (!state.info) return;
  loadStoredTracks();
  reloadComparedTracks();
}

function updateMode() {
  state.mode = byId("mode").value;
  for (const element of document.querySelectorAll(".tracks, .paint, .mask")) {
    element.hidden = !element.classList.contains(state.mode);
  }
  if (state.mode === "mask") byId("tool").value = "object";
  if (byId("tool").selectedOptions[0].hidden) byId("tool").value = "brush";
  followMode();
  followChanges();
  layerEditor.reload();
  fitToWindow();
}

function bindControls() {
  const on = (id, type, listener) => byId(id).addEventListener(type, listener);
  on("run", "change", openChosenRun);
  on("mode", "change", updateMode);
  on("source", "change", changeSource);
  on("compare-run", "change", () => openComparison());
  on("compare-source", "change", (event) => setComparedSource(event.target.value));
  on("stored", "change", changeStoredTracks);
  const onRetry = (id, listener) => byId(id).querySelector("button").addEventListener("click", listener);
  onRetry("main-pane", retryRun);
  onRetry("compare-pane", () => openComparison());
  on("display-options", "input", requestRedraw);
  on("color-by", "input", showColors);
  on("time", "input", (event) => state.info && seek(event.target.valueAsNumber));
  on("contact-sheet", "toggle", showContactSheet);
  on("graph", "pointermove", onGraphPointer);
  on("graph", "pointerdown", onGraphPointer);
  on("graph", "pointerleave", () => hoverStep(null));
  on("format", "change", showExportScope);
  for (const kind of ["name", "group", "color"]) {
    on(kind, "change", (event) => labelSelected(kind, event.target.value.trim()));
  }
}

function onGraphPointer(event) {
  if (!state.selected.length) return;
  const step = stepAtEvent(event);
  hoverStep(step);
  if (event.buttons) seek(step);
}

function animate(nowMs) {
  requestAnimationFrame(animate);
  advancePlayback(nowMs);
  if (!state.needsRedraw) return;
  state.needsRedraw = false;
  drawScene();
}
