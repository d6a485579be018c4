// Shapes of the drawing tools. A shape is a function that draws on a canvas context.
// It keeps the toolbar's options of the time at which it was made.

import { byId, tracePolyline } from "./dom.js";

const FONT_TO_BRUSH_RATIO = 4;
const MAX_IMAGE_FRACTION = 0.5; // of the frame's width and height

export function brushShape(points) {
  const size = byId("size").valueAsNumber;
  return (context) => {
    const { x, y } = points.at(-1);
    context.lineCap = context.lineJoin = "round";
    context.lineWidth = size;
    tracePolyline(context, points);
    context.lineTo(x + 0.01, y); // a zero-length line would leave no dot
    context.stroke();
  };
}

export const polygonShape = (points) => (context) => {
  tracePolyline(context, points);
  context.fill();
};

export function textShape(center) {
  const size = FONT_TO_BRUSH_RATIO * byId("size").valueAsNumber;
  const text = byId("paint-text").value;
  return (context) => {
    context.font = `${size}px system-ui, sans-serif`;
    context.textAlign = "center";
    context.textBaseline = "middle";
    context.fillText(text, center.x, center.y);
  };
}

export const imageShape = (image, center) => (context) => {
  const { canvas } = context;
  const scaleToFit = Math.min(canvas.width / image.width, canvas.height / image.height);
  const scale = Math.min(1, MAX_IMAGE_FRACTION * scaleToFit);
  const width = scale * image.width;
  const height = scale * image.height;
  context.drawImage(image, center.x - width / 2, center.y - height / 2, width, height);
};
