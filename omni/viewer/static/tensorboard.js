// Entry point of the TensorBoard tab. TensorBoard calls render() in an empty iframe.

import { start } from "./main.js";

/** Copy the standalone page into the iframe and start the viewer. */
export async function render() {
  const html = await (await fetch("./markup")).text();
  const page = new DOMParser().parseFromString(html, "text/html");
  document.head.append(page.querySelector("link[rel=stylesheet]"));
  document.body.replaceChildren(...page.body.children);
  await start();
}
