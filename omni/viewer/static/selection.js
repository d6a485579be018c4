// The selection and the sidebar's track list.

import { updateComparedSelection } from "./comparison.js";
import { trackColor } from "./display.js";
import { byId, hasCommandKey } from "./dom.js";
import { showExplanation } from "./explanation.js";
import { drawGraph } from "./graph.js";
import { requestRedraw, state } from "./state.js";
import { formatQuery } from "./track.js";

/** Replace the selection and update the sidebar. */
export function select(tracks) {
  state.selected = [...new Set(tracks)];
  const [first] = state.selected;
  const isSingle = state.selected.length === 1;
  byId("selection").textContent = summarize(state.selected);
  byId("name").value = isSingle ? first.name : "";
  byId("group").value = first?.group ?? "";
  byId("contact-sheet").open = false;
  byId("contact-sheet").hidden = !isSingle;
  const byPriority = [...state.userTracks].sort((a, b) => b.maxPriority - a.maxPriority);
  byId("list").replaceChildren(...byPriority.map(createRow));
  updateComparedSelection();
  drawGraph();
  showExplanation();
  requestRedraw();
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
