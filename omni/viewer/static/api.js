// HTTP client for the routes in app.py.

import { showRunWarnings, showWarnings } from "./messages.js";
import { state } from "./state.js";

const FRAMES_CHANGED = 409;
const BEING_PREPROCESSED = 503;

/** Dispatches "change", with a pane's info as its detail, once the run no longer has those frames. */
export const frameEvents = new EventTarget();

/** Return the warnings of a response: those of the request itself, and the lasting ones of its run. */
export const readWarnings = (response) => JSON.parse(response.headers.get("X-Warnings")) ?? { request: [] };

async function request(route, parameters, { run, source, info }, options) {
  const search = new URLSearchParams({ run, source, ...info && { frames_id: info.framesId }, ...parameters });
  const response = await fetch(`./${route}?${search}`, options).catch(() => {
    throw new Error("The server does not respond: check that it is still running");
  });
  if (run === state.run || run === state.comparison?.run) {
    const warnings = readWarnings(response);
    if (warnings.run) showRunWarnings(run, warnings.run);
    if (route !== "export" || !response.ok) showWarnings(warnings.request); // else beside the download
  }
  if (response.ok) return response;
  const reply = await response.json().catch(() => null);
  const error = new Error(reply?.error ?? `The server failed with status ${response.status}: see its log`);
  error.isOutdated = response.status === FRAMES_CHANGED;
  error.isTemporary = response.status === BEING_PREPROCESSED;
  if (error.isOutdated) frameEvents.dispatchEvent(new CustomEvent("change", { detail: info }));
  throw error;
}

/** Request a route for a pane's run and source. */
export const get = (route, parameters, pane = state) => request(route, parameters, pane);

export const getJson = async (...args) => (await get(...args)).json();

/** Send a Blob or a JSON value to a route for a pane's run, and return the response. */
export function send(route, payload, parameters, pane) {
  const body = payload instanceof Blob
    ? payload
    : new Blob([JSON.stringify(payload)], { type: "application/json" });
  return request(route, parameters, pane, { method: "POST", body });
}

/** Do send, take over the run's edits from the reply, and return it. */
export async function post(route, payload, parameters, pane) {
  const reply = await (await send(route, payload, parameters, pane)).json();
  if (reply.edits) pane.info.edits = reply.edits;
  return reply;
}
