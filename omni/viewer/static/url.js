// The URL fragment, which makes the runs, sources, frame, clicked points and selection a link.
//
// Queries count the run's frames from 0, so a link also has the source numbers of their frames. It
// then leads to the same places after the run has been trimmed or extended.

import { state } from "./state.js";
import { frameAtTime, timeAtFrame } from "./timeline.js";
import { formatQueries, parseQueries } from "./track.js";

// TensorBoard recreates its tab without the fragment, so there the session keeps it.
const SESSION_KEY = "omni-link";
const isEmbedded = parent !== window;

/** Parse a fragment, given the names of the runs. */
export const readUrl = (hash, runs) => parseLink(hash.slice(1) || recallLink(runs));

/** Return the link to what the page shows now. */
export const getCurrentLink = () => parseLink(formatLink());

/** The points of the result are not validated, and may hold NaN; see locateQuery. */
export function parseLink(text) {
  const values = new URLSearchParams(text);
  return {
    run: values.get("run"),
    source: values.get("source"),
    compareRun: values.get("compare"),
    compareSource: values.get("compare-source"),
    step: Math.round(Number(values.get("frame"))) || 0,
    time: Number.parseFloat(values.get("number")), // takes the place of step unless it is NaN
    queries: parseQueries(values.get("points") ?? ""),
    selected: parseQueries(values.get("selected") ?? values.get("points") ?? ""),
    isBox: values.has("box"),
    numbers: new Map(parseQueries(values.get("numbers") ?? "")),
  };
}

function formatLink() {
  const { run, info, comparison, selection } = state;
  const queries = state.points.map(({ query }) => query);
  const [points, selected] = [queries, selection.queries].map(formatQueries);
  const frames = new Set([...queries, ...selection.queries].map(([frame]) => frame));
  const numbers = [...frames].map((frame) => `${formatQueries([[frame]])},${timeAtFrame(info.numbers, frame)}`);
  return String(new URLSearchParams({
    run,
    source: state.preferredSource,
    ...comparison && { compare: comparison.run, "compare-source": comparison.preferredSource },
    number: state.timeline[state.step],
    points,
    ...selected !== points && { selected },
    ...selection.isBox && { box: 1 },
    ...frames.size && { numbers: numbers.join(";") },
  }));
}

/** Return a query of a link in the frames of the open run. Its t is NaN if the run lacks its frame. */
export function locateQuery([frame, ...position], { numbers }) {
  if (!numbers.has(frame)) return [frame, ...position];
  return [frameAtTime(state.info.numbers, numbers.get(frame)) ?? NaN, ...position];
}

export function updateUrl() {
  if (!state.info) return;
  const link = formatLink();
  if (location.hash !== `#${link}`) history.replaceState(null, "", `#${link}`);
  useSession((storage) => storage.setItem(SESSION_KEY, link));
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
