// Listing and opening runs, and opening them again when their frames have changed.

import { getJson } from "./api.js";
import { openComparison } from "./comparison.js";
import { byId, chooseOption, releaseError, setOptions, setStatus, showError, withStatus } from "./dom.js";
import { showExportWarnings } from "./export.js";
import { isInRegion } from "./geometry.js";
import { layerEditor } from "./layer_editor.js";
import { clearWarnings, showNote } from "./messages.js";
import { downloadFrames, openPane, setNotice } from "./panes.js";
import { seekLink, setPlaybackRate } from "./playback.js";
import { reloadTracks } from "./queries.js";
import { afterActions } from "./queue.js";
import { select } from "./selection.js";
import { initialRunState, state } from "./state.js";
import { buildTimeline } from "./timeline.js";
import { isSameQuery } from "./track.js";
import { getCurrentLink, locateQuery, parseLink, readUrl } from "./url.js";
import { fitToWindow } from "./viewport.js";

const NO_RUNS = "No runs yet. A run appears here once `omni optimize VIDEO` has begun its fit.";

let openedLink = null; // what the last attempt to open a run was to show

/** Update the list of runs, which grows as fits start. Open the first run to appear. */
export async function updateRuns({ opensLink = false } = {}) {
  const { hash } = location; // playback or a response may rewrite it meanwhile
  try {
    const { runs } = await getJson("runs");
    // An open run stays in the lists, so that they keep describing the panes.
    const names = [...new Set([...runs, state.run, state.comparison?.run])].filter(Boolean);
    setOptions("run", names);
    setOptions("compare-run", ["", ...names], { "": "nothing" });
    if (state.run && !opensLink) return;
    releaseError();
    setStatus("");
    if (runs.length) afterActions(() => openLink(readUrl(hash, runs), runs));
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
    setNotice(state, "error", `${describeUnknown(link.run)}. Choose one under Run.`);
    return;
  }
  byId("run").value = link.run || runs[0];
  byId("compare-run").value = "";
  chooseOption("compare-run", link.compareRun);
  if (link.compareRun && !runs.includes(link.compareRun)) showError(describeUnknown(link.compareRun));
  openRun(byId("run").value, link);
}

/** Open the run that the user has chosen in the toolbar. */
export const openChosenRun = () => afterActions(() => openRun(byId("run").value, parseLink("")));

export function retryRun() {
  if (!state.run) updateRuns();
  else openRun(state.run, state.info ? getCurrentLink() : openedLink);
}

/** Open the pane with this info again, at the same source frame and with the same points. */
export function reopenPane(info) {
  if (info === state.info) {
    openRun(state.run, getCurrentLink(), { hasNewFrames: true });
  } else if (info === state.comparison?.info) {
    const link = getCurrentLink();
    openComparison(link.compareSource, link);
  }
}

function closeRun(nextRun) {
  state.images?.cancel();
  Object.assign(state, initialRunState(), { run: nextRun, drag: null });
  openComparison(); // closes it, because it needs the main pane's timeline
  select([]);
  layerEditor.close();
  clearWarnings();
  showExportWarnings([]);
  showNote("");
}

async function openRun(run, link, { hasNewFrames = false } = {}) {
  const compareSource = link.compareSource ?? state.comparison?.preferredSource;
  openedLink = link;
  closeRun(run);
  await withStatus("Opening run…", async () => {
    if (!await openPane(state, link.source)) return;
    buildTimeline();
    if (!hasNewFrames) fitToWindow();
    seekLink(link);
    setPlaybackRate(0);
    const numLost = listPoints(link);
    if (hasNewFrames) showNote(describeNewFrames(numLost));
    else if (numLost) showError(`Left out ${numLost} of the link’s points: not a t,y,x in this run`);

    const download = withStatus("Loading frames…", () => downloadFrames(state));
    const tracking = reloadTracks();
    openComparison(compareSource, link);
    await Promise.all([tracking, download]);
  });
}

/** List and select those points of a link that the run can track. Return the number of the others. */
function listPoints(link) {
  const { info } = state;
  const locate = (queries) => queries.map((query) => locateQuery(query, link))
    .filter(([t, y, x, ...rest]) => !rest.length && t >= 0 && t <= info.frames - 1 && isInRegion({ x, y }, info));
  const valid = locate(link.queries);
  state.points = valid.filter((query, i) => valid.findIndex((other) => isSameQuery(query, other)) === i)
    .map((query) => ({ query }));
  select(locate(link.selected).map((query) => ({ query })), { isBox: link.isBox });
  return link.queries.length - valid.length;
}

function describeNewFrames(numLost) {
  const { numbers } = state.info;
  const text = `The run’s video or frames have changed: it now has frames ${numbers[0]} to ${numbers.at(-1)}`;
  return numLost ? `${text}. Clicked points that lie outside it were left out: ${numLost}` : text;
}
