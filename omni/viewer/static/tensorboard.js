// Entry point of the TensorBoard tab. TensorBoard calls render() in an empty iframe.

import { shareKeyboard } from "./keyboard.js";
import { start } from "./main.js";

/** Copy the standalone page into the iframe and start the viewer. */
export async function render() {
  followTheme();
  const html = await (await fetch("./markup")).text();
  const page = new DOMParser().parseFromString(html, "text/html");
  const stylesheet = document.adoptNode(page.querySelector("link[rel=stylesheet]"));
  await new Promise((resolve) => {
    stylesheet.onload = stylesheet.onerror = resolve;
    document.head.append(stylesheet);
  });
  document.body.replaceChildren(...page.body.children);
  parent.document.getElementById("omni_tracks")?.remove(); // the first frame, from `omni board`
  shareKeyboard(parent, isShown); // TensorBoard has the focus until the user clicks into the tab
  await start();
}

/** The tab stays loaded behind TensorBoard's other tabs, and behind its menus and dialogs. */
function isShown() {
  if (!frameElement) return false;
  const { left, top, width, height } = frameElement.getBoundingClientRect();
  return frameElement.getRootNode().elementFromPoint(left + width / 2, top + height / 2) === frameElement;
}

/** Use TensorBoard's theme, which can differ from the system's and change at any time. */
function followTheme() {
  const { body } = parent.document;
  const update = () => {
    document.documentElement.style.colorScheme = body.classList.contains("dark-mode") ? "dark" : "light";
  };
  new MutationObserver(update).observe(body, { attributeFilter: ["class"] });
  update();
}
