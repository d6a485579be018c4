// Decides whether a key is a shortcut, or belongs to the control that has the focus.
//
// A click leaves the focus on a control, but the user's attention returns to the video. A control
// therefore gets keys only while text is typed into it, or if the user has reached it with Tab.

import { byId, releaseError } from "./dom.js";

const TEXT_FIELDS = "textarea, input:not([type=range], [type=checkbox], [type=color])";
const CONTROLS = "input, select, button, summary, a";
const CONTROL_KEYS = /^( |Enter|Home|End|Arrow.*)$/;

let usesTab = false;
let textAtFocus = "";
let runShortcut = () => false;
let isShown = () => true;

export const isUsingTab = () => usesTab;

/** Pass keys to a function that returns whether it has taken one as a shortcut. */
export function bindKeyboard(onShortcut) {
  runShortcut = onShortcut;
  listenForKeys(window);
  addEventListener("focusin", ({ target }) => { textAtFocus = target.value; });
  for (const type of ["pointerdown", "keydown", "input"]) addEventListener(type, releaseError, true);
  // Leaving a field saves its text, which must happen before the click changes the selection.
  addEventListener("pointerdown", ({ target }) => {
    const focused = document.activeElement;
    if (focused !== target && focused?.matches(TEXT_FIELDS)) focused.blur();
  }, true);
}

/** Also take shortcuts from the window around the viewer, and from either only while a test holds. */
export function shareKeyboard(outer, test) {
  isShown = test;
  listenForKeys(outer);
}

function listenForKeys(source) {
  source.addEventListener("pointerdown", () => { usesTab = false; }, true);
  source.addEventListener("keydown", (event) => isShown() && onKeyDown(event));
}

function onKeyDown(event) {
  const { key } = event;
  const [target] = event.composedPath();
  if (key === "Tab") usesTab = true;
  if (target.matches?.(TEXT_FIELDS)) {
    onTextKey(target, event);
    return;
  }
  if (event.defaultPrevented || event.altKey) return; // Alt+Left is the browser's Back
  const isOuterControl = target.ownerDocument !== document && target.matches?.("[role]");
  if (usesTab && (isOuterControl || target.matches?.(CONTROLS)) && CONTROL_KEYS.test(key) && !event.shiftKey) return;
  releaseError();
  if (!runShortcut(event)) return;
  event.preventDefault();
  // Releasing Space would still press a button. A row keeps the focus for Up and Down.
  if (!usesTab && target.role !== "option") focusVideo();
}

/** Enter accepts the text and Escape discards it. Both give the keys back to the video. */
function onTextKey(field, { key, isComposing }) {
  if (field.ownerDocument !== document || isComposing) return;
  if (key === "Escape") field.value = textAtFocus;
  if (key === "Escape" || key === "Enter") focusVideo();
}

export const focusVideo = () => byId("view").focus({ preventScroll: true });
