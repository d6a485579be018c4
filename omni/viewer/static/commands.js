// Buttons and keyboard shortcuts.

import * as corrections from "./corrections.js";
import { byId, hasCommandKey } from "./dom.js";
import { exportTracks } from "./export.js";
import { findObjects } from "./following.js";
import { clampToFrame } from "./geometry.js";
import { bindKeyboard } from "./keyboard.js";
import { saveOutput } from "./layer_editor.js";
import { seek, setPlaybackRate, shuttle } from "./playback.js";
import { cancelDrag } from "./pointer.js";
import { clearPoints, restorePoints, trackPoints } from "./queries.js";
import { reviewNext } from "./review.js";
import { requestRedraw, state } from "./state.js";
import { fitToWindow, zoom } from "./viewport.js";

const ZOOM_STEP = 1.25;
const CURSOR_STEP_PX = 8;
const ARROWS = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };

const COMMON_COMMANDS = [
  { keys: [" "], button: "play", run: () => setPlaybackRate(state.playbackRate ? 0 : 1) },
  { keys: ["j"], run: () => shuttle(-1) },
  { keys: ["k"], run: () => setPlaybackRate(0) },
  { keys: ["l"], run: () => shuttle(1) },
  { keys: ["arrowleft"], run: () => seek(state.step - 1) },
  { keys: ["arrowright"], run: () => seek(state.step + 1) },
  { keys: ["home"], run: () => seek(0) },
  { keys: ["end"], run: () => seek(state.timeline.length - 1) },
  { keys: ["+"], run: () => zoom(ZOOM_STEP) },
  { keys: ["-"], run: () => zoom(1 / ZOOM_STEP) },
  { keys: ["0"], run: fitToWindow },
  { keys: ["ctrl+z", "u"], button: "undo", run: () => corrections.moveInHistory("undo") },
  { keys: ["ctrl+y", "ctrl+shift+z"], button: "redo", run: () => corrections.moveInHistory("redo") },
  { button: "save", run: () => saveOutput(state.mode) },
  { button: "inpaint", run: () => saveOutput("inpaint") },
];

/** The other modes show no tracks, so these would act unseen there. */
const TRACK_COMMANDS = [
  { keys: ["m"], run: toggleMarkers },
  { keys: ["enter"], run: () => state.cursor && trackPoints([state.cursor]) },
  { keys: ["escape"], button: "clear", run: clearList },
  { keys: ["r"], button: "restore", run: restorePoints },
  { keys: ["p"], run: () => state.cursor && corrections.pinSelected(state.cursor) },
  { keys: ["n"], button: "review", run: reviewNext },
  { keys: ["s"], button: "split", run: corrections.splitSelected },
  { keys: ["h"], button: "hide", run: () => corrections.setVisibleFromHere(false) },
  { keys: ["v"], button: "show", run: () => corrections.setVisibleFromHere(true) },
  { keys: ["delete", "backspace"], button: "reject", run: corrections.rejectSelected },
  { button: "find-objects", run: findObjects },
  { button: "export", run: exportTracks },
];

const ALL_COMMANDS = [...COMMON_COMMANDS, ...TRACK_COMMANDS];

export function bindCommands() {
  bindKeyboard(runShortcut);
  for (const { button, run } of ALL_COMMANDS) {
    if (button) byId(button).addEventListener("click", () => state.info && run());
  }
}

/** Run the command of a key, and return whether it has one. */
function runShortcut(event) {
  if (!state.info) return false;
  if (state.drag && state.drag.kind !== "pan") { // it must end with the frame and selection that it began with
    if (event.key === "Escape") cancelDrag();
    return true;
  }
  if (event.shiftKey && event.key in ARROWS) {
    moveCursor(ARROWS[event.key], hasCommandKey(event) ? 1 : CURSOR_STEP_PX);
    return true;
  }
  const commands = state.mode === "tracks" ? ALL_COMMANDS : COMMON_COMMANDS;
  const command = commands.find(({ keys }) => keys?.includes(shortcutName(event)));
  command?.run();
  return Boolean(command);
}

function shortcutName(event) {
  const key = event.key.toLowerCase();
  if (!hasCommandKey(event)) return key;
  return event.shiftKey ? `ctrl+shift+${key}` : `ctrl+${key}`;
}

function moveCursor([dx, dy], step) {
  const { x, y } = state.cursor ?? { x: state.info.width / 2, y: state.info.height / 2 };
  state.cursor = clampToFrame({ x: x + step * dx, y: y + step * dy }, state.info);
  requestRedraw();
}

function toggleMarkers() {
  state.showMarkers = !state.showMarkers;
  requestRedraw();
}

function clearList() {
  state.cursor = null;
  clearPoints();
}
