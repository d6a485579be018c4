// HTTP client for the routes in app.py.

import { withStatus } from "./dom.js";
import { state } from "./state.js";

async function request(route, parameters, options) {
  const search = new URLSearchParams({ run: state.run, ...parameters });
  const response = await fetch(`./${route}?${search}`, options);
  if (!response.ok) throw new Error((await response.json()).error);
  return response;
}

export const get = (route, parameters) => request(route, parameters);

export const getJson = async (route, parameters) => (await get(route, parameters)).json();

/** Send a Blob or a JSON value. Return the server's reply, or undefined after showing an error. */
export function post(route, payload, parameters, status = "Saving…") {
  const body = payload instanceof Blob
    ? payload
    : new Blob([JSON.stringify(payload)], { type: "application/json" });
  const { info } = state;
  return withStatus(status, async () => {
    const reply = await (await request(route, parameters, { method: "POST", body })).json();
    if (reply.edits) info.edits = reply.edits;
    return reply;
  });
}
