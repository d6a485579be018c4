// Opening a run in a pane: the main pane, which is the state itself, or state.comparison.

import { getJson } from "./api.js";
import { byId, chooseOption, setOptions } from "./dom.js";
import { FrameCache } from "./frame_cache.js";
import { requestRedraw, state } from "./state.js";

export const SOURCE_LABELS = { fused: "fused", field: "field", flow: "long tracks", uncorrected: "uncorrected" };

export function paneElement(pane, selector) {
  return byId(pane === state ? "main-pane" : "compare-pane").querySelector(selector);
}

export const paneAtEvent = ({ target }) => (target.id === "view" ? state : state.comparison);

export function setNotice(pane, kind, text) {
  pane.notice = { kind, text };
  requestRedraw();
}

/** Load the metadata of pane.run. Return false if that fails or another run is opened meanwhile. */
export async function openPane(pane, preferredSource) {
  setNotice(pane, "loading", "Opening run…");
  const { notice } = pane;
  const isCurrent = () => pane.notice === notice && (pane === state || pane === state.comparison);
  try {
    await showPoster(pane);
    const info = await getJson("info", {}, pane);
    if (!isCurrent()) return false;
    Object.assign(pane, { info, images: new FrameCache(pane.run), notice: null });
    showSources(pane, preferredSource);
    return true;
  } catch (error) {
    if (isCurrent()) setNotice(pane, "error", error.message);
    return false;
  }
}

/** Show a run's first frame behind the notice, before the server gets busy with opening the run. */
async function showPoster(pane) {
  const poster = paneElement(pane, ".poster");
  poster.hidden = true;
  poster.src = `./poster?${new URLSearchParams({ run: pane.run })}`;
  poster.hidden = await poster.decode().then(() => false, () => true);
}

/** List a pane's sources in the toolbar, and use the preferred one or else the run's default. */
export function showSources(pane, preferred) {
  const id = pane === state ? "source" : "compare-source";
  const { sources } = pane.info;
  pane.source = sources.includes(preferred) ? preferred : sources[0];
  setOptions(id, sources, SOURCE_LABELS);
  chooseOption(id, pane.source);
}

export async function downloadFrames(pane) {
  const { images } = pane;
  try {
    await images.download(pane.frame, pane.info.frames);
  } catch (error) {
    if (images === pane.images) setNotice(pane, "error", error.message);
  }
}
