// What is painted on the video, and labels of things: drawn on one frame, seen on all of them.
// A layer is a canvas of the video's size. Masks are kept as numbers, for a canvas blurs edges.

const REST = 250, AGAIN = 3000; // ms until a frame is asked for exactly, and asked for once more
const KEPT = 64; // layers of other frames

export const LAYERS = `
<span class="paint mask">
  <label>tool <select id="tool"><option>brush<option>outline<option>eraser
    <option class="paint">text</select></label>
  <label>size <input id="size" type="range" min="1" max="200" value="16"></label>
  <label class="paint">colour <input id="ink" type="color" value="#ff2040"></label>
  <label class="mask">label <input id="thing" type="number" min="1" max="254" value="1"></label>
  <label class="paint">text <input id="words" value="text" size="12"></label>
  <button id="save">Save</button>
  <button id="remove" class="mask">Save without what is masked</button>
</span>`;

const $ = (id) => document.getElementById(id);
const labelColor = (n) => { // as PASCAL VOC and DAVIS have them
  const rgb = [0, 0, 0];
  for (let k = 0; k < 8; k++) for (let c = 0; c < 3; c++) rgb[c] |= (n >> (3 * k + c) & 1) << (7 - k);
  return rgb;
};

// page: what the layers need of the page, see index.js.
export function makeLayers(page) {
  let kind = null; // paint or mask, null: neither is shown
  let own = null; // the layer of this frame: { canvas, labels, fine }
  let kept = new Map(), stroke = null, timer = 0, turn = 0, working = false;

  const blank = () => {
    const [height, width] = page.info().size, canvas = document.createElement("canvas");
    canvas.width = width; canvas.height = height;
    return canvas;
  };

  async function ask(frame, fine) {
    const answer = await page.get("layer", { kind, frame, fine: +fine });
    const bitmap = await createImageBitmap(await answer.blob(), { premultiplyAlpha: "none" });
    const layer = { canvas: blank(), fine, better: answer.headers.get("X-Better") === "1" };
    const { width, height } = layer.canvas, context = layer.canvas.getContext("2d");
    context.imageSmoothingEnabled = kind === "paint";
    context.drawImage(bitmap, 0, 0, width, height);
    if (kind === "mask") {
      const { data } = context.getImageData(0, 0, width, height);
      layer.labels = new Uint8Array(width * height).map((_, k) => data[4 * k]);
      color(layer);
    }
    return layer;
  }

  function color(layer) {
    const { width, height } = layer.canvas, image = new ImageData(width, height);
    const colors = [...Array(256).keys()].map(labelColor);
    layer.labels.forEach((label, k) => {
      if (label) image.data.set([...colors[label], 150], 4 * k);
    });
    layer.canvas.getContext("2d").putImageData(image, 0, 0);
  }

  const put = (frame, layer) => {
    kept.set(frame, layer);
    if (kept.size > KEPT) kept.delete(kept.keys().next().value);
    if (frame === page.frame() && !stroke) { own = layer; page.redraw(); }
  };

  // The layer of the frame on screen: at first a preview, and the exact one once it rests.
  async function show() {
    clearTimeout(timer);
    own = kept.get(page.frame()) ?? null; page.redraw();
    if (working) return; // one request at a time: of the frames in between nobody wants the layers
    working = true;
    while (kind && !own && !stroke) {
      const frame = page.frame(), mine = turn, layer = await page.during("", () => ask(frame, false));
      if (!layer) break;
      if (mine === turn) put(frame, layer);
    }
    working = false;
    if (own && (!own.fine || own.better)) timer = setTimeout(refine, own.fine ? AGAIN : REST);
  }

  async function refine() {
    const frame = page.frame(), mine = turn;
    if (!kind || stroke || working || !own || (own.fine && !own.better)) return;
    const layer = await page.during("", () => ask(frame, true));
    if (!layer || mine !== turn || frame !== page.frame()) return;
    put(frame, layer);
    if (layer.better) timer = setTimeout(refine, AGAIN);
  }

  // What is painted, or what the run knows, has changed.
  function forget() {
    kept = new Map(); turn++;
    return show();
  }

  function mode(name) {
    kind = name;
    for (const element of document.querySelectorAll(".tracks, .paint, .mask")) {
      element.hidden = !element.classList.contains(kind ?? "tracks");
    }
    return forget();
  }

  // What is drawn on must be exact; meanwhile the stroke goes on.
  async function down(x, y, picture = null) {
    const begun = stroke = { points: [[x, y]], tool: $("tool").value };
    turn++; // layers asked for before do not have it
    if (!own?.fine) {
      const frame = page.frame(), layer = await page.during("one moment", () => ask(frame, true));
      if (!layer || frame !== page.frame()) { stroke = null; return show(); }
      own = layer;
    }
    if (picture || begun.tool === "text") {
      stroke = null;
      return place(picture ?? written(), x, y);
    }
    begun.ready = true;
    draw(begun.points);
    if (begun.over) await up();
  }

  function moved(x, y) {
    if (!stroke) return;
    stroke.points.push([x, y]);
    if (stroke.ready) draw(stroke.points.slice(-2));
  }

  async function up() {
    if (!stroke) return;
    if (!stroke.ready) { stroke.over = true; return; }
    if (stroke.tool === "outline") fill();
    stroke = null;
    await keep();
  }

  function path(context, points, closed) {
    context.beginPath();
    for (const [x, y] of points) context.lineTo(x, y);
    if (points.length === 1) context.lineTo(points[0][0] + 0.01, points[0][1]);
    if (closed) context.closePath();
  }

  // A shape in one colour, as labels need it: pixels at least half covered get the number.
  function label(shape, number) {
    const { width, height } = own.canvas, canvas = blank(), context = canvas.getContext("2d");
    shape(context);
    const { data } = context.getImageData(0, 0, width, height);
    for (let k = 0; k < own.labels.length; k++) if (data[4 * k + 3] > 127) own.labels[k] = number;
    color(own);
  }

  function draw(points) {
    page.redraw();
    if (stroke.tool === "outline") return;
    const erase = stroke.tool === "eraser";
    const shape = (context) => {
      context.lineCap = context.lineJoin = "round"; context.lineWidth = +$("size").value;
      context.strokeStyle = $("ink").value;
      path(context, points, false); context.stroke();
    };
    if (kind === "mask") return label(shape, erase ? 0 : +$("thing").value);
    const context = own.canvas.getContext("2d");
    context.globalCompositeOperation = erase ? "destination-out" : "source-over";
    shape(context);
    context.globalCompositeOperation = "source-over";
  }

  function fill() {
    const shape = (context) => {
      context.fillStyle = $("ink").value;
      path(context, stroke.points, true); context.fill();
    };
    kind === "mask" ? label(shape, +$("thing").value) : shape(own.canvas.getContext("2d"));
  }

  function written() {
    const canvas = document.createElement("canvas"), context = canvas.getContext("2d");
    const font = `${4 * +$("size").value}px system-ui, sans-serif`;
    context.font = font;
    canvas.width = Math.ceil(context.measureText($("words").value).width) + 4;
    canvas.height = 5 * +$("size").value;
    context.font = font; context.fillStyle = $("ink").value; context.textBaseline = "middle";
    context.fillText($("words").value, 2, canvas.height / 2);
    return canvas;
  }

  // A text or a picture, its middle at a point.
  async function place(picture, x, y) {
    own.canvas.getContext("2d").drawImage(picture, x - picture.width / 2, y - picture.height / 2);
    page.redraw();
    await keep();
  }

  async function dropped(file, x, y) {
    if (kind !== "paint") return page.say("choose Paint first");
    const picture = await page.during("reading the picture", () => createImageBitmap(file));
    if (!picture) return;
    const [height, width] = page.info().size;
    const scale = Math.min(1, width / 2 / picture.width, height / 2 / picture.height);
    const small = document.createElement("canvas");
    small.width = Math.round(scale * picture.width); small.height = Math.round(scale * picture.height);
    small.getContext("2d").drawImage(picture, 0, 0, small.width, small.height);
    await down(x, y, small);
  }

  // Until it is saved, what the run answers is without it, on this frame and on others.
  async function keep() {
    const layer = own, frame = page.frame();
    layer.better = false;
    let canvas = layer.canvas;
    if (kind === "mask") {
      canvas = blank();
      const image = new ImageData(canvas.width, canvas.height);
      layer.labels.forEach((value, k) => { image.data[4 * k] = value; image.data[4 * k + 3] = 255; });
      canvas.getContext("2d").putImageData(image, 0, 0);
    }
    const body = await new Promise((done) => canvas.toBlob(done, "image/png"));
    const saved = await page.post("draw", { kind, frame }, body, "image/png");
    kept = new Map(saved ? [[frame, layer]] : []); turn++;
    if (own !== layer && !stroke) await show();
  }

  function paint(context) {
    if (!kind || !own) return;
    const [height, width] = page.info().size;
    context.drawImage(own.canvas, 0, 0, width, height);
    if (stroke?.tool === "outline") {
      context.strokeStyle = "#fff"; path(context, stroke.points, true); context.stroke();
    }
  }

  async function save(what) {
    if (!await page.post("save", {}, JSON.stringify(what), "application/json")) return;
    const look = async () => {
      const { done, text } = await (await page.get("saved", { kind: what })).json();
      page.say(text);
      if (!done) setTimeout(look, 1000);
    };
    look();
  }

  return { mode, show, down, moved, up, paint, dropped, kind: () => kind,
    forget,
    listen() {
      $("save").addEventListener("click", () => save(kind));
      $("remove").addEventListener("click", () => save("inpaint"));
    } };
}
