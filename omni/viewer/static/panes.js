// Opening a run in a pane: the main pane, which is the state itself, or state.comparison.

import { getJson } from "./api.js";
import { byId, chooseOption, setOptions, sleep } from "./dom.js";
import { FrameCache } from "./frame_cache.js";
import { requestRedraw, state } from "./state.js";

const RETRY_INTERVAL_MS = 2000;

export const SOURCE_LABELS = { fused: "fused", field: "field", flow: "long tracks", uncorrected: "uncorrected" };

export function paneElement(pane, selector) {
  return byId(pane === state ? "main-pane" : "compare-pane").querySelector(selector);
}

export const paneAtEvent = ({ target }) => (target.id === "view" ? state : state.comparison);

export function setNotice(pane, kind, text) {
  pane.notice = { kind, text };
  requestRedraw();
}

/**
 * Load the metadata of pane.run, waiting while it is being preprocessed. Return false if that fails
 * or another run is opened meanwhile.
 */
export async function openPane(pane, preferredSource) {
  pane.preferredSource = preferredSource ?? "auto";
  setNotice(pane, "loading", "Opening run…");
  const { notice } = pane;
  const isCurrent = () => pane.notice === notice && (pane === state || pane === state.comparison);
  await showPoster(pane);
  while (isCurrent()) {
    try {
      const info = await getJson("info", {}, pane);
      if (!isCurrent()) break;
      Object.assign(pane, { info, notice: null });
      if (pane.preferredSource === "auto") [pane.preferredSource] = info.sources;
      showOptions(pane);
      pane.images = new FrameCache(pane);
      return true;
    } catch (error) {
      Object.assign(notice, { kind: error.isTemporary ? "loading" : "error", text: error.message });
      requestRedraw();
      if (!error.isTemporary) break;
      await sleep(RETRY_INTERVAL_MS);
    }
  }
  return false;
}

/** Show a run's first frame behind the notice, before the server gets busy with opening the run. */
async function showPoster(pane) {
  const poster = paneElement(pane, ".poster");
  poster.hidden = true;
  poster.src = `./poster?${new URLSearchParams({ run: pane.run })}`;
  poster.hidden = await poster.decode().then(() => false, () => true);
}

/** List in the toolbar what a pane's run offers, and use the preferred source or else the default. */
export function showOptions(pane) {
  const id = pane === state ? "source" : "compare-source";
  const { sources, imported, labels, lacksObjects, formats } = pane.info;
  pane.source = sources.includes(pane.preferredSource) ? pane.preferredSource : sources[0];
  setOptions(id, sources, SOURCE_LABELS);
  chooseOption(id, pane.source);
  requestRedraw();
  if (pane !== state) return;
  setOptions("stored", ["stored", ...imported ? ["imported"] : [], "clicked only"]);
  setOptions("object-filter", ["all", ...labels]);
  byId("find-objects").hidden = !lacksObjects;
  setOptions("format", formats);
}

export async function downloadFrames(pane) {
  const { images } = pane;
  try {
    await images.download(pane.frame, pane.info.frames);
  } catch (error) {
    if (images === pane.images) setNotice(pane, "error", error.message);
  }
}
