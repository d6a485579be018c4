// HTTP client for the routes in app.py.

import { withStatus } from "./dom.js";
import { state } from "./state.js";

async function request(route, parameters, { run, source }, options) {
  const search = new URLSearchParams({ run, source, ...parameters });
  const response = await fetch(`./${route}?${search}`, options).catch(() => {
    throw new Error("The server does not respond: check that it is still running");
  });
  if (response.ok) return response;
  const reply = await response.json().catch(() => null);
  throw new Error(reply?.error ?? `The server failed with status ${response.status}: see its log`);
}

/** Request a route for a pane's run and source. */
export const get = (route, parameters, pane = state) => request(route, parameters, pane);

export const getJson = async (...args) => (await get(...args)).json();

/** Send a Blob or a JSON value to a route of the main pane, and return the response. */
export function send(route, payload, parameters) {
  const body = payload instanceof Blob
    ? payload
    : new Blob([JSON.stringify(payload)], { type: "application/json" });
  return request(route, parameters, state, { method: "POST", body });
}

/** Do send with a status. Return the server's reply, or undefined after showing an error. */
export function post(route, payload, parameters, status = "Saving…") {
  const { info } = state;
  return withStatus(status, async () => {
    const reply = await (await send(route, payload, parameters)).json();
    if (reply.edits) info.edits = reply.edits;
    return reply;
  });
}
