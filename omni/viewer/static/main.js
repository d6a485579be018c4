// Start-up: binds the controls, lists and opens runs, and drives the animation loop.

import { getJson } from "./api.js";
import { bindCommands } from "./commands.js";
import { followMode, openComparison, reloadComparedTracks, setComparedSource } from "./comparison.js";
import { labelSelected } from "./corrections.js";
import { byId, chooseOption, releaseError, setOptions, setStatus, showError, withStatus } from "./dom.js";
import { showContactSheet } from "./explanation.js";
import { showExportScope } from "./export.js";
import { isInRegion } from "./geometry.js";
import { drawGraph, hoverStep, stepAtEvent } from "./graph.js";
import { layerEditor } from "./layer_editor.js";
import { downloadFrames, openPane, setNotice, showSources } from "./panes.js";
import { advancePlayback, seek, setPlaybackRate } from "./playback.js";
import { bindPointer } from "./pointer.js";
import { findListed, followRun, loadStoredTracks, reloadTracks } from "./queries.js";
import { drawScene } from "./scene.js";
import { select } from "./selection.js";
import { initialRunState, openPanes, requestRedraw, state } from "./state.js";
import { buildTimeline } from "./timeline.js";
import { isSameQuery } from "./track.js";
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
  new ResizeObserver(drawGraph).observe(byId("graph"));
  addEventListener("hashchange", () => updateRuns({ opensLink: true }));
  addEventListener("focus", followChanges);
  requestAnimationFrame(animate);
  while (true) {
    if (!state.run || !document.hidden) await Promise.all([followChanges(), updateRuns()]);
    await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
  }
}

const followChanges = () => state.info && state.mode === "tracks" && followRun();

/** Update the lists of runs and sources, which grow as fits start. Open the first run to appear. */
async function updateRuns({ opensLink = false } = {}) {
  const { hash } = location; // playback or a response may rewrite it meanwhile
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
    if (state.run && !opensLink) return;
    releaseError();
    setStatus("");
    if (runs.length) openLink(readUrl(hash, runs), runs);
    else if (!state.run) setNotice(state, "empty", NO_RUNS);
  } catch (error) {
    if (!state.run) setNotice(state, "error", error.message);
  }
}

function openLink(link, runs) {
  const describeUnknown = (run) => `The link is to the run “${run}”, which this server does not have`;
  if (link.run && !runs.includes(link.run)) {
    closeRun("");
    byId("run").selectedIndex = -1;
    return setNotice(state, "error", `${describeUnknown(link.run)}. Choose one under Run.`);
  }
  byId("run").value = link.run || runs[0];
  byId("compare-run").value = "";
  chooseOption("compare-run", link.compareRun);
  if (link.compareRun && !runs.includes(link.compareRun)) showError(describeUnknown(link.compareRun));
  openRun(link);
}

function closeRun(nextRun) {
  state.images?.cancel();
  Object.assign(state, initialRunState(), { run: nextRun, drag: null });
  openComparison(); // closes it, because it needs the main pane's timeline
  select([]);
}

/** Open the run selected in the toolbar, and select the points of a link. */
async function openRun({ source, compareSource, step = 0, queries = [] } = {}) {
  compareSource ??= state.comparison?.source;
  closeRun(byId("run").value);
  await withStatus("Opening run…", async () => {
    if (!await openPane(state, source)) return;
    const { info, selectionCount } = state;
    setOptions("stored", ["stored", ...info.imported ? ["imported"] : [], "clicked only"]);
    setOptions("object-filter", ["all", ...info.labels]);
    setOptions("format", info.formats);
    state.queries = keepValidQueries(queries, info);
    buildTimeline();
    fitToWindow();
    seek(step);
    setPlaybackRate(0);
    layerEditor.reload();

    const download = withStatus("Loading frames…", () => downloadFrames(state));
    const tracking = reloadTracks();
    openComparison(compareSource, step);
    await tracking;
    if (selectionCount === state.selectionCount) select(state.queries.map(findListed).filter(Boolean));
    await download;
  });
}

/** Return the distinct points of a link that the run can track, and report the others. */
function keepValidQueries(queries, info) {
  const valid = queries.filter(([t, y, x, ...rest]) => (
    !rest.length && t >= 0 && t <= info.frames - 1 && isInRegion({ x, y }, info)
  ));
  if (valid.length < queries.length) {
    showError(`Left out ${queries.length - valid.length} of the link’s points: not a t,y,x in this run`);
  }
  return valid.filter((query, i) => valid.findIndex((other) => isSameQuery(query, other)) === i);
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
