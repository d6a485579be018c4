// Helpers for page elements and the status line.

export const byId = (id) => document.getElementById(id);

export const hasCommandKey = (event) => event.ctrlKey || event.metaKey;

export const sleep = (ms) => new Promise((resolve) => { setTimeout(resolve, ms); });

/** Replace the options of a select element. Keep its value if that is still among them. */
export function setOptions(id, values, labels = {}) {
  const element = byId(id);
  const { value } = element;
  if (String([...element.options].map((option) => option.value)) === String(values)) return;
  element.replaceChildren(...values.map((option) => new Option(labels[option] ?? option, option)));
  chooseOption(id, value);
}

/** Select an option if it exists. */
export function chooseOption(id, value) {
  if ([...byId(id).options].some((option) => option.value === value)) byId(id).value = value;
}

let holdsError = false;

export function setStatus(text) {
  if (holdsError) return;
  byId("status").textContent = text;
  byId("status").classList.remove("error");
}

/** Show an error or a refusal. No other message replaces it before releaseError is called. */
export function showError(text) {
  byId("status").textContent = text;
  byId("status").classList.add("error");
  holdsError = true;
}

export function releaseError() {
  holdsError = false;
}

/** Await a task. If it fails, show its error and return undefined. */
export async function reportErrors(task) {
  try {
    return await task();
  } catch (error) {
    if (!error.isOutdated) showError(error.message); // the run is being opened again otherwise
    return undefined;
  }
}

const runningTasks = new Set();

/** Await a task like reportErrors, and show a message while it runs. */
export function withStatus(text, task) {
  const entry = { text };
  setStatus(text);
  runningTasks.add(entry);
  return reportErrors(async () => {
    const result = await task().finally(() => runningTasks.delete(entry));
    // Leave the message of another task.
    if (byId("status").textContent === text) setStatus([...runningTasks].at(-1)?.text ?? "");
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
