// The paint or mask layer of one frame, at the video's resolution.

import { get } from "./api.js";
import { byId } from "./dom.js";
import { state } from "./state.js";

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

function createContext() {
  const { width, height } = state.info;
  return Object.assign(document.createElement("canvas"), { width, height }).getContext("2d");
}

const readPixels = (context) => context.getImageData(0, 0, context.canvas.width, context.canvas.height);

const encodePng = (context) => new Promise((resolve) => context.canvas.toBlob(resolve, "image/png"));

class PaintLayer {
  context = createContext();

  constructor(bitmap) {
    this.context.drawImage(bitmap, 0, 0, state.info.width, state.info.height);
  }

  /** Add or erase a shape (see shapes.js) in the toolbar's color. */
  apply(shape, erase = false) {
    this.context.fillStyle = this.context.strokeStyle = byId("paint-color").value;
    this.context.globalCompositeOperation = erase ? "destination-out" : "source-over";
    shape(this.context);
  }

  toPng() {
    return encodePng(this.context);
  }
}

/** Keeps labels in an integer array, because canvas antialiasing would blend them. */
class MaskLayer {
  context = createContext();
  #labels;

  constructor(bitmap) {
    this.context.imageSmoothingEnabled = false;
    this.context.drawImage(bitmap, 0, 0, state.info.width, state.info.height);
    const { data, width, height } = readPixels(this.context);
    this.#labels = new Uint8Array(width * height).map((_, pixel) => data[CHANNELS * pixel]);
    this.#render(this.context, LABEL_COLORS);
  }

  /** Label or erase the pixels that are at least half covered by a shape. */
  apply(shape, erase = false) {
    const label = erase ? 0 : byId("mask-label").valueAsNumber;
    const coverage = createContext();
    shape(coverage);
    const { data } = readPixels(coverage);
    for (let pixel = 0; pixel < this.#labels.length; pixel++) {
      if (data[CHANNELS * pixel + ALPHA_CHANNEL] > 127) this.#labels[pixel] = label;
    }
    this.#render(this.context, LABEL_COLORS);
  }

  toPng() {
    const context = createContext();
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

/** Fetch a frame's layer for the current mode. It is provisional if the server can improve it. */
export async function fetchLayer(frame, { preview }) {
  const kind = state.mode;
  const response = await get("layer", { kind, frame, preview: Number(preview) });
  const bitmap = await createImageBitmap(await response.blob(), { premultiplyAlpha: "none" });
  const layer = kind === "paint" ? new PaintLayer(bitmap) : new MaskLayer(bitmap);
  const provisional = response.headers.get("X-Provisional") === "1";
  return Object.assign(layer, { kind, frame, preview, provisional });
}
