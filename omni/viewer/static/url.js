// The URL fragment, which makes the runs, sources, frame and clicked points shareable as a link.

import { state } from "./state.js";
import { formatQueries, parseQueries } from "./track.js";

// TensorBoard recreates its tab without the fragment, so there the session keeps it.
const SESSION_KEY = "omni-link";
const isEmbedded = parent !== window;

/** Parse a fragment, given the names of the runs. Its points are not validated, and may hold NaN. */
export function readUrl(hash, runs) {
  const values = new URLSearchParams(hash.slice(1) || recallLink(runs));
  return {
    run: values.get("run"),
    source: values.get("source"),
    compareRun: values.get("compare"),
    compareSource: values.get("compare-source"),
    step: Math.round(Number(values.get("frame"))) || 0,
    queries: parseQueries(values.get("points") ?? ""),
  };
}

export function updateUrl() {
  const points = formatQueries(state.queries);
  const { run, source, step, comparison } = state;
  const compared = comparison && { compare: comparison.run, "compare-source": comparison.source };
  const values = new URLSearchParams({ run, source, ...compared, frame: step, points });
  history.replaceState(null, "", `#${values}`);
  useSession((storage) => storage.setItem(SESSION_KEY, values));
}

function recallLink(runs) {
  const link = useSession((storage) => storage.getItem(SESSION_KEY)) ?? "";
  return runs.includes(new URLSearchParams(link).get("run")) ? link : "";
}

function useSession(action) {
  try {
    return isEmbedded ? action(sessionStorage) : null;
  } catch {
    return null; // the browser blocks storage
  }
}
