// The selection and the sidebar's track list.

import { updateComparedSelection } from "./comparison.js";
import { trackColor } from "./display.js";
import { byId, hasCommandKey } from "./dom.js";
import { showExplanation } from "./explanation.js";
import { drawGraph } from "./graph.js";
import { requestRedraw, state } from "./state.js";
import { formatQuery } from "./track.js";

/** Replace the selection. */
export function select(tracks) {
  state.selectionCount++;
  showSelection(tracks);
}

/** Select the same points again after the listed tracks have been replaced. */
export function keepSelection() {
  const findSame = ({ query }) => state.userTracks.find((track) => track.hasQuery(query));
  showSelection(state.selected.map(findSame).filter(Boolean));
}

function showSelection(tracks) {
  state.selected = [...new Set(tracks)];
  const [first] = state.selected;
  const isSingle = state.selected.length === 1;
  byId("selection").textContent = summarize(state.selected);
  showLabel("name", isSingle ? first.name : null);
  showLabel("group", first ? first.group : null);
  byId("contact-sheet").open = false;
  byId("contact-sheet").hidden = !isSingle;
  const byPriority = [...state.userTracks].sort((a, b) => b.maxPriority - a.maxPriority);
  byId("list").replaceChildren(...byPriority.map(createRow));
  updateComparedSelection();
  drawGraph();
  showExplanation();
  requestRedraw();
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

function createRow(track) {
  const swatch = document.createElement("span");
  swatch.className = "swatch";
  swatch.style.background = trackColor(track);

  const isSelected = state.selected.includes(track);
  const row = document.createElement("li");
  row.role = "option";
  row.ariaSelected = isSelected;
  row.append(
    swatch,
    track.name || formatQuery(track.query),
    track.group ? ` (${track.group})` : "",
    ` · review priority ${Math.round(100 * Math.min(1, track.maxPriority))}%`,
  );
  row.addEventListener("click", (event) => {
    if (!hasCommandKey(event)) select([track]);
    else if (isSelected) select(state.selected.filter((other) => other !== track));
    else select([...state.selected, track]);
  });
  return row;
}
