// The page "Tracks": see, ask, correct. One module, no libraries, the same in TensorBoard and alone.
// Positions are pixels of the video, centres of pixels at half integers, as everywhere in omni.

import { LAYERS, makeLayers } from "./layers.js";

const STYLE = `
:root { color-scheme: light dark; --line: color-mix(in srgb, currentColor 25%, transparent); }
body { margin: 0; font: 14px system-ui, sans-serif; display: flex; flex-direction: column; height: 100vh; }
header, footer { display: flex; flex-wrap: wrap; gap: 4px 14px; align-items: center; padding: 6px 10px; }
header { border-bottom: 1px solid var(--line); }
main { flex: 1; min-height: 0; display: flex; }
#view { flex: 1; min-width: 0; background: #222; cursor: crosshair; touch-action: none; }
aside { width: 290px; padding: 8px; display: flex; flex-direction: column; gap: 6px;
  border-left: 1px solid var(--line); overflow: auto; }
#graph { width: 100%; height: 150px; flex: none; }
#list { flex: 1 1 120px; min-height: 90px; overflow: auto; margin: 0; padding: 0; list-style: none;
  border: 1px solid var(--line); }
#list li { padding: 1px 6px; cursor: pointer; white-space: nowrap; }
#list li[aria-selected=true] { background: color-mix(in srgb, #39f 35%, transparent); }
#list b { display: inline-block; width: 9px; height: 9px; margin-right: 6px; border-radius: 5px; }
#time { flex: 1; min-width: 120px; }
#status { min-width: 16em; }
#why, #values { min-height: 1.3em; }
#moments[open] { position: absolute; z-index: 1; right: 300px; bottom: 50px; width: min(70vw, 900px);
  padding: 8px; background: Canvas; border: 1px solid var(--line); }
#moments img { width: 100%; }
label { white-space: nowrap; }
input[type=range] { vertical-align: middle; width: 80px; }
input[type=number] { width: 4em; }
[hidden] { display: none !important; }
#view:focus-visible, button:focus-visible, select:focus-visible, input:focus-visible {
  outline: 2px solid #39f; outline-offset: -2px; }
`;

const PAGE = `
<header>
  <label>run <select id="run"></select></label>
  <strong id="draft" title="made with --config draft; other settings are more exact">draft</strong>
  <label>mode <select id="mode"><option value="">tracks<option>paint<option>mask</select></label>
  <span><button id="undo">Undo</button> <button id="redo">Redo</button></span>
  <label class="tracks">tracks <select id="source"></select></label>
  <label class="tracks">colour <select id="color">
    <option>place<option>group<option>label<option>sigma<option>speed<option>visibility<option>doubt
    </select></label>
  <label class="tracks">trail <input id="trail" type="range" min="0" max="48" value="12"></label>
  <label class="tracks">sigma up to <input id="sigma" type="range" min="0" max="20" value="20"></label>
  <label class="tracks">seen in <input id="length" type="range" min="0" max="100" value="0"> % of frames</label>
  <label class="tracks">object <select id="label"><option value="">all</option></select></label>
  <label class="tracks"><input id="hidden" type="checkbox" checked> hidden</label>
  <label class="tracks"><input id="ellipses" type="checkbox"> sigma</label>
  <label class="tracks"><input id="steady" type="checkbox"> trails without the camera</label>
  ${LAYERS}
</header>
<main>
  <canvas id="view" tabindex="0" aria-label="The video. Arrows: frames. Shift and arrows: cursor.
 Enter: track of the point under the cursor. P: pin the chosen track there. N: next doubt."></canvas>
  <aside class="tracks">
    <div id="chosen"></div>
    <canvas id="graph"></canvas>
    <div id="values">x <span style="color:#39f">blue</span>, y <span style="color:#e5a">pink</span>,
      visibility <span style="color:#2a9d4a">green</span>, pins white</div>
    <div id="why" role="note"></div>
    <details id="moments"><summary>frames that explain it</summary><img alt="around the point"></details>
    <div><button id="doubt">Next doubt (N)</button> <button id="reject">Reject (Del)</button> <button id="hide">Hidden from here (H)</button>
    <button id="show">Visible from here (V)</button> <button id="split">Split here (S)</button>
    <button id="clear">Clear (Esc)</button></div>
    <div><label>name <input id="name" size="9"></label> <label>group <input id="group" size="7"></label>
    <input id="tint" type="color" value="#ffcc00" aria-label="colour of the chosen tracks"></div>
    <ul id="list" role="listbox" aria-label="tracks, the most doubtful first"></ul>
    <div><label>export these as <select id="format"></select></label>
    <button id="export">Save</button></div>
    <details><summary>Mouse and keys</summary>Click: take a track, or ask for one. Ctrl and click:
    one more. Drag a chosen point: pin it there. Drag a box: ask for many; with Ctrl: take those in it.
    Space: play. J K L: back, stop, forward. Home, End. M: no markers. Ctrl Z, Ctrl Shift Z: undo,
    redo. Wheel: zoom. Shift and drag: move.</details>
  </aside>
</main>
<footer>
  <button id="play" aria-label="play or pause">&#9654;</button>
  <input id="time" type="range" min="0" value="0" aria-label="frame">
  <output id="number"></output> <output id="status" role="status">loading</output>
</footer>`;

const $ = (id) => document.getElementById(id);
const KEPT = 96; // decoded pictures
const FIELDS = ["points", "queries", "labels", "names", "groups", "colors"]; // of each track
const STRIDE = 8; // x, y, visible, visibility, sigma, doubt, aspect, correlation

let run = "", info; // name of the run shown, and its facts
let shown = empty(); // exported tracks
let asked = empty(); // those of clicks
let chosen = []; // indices into asked
let pictures = []; // blobs, by frame
const decoded = new Map(); // frame to ImageBitmap, the latest last
let frame = 0, rate = 0, due = 0;
let view = { scale: 1, x: 0, y: 0 }; // canvas pixels = video pixels * scale + offset
let cursor = null, pointer = null, drag = null, dirty = true, marks = true;
let reasons = null, asking = 0; // why the chosen track is where it is
const looked = new Set(); // doubts that were shown

function empty() {
  return { count: 0, data: new Float32Array(), ...Object.fromEntries(FIELDS.map((name) => [name, []])) };
}

async function get(route, values = {}) {
  const answer = await fetch(`./${route}?` + new URLSearchParams({ run, ...values }));
  if (!answer.ok) throw new Error((await answer.json()).error);
  return answer;
}

async function post(route, values, body, type) {
  const done = await during("saving", async () => {
    const address = `./${route}?` + new URLSearchParams({ run, ...values });
    const answer = await fetch(address, { method: "POST", headers: { "Content-Type": type }, body });
    if (!answer.ok) throw new Error((await answer.json()).error);
    return answer.json();
  });
  if (done?.edits) info.edits = done.edits;
  return done;
}

// A line of JSON, then STRIDE numbers of every track and frame.
async function tracksOf(answer) {
  const bytes = await answer.arrayBuffer();
  const end = new Uint8Array(bytes).indexOf(10);
  const head = JSON.parse(new TextDecoder().decode(new Uint8Array(bytes, 0, end)));
  return { ...head, data: new Float32Array(bytes, end + 1) };
}

const at = (tracks, track, t) => STRIDE * (track * info.frames + t);

const layers = makeLayers({ get, post, say, during, info: () => info, frame: () => frame,
  redraw: () => { dirty = true; } });

function say(text) { $("status").textContent = text; }

const same = (one, other) => Math.abs(one[0] - other[0]) < 0.5
  && Math.hypot(one[1] - other[1], one[2] - other[2]) < 0.5;

// Do something slow, and say so, or why it failed.
async function during(text, work) {
  if (text) say(text); // a message stays where nothing is to be said
  try { const result = await work(); if (text) say(""); return result; } catch (error) { say(error.message); }
}

export async function render() {
  document.head.appendChild(document.createElement("style")).textContent = STYLE;
  document.body.innerHTML = PAGE;
  listen();
  const address = new URLSearchParams(location.hash.slice(1));
  const { runs } = await during("looking for runs", async () => (await fetch("./runs")).json());
  $("run").replaceChildren(...runs.map((name) => new Option(name, name)));
  if (!runs.length) return say("no run here yet: omni optimize VIDEO makes one");
  if (runs.includes(address.get("run"))) $("run").value = address.get("run");
  await open(Number(address.get("frame")) || 0, address.get("points"));
  requestAnimationFrame(draw);
}

async function open(first = 0, points = "") {
  const name = $("run").value;
  rate = 0;
  const begun = await during("opening the run (the first time takes some seconds)", async () =>
    (await get("info", { run: name })).json());
  if (!begun || name !== $("run").value) return;
  run = name; info = begun;
  shown = empty(); asked = empty(); chosen = []; pictures = []; decoded.clear(); looked.clear();
  frame = Math.min(first, info.frames - 1);
  $("time").max = info.frames - 1;
  $("draft").hidden = !info.draft;
  $("source").replaceChildren(...[...info.sources, "none"].map((name) => new Option(name, name)));
  $("label").replaceChildren(new Option("all", ""), ...info.labels.map((n) => new Option(n, n)));
  $("format").replaceChildren(...info.formats.map((name) => new Option(name, name)));
  fit(); go(frame);
  await during("loading tracks", load);
  layers.mode($("mode").value || null);
  const named = info.edits.filter(({ kind, text }) => kind === "name" && text).map((one) => one.query);
  if (points) await ask(points.split(";").map((one) => one.split(",").map(Number)));
  else if (named.length) await ask(named.slice(-256));
  during("loading pictures", async () => {
    const order = [...Array(info.frames).keys()].map((k) => (frame + k) % info.frames);
    for (const k of order) {
      if (begun !== info) return;
      pictures[k] ??= await (await get("frame", { frame: k })).blob();
      dirty = true;
    }
  });
}

async function load() {
  const source = $("source").value;
  shown = source === "none" ? empty() : await tracksOf(await get("tracks", { source }));
  shown.points = shown.queries;
  dirty = true;
}

// Tracks of points [t, y, x], added to those asked before.
async function ask(points, keep = true) {
  const begun = info;
  const found = await during("tracking", async () =>
    tracksOf(await get("query", { points: written(points) })));
  if (!found || begun !== info) return;
  add({ ...found, points }, keep); // not only those found: some may be rejected, and return
}

// Tracks beside those asked for before, and chosen with them, or in their place.
function add(found, keep) {
  const old = keep ? asked : empty();
  const data = new Float32Array(old.data.length + found.data.length);
  data.set(old.data); data.set(found.data, old.data.length);
  chosen = [...(keep ? chosen : []), ...found.queries.map((_, k) => old.count + k)];
  asked = { count: old.count + found.count, data };
  for (const name of FIELDS) asked[name] = [...old[name], ...found[name]];
  remember(); describe();
}

// Some of the exported tracks, taken as if they had been asked for.
function take(rows, keep) {
  const size = STRIDE * info.frames, taken = empty();
  taken.count = rows.length; taken.data = new Float32Array(size * rows.length);
  rows.forEach((k, n) => taken.data.set(shown.data.subarray(size * k, size * (k + 1)), size * n));
  for (const name of FIELDS) taken[name] = rows.map((k) => shown[name][k]);
  add(taken, keep);
}

// Every request rounds points in the same way, so that a track keeps its query.
const written = (points) => points.map((point) => point.map((v) => +v.toFixed(2)).join(",")).join(";");

function remember() {
  const values = { run, frame, points: written(asked.points.slice(-64)) };
  history.replaceState(null, "", "#" + new URLSearchParams(values));
}

async function edit(change) {
  const done = await post("edit", {}, JSON.stringify(change), "application/json");
  if (!done) return;
  const kept = chosen.map((k) => asked.queries[k]);
  await during("correcting", load);
  if (asked.points.length) await ask(asked.points, false);
  // Tracks are found again by their queries: an edit can remove some, or let them return.
  chosen = [...asked.queries.keys()].filter((k) => kept.some((one) => same(one, asked.queries[k])));
  if (layers.kind()) layers.forget();
  say(`${done.edits.length} corrections`);
  describe();
}

// One edit of every chosen track; `more` may need the track.
function editChosen(kind, more = () => ({}), most = Infinity) {
  if (!chosen.length) return say("choose a track first");
  if (chosen.length > most) return say(`${chosen.length} tracks are chosen: click the one to correct`);
  return edit(chosen.map((k) => ({ kind, query: asked.queries[k], ...more(k) })));
}

const onwards = () => ({ first: frame, last: info.frames - 1 });

async function split() {
  const [k] = chosen, i = at(asked, k, frame);
  const place = chosen.length === 1 && { first: frame, x: asked.data[i], y: asked.data[i + 1] };
  await editChosen("split", () => place, 1);
  if (!place) return;
  await ask([[frame, place.y, place.x]]);
  chosen = chosen.slice(-1);
  describe();
}

// The track and frame where a correction would help most, of those not yet looked at.
function nextDoubt() {
  let best = null, most = 0;
  for (const tracks of [asked, shown]) {
    for (let k = 0; k < tracks.count; k++) {
      for (let t = 0; t < info.frames; t++) {
        const value = tracks.data[at(tracks, k, t) + 5];
        if (value > most && !looked.has(`${written([tracks.queries[k]])} ${t >> 3}`)) {
          [best, most] = [{ tracks, k, t }, value];
        }
      }
    }
  }
  if (!best) return say("nothing is in doubt");
  const { tracks, k, t } = best;
  looked.add(`${written([tracks.queries[k]])} ${t >> 3}`);
  if (tracks === shown) take([k], true);
  chosen = tracks === shown ? chosen.slice(-1) : [k];
  describe();
  play(0); go(t);
}

// Picture and tracks

function fit() {
  const canvas = $("view");
  canvas.width = canvas.clientWidth * devicePixelRatio;
  canvas.height = canvas.clientHeight * devicePixelRatio;
  if (!info) return;
  const [height, width] = info.size;
  const scale = Math.min(canvas.width / width, canvas.height / height);
  view = { scale, x: (canvas.width - scale * width) / 2, y: (canvas.height - scale * height) / 2 };
  dirty = true;
}

function picture(t) {
  const bitmap = decoded.get(t);
  if (bitmap) { decoded.delete(t); decoded.set(t, bitmap); return bitmap; }
  const blob = pictures[t];
  if (blob && !blob.busy) {
    blob.busy = true;
    createImageBitmap(blob).then((made) => {
      blob.busy = false;
      if (pictures[t] !== blob) return; // another run was opened
      decoded.set(t, made);
      if (decoded.size > KEPT) decoded.delete(decoded.keys().next().value);
      dirty = true;
    });
  }
}

const hue = (share) => `hsl(${120 * (1 - Math.min(1, Math.max(0, share)))} 90% 50%)`;

function colorOf(tracks, k, t) {
  const [height, width] = info.size, d = tracks.data, i = at(tracks, k, t), kind = $("color").value;
  if (tracks.colors[k]) return tracks.colors[k];
  if (kind === "doubt") return hue(5 * d[i + 5]);
  if (kind === "group") return `hsl(${[...tracks.groups[k]].reduce((h, c) => 31 * h + c.charCodeAt(), 7) % 360} 85% 60%)`;
  if (kind === "label") return `hsl(${(tracks.labels[k] * 137) % 360} 85% 60%)`;
  if (kind === "sigma") return hue(d[i + 4] / (height / 100));
  if (kind === "visibility") return hue(1 - d[i + 3]);
  if (kind === "speed") {
    const j = at(tracks, k, Math.max(0, t - 1));
    return hue(Math.hypot(d[i] - d[j], d[i + 1] - d[j + 1]) / (width / 50));
  }
  const [, y, x] = tracks.queries[k];
  return `hsl(${300 * (0.8 * y / height + 0.2 * x / width)} 90% 60%)`;
}

// After a cut a point has no place.
const isAnywhere = (d, i) => !d[i + 2] && d[i + 4] > Math.min(...info.size) / 4;

function passes(tracks, k, t) {
  const limit = +$("sigma").value, label = $("label").value, d = tracks.data, i = at(tracks, k, t);
  if (limit < 20 && d[i + 4] > limit) return false;
  if (isAnywhere(d, i)) return false;
  if (label !== "" && tracks.labels[k] !== +label) return false;
  if (!+$("length").value) return true;
  tracks.seen ??= tracks.queries.map((_, n) => {
    let count = 0;
    for (let s = 0; s < info.frames; s++) count += d[at(tracks, n, s) + 2];
    return 100 * count / info.frames;
  });
  return tracks.seen[k] >= +$("length").value;
}

// Where a position of frame s is drawn in frame t: moved by the camera, if trails are to be without it.
function carried(x, y, s, t, steady) {
  if (!steady || s === t) return [x, y];
  const [a, b, c, d, e, f] = info.camera[s], [g, h, i, j, k, l] = info.camera[t];
  const u = a * x + b * y + c - i, v = d * x + e * y + f - l, det = g * k - h * j;
  return [(k * u - h * v) / det, (g * v - j * u) / det];
}

// Those chosen stand out by a white ring; others step back then.
function drawTracks(context, tracks, marked) {
  const d = tracks.data, trail = +$("trail").value, unit = 1 / view.scale * devicePixelRatio;
  const hidden = $("hidden").checked, ellipses = $("ellipses").checked, steady = $("steady").checked;
  const room = marked ? roomBetween(tracks) : Infinity; // markers do not cover what lies close together
  const size = (most) => Math.min(most * unit, Math.max(room / 3, unit)), faint = chosen.length ? 0.35 : 1;
  for (let k = 0; k < tracks.count; k++) {
    if (!passes(tracks, k, frame)) continue;
    const i = at(tracks, k, frame), visible = d[i + 2] > 0, own = marked?.has(k);
    if (!own && !(visible || hidden && inside([d[i], d[i + 1]]))) continue;
    context.globalAlpha = own ? 1 : faint;
    context.strokeStyle = context.fillStyle = colorOf(tracks, k, frame);
    context.lineWidth = (own ? 2.5 : 1.3) * unit;
    if (trail && visible && (own || !chosen.length)) {
      context.beginPath();
      context.moveTo(d[i], d[i + 1]);
      for (let s = frame - 1; s >= Math.max(0, frame - trail); s--) {
        const j = at(tracks, k, s);
        if (!d[j + 2]) break;
        context.lineTo(...carried(d[j], d[j + 1], s, frame, steady));
      }
      context.stroke();
    }
    const ring = (radius, color, width) => {
      context.strokeStyle = color; context.lineWidth = width * unit;
      context.beginPath(); context.arc(d[i], d[i + 1], radius, 0, 7); context.stroke();
    };
    context.beginPath();
    context.arc(d[i], d[i + 1], size(2.4), 0, 7);
    visible ? context.fill() : context.stroke();
    if (own) { ring(size(6), "#000", 3.5); ring(size(6), "#fff", 1.8); }
    if (ellipses && (visible || own)) { // those of all hidden points would cover the picture
      context.beginPath(); context.ellipse(d[i], d[i + 1], ...axesOf(d[i + 4], d[i + 6], d[i + 7]), 0, 2 * Math.PI);
      context.strokeStyle = colorOf(tracks, k, frame); context.lineWidth = unit; context.stroke();
    }
    if (own && tracks.names[k]) {
      context.font = `${12 * unit}px system-ui, sans-serif`; context.fillStyle = "#fff";
      context.fillText(tracks.names[k], d[i] + 9 * unit, d[i + 1] - 7 * unit);
    }
  }
  context.globalAlpha = 1;
}

// Both radii of an error ellipse and the angle of the longer one; see omni/geometry/covariance.py.
function axesOf(sigma, aspect, correlation) {
  const a = aspect ** 2 - 1, b = 2 * aspect * correlation, oblong = Math.min(1, Math.hypot(a, b) / (a + 2));
  return [sigma * Math.sqrt(1 + oblong), sigma * Math.sqrt(1 - oblong), Math.atan2(b, a) / 2];
}

// Least distance between two of the tracks in this frame.
function roomBetween(tracks) {
  let least = Infinity;
  for (let k = 0; k < Math.min(tracks.count, 200); k++) {
    for (let n = 0; n < k; n++) {
      const i = at(tracks, k, frame), j = at(tracks, n, frame), d = tracks.data;
      least = Math.min(least, Math.hypot(d[i] - d[j], d[i + 1] - d[j + 1]) || Infinity);
    }
  }
  return least;
}

function draw(now) {
  requestAnimationFrame(draw);
  if (rate && now >= due) {
    due = Math.max(due + 1000 / (info.fps * Math.abs(rate)), now - 100);
    const next = frame + Math.sign(rate);
    next < 0 || next >= info.frames ? go(rate > 0 ? 0 : info.frames - 1) : go(next);
  }
  if (!dirty || !info) return;
  dirty = false;
  const canvas = $("view"), context = canvas.getContext("2d"), [height, width] = info.size;
  context.setTransform(1, 0, 0, 1, 0, 0);
  context.clearRect(0, 0, canvas.width, canvas.height);
  context.setTransform(view.scale, 0, 0, view.scale, view.x, view.y);
  const bitmap = picture(frame);
  if (bitmap) context.drawImage(bitmap, 0, 0, width, height);
  for (let k = 1; k < 8 && rate; k++) picture((frame + k) % info.frames); // ahead of playing
  if (layers.kind()) layers.paint(context);
  else if (marks) {
    drawTracks(context, shown);
    drawTracks(context, asked, new Set(chosen));
  }
  const unit = devicePixelRatio / view.scale;
  context.lineWidth = unit; context.strokeStyle = "#fff";
  if (drag?.box) context.strokeRect(drag.x, drag.y, drag.box[0] - drag.x, drag.box[1] - drag.y);
  if (drag?.pin) { context.beginPath(); context.arc(...drag.pin, 7 * unit, 0, 7); context.stroke(); }
  if (cursor) {
    context.beginPath();
    for (const [x, y] of [[9, 0], [0, 9]]) {
      context.moveTo(cursor[0] - x * unit, cursor[1] - y * unit);
      context.lineTo(cursor[0] + x * unit, cursor[1] + y * unit);
    }
    context.stroke();
  }
  window.omniFrames = (window.omniFrames ?? 0) + 1; // drawn so far, for benchmarks
}

function go(t) {
  frame = Math.max(0, Math.min(info.frames - 1, t));
  $("time").value = frame;
  label(); dirty = true;
  if (layers.kind()) layers.show();
  if (!rate) { remember(); graph(); explain(); }
}

// The footage's own number of the frame, and the point under the pointer as --points takes it.
function label() {
  const point = pointer && inside(pointer) ? `, t,y,x ${written([[frame, pointer[1], pointer[0]]])}` : "";
  $("number").textContent = `frame ${info.numbers[frame]}${point}`;
}

function play(speed) {
  rate = speed; due = performance.now();
  $("play").innerHTML = rate ? "&#10074;&#10074;" : "&#9654;";
  if (!rate) go(frame);
}

// The chosen tracks

function describe() {
  const [k] = chosen, one = asked.queries[k];
  $("chosen").textContent = !chosen.length ? "Click a point of the picture to get its track."
    : chosen.length > 1 ? `${chosen.length} tracks`
    : `frame ${info.numbers[Math.round(one[0])]}, t,y,x ${written([one])}`;
  $("name").value = chosen.length === 1 ? asked.names[k] : "";
  $("group").value = chosen.length ? asked.groups[k] : "";
  reasons = null; dirty = true;
  $("moments").open = false; $("moments").hidden = chosen.length !== 1;
  list(); graph(); explain();
}

// All tracks asked for, the most doubtful first.
function list() {
  const most = asked.queries.map((_, k) => {
    let value = 0;
    for (let t = 0; t < info.frames; t++) value = Math.max(value, asked.data[at(asked, k, t) + 5]);
    return value;
  });
  const order = [...most.keys()].sort((k, n) => most[n] - most[k]);
  $("list").replaceChildren(...order.map((k) => {
    const row = document.createElement("li"), dot = document.createElement("b");
    dot.style.background = colorOf(asked, k, frame);
    row.append(dot, asked.names[k] || written([asked.queries[k]]), asked.groups[k] && ` (${asked.groups[k]})`,
      ` doubt ${Math.round(100 * Math.min(1, most[k]))} %`);
    row.role = "option"; row.ariaSelected = chosen.includes(k);
    row.addEventListener("click", (event) => {
      const more = event.ctrlKey || event.metaKey;
      chosen = more ? [...chosen.filter((n) => n !== k), ...(chosen.includes(k) ? [] : [k])] : [k];
      describe();
    });
    return row;
  }));
}

// Why the chosen track is where it is in this frame, once it has been looked at for a moment.
async function explain() {
  const mine = ++asking;
  $("why").textContent = "";
  if (chosen.length !== 1) return;
  const point = written([asked.queries[chosen[0]]]);
  if (reasons?.point !== point) {
    await new Promise((done) => setTimeout(done, 400));
    if (mine !== asking) return;
    try { reasons = { point, ...await (await get("explain", { points: point })).json() }; } catch { return; }
    if (mine !== asking) return;
  }
  const { source: followed, runner_up: second, invisible_reason: hidden, pins } = reasons;
  $("why").textContent = pins[frame] ? "placed by hand"
    : `follows: ${followed[frame]} (then: ${second[frame]})` + (hidden[frame] && `; hidden: ${hidden[frame]}`);
}

function graph() {
  const canvas = $("graph"), context = canvas.getContext("2d"), unit = devicePixelRatio;
  canvas.width = canvas.clientWidth * unit; canvas.height = canvas.clientHeight * unit;
  const step = canvas.width / Math.max(1, info.frames - 1), low = 0.88 * canvas.height;
  const some = chosen.slice(0, 20), times = [...Array(info.frames).keys()];
  const values = (offset) => some.flatMap((k) => times.map((t) => at(asked, k, t))
    .filter((i) => !isAnywhere(asked.data, i)).map((i) => asked.data[i + offset]));
  for (const [offset, color] of [[0, "#39f"], [1, "#e5a"]]) {
    const all = values(offset), least = Math.min(...all), span = Math.max(...all) - least || 1;
    const height = (k, t) => low - (0.05 + 0.9 * (asked.data[at(asked, k, t) + offset] - least) / span) * low;
    for (const k of some) {
      for (let t = 1; t < info.frames; t++) { // thin where it is hidden
        const seen = asked.data[at(asked, k, t) + 2];
        if (isAnywhere(asked.data, at(asked, k, t))) continue;
        context.strokeStyle = color; context.lineWidth = (seen ? 1.8 : 0.5) * unit;
        context.beginPath();
        context.moveTo((t - 1) * step, height(k, t - 1)); context.lineTo(t * step, height(k, t));
        context.stroke();
      }
      for (const pin of info.edits) {
        if (pin.kind !== "pin" || !same(pin.query, asked.queries[k])) continue;
        context.fillStyle = "#fff"; context.strokeStyle = "#000"; context.lineWidth = unit;
        context.beginPath(); context.arc(pin.first * step, height(k, pin.first), 3.5 * unit, 0, 7);
        context.fill(); context.stroke();
      }
    }
  }
  for (const k of some.slice(0, 1)) {
    for (let t = 0; t < info.frames; t++) {
      context.fillStyle = `hsl(${120 * asked.data[at(asked, k, t) + 3]} 70% 45%)`;
      context.fillRect((t - 0.5) * step, 0.92 * canvas.height, step + 1, 0.08 * canvas.height);
    }
  }
  context.fillStyle = "#8888"; context.fillRect(frame * step - 1, 0, 2, canvas.height);
}

// What lies around the chosen point in the frames that matter.
async function showMoments() {
  const picture = $("moments").querySelector("img");
  picture.removeAttribute("src");
  if (!$("moments").open || chosen.length !== 1) return;
  const points = written([asked.queries[chosen[0]]]);
  const answer = await during("looking at the frames", () => get("moments", { points }));
  if (answer) picture.src = URL.createObjectURL(await answer.blob());
}

// The numbers of the chosen track under the pointer; a click goes to that frame.
function overGraph(event) {
  const t = Math.round(event.offsetX / event.target.clientWidth * (info.frames - 1));
  if (!chosen.length || !(t >= 0 && t < info.frames)) return;
  const [x, y, , seen, sigma] = asked.data.subarray(at(asked, chosen[0], t));
  $("values").textContent = `frame ${info.numbers[t]}: x ${x.toFixed(1)}, y ${y.toFixed(1)}, `
    + `visible ${Math.round(100 * seen)} %, sigma ${sigma.toFixed(2)}`;
  if (event.buttons) go(t);
}

// Mouse and keyboard

function place(event) {
  const box = $("view").getBoundingClientRect();
  return [((event.clientX - box.left) * devicePixelRatio - view.x) / view.scale,
    ((event.clientY - box.top) * devicePixelRatio - view.y) / view.scale];
}

// The drawn track at a point: { tracks, k }, one that was asked for rather than an exported one.
function nearest(x, y) {
  for (const tracks of [asked, shown]) {
    let best = null, least = 9 * devicePixelRatio / view.scale;
    for (let k = 0; k < tracks.count; k++) {
      const i = at(tracks, k, frame), away = Math.hypot(tracks.data[i] - x, tracks.data[i + 1] - y);
      if (away < least && (tracks.data[i + 2] || $("hidden").checked) && passes(tracks, k, frame)) {
        [best, least] = [{ tracks, k }, away];
      }
    }
    if (best) return best;
  }
  return null;
}

const inside = ([x, y]) => x >= 0 && y >= 0 && x <= info.size[1] && y <= info.size[0];

function down(event) {
  if (!info) return;
  const [x, y] = place(event), more = event.ctrlKey || event.metaKey;
  $("view").setPointerCapture(event.pointerId);
  if (event.shiftKey || event.button) drag = { move: [event.clientX, event.clientY, view.x, view.y] };
  else if (layers.kind()) { drag = { layer: true }; layers.down(x, y); }
  else {
    const found = marks && nearest(x, y);
    drag = { x, y, more, found };
    if (found?.tracks !== asked) return;
    drag.track = found.k;
    chosen = more ? [...new Set([...chosen, found.k])] : [found.k];
    describe();
  }
}

function moved(event) {
  if (!info) return;
  const [x, y] = pointer = place(event);
  label();
  if (!drag) return;
  if (drag.layer) return layers.moved(x, y);
  if (drag.move) {
    const [cx, cy, vx, vy] = drag.move;
    view.x = vx + (event.clientX - cx) * devicePixelRatio;
    view.y = vy + (event.clientY - cy) * devicePixelRatio;
  } else if (Math.hypot(x - drag.x, y - drag.y) * view.scale > 4 * devicePixelRatio) {
    drag.track === undefined ? (drag.box = [x, y]) : (drag.pin = [x, y]);
  }
  dirty = true;
}

async function up(event) {
  const done = drag; drag = null; dirty = true;
  if (!done || done.move) return;
  if (done.layer) return layers.up();
  if (done.pin) return pin(done.pin);
  if (done.box) return (done.more ? takeBox : askBox)(done.x, done.y, ...done.box);
  if (done.track !== undefined || !inside([done.x, done.y])) return;
  if (done.found) take([done.found.k], done.more);
  else await ask([[frame, done.y, done.x]], done.more);
}

const pin = ([x, y]) => inside([x, y])
  ? editChosen("pin", () => ({ first: frame, x, y }), 1) : say("a pin must lie in the picture");

function takeBox(x0, y0, x1, y1) {
  const within = (tracks) => [...tracks.queries.keys()].filter((k) => {
    const i = at(tracks, k, frame), x = tracks.data[i], y = tracks.data[i + 1];
    return (x - x0) * (x - x1) < 0 && (y - y0) * (y - y1) < 0 && passes(tracks, k, frame);
  });
  const known = within(asked), others = within(shown).filter((k) =>
    !asked.queries.some((one) => same(one, shown.queries[k])));
  chosen = known;
  take(others, true);
}

function askBox(x0, y0, x1, y1) {
  const [height, width] = info.size, clip = (v, most) => Math.min(most, Math.max(0, v));
  [x0, x1] = [clip(Math.min(x0, x1), width), clip(Math.max(x0, x1), width)];
  [y0, y1] = [clip(Math.min(y0, y1), height), clip(Math.max(y0, y1), height)];
  const pitch = Math.max(2, Math.sqrt((x1 - x0) * (y1 - y0) / 64)), points = [];
  for (let y = y0 + pitch / 2; y < y1; y += pitch) {
    for (let x = x0 + pitch / 2; x < x1; x += pitch) points.push([frame, y, x]);
  }
  if (points.length) return ask(points, false);
}

function zoom(factor, x, y) {
  view = { scale: view.scale * factor, x: view.x + (1 - factor) * x * view.scale,
    y: view.y + (1 - factor) * y * view.scale };
  dirty = true;
}

const KEYS = {
  " ": () => play(rate ? 0 : 1), k: () => play(0),
  l: () => play(rate > 0 ? 2 * rate : 1), j: () => play(rate < 0 ? 2 * rate : -1),
  ArrowLeft: () => go(frame - 1), ArrowRight: () => go(frame + 1),
  Home: () => go(0), End: () => go(info.frames - 1),
  "+": () => zoom(1.25, info.size[1] / 2, info.size[0] / 2),
  "-": () => zoom(0.8, info.size[1] / 2, info.size[0] / 2), 0: fit,
  Enter: () => cursor && ask([[frame, cursor[1], cursor[0]]], false),
  p: () => cursor && pin(cursor),
  Delete: () => editChosen("reject"), u: () => edit("undo"), n: nextDoubt,
  h: () => editChosen("hide", onwards), v: () => editChosen("show", onwards), s: split,
  m: () => { marks = !marks; dirty = true; },
  Escape: () => { asked = empty(); chosen = []; cursor = null; remember(); describe(); },
};

function pressed(event) {
  const own = { SELECT: /^(?!Escape)/, INPUT: /^(?!Escape)/, BUTTON: /^( |Enter)$/ }; // keys they use
  if (!info || own[event.target.tagName]?.test(event.key)) return;
  const steps = { ArrowLeft: [-1, 0], ArrowRight: [1, 0], ArrowUp: [0, -1], ArrowDown: [0, 1] };
  if (event.shiftKey && steps[event.key]) {
    const [height, width] = info.size, [dx, dy] = steps[event.key], far = event.ctrlKey ? 1 : 8;
    const [x, y] = cursor ?? [width / 2, height / 2];
    cursor = [Math.min(width, Math.max(0, x + far * dx)), Math.min(height, Math.max(0, y + far * dy))];
    dirty = true;
  } else {
    const key = event.key.length === 1 ? event.key.toLowerCase() : event.key;
    const command = event.ctrlKey || event.metaKey, undoes = { z: event.shiftKey ? "redo" : "undo", y: "redo" };
    const act = command ? undoes[key] && (() => edit(undoes[key])) : KEYS[key];
    if (!act) return;
    act();
  }
  event.preventDefault();
}

async function save() {
  if (!asked.count) return say("ask for some tracks first");
  const format = $("format").value, points = written(asked.points);
  const answer = await during("exporting", () => get("export", { points, format }));
  if (!answer) return;
  const link = document.createElement("a");
  link.href = URL.createObjectURL(await answer.blob());
  link.download = answer.headers.get("Content-Disposition").match(/"(.*)"/)[1];
  link.click();
}

function listen() {
  const canvas = $("view");
  canvas.addEventListener("pointerdown", down);
  canvas.addEventListener("pointermove", moved);
  canvas.addEventListener("pointerup", up);
  canvas.addEventListener("contextmenu", (event) => event.preventDefault());
  canvas.addEventListener("wheel", (event) => {
    event.preventDefault();
    zoom(Math.exp(-event.deltaY / 500), ...place(event));
  }, { passive: false });
  addEventListener("keydown", pressed);
  addEventListener("resize", fit);
  $("run").addEventListener("change", () => open());
  $("source").addEventListener("change", () => during("loading tracks", load));
  $("time").addEventListener("input", () => go(+$("time").value));
  $("play").addEventListener("click", KEYS[" "]);
  $("export").addEventListener("click", save);
  $("mode").addEventListener("change", () => { layers.mode($("mode").value || null); fit(); });
  layers.listen(); layers.mode(null);
  $("moments").addEventListener("toggle", showMoments);
  for (const event of ["pointermove", "pointerdown"]) $("graph").addEventListener(event, overGraph);
  for (const kind of ["name", "group"]) {
    $(kind).addEventListener("change", () => editChosen(kind, () => ({ text: $(kind).value.trim() })));
  }
  $("tint").addEventListener("change", () => editChosen("color", () => ({ text: $("tint").value })));
  $("redo").addEventListener("click", () => edit("redo"));
  canvas.addEventListener("dragover", (event) => event.preventDefault());
  canvas.addEventListener("drop", (event) => {
    event.preventDefault();
    if (event.dataTransfer.files.length) layers.dropped(event.dataTransfer.files[0], ...place(event));
  });
  for (const id of ["color", "trail", "sigma", "length", "label", "hidden", "ellipses", "steady"]) {
    $(id).addEventListener("input", () => { dirty = true; });
  }
  const buttons = { reject: "Delete", hide: "h", show: "v", split: "s", undo: "u", clear: "Escape",
    doubt: "n" };
  for (const [id, key] of Object.entries(buttons)) $(id).addEventListener("click", () => KEYS[key]());
}
