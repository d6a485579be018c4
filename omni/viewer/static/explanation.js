// The sidebar's explanation of how the selected track's position was chosen.

import { get, getJson } from "./api.js";
import { byId, sleep, withStatus } from "./dom.js";
import { state } from "./state.js";
import { formatQuery } from "./track.js";

const DEBOUNCE_MS = 400;

// Maps a Track to the promise of its explanation. Edits replace all Track objects.
const explanations = new WeakMap();

const isOnlySelection = (track) => state.selected.length === 1 && state.selected[0] === track;

export async function showExplanation() {
  const [track] = state.selected;
  byId("explanation").textContent = "";
  if (!explanations.has(track)) await sleep(DEBOUNCE_MS);
  if (!isOnlySelection(track)) return;
  if (!explanations.has(track)) {
    explanations.set(track, getJson("explain", { points: formatQuery(track.query) }));
  }
  try {
    const explanation = await explanations.get(track);
    if (isOnlySelection(track)) byId("explanation").textContent = describe(explanation, state.frame);
  } catch {
    explanations.delete(track); // retry when the frame or selection changes
  }
}

function describe({ source, runnerUp, occlusionReason, pinned }, frame) {
  if (pinned[frame]) return "Pinned manually.";
  const alternative = runnerUp[frame] ? ` (runner-up: ${runnerUp[frame]})` : "";
  const text = `Source: ${source[frame]}${alternative}.`;
  return occlusionReason[frame] ? `${text} Not visible: ${occlusionReason[frame]}.` : text;
}

export async function showContactSheet() {
  const image = byId("contact-sheet-image");
  URL.revokeObjectURL(image.src);
  image.removeAttribute("src");
  if (!byId("contact-sheet").open || state.selected.length !== 1) return;
  await withStatus("Loading contact sheet…", async () => {
    const response = await get("contact_sheet", { points: formatQuery(state.selected[0].query) });
    image.src = URL.createObjectURL(await response.blob());
  });
}
