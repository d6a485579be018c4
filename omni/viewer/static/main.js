// Start-up: binds the controls, lists and opens runs, and drives the animation loop.

import { getJson } from "./api.js";
import { bindCommands } from "./commands.js";
import { openComparison, reloadComparedTracks, setComparedSource } from "./comparison.js";
import { editSelected } from "./corrections.js";
import { byId, chooseOption, setOptions, setStatus, withStatus } from "./dom.js";
import { showContactSheet } from "./explanation.js";
import { showValues, stepAtEvent } from "./graph.js";
import { layerEditor } from "./layer_editor.js";
import { downloadFrames, openPane, setNotice, showSources } from "./panes.js";
import { advancePlayback, seek, setPlaybackRate } from "./playback.js";
import { bindPointer } from "./pointer.js";
import { loadStoredTracks, reloadTracks, trackQueries } from "./queries.js";
import { drawScene } from "./scene.js";
import { select } from "./selection.js";
import { initialRunState, openPanes, requestRedraw, state } from "./state.js";
import { buildTimeline, frameAtStep } from "./timeline.js";
import { readUrl, updateUrl } from "./url.js";
import { fitToWindow, resizePanes } from "./viewport.js";

const POLL_INTERVAL_MS = 5000;
const NO_RUNS = "No runs yet. A run appears here once `omni optimize VIDEO` has begun its fit.";

export async function start() {
  setNotice(state, "loading", "Finding runs…");
  bindControls();
  bindCommands();
  bindPointer();
  updateMode();
  new ResizeObserver(resizePanes).observe(byId("view"));
  requestAnimationFrame(animate);
  while (true) {
    if (!state.run || !document.hidden) await updateRuns();
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
  }
}

/** Update the lists of runs and sources, which grow as fits start. Open the first run to appear. */
async function updateRuns() {
  try {
    const { runs } = await getJson("runs");
    // An open run stays in the lists, so that they keep describing the panes.
    const names = [...new Set([...runs, state.run, state.comparison?.run])].filter(Boolean);
    setOptions("run", names);
    setOptions("compare-run", ["", ...names], { "": "nothing" });
    for (const pane of openPanes().filter(({ info }) => !info.sources.includes("field"))) {
      const { info } = pane;
      info.sources = (await getJson("info", {}, pane)).sources;
      if (info === pane.info) showSources(pane, pane.source);
    }
    if (state.run) return;
    setStatus("");
    if (!runs.length) return setNotice(state, "empty", NO_RUNS);
    const link = readUrl();
    chooseOption("run", link.run);
    chooseOption("compare-run", link.compareRun);
    openRun(link);
  } catch (error) {
    if (!state.run) setNotice(state, "error", error.message);
  }
}

/** Open the run selected in the toolbar. Without queries, list the run's named tracks. */
async function openRun({ source, compareSource, step = 0, queries = [] } = {}) {
  state.images?.cancel();
  Object.assign(state, initialRunState(), { run: byId("run").value, drag: null });
  compareSource ??= state.comparison?.source;
  openComparison(); // closes it, because it needs the main pane's timeline
  select([]);
  await withStatus("Opening run…", async () => {
    if (!await openPane(state, source)) return;
    const { info } = state;
    setOptions("stored", ["stored", ...info.imported ? ["imported"] : [], "clicked only"]);
    setOptions("object-filter", ["all", ...info.labels]);
    setOptions("format", info.formats);
    buildTimeline();
    fitToWindow();
    seek(step);
    setPlaybackRate(0);
    layerEditor.reload();

    const initialQueries = queries.length ? queries : namedQueries(info.edits);
    const tasks = [
      withStatus("Loading frames…", () => downloadFrames(state)),
      initialQueries.length && trackQueries(initialQueries),
      loadStoredTracks(),
    ];
    openComparison(compareSource, step);
    await Promise.all(tasks);
  });
}

function changeSource() {
  if (!state.info) return;
  Object.assign(state, { source: byId("source").value, storedTracks: [] });
  updateUrl();
  reloadTracks();
}

function changeStoredTracks() {
  if (!state.info) return;
  loadStoredTracks();
  reloadComparedTracks();
}

function namedQueries(edits) {
  return edits.filter(({ kind, text }) => kind === "name" && text).map(({ query }) => query);
}

function updateMode() {
  state.mode = byId("mode").value;
  for (const element of document.querySelectorAll(".tracks, .paint, .mask")) {
    element.hidden = !element.classList.contains(state.mode);
  }
  if (state.mode === "mask") byId("tool").value = "object";
  if (byId("tool").selectedOptions[0].hidden) byId("tool").value = "brush";
  openComparison();
  layerEditor.reload();
  fitToWindow();
}

function bindControls() {
  const on = (id, type, listener) => byId(id).addEventListener(type, listener);
  on("run", "change", () => openRun());
  on("mode", "change", updateMode);
  on("source", "change", changeSource);
  on("compare-run", "change", () => openComparison());
  on("compare-source", "change", (event) => setComparedSource(event.target.value));
  on("stored", "change", changeStoredTracks);
  const onRetry = (id, listener) => byId(id).querySelector("button").addEventListener("click", listener);
  onRetry("main-pane", () => (state.run ? openRun() : updateRuns()));
  onRetry("compare-pane", () => openComparison());
  on("display-options", "input", requestRedraw);
  on("time", "input", (event) => state.info && seek(event.target.valueAsNumber));
  on("contact-sheet", "toggle", showContactSheet);
  on("graph", "pointermove", onGraphPointer);
  on("graph", "pointerdown", onGraphPointer);
  for (const kind of ["name", "group", "color"]) {
    on(kind, "change", (event) => editSelected(kind, { text: event.target.value.trim() }));
  }
}

function onGraphPointer(event) {
  if (!state.selected.length) return;
  const step = stepAtEvent(event);
  showValues(state.selected[0].at(frameAtStep(state, step)));
  if (event.buttons) seek(step);
}

function animate(nowMs) {
  requestAnimationFrame(animate);
  advancePlayback(nowMs);
  if (!state.needsRedraw) return;
  state.needsRedraw = false;
  drawScene();
}
