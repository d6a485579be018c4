// The selection, and the sidebar's fields that describe it.
//
// A selection holds queries, because tracks are replaced by every edit and may not have arrived yet.
// Each choice of the user makes a new one, so a waiting action keeps the one that it was meant for.

import { updateComparedSelection } from "./comparison.js";
import { toHexColor, trackColor } from "./display.js";
import { byId } from "./dom.js";
import { showExplanation } from "./explanation.js";
import { drawGraph } from "./graph.js";
import { requestRedraw, state } from "./state.js";
import { findListed, formatQuery } from "./track.js";
import { showList } from "./track_list.js";
import { updateUrl } from "./url.js";

/** Select tracks, or anything else that has a query. isBox tells that a box has selected them. */
export function select(tracks, { append = false, isBox = false } = {}) {
  const queries = tracks.map(({ query }) => query);
  state.selection = { queries: append ? [...state.selection.queries, ...queries] : queries, isBox };
  showSelection();
}

/** Return the listed tracks of a selection. */
export const findSelected = ({ queries }) => [...new Set(queries.map(findListed).filter(Boolean))];

/** Update the page after the selection or the listed tracks have changed. */
export function showSelection() {
  state.selected = findSelected(state.selection);
  const [first] = state.selected;
  const isSingle = state.selected.length === 1;
  byId("selection").textContent = summarize(state.selected);
  showLabel("name", isSingle ? first.name : null);
  showLabel("group", first ? first.group : null);
  byId("restore").disabled = !state.unlisted.length;
  byId("contact-sheet").open = false;
  byId("contact-sheet").hidden = !isSingle;
  showColors();
  updateComparedSelection();
  drawGraph();
  showExplanation();
  requestRedraw();
  updateUrl();
}

/** Show the colors of the tracks in the list and the color field. */
export function showColors() {
  const [first] = state.selected;
  byId("color").value = toHexColor(first ? trackColor(first) : "gray");
  byId("color").disabled = !first || state.source === "uncorrected";
  showList();
}

/** Show a label, or disable its field for null. Text that is being typed stays. */
function showLabel(id, text) {
  const field = byId(id);
  if (text === null || field !== document.activeElement) field.value = text ?? "";
  field.disabled = text === null || state.source === "uncorrected";
}

function summarize(tracks) {
  if (!tracks.length) return "Click a point in the video to track it.";
  if (tracks.length > 1) return `${tracks.length} tracks selected`;
  const [{ query }] = tracks;
  const [time] = query;
  return `Frame ${state.info.numbers[Math.round(time)]}, t,y,x ${formatQuery(query)}`;
}
