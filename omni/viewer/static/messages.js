// The messages that lie over the video: the server's warnings, and a note on what has just happened.

import { byId } from "./dom.js";

const NOTE_DURATION_MS = 8000;

const runWarnings = new Map(); // by run: the elements, shown or dismissed, of its lasting warnings by text
let noteTimer = 0;

/** Add those warnings that are not on screen yet. They stay until they are dismissed. */
export function showWarnings(warnings) {
  const shown = [...byId("warnings").querySelectorAll("p")].map(({ textContent }) => textContent);
  byId("warnings").append(...warnings.filter((text) => !shown.includes(text)).map(createWarning));
}

/** Replace the warnings that every response about a run repeats. A dismissed one does not return. */
export function showRunWarnings(run, warnings) {
  const previous = runWarnings.get(run) ?? new Map();
  const current = new Map(warnings.map((text) => [text, previous.get(text) ?? createWarning(text)]));
  for (const [text, element] of previous) if (!current.has(text)) element.remove();
  for (const [text, element] of current) if (!previous.has(text)) byId("warnings").append(element);
  runWarnings.set(run, current);
}

export function clearWarnings() {
  runWarnings.clear();
  byId("warnings").replaceChildren();
}

export function createWarning(text) {
  const item = document.createElement("li");
  const paragraph = Object.assign(document.createElement("p"), { textContent: text });
  const button = Object.assign(document.createElement("button"), { textContent: "×", ariaLabel: "Dismiss" });
  button.addEventListener("click", () => item.remove());
  item.append(paragraph, button);
  return item;
}

export function showNote(text) {
  byId("note").textContent = text;
  clearTimeout(noteTimer);
  if (text) noteTimer = setTimeout(showNote, NOTE_DURATION_MS, "");
}
