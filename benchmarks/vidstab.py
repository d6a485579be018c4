"""Compare stabilization with FFmpeg's vid.stab on real videos with added camera shake.

    python benchmarks/vidstab.py VIDEO [VIDEO ...] -o vidstab.json

Requires an `ffmpeg` with libvidstab on the PATH. Both methods smooth the camera path and apply the
constant zoom that hides the borders. All metrics come from the rendered frames, by OpenCV features
that neither method uses:

- cropping: percentage of the input area that the zoom removes.
- jitter: residual motion. The acceleration of tracked corners in pixels per frame squared, as the
  median over the corners and the RMS over the frames. A steady pan has none.
- median jitter: the median over the frames instead, which ignores isolated failures.
- speed: like jitter, but the velocity in pixels per frame, including intended motion.
- seconds: CPU time from input frames to output frames, including optical flow.

Jitter and speed are measured at equal cropping: each video is enlarged to the largest zoom of all.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from itertools import islice
from pathlib import Path

import av
import cv2
import numpy as np
from record import format_markdown, write_record
from scipy.ndimage import gaussian_filter1d

from omni.apps.stabilize import stabilize
from omni.pipeline.optimize import preprocess_video

SHORT_SIDE_PX = 360
SHAKE_PX = 3.0
SHAKE_DEGREES = 0.4
MARGIN_PX = 16
"""Border removed from the shaken frames, so that they contain only real pixels."""


def write_shaken_frames(video: Path, folder: Path, count: int) -> None:
    """Write the first frames of a video with random translation and roll."""
    shake = gaussian_filter1d(np.random.default_rng(0).normal(size=(count, 3)), 0.7, axis=0)
    shake *= (SHAKE_PX, SHAKE_PX, SHAKE_DEGREES) / shake.std(0)
    folder.mkdir(parents=True, exist_ok=True)
    with av.open(str(video)) as container:
        for t, decoded in enumerate(islice(container.decode(video=0), count)):
            scale = SHORT_SIDE_PX / min(decoded.width, decoded.height)
            width, height = (2 * round(n * scale / 2) for n in (decoded.width, decoded.height))
            frame = decoded.to_ndarray(format="bgr24")
            frame = cv2.resize(frame, (width, height), interpolation=cv2.INTER_AREA)
            matrix = cv2.getRotationMatrix2D((width / 2, height / 2), shake[t, 2], 1)
            matrix[:, 2] += shake[t, :2] - MARGIN_PX
            size = width - 2 * MARGIN_PX, height - 2 * MARGIN_PX
            frame = cv2.warpAffine(frame, matrix, size, flags=cv2.INTER_CUBIC)
            cv2.imwrite(str(folder / f"{t:04d}.png"), frame)


def run_vidstab(folder: Path, name: str, smoothing: int) -> None:
    """Stabilize `folder/input` into `folder/name` with both passes of vid.stab."""
    (folder / name).mkdir(exist_ok=True)
    transform = f"vidstabtransform=smoothing={smoothing}:optzoom=1:interpol=bicubic"
    for step in "vidstabdetect=shakiness=10:accuracy=15 -f null -", f"{transform} {name}/%04d.png":
        command = f"ffmpeg -v error -y -i input/%04d.png -vf format=yuv420p,{step}"
        subprocess.run(command.split(), cwd=folder, check=True)


def time_cpu(work: Callable[[], object]) -> float:
    """Return the CPU seconds of a call, including its child processes."""
    start = sum(os.times()[:4])
    work()
    return sum(os.times()[:4]) - start


def time_once(record: Path, work: Callable[[], object]) -> float:
    """Run and time a step unless an earlier invocation recorded it."""
    if not record.is_file():
        record.write_text(json.dumps(time_cpu(work)))
    return float(record.read_text())


def measure_zoom(inputs: list[np.ndarray], outputs: list[np.ndarray]) -> float:
    """Return the mean magnification from the input to the output frames."""
    sift, matcher, zooms = cv2.SIFT.create(400), cv2.BFMatcher(crossCheck=True), []
    for pair in list(zip(inputs, outputs, strict=True))[4::8]:
        (before, first), (after, second) = (sift.detectAndCompute(frame, None) for frame in pair)
        matches = matcher.match(first, second)
        source = np.array([before[match.queryIdx].pt for match in matches])
        target = np.array([after[match.trainIdx].pt for match in matches])
        zooms.append(np.hypot(*cv2.estimateAffinePartial2D(source, target)[0][0, :2]))
    return float(np.mean(zooms))


def measure_motion(frames: list[np.ndarray], zoom: float) -> dict[str, float]:
    """Return the jitter and speed of grayscale frames after enlarging them by `zoom`."""
    height, width = frames[0].shape
    matrix = cv2.getRotationMatrix2D((width / 2, height / 2), 0, zoom)
    frames = [cv2.warpAffine(f, matrix, (width, height), flags=cv2.INTER_CUBIC) for f in frames]
    medians = []
    for previous, frame, following in zip(frames, frames[1:], frames[2:], strict=False):
        corners = cv2.goodFeaturesToTrack(frame, 300, 0.005, 16)
        before, found_before, _ = cv2.calcOpticalFlowPyrLK(frame, previous, corners, corners.copy())
        after, found_after, _ = cv2.calcOpticalFlowPyrLK(frame, following, corners, corners.copy())
        changes = np.stack([before + after - 2 * corners, after - corners]).reshape(2, -1, 2)
        tracked = np.logical_and(found_before, found_after).ravel()
        medians.append(np.median(np.linalg.norm(changes[:, tracked], axis=-1), axis=1))
    jitter, speed = np.sqrt(np.mean(np.square(medians), axis=0)).tolist()
    return {"jitter": jitter, "median jitter": float(np.median(medians, axis=0)[0]), "speed": speed}


def compare_methods(video: Path, options: argparse.Namespace) -> list[dict]:
    """Return one row of metrics for the shaken input and for each method and window."""
    folder = options.runs / f"{video.stem}-{options.frames}"
    if not (folder / "input").is_dir():
        write_shaken_frames(video, folder / "input", options.frames)
    seconds = {"input": 0.0}
    for window in options.smooth:
        name = f"vid.stab-{window}"
        work = partial(run_vidstab, folder, name, window)
        seconds[name] = time_once(folder / f"{name}.json", work)
        for preset in options.configs:
            run, name = folder / preset, f"omni-{preset}-{window}"
            settings = [
                "descriptors.provider=none",
                "objects.provider=none",
                "threads=1",
                "flow.workers=1",
            ]
            flow = partial(
                preprocess_video, folder / "input", run, config=preset, overrides=settings
            )
            out = folder / name / "####.png"
            render = partial(stabilize, run, out, smooth=str(window), crop=True)
            seconds[name] = time_once(folder / f"{preset}.json", flow) + time_cpu(render)
    frames = {name: read_frames(folder / name) for name in seconds}
    zooms = {name: measure_zoom(frames["input"], frames[name]) for name in seconds}
    return [
        {"clip": video.stem, "method": name, "cropping": 100 * (1 - zoom**-2)}
        | measure_motion(frames[name], max(zooms.values()) / zoom)
        | {"seconds": seconds[name]}
        for name, zoom in zooms.items()
    ]


def read_frames(folder: Path) -> list[np.ndarray]:
    """Read an image sequence as grayscale frames."""
    paths = sorted(folder.glob("*.png"))
    return [np.asarray(cv2.imread(str(path), cv2.IMREAD_GRAYSCALE)) for path in paths]


def main() -> None:
    """Print the comparison and optionally write its record."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("videos", type=Path, nargs="+")
    parser.add_argument("--frames", type=int, default=40, help="frames per video")
    parser.add_argument("--smooth", type=int, nargs="+", default=[15], help="windows in frames")
    parser.add_argument("--configs", nargs="+", default=["draft", "cpu"], help="presets")
    parser.add_argument("--runs", type=Path, default=Path("runs/vidstab"), help="cache folder")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    filters = ["ffmpeg", "-v", "error", "-filters"]
    if not shutil.which("ffmpeg") or b"vidstab" not in subprocess.check_output(filters):
        sys.exit("vidstab: install an FFmpeg that was built with --enable-libvidstab")
    cv2.setNumThreads(1)
    rows = [row for video in options.videos for row in compare_methods(video, options)]
    cells = [[f"{v:.2f}" if isinstance(v, float) else v for v in row.values()] for row in rows]
    print(format_markdown(list(rows[0]), cells))
    if options.out:
        write_record(options.out, results=rows)


if __name__ == "__main__":
    main()
