// The paint or mask layer of one frame, at the video's resolution.

import { get } from "./api.js";

const CHANNELS = 4;
const ALPHA_CHANNEL = 3;
const MASK_ALPHA = 150;

/** RGBA color of each label in the PASCAL VOC and DAVIS palette. Label 0 is transparent. */
const LABEL_COLORS = Array.from({ length: 256 }, (_, label) => {
  const bit = (index) => (label >> index) & 1;
  const rgb = [0, 1, 2].map((c) => 128 * bit(c) + 64 * bit(c + 3) + 32 * bit(c + 6));
  return [...rgb, label ? MASK_ALPHA : 0];
});

/** RGBA encoding of each label for the server, which reads the red channel. */
const LABEL_CODES = Array.from({ length: 256 }, (_, label) => [label, 0, 0, 255]);

function createContext({ width, height }) {
  return Object.assign(document.createElement("canvas"), { width, height }).getContext("2d");
}

const readPixels = (context) => context.getImageData(0, 0, context.canvas.width, context.canvas.height);

const encodePng = (context) => new Promise((resolve) => { context.canvas.toBlob(resolve, "image/png"); });

function drawShape(context, shape, color, erase) {
  context.fillStyle = context.strokeStyle = color;
  context.globalCompositeOperation = erase ? "destination-out" : "source-over";
  shape(context);
}

class PaintLayer {
  constructor(bitmap, size) {
    this.context = createContext(size);
    this.context.drawImage(bitmap, 0, 0, size.width, size.height);
  }

  /** Add or erase the shape of a stroke; see layer_editor.js. */
  apply({ shape, color, erase }) {
    drawShape(this.context, shape, color, erase);
  }

  toPng() {
    return encodePng(this.context);
  }
}

/** Keeps labels in an integer array, because canvas antialiasing would blend them. */
class MaskLayer {
  #labels;

  constructor(bitmap, size) {
    this.context = createContext(size);
    this.context.imageSmoothingEnabled = false;
    this.context.drawImage(bitmap, 0, 0, size.width, size.height);
    const { data, width, height } = readPixels(this.context);
    this.#labels = new Uint8Array(width * height).map((_, pixel) => data[CHANNELS * pixel]);
    this.#render(this.context, LABEL_COLORS);
  }

  /** Label or erase the pixels that are at least half covered by the shape of a stroke. */
  apply({ shape, label, erase }) {
    const coverage = createContext(this.context.canvas);
    shape(coverage);
    const { data } = readPixels(coverage);
    for (let pixel = 0; pixel < this.#labels.length; pixel++) {
      if (data[CHANNELS * pixel + ALPHA_CHANNEL] > 127) this.#labels[pixel] = erase ? 0 : label;
    }
    this.#render(this.context, LABEL_COLORS);
  }

  toPng() {
    const context = createContext(this.context.canvas);
    this.#render(context, LABEL_CODES);
    return encodePng(context);
  }

  #render(context, palette) {
    const image = new ImageData(context.canvas.width, context.canvas.height);
    this.#labels.forEach((label, pixel) => {
      if (label) image.data.set(palette[label], CHANNELS * pixel);
    });
    context.putImageData(image, 0, 0);
  }
}

let sketch = null; // context on which drawLayer adds strokes

/** Draw a layer, which may be missing, as it will look with some strokes. */
export function drawLayer(context, layer, strokes, size) {
  if (!strokes.length) {
    if (layer) context.drawImage(layer.context.canvas, 0, 0);
    return;
  }
  sketch ??= createContext(size);
  Object.assign(sketch.canvas, { width: size.width, height: size.height }); // also clears it
  if (layer) sketch.drawImage(layer.context.canvas, 0, 0);
  for (const { kind, shape, color, label, erase } of strokes) {
    drawShape(sketch, shape, color, erase || kind === "mask");
    if (erase || kind !== "mask") continue;
    const [red, green, blue, alpha] = LABEL_COLORS[label];
    drawShape(sketch, shape, `rgb(${red} ${green} ${blue} / ${alpha / 255})`, false);
  }
  context.drawImage(sketch.canvas, 0, 0);
}

/** Fetch the layer of a pane's frame and mode. It is provisional if the server can improve it. */
export async function fetchLayer(pane, { preview }) {
  const { mode: kind, frame, info } = pane;
  const response = await get("layer", { kind, frame, preview: Number(preview) }, pane);
  const bitmap = await createImageBitmap(await response.blob(), { premultiplyAlpha: "none" });
  const layer = kind === "paint" ? new PaintLayer(bitmap, info) : new MaskLayer(bitmap, info);
  const provisional = response.headers.get("X-Provisional") === "1";
  return Object.assign(layer, { kind, frame, preview, provisional });
}
