// Paint and mask modes: the user draws on one frame, and the server propagates it to the others.
//
// A stroke is { kind, frame, shape, erase, color, label }. It is drawn over the displayed layer until
// its turn in the queue, when it is applied to the layer that the earlier changes have left.

import { getJson, post } from "./api.js";
import { byId, reportErrors, setStatus, showError, sleep, traceCircle, tracePolyline, withStatus } from "./dom.js";
import { boxBetween } from "./geometry.js";
import { drawLayer, fetchLayer } from "./layer.js";
import { showNote, showWarnings } from "./messages.js";
import { enqueueAction } from "./queue.js";
import { brushShape, imageShape, polygonShape, textShape } from "./shapes.js";
import { requestRedraw, state } from "./state.js";

const REFINE_DELAY_MS = 250; // time on a frame before its preview is replaced
const REFINE_POLL_MS = 3000;
const SAVE_POLL_MS = 1000;
const MAX_CACHED_LAYERS = 64;
const CLICK_RADIUS_PX = 7;

class LayerEditor {
  #cache = new Map(); // layers by frame
  #revision = 0; // incremented to discard the responses to pending requests
  #gesture = null; // { tool, points, stroke } while the user is drawing
  #strokes = new Set(); // not yet saved
  #clicks = new Set(); // { kind, frame, start, box } of the objects that are not yet shown
  #refineTimer = 0;
  #loading = null; // promise of the previews that are being loaded

  get #current() {
    return this.#cache.get(state.frame);
  }

  get #canLoad() {
    return state.mode !== "tracks" && state.info;
  }

  /** What the server is still doing for the current frame. */
  get progress() {
    if (!this.#canLoad) return "";
    if (this.#clicks.size) return "Segmenting…";
    if (!this.#current) return this.#loading ? `Loading the ${state.mode}…` : "";
    return this.#current.provisional ? `Refining the ${state.mode}…` : "";
  }

  close() {
    this.cancelStroke();
    this.#strokes.clear();
    this.#clicks.clear();
    this.reload();
  }

  /** Discard all layers after the run, the mode or the edits have changed. */
  reload() {
    this.#discardLayers();
    return this.showCurrentFrame();
  }

  #discardLayers() {
    this.#cache.clear();
    this.#revision++;
  }

  /** Load a preview of the current frame's layer, and schedule its refinement. */
  async showCurrentFrame() {
    clearTimeout(this.#refineTimer);
    if (this.#canLoad && !this.#current) {
      // One request at a time, so scrubbing skips frames.
      this.#loading ??= this.#loadPreviews().finally(() => { this.#loading = null; });
      requestRedraw();
      await this.#loading;
    }
    requestRedraw();
    const layer = this.#current;
    if (layer?.preview || layer?.provisional) {
      clearTimeout(this.#refineTimer);
      this.#refineTimer = setTimeout(() => this.#refine(), layer.preview ? REFINE_DELAY_MS : REFINE_POLL_MS);
    }
  }

  async #loadPreviews() {
    while (this.#canLoad && !this.#current) {
      if (!await this.#load({ preview: true })) break;
    }
  }

  async #refine() {
    if (this.#canLoad && await this.#load({ preview: false })) this.showCurrentFrame();
  }

  /** Fetch and cache the current frame's layer. Return whether the request succeeded. */
  async #load({ preview }) {
    const revision = this.#revision;
    const layer = await reportErrors(() => fetchLayer({ ...state }, { preview }));
    if (layer && revision === this.#revision) this.#store(layer);
    return Boolean(layer) || revision !== this.#revision;
  }

  #store(layer) {
    this.#cache.set(layer.frame, layer);
    const [oldest] = this.#cache.keys();
    if (this.#cache.size > MAX_CACHED_LAYERS) this.#cache.delete(oldest);
    requestRedraw();
  }

  beginStroke(point) {
    const tool = byId("tool").value;
    if (state.mode === "mask" && !checkLabel()) return;
    const points = [point]; // the shape follows them as they grow
    const createShape = { outline: polygonShape, text: () => textShape(point) }[tool] ?? brushShape;
    const stroke = createStroke(createShape(points), tool === "eraser");
    this.#gesture = { tool, points, stroke };
    if (tool !== "outline") this.#strokes.add(stroke);
    requestRedraw();
  }

  extendStroke(point) {
    this.#gesture?.points.push(point);
  }

  endStroke() {
    if (this.#gesture) this.#save(this.#gesture.stroke);
    this.#gesture = null;
  }

  cancelStroke() {
    this.#strokes.delete(this.#gesture?.stroke);
    this.#gesture = null;
  }

  /** Add the region at a point, or in the box from there to end, to the current label, or remove it. */
  async selectObject(start, end, remove) {
    if (!checkLabel()) return;
    const box = end && boxBetween(start, end);
    const coordinates = box ? [box.top, box.left, box.bottom, box.right] : [start.y, start.x];
    const parameters = { label: byId("mask-label").valueAsNumber, remove: Number(remove) };
    const click = { kind: "mask", frame: state.frame, start, box };
    this.#clicks.add(click);
    await enqueueAction("Segmenting…", async (seen) => {
      showNote("");
      await post("select", [seen.frame, ...coordinates].join(), parameters, seen);
      await this.reload();
    });
    this.#clicks.delete(click);
    requestRedraw();
  }

  dropImage(file, point) {
    if (state.mode !== "paint") {
      showError("Switch to paint mode to add an image");
      return;
    }
    const stroke = createStroke(() => {});
    this.#save(stroke, async () => { stroke.shape = imageShape(await createImageBitmap(file), point); });
  }

  /** Queue a stroke, after an optional step that completes it. */
  async #save(stroke, prepare) {
    this.#strokes.add(stroke);
    await enqueueAction("Saving…", async (seen) => {
      showNote("");
      await prepare?.();
      await this.#upload(stroke, { ...seen, mode: stroke.kind, frame: stroke.frame });
    });
    this.#strokes.delete(stroke);
    requestRedraw();
  }

  /** Save a layer with a stroke. This makes the layers of all other frames obsolete. */
  async #upload(stroke, pane) {
    const { kind, frame } = stroke;
    const cached = this.#cache.get(frame);
    const layer = cached?.kind === kind && !cached.preview ? cached : await fetchLayer(pane, { preview: false });
    layer.apply(stroke);
    layer.provisional = false;
    try {
      await post("draw", await layer.toPng(), { kind, frame }, pane);
      this.#discardLayers();
      if (kind === state.mode && pane.info === state.info) this.#store(layer);
    } catch (error) {
      this.#discardLayers();
      throw error;
    } finally {
      this.showCurrentFrame();
    }
  }

  /** Draw the current layer and what is about to change it. pixel is the size of a screen pixel. */
  draw(context, pixel) {
    const isCurrent = ({ kind, frame }) => kind === state.mode && frame === state.frame;
    drawLayer(context, this.#current, [...this.#strokes].filter(isCurrent), state.info);
    context.strokeStyle = "white";
    context.lineWidth = 1.5 * pixel;
    if (this.#gesture?.tool === "outline") {
      tracePolyline(context, this.#gesture.points);
      context.closePath();
      context.stroke();
    }
    for (const { start, box } of [...this.#clicks].filter(isCurrent)) {
      context.beginPath();
      if (box) context.rect(box.x, box.y, box.width, box.height);
      else traceCircle(context, start, CLICK_RADIUS_PX * pixel);
      context.stroke();
    }
  }
}

function checkLabel() {
  const field = byId("mask-label");
  const isValid = field.checkValidity();
  if (!isValid) showError(`The label must be a whole number from ${field.min} to ${field.max}`);
  return isValid;
}

function createStroke(shape, erase = false) {
  const { mode: kind, frame } = state;
  return { kind, frame, shape, erase, color: byId("paint-color").value, label: byId("mask-label").valueAsNumber };
}

export const layerEditor = new LayerEditor();

/** Have the server write the "paint", "mask" or "inpaint" output, and report its progress. */
export async function saveOutput(kind) {
  const pane = { ...state };
  const started = await enqueueAction("Saving…", (seen) => post("save", kind, {}, seen));
  if (!started) return;
  const result = await withStatus(started.text, async () => {
    let progress = started;
    while (!progress.done) {
      await sleep(SAVE_POLL_MS);
      progress = await getJson("save_status", { kind }, pane);
    }
    return progress;
  });
  if (!result) return;
  showWarnings(result.warnings ?? []);
  if (result.failed) showError(result.text);
  else setStatus(result.text);
}
