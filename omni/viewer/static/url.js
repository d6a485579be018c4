// The URL fragment, which makes the run, frame and queries shareable as a link.

import { state } from "./state.js";
import { formatQueries, parseQueries } from "./track.js";

const MAX_URL_QUERIES = 64;

export function readUrl() {
  const values = new URLSearchParams(location.hash.slice(1));
  return {
    run: values.get("run"),
    frame: Number(values.get("frame")) || 0,
    queries: values.get("points") ? parseQueries(values.get("points")) : [],
  };
}

export function updateUrl() {
  const points = formatQueries(state.queries.slice(-MAX_URL_QUERIES));
  const values = new URLSearchParams({ run: state.run, frame: state.frame, points });
  history.replaceState(null, "", `#${values}`);
}
