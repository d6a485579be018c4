// The rows of the sidebar's track list.

import { trackColor } from "./display.js";
import { byId, hasCommandKey } from "./dom.js";
import { isUsingTab } from "./keyboard.js";
import { select } from "./selection.js";
import { state } from "./state.js";
import { formatQuery, isSameQuery } from "./track.js";

let rows = []; // { track, element }, by falling review priority
let revealed = {}; // the selection that was scrolled into view last, and the index of its row

export function showList() {
  const focused = rows.find(({ element }) => element === document.activeElement);
  const selected = new Set(state.selected);
  rows = state.userTracks.toSorted((a, b) => b.maxPriority - a.maxPriority)
    .map((track) => ({ track, element: createRow(track, selected.has(track)) }));
  byId("list").replaceChildren(...rows.map(({ element }) => element));

  const index = rows.findIndex(({ track }) => track === state.selected.at(-1));
  const refocused = focused && rows.find(({ track }) => isSameQuery(track.query, focused.track.query));
  const tabStop = (refocused ?? rows[index] ?? rows[0])?.element;
  if (tabStop) tabStop.tabIndex = 0;
  if (focused) tabStop?.focus({ preventScroll: true });
  // A reload that moves nothing leaves the list where the user has scrolled it.
  const hasMoved = revealed.selection !== state.selection || revealed.index !== index;
  if (index >= 0 && hasMoved) reveal(rows[index].element);
  revealed = { selection: state.selection, index };
}

/** Scroll only the list. On a phone, scrollIntoView would scroll the video away. */
function reveal(element) {
  const list = byId("list");
  const hiddenAbove = list.scrollTop - element.offsetTop;
  const hiddenBelow = element.offsetHeight - list.clientHeight - hiddenAbove;
  if (hiddenAbove > 0) list.scrollTop -= hiddenAbove;
  else if (hiddenBelow > 0) list.scrollTop += hiddenBelow;
}

function createRow(track, isSelected) {
  const swatch = document.createElement("span");
  swatch.className = "swatch";
  swatch.style.background = trackColor(track);

  const row = document.createElement("li");
  row.role = "option";
  row.ariaSelected = isSelected;
  row.tabIndex = -1;
  row.append(
    swatch,
    track.name || formatQuery(track.query),
    track.group ? ` (${track.group})` : "",
    ` · review priority ${Math.round(100 * Math.min(1, track.maxPriority))}%`,
  );
  row.addEventListener("click", (event) => choose(track, event));
  row.addEventListener("keydown", (event) => onKeyDown(track, event));
  return row;
}

function choose(track, event) {
  if (!hasCommandKey(event)) select([track]);
  else if (state.selected.includes(track)) select(state.selected.filter((other) => other !== track));
  else select([track], { append: true });
}

/** Up and Down select the next row, or only go there with Ctrl. Enter and Space act like a click. */
function onKeyDown(track, event) {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (event.shiftKey) return;
  if (step) {
    const next = rows[rows.findIndex((row) => row.track === track) + step];
    next?.element.focus();
    if (next && !hasCommandKey(event)) select([next.track]);
  } else if (isUsingTab() && [" ", "Enter"].includes(event.key)) {
    choose(track, event);
  } else {
    return;
  }
  event.preventDefault();
}
