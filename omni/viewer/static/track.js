// Tracks, queries and their wire formats.

import { get } from "./api.js";
import { state } from "./state.js";

const VALUES_PER_SAMPLE = 8;
const NEWLINE = 10;
const MAX_QUERIES = 256; // the server's limit per request

/** The trajectory of one query through all frames. */
class Track {
  #values;

  constructor({ query, label, name, group, color }, values) {
    Object.assign(this, { query, label, name, group, color });
    this.#values = values;
    const samples = this.samples();
    this.visibleFraction = samples.filter((sample) => sample.visible).length / samples.length;
    this.maxPriority = samples.reduce((max, sample) => Math.max(max, sample.priority), 0);
  }

  /** Return the sample at a frame. The value order matches RunApi._encode_tracks in api.py. */
  at(frame) {
    const [x, y, visible, visibility, sigma, priority, aspect, correlation] =
      this.#values.subarray(frame * VALUES_PER_SAMPLE);
    return { frame, x, y, visible: visible > 0, visibility, sigma, priority, aspect, correlation };
  }

  samples() {
    const length = this.#values.length / VALUES_PER_SAMPLE;
    return Array.from({ length }, (_, frame) => this.at(frame));
  }

  hasQuery(query) {
    return isSameQuery(this.query, query);
  }
}

/** Check whether two queries identify the same track, as match_query does on the server. */
export function isSameQuery(a, b) {
  return Math.abs(a[0] - b[0]) < 0.5 && (a[1] - b[1]) ** 2 + (a[2] - b[2]) ** 2 < 0.5 ** 2;
}

export const findListed = (query) => state.userTracks.find((track) => track.hasQuery(query));

/** Decode a response that holds one line of JSON followed by float32 samples. */
async function decodeTracks(response) {
  const buffer = await response.arrayBuffer();
  const headerLength = new Uint8Array(buffer).indexOf(NEWLINE);
  const headers = JSON.parse(new TextDecoder().decode(buffer.slice(0, headerLength)));
  const values = new Float32Array(buffer, headerLength + 1);
  const stride = values.length / headers.length;
  return headers.map((header, i) => new Track(header, values.subarray(i * stride, (i + 1) * stride)));
}

/** Fetch a pane's tracks of the given kind: "stored", "imported" or "clicked only". */
export async function fetchStoredTracks(kind, pane) {
  const route = { stored: "tracks", imported: "imported" }[kind];
  return route ? decodeTracks(await get(route, {}, pane)) : [];
}

/** Fetch the tracks that a pane's run records: its saved queries, and all that have an edit. */
export const fetchRunTracks = async (pane) => decodeTracks(await get("listed", {}, pane));

/** Track queries with a pane's run and source. Rejected tracks are omitted. */
export async function fetchTracks(queries, pane) {
  const tracks = [];
  for (let first = 0; first < queries.length; first += MAX_QUERIES) {
    const points = formatQueries(queries.slice(first, first + MAX_QUERIES));
    tracks.push(...await decodeTracks(await get("query", { points }, pane)));
  }
  return tracks;
}

/** Check whether a sample's position is meaningful. It is not after a cut, where sigma is huge. */
export function hasPosition(sample, { width, height }) {
  return sample.visible || sample.sigma <= Math.min(width, height) / 4;
}

/** Round a position that the user has chosen, so that it is short to read and to type. */
export const roundPoint = ({ x, y }) => ({ x: Number(x.toFixed(2)), y: Number(y.toFixed(2)) });

/** Format a query as "t,y,x", with the six digits of the server's messages. The text identifies a track. */
export const formatQuery = (query) => query.map((value) => Number(value.toPrecision(6))).join(",");

export const formatQueries = (queries) => queries.map(formatQuery).join(";");

export function parseQueries(text) {
  const parseNumber = (value) => (value.trim() ? Number(value) : NaN);
  return text.split(";").filter(Boolean).map((query) => query.split(",").map(parseNumber));
}
