// Helpers for page elements and the status line.

export const byId = (id) => document.getElementById(id);

export const hasCommandKey = (event) => event.ctrlKey || event.metaKey;

export function setOptions(id, values) {
  byId(id).replaceChildren(...values.map((value) => new Option(value, value)));
}

export function setStatus(text) {
  byId("status").textContent = text;
}

/** Await a task. If it fails, show its error and return undefined. */
export async function reportErrors(task) {
  try {
    return await task();
  } catch (error) {
    setStatus(error.message);
    return undefined;
  }
}

/** Await a task like reportErrors, and show a message while it runs. */
export function withStatus(text, task) {
  setStatus(text);
  return reportErrors(async () => {
    const result = await task();
    setStatus("");
    return result;
  });
}

/** Match a canvas's resolution to its size on screen, which also clears it. */
export function resizeCanvas(canvas) {
  canvas.width = canvas.clientWidth * devicePixelRatio;
  canvas.height = canvas.clientHeight * devicePixelRatio;
}

export function traceCircle(context, { x, y }, radius) {
  context.beginPath();
  context.arc(x, y, radius, 0, 2 * Math.PI);
}

export function tracePolyline(context, points) {
  context.beginPath();
  for (const { x, y } of points) context.lineTo(x, y);
}
