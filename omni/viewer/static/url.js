// The URL fragment, which makes the runs, sources, frame and queries shareable as a link.

import { state } from "./state.js";
import { formatQueries, parseQueries } from "./track.js";

const MAX_URL_QUERIES = 64;

export function readUrl() {
  const values = new URLSearchParams(location.hash.slice(1));
  return {
    run: values.get("run"),
    source: values.get("source"),
    compareRun: values.get("compare"),
    compareSource: values.get("compare-source"),
    step: Number(values.get("frame")) || 0,
    queries: values.get("points") ? parseQueries(values.get("points")) : [],
  };
}

export function updateUrl() {
  const points = formatQueries(state.queries.slice(-MAX_URL_QUERIES));
  const { run, source, step, comparison } = state;
  const compared = comparison && { compare: comparison.run, "compare-source": comparison.source };
  const values = new URLSearchParams({ run, source, ...compared, frame: step, points });
  history.replaceState(null, "", `#${values}`);
}
