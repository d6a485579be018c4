// Plane geometry on { x, y } points.

export const clamp = (value, low, high) => Math.min(high, Math.max(low, value));

export const distance = (a, b) => Math.hypot(a.x - b.x, a.y - b.y);

export function isInFrame({ x, y }, { width, height }) {
  return x >= 0 && y >= 0 && x <= width && y <= height;
}

/** Check whether a point is in the part of the frame that a run has processed. */
export function isInRegion({ x, y }, { region: [left, top, width, height] }) {
  return isInFrame({ x: x - left, y: y - top }, { width, height });
}

export function clampToFrame({ x, y }, { width, height }) {
  return { x: clamp(x, 0, width), y: clamp(y, 0, height) };
}

/** Return the rectangle with opposite corners a and b. */
export const boxBetween = (a, b) => new DOMRect(a.x, a.y, b.x - a.x, b.y - a.y);

/** Convert a row-major 2 x 3 affine matrix to a DOMMatrix. */
export function affineMatrix([xx, xy, shiftX, yx, yy, shiftY]) {
  return new DOMMatrix([xx, yx, xy, yy, shiftX, shiftY]);
}

/** Return the radii and angle of a one-sigma error ellipse; see omni/geometry/covariance.py. */
export function errorEllipse({ sigma, aspect, correlation }) {
  const cosineTerm = aspect ** 2 - 1;
  const sineTerm = 2 * aspect * correlation;
  const anisotropy = Math.min(1, Math.hypot(cosineTerm, sineTerm) / (aspect ** 2 + 1));
  return {
    major: sigma * Math.sqrt(1 + anisotropy),
    minor: sigma * Math.sqrt(1 - anisotropy),
    angle: Math.atan2(sineTerm, cosineTerm) / 2,
  };
}
