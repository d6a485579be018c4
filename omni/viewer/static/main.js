// Start-up: binds the controls, opens a run and drives the animation loop.

import { getJson } from "./api.js";
import { bindCommands } from "./commands.js";
import { editSelected } from "./corrections.js";
import { byId, setOptions, setStatus, withStatus } from "./dom.js";
import { showKeyFrames } from "./explanation.js";
import { FrameCache } from "./frame_cache.js";
import { frameAtEvent, showValues } from "./graph.js";
import { layerEditor } from "./layer_editor.js";
import { advancePlayback, seek, setPlaybackRate } from "./playback.js";
import { bindPointer } from "./pointer.js";
import { loadStoredTracks, trackQueries } from "./queries.js";
import { drawScene } from "./scene.js";
import { select } from "./selection.js";
import { initialRunState, requestRedraw, state } from "./state.js";
import { readUrl } from "./url.js";
import { fitToWindow } from "./viewport.js";

const MAX_QUERIES = 256; // the server's limit per request

export async function start() {
  bindControls();
  bindCommands();
  bindPointer();
  updateMode();
  new ResizeObserver(fitToWindow).observe(byId("view"));
  requestAnimationFrame(animate);

  const reply = await withStatus("Finding runs…", () => getJson("runs"));
  if (!reply) return;
  if (!reply.runs.length) return setStatus("No runs found: create one with `omni optimize VIDEO`");
  const { run, frame, queries } = readUrl();
  setOptions("run", reply.runs);
  if (reply.runs.includes(run)) byId("run").value = run;
  await openRun(frame, queries);
}

/** Open the run selected in the toolbar. Without queries, list the run's named tracks. */
async function openRun(frame = 0, queries = []) {
  const run = byId("run").value;
  const info = await withStatus("Opening run…", () => getJson("info", { run }));
  if (!info || run !== byId("run").value) return;
  const images = new FrameCache();
  state.images?.cancel();
  Object.assign(state, initialRunState(), { run, info, images, frame });
  byId("time").max = info.frames - 1;
  byId("draft").hidden = !info.draft;
  setOptions("source", [...info.sources, "none"]);
  setOptions("object-filter", ["all", ...info.labels]);
  setOptions("format", info.formats);
  fitToWindow();
  setPlaybackRate(0);
  select([]);
  layerEditor.reload();

  await loadStoredTracks();
  const initialQueries = queries.length ? queries : namedQueries(info.edits);
  if (initialQueries.length) await trackQueries(initialQueries.slice(-MAX_QUERIES));
  await withStatus("Loading frames…", () => images.download(state.frame, info.frames));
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
  layerEditor.reload();
  fitToWindow();
}

function bindControls() {
  const on = (id, type, listener) => byId(id).addEventListener(type, listener);
  on("run", "change", () => openRun());
  on("mode", "change", updateMode);
  on("source", "change", loadStoredTracks);
  on("display-options", "input", requestRedraw);
  on("time", "input", (event) => seek(event.target.valueAsNumber));
  on("key-frames", "toggle", showKeyFrames);
  on("graph", "pointermove", onGraphPointer);
  on("graph", "pointerdown", onGraphPointer);
  for (const kind of ["name", "group", "color"]) {
    on(kind, "change", (event) => editSelected(kind, { text: event.target.value.trim() }));
  }
}

function onGraphPointer(event) {
  if (!state.selected.length) return;
  const frame = frameAtEvent(event);
  showValues(state.selected[0].at(frame));
  if (event.buttons) seek(frame);
}

function animate(nowMs) {
  requestAnimationFrame(animate);
  advancePlayback(nowMs);
  if (!state.info || !state.needsRedraw) return;
  state.needsRedraw = false;
  drawScene();
}
