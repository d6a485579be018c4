"""Regenerate the documentation's illustrations by running omni on generated clips.

    make demo
    python scripts/make_illustrations.py runs/demo [--only paint viewer]

Needs the development dependencies and Chromium. Intermediate files stay in the demo folder.
"""

import argparse
import shutil
import threading
from collections.abc import Sequence
from contextlib import chdir
from pathlib import Path

import cv2
import imageio.v3 as iio
import numpy as np
import OpenImageIO as oiio
from PIL import Image, ImageDraw, ImageFont
from playwright.sync_api import sync_playwright
from werkzeug.serving import make_server

import omni
from omni.cli.main import main as run_cli
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.viewer.app import Application
from omni.viz.objects import draw_objects
from scripts.synthetic.clip import make_clip

IMAGE_FOLDER = Path(__file__).resolve().parents[1] / "docs" / "images"
PANEL_SIZE_PX = (384, 288)
FRAME_DURATION_MS = 80
BALL_BOX_PX = (68, 79, 122, 128)
QUERIES = {"ball": "0,103,95", "star": "0,73,176", "beachball": "0,160,77"}

Frames = Sequence[np.ndarray]


def run_omni(command: str) -> None:
    """Run an `omni` command whose arguments contain no spaces."""
    run_cli(command.split())


def read_frames(path: str = "demo.mp4") -> Frames:
    """Read a video as a list of RGB frames."""
    return list(open_video(Path(path)))


def join_panels(*panels: Frames) -> Frames:
    """Place videos side by side, repeating shorter ones."""
    return [
        np.hstack(
            [
                cv2.resize(panel[t % len(panel)], PANEL_SIZE_PX, interpolation=cv2.INTER_CUBIC)
                for panel in panels
            ]
        )
        for t in range(max(map(len, panels)))
    ]


def write_ball_mask() -> None:
    """Write a rough first-frame mask of the spotted ball to `first.png`."""
    mask = Image.fromarray(np.zeros(read_frames()[0].shape[:2], np.uint8))
    ImageDraw.Draw(mask).ellipse(BALL_BOX_PX, 1)
    mask.save("first.png")


def illustrate_tracks() -> Frames:
    """Show the trails of a grid beside the video of the dense tracks."""
    np.save("tabletop.npy", make_clip("tabletop", 40, (288, 384)).video)
    run_omni("optimize tabletop.npy -o tabletop --config cpu --dense --set output.grid=14")
    videos = read_frames("tabletop/overlay.mp4"), read_frames("tabletop/dense.mp4")
    return [
        np.hstack([cv2.resize(image, (512, 384), interpolation=cv2.INTER_AREA) for image in pair])
        for pair in zip(*videos, strict=True)
    ]


def illustrate_paint() -> Frames:
    """Paint a word on the wall and propagate it."""
    edit = Image.fromarray(read_frames()[0])
    ImageDraw.Draw(edit).text((8, 4), "omni", "#fff05a", ImageFont.load_default(58), stroke_width=1)
    edit.save("edit.png")
    run_omni("paint run --image edit.png --frame 0 -o painted.mp4")
    return join_panels([np.array(edit)], read_frames("painted.mp4"))


def illustrate_masks() -> Frames:
    """Propagate the ball's mask and tint the masked pixels."""
    write_ball_mask()
    run_omni("propagate run --masks first.png -o labels")
    frames = np.array(read_frames())
    masks = np.array([Image.open(path) for path in sorted(Path("labels").glob("*.png"))]) > 0
    frames[masks] = 0.4 * frames[masks] + 0.6 * np.array([0, 255, 120])
    return join_panels(frames[:1], frames)


def illustrate_segment() -> Frames:
    """Show a click, the object that it selects, and the automatically found objects."""
    frames = read_frames()[:12]
    write_video(Path("excerpt.mp4"), frames, 24.0, crf=8)
    run_omni(f"propagate excerpt.mp4 --object {QUERIES['ball']} -o selected")
    run_omni("segment excerpt.mp4 -o objects")
    _, y, x = map(int, QUERIES["ball"].split(","))
    clicked = Image.fromarray(frames[0])
    ImageDraw.Draw(clicked).circle((x, y), 5, "cyan", "black")
    masks = (np.array(Image.open(path)) for path in sorted(Path("selected").glob("*.png")))
    selected = list(map(draw_objects, frames, masks, strict=True))
    return join_panels([np.array(clicked)], selected, read_frames("objects/preview.mp4"))


def illustrate_remove() -> Frames:
    """Remove the ball."""
    write_ball_mask()
    run_omni("inpaint run --masks first.png -o clean.mp4")
    return join_panels(read_frames(), read_frames("clean.mp4"))


def illustrate_layers() -> Frames:
    """Show the clip, the ball's layer over a checkerboard, and the background layer."""
    write_ball_mask()
    run_omni("layers run --masks first.png -o layers")
    ball = np.array([Image.open(path) for path in sorted(Path("layers/object_1").glob("*.png"))])
    checker = 180 + 50 * ((np.indices((*ball.shape[1:3], 1)) // 8).sum(0) % 2)
    shown = checker + ball[..., 3:] / 255 * (ball[..., :3] - checker)
    return join_panels(read_frames(), shown.astype(np.uint8), read_frames("layers/background"))


def illustrate_stabilize() -> Frames:
    """Lock the clip to its background."""
    run_omni("stabilize run -o stable.mp4")
    return join_panels(read_frames(), read_frames("stable.mp4"))


def illustrate_stmap() -> Frames:
    """Warp a frame onto the first frame with its exported STMap."""
    run_omni("export run -o st.####.exr --map stmap --reference 0")
    frame, exr = read_frames()[16], oiio.ImageBuf("st.0016.exr")
    u, v, alpha = (exr.get_pixels()[..., exr.spec().channelindex(name)] for name in "RGA")
    height, width = u.shape
    warped = cv2.remap(frame, u * width - 0.5, (1 - v) * height - 0.5, cv2.INTER_LINEAR)
    warped[alpha < 0.5] = 0
    colors = (255 * np.dstack([u, v, np.zeros_like(u)]).clip(0, 1)).astype(np.uint8)
    return join_panels([frame], [colors], [warped])


def illustrate_measure() -> Frames:
    """Plot the motion of the ball and the star."""
    run_omni(
        f"measure run -o motion.png --points {QUERIES['ball']} {QUERIES['star']} "
        "--names ball star --distance ball,star --still camera"
    )
    return [iio.imread("motion.png")]


def illustrate_strain() -> Frames:
    """Measure a speckle pattern that stretches most in its center, like a tensile specimen."""
    y, x = np.mgrid[:240, :480].astype(np.float32)
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=x.shape), None, 1.5)
    speckles = np.dstack([128 + 110 * np.tanh(noise / noise.std())] * 3).astype(np.uint8)
    displacement = np.tanh((x - x.mean() + 0.4 * (y - y.mean())) / 70)
    frames = [cv2.remap(speckles, x - t * displacement, y, cv2.INTER_CUBIC) for t in range(5)]
    write_video(Path("specimen.mp4"), frames, 24.0, crf=8)
    run_omni("track specimen.mp4 -o specimen --config draft")
    run_omni("measure specimen --strain -o strain.mp4")
    return read_frames("strain.mp4")[-1:]


def illustrate_keypoints() -> Frames:
    """Name points at the start of the clip and find them in a separate, later excerpt."""
    frames = read_frames()
    excerpts = {"early": frames[:3], "late": frames[9:12]}
    for name, excerpt in excerpts.items():
        write_video(Path(f"{name}.mp4"), excerpt, 24.0, crf=8)
        run_omni(f"preprocess {name}.mp4 -o {name} --config cpu")
    run_omni("edit early " + " ".join(f"--name {query}:{name}" for name, query in QUERIES.items()))
    run_omni("points find late --like early")
    return join_panels(*([draw_names(name, excerpt[0])] for name, excerpt in excerpts.items()))


def draw_names(run_folder: str, first_frame: np.ndarray) -> np.ndarray:
    """Draw the named points of a run on its first frame."""
    run, image = omni.load(run_folder), Image.fromarray(first_frame)
    draw = ImageDraw.Draw(image)
    for edit in run.edits.active:
        if edit.kind != "name":
            continue
        x, y = run.tracks([edit.query]).tracks[0, 0].tolist()
        draw.circle((x, y), 3, "cyan", "black")
        draw.text((x + 6, y - 7), edit.text, font_size=12, stroke_width=2, stroke_fill="black")
    return np.array(image)


def illustrate_viewer() -> Frames:
    """Take a screenshot of the viewer with some selected tracks."""
    server = make_server("127.0.0.1", 0, Application(Path("run")), threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = browser.new_page(viewport={"width": 1366, "height": 768}, color_scheme="dark")
        page.goto(f"http://127.0.0.1:{server.port}/#frame=12&points={';'.join(QUERIES.values())}")
        page.wait_for_selector("#list li")
        page.wait_for_selector("#status:empty", state="attached")
        screenshot = page.screenshot()
    server.shutdown()
    return [iio.imread(screenshot)]


ILLUSTRATIONS = {
    "tracks": illustrate_tracks,
    "viewer": illustrate_viewer,
    "paint": illustrate_paint,
    "layers": illustrate_layers,
    "segment": illustrate_segment,
    "masks": illustrate_masks,
    "remove": illustrate_remove,
    "stabilize": illustrate_stabilize,
    "stmap": illustrate_stmap,
    "measure": illustrate_measure,
    "strain": illustrate_strain,
    "keypoints": illustrate_keypoints,
}


def main() -> None:
    """Write the selected illustrations to docs/images as WebP files."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("demo", type=Path, help="Output folder of `make demo`.")
    parser.add_argument("--only", nargs="+", choices=ILLUSTRATIONS, help="Illustrations to write.")
    options = parser.parse_args()
    for name in options.only or ILLUSTRATIONS:
        with chdir(options.demo):
            first, *rest = map(Image.fromarray, ILLUSTRATIONS[name]())
        path, quality = IMAGE_FOLDER / f"{name}.webp", 45 if rest else 85
        first.save(
            path, save_all=True, append_images=rest, duration=FRAME_DURATION_MS, quality=quality
        )
        print(path, flush=True)


if __name__ == "__main__":
    main()
