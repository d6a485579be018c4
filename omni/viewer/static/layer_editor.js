// Paint and mask modes: the user draws on one frame, and the server propagates it to the others.

import { getJson, post } from "./api.js";
import { byId, reportErrors, setStatus, showError, tracePolyline, withStatus } from "./dom.js";
import { fetchLayer } from "./layer.js";
import { brushShape, imageShape, polygonShape, textShape } from "./shapes.js";
import { requestRedraw, state } from "./state.js";

const REFINE_DELAY_MS = 250; // time on a frame before its preview is replaced
const REFINE_POLL_MS = 3000;
const SAVE_POLL_MS = 1000;
const MAX_CACHED_LAYERS = 64;

class LayerEditor {
  #cache = new Map(); // layers by frame
  #revision = 0; // incremented to discard the responses to pending requests
  #stroke = null; // { tool, points, ready, layer }; layer is set once it has loaded
  #refineTimer = 0;
  #isLoading = false;
  #lastClick = Promise.resolve();

  get #current() {
    return this.#cache.get(state.frame);
  }

  get #canLoad() {
    return state.mode !== "tracks" && state.info && !this.#stroke;
  }

  /** Discard all layers after the run, the mode or the edits have changed. */
  reload() {
    this.#cache.clear();
    this.#revision++;
    this.showCurrentFrame();
  }

  /** Load a preview of the current frame's layer, and schedule its refinement. */
  async showCurrentFrame() {
    clearTimeout(this.#refineTimer);
    requestRedraw();
    if (this.#isLoading) return; // one request at a time, so scrubbing skips frames
    this.#isLoading = true;
    while (this.#canLoad && !this.#current) {
      if (!await this.#load({ preview: true })) break;
    }
    this.#isLoading = false;
    const layer = this.#current;
    if (layer?.preview || layer?.provisional) {
      const delay = layer.preview ? REFINE_DELAY_MS : REFINE_POLL_MS;
      this.#refineTimer = setTimeout(() => this.#refine(), delay);
    }
  }

  async #refine() {
    if (this.#canLoad && await this.#load({ preview: false })) this.showCurrentFrame();
  }

  /** Fetch and cache the current frame's layer. Return whether the request succeeded. */
  async #load(options) {
    const revision = this.#revision;
    const layer = await reportErrors(() => fetchLayer(state.frame, options));
    if (layer && revision === this.#revision) this.#store(layer);
    return Boolean(layer);
  }

  #store(layer) {
    this.#cache.set(layer.frame, layer);
    const [oldest] = this.#cache.keys();
    if (this.#cache.size > MAX_CACHED_LAYERS) this.#cache.delete(oldest);
    requestRedraw();
  }

  /** Return the current full-resolution layer, protected from being replaced by the server's. */
  async #editableLayer() {
    clearTimeout(this.#refineTimer);
    this.#revision++;
    const isEditable = (layer) => layer && !layer.preview;
    let layer = this.#current;
    if (!isEditable(layer)) {
      layer = await withStatus("Loading layer…", () => fetchLayer(state.frame, { preview: false }));
      if (layer?.kind !== state.mode) return undefined;
      // An earlier stroke may have loaded and changed this layer meanwhile.
      if (isEditable(this.#cache.get(layer.frame))) layer = this.#cache.get(layer.frame);
      this.#store(layer);
    }
    layer.provisional = false;
    return layer;
  }

  beginStroke(point) {
    const tool = byId("tool").value;
    if (tool === "text") return this.#stamp(textShape(point));
    // Points accumulate while the layer loads.
    const stroke = { tool, points: [point] };
    stroke.ready = this.#editableLayer().then((layer) => {
      stroke.layer = layer;
      applyBrush(stroke, stroke.points);
    });
    this.#stroke = stroke;
  }

  extendStroke(point) {
    if (!this.#stroke) return;
    this.#stroke.points.push(point);
    applyBrush(this.#stroke, this.#stroke.points.slice(-2));
  }

  async endStroke() {
    const stroke = this.#stroke;
    if (!stroke) return;
    await stroke.ready;
    if (this.#stroke === stroke) this.#stroke = null;
    if (!stroke.layer) return this.showCurrentFrame();
    if (stroke.tool === "outline") stroke.layer.apply(polygonShape(stroke.points));
    await this.#upload(stroke.layer);
  }

  /** Add the region at [y, x] or in [y0, x0, y1, x1] to the current label, or remove it. */
  selectObject(coordinates, remove) {
    const position = [state.frame, ...coordinates].join();
    const parameters = { run: state.run, label: byId("mask-label").value, remove: Number(remove) };
    // Each click changes the result of the previous one, so they are sent in order.
    this.#lastClick = this.#lastClick.then(async () => {
      if (await post("select", position, parameters, "Segmenting…")) this.reload();
    });
  }

  async dropImage(file, point) {
    if (state.mode !== "paint") return showError("Switch to paint mode to add an image");
    const image = await withStatus("Reading image…", () => createImageBitmap(file));
    if (image) await this.#stamp(imageShape(image, point));
  }

  async #stamp(shape) {
    const layer = await this.#editableLayer();
    if (!layer) return;
    layer.apply(shape);
    await this.#upload(layer);
  }

  /** Save an edited layer. This makes the layers of all other frames obsolete. */
  async #upload(layer) {
    const { kind, frame } = layer;
    requestRedraw();
    const saved = await post("draw", await layer.toPng(), { kind, frame });
    this.#cache.clear();
    this.#revision++;
    if (saved && kind === state.mode) this.#store(layer);
    await this.showCurrentFrame();
  }

  draw(context) {
    const layer = this.#stroke?.layer ?? this.#current;
    if (layer) context.drawImage(layer.context.canvas, 0, 0);
    if (this.#stroke?.tool !== "outline") return;
    context.strokeStyle = "white";
    tracePolyline(context, this.#stroke.points);
    context.closePath();
    context.stroke();
  }
}

function applyBrush({ tool, layer }, points) {
  if (layer && tool !== "outline") layer.apply(brushShape(points), tool === "eraser");
  requestRedraw();
}

export const layerEditor = new LayerEditor();

/** Have the server write the "paint", "mask" or "inpaint" output, and report its progress. */
export async function saveOutput(kind) {
  let progress = await post("save", kind);
  while (progress) {
    setStatus(progress.text);
    if (progress.done) return;
    await new Promise((resolve) => setTimeout(resolve, SAVE_POLL_MS));
    progress = await reportErrors(() => getJson("save_status", { kind }));
  }
}
