// Download and decoding of video frames.

import { get } from "./api.js";
import { requestRedraw } from "./state.js";

const MAX_DECODED_FRAMES = 96;

/** Holds every frame as a JPEG, and the most recently used frames as bitmaps. */
export class FrameCache {
  #jpegs = new Map();
  #bitmaps = new Map(); // least recently used first
  #decoding = new Set();
  #canceled = false;
  #pane;

  constructor({ run, source, info }) {
    this.#pane = { run, source, info };
  }

  /** Download all frames, starting at firstFrame and wrapping around. */
  async download(firstFrame, count) {
    for (let offset = 0; offset < count && !this.#canceled; offset++) {
      const frame = (firstFrame + offset) % count;
      this.#jpegs.set(frame, await (await get("frame", { frame }, this.#pane)).blob());
      requestRedraw();
    }
  }

  isDownloaded(frame) {
    return this.#jpegs.has(frame);
  }

  cancel() {
    this.#canceled = true;
  }

  /** Return a frame's bitmap if it is ready. Otherwise start decoding and return undefined. */
  bitmap(frame) {
    const bitmap = this.#bitmaps.get(frame);
    if (bitmap) {
      this.#bitmaps.delete(frame);
      this.#bitmaps.set(frame, bitmap);
    } else if (this.#jpegs.has(frame) && !this.#decoding.has(frame)) {
      this.#decode(frame);
    }
    return bitmap;
  }

  async #decode(frame) {
    this.#decoding.add(frame);
    this.#bitmaps.set(frame, await createImageBitmap(this.#jpegs.get(frame)));
    this.#decoding.delete(frame);
    const [oldest] = this.#bitmaps.keys();
    if (this.#bitmaps.size > MAX_DECODED_FRAMES) this.#bitmaps.delete(oldest);
    requestRedraw();
  }
}
