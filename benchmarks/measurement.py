"""Measure the accuracy of kinematics and strain on synthetic wheels, pendulums and sheets.

    python benchmarks/measurement.py -o measurement.json

The wheel and pendulums are seen by a panning camera, whose motion is compensated. Their errors are
RMS values in percent of the peak value, or of the range for angles. `drift px` is the apparent
motion of a static point. The sheets are stretched and sheared over 8 noisy frames, and their final
strain is reported in percent of the true strain.
"""

import argparse
from pathlib import Path

import cv2
import numpy as np
from record import format_markdown, write_record

from omni.apps.measure import measure
from omni.config import load_config
from omni.io.video.writing import write_video
from omni.pipeline.optimize import fit, preprocess_video, track
from scripts.synthetic.clip import render
from scripts.synthetic.scene import Scene, rectangle_outline
from scripts.synthetic.surfaces import Camera, Joint, Motion, Sheet
from scripts.synthetic.textures import blobs, stones

FRAME_SIZE = (192, 256)
WALL_DEPTH = 5.0
WALL_COLORS = [(0.28, 0.33, 0.31), (0.56, 0.54, 0.47), (0.76, 0.72, 0.64)]
CAMERA_PAN = Motion((0, -0.08, 0), (0, 0.004, 0))
"""Camera rotation in radians, about one pixel per frame at 30 frames per second."""

SETTINGS = ["threads=1", "flow.workers=1", "descriptors.provider=none", "objects.provider=none"]

MOTION_CLIPS = {
    "wheel": (30, 36, 1.0),
    "pendulum 30": (30, 45, 1.0),
    "pendulum 240": (240, 150, 2.0),
}
"""Frame rate in Hz, number of frames, and rotation or oscillation frequency in Hz."""

STRAIN_CLIPS = {"static": 0.0, "0.5 %": 0.005, "5 %": 0.05, "30 %": 0.3}
"""True strain in the last frame."""


def main() -> None:
    """Generate and measure the clips, and print the errors."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=Path, default=Path("runs/measurement"))
    parser.add_argument(
        "--only", nargs="*", default=[*MOTION_CLIPS, *STRAIN_CLIPS], help="clips to run"
    )
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    options.runs.mkdir(parents=True, exist_ok=True)
    results = []
    for name in options.only:
        row = (
            score_kinematics(name, options.runs)
            if name in MOTION_CLIPS
            else score_strain(name, options.runs)
        )
        results.append({"clip": name, **row})
        print(results[-1], flush=True)
    for group in (MOTION_CLIPS, STRAIN_CLIPS):
        rows = [row for row in results if row["clip"] in group]
        if rows:
            print(format_markdown([*rows[0]], [[*map(str, row.values())] for row in rows]))
    if options.out:
        write_record(options.out, results=results)


def score_kinematics(name: str, folder: Path) -> dict[str, float]:
    """Return the errors of speed, angle, acceleration and frequency for a wheel or pendulum."""
    (rate, count, frequency), config = MOTION_CLIPS[name], load_config("cpu", SETTINGS)
    rng, period = np.random.default_rng(7), rate / frequency
    pivot = Motion((0, -0.3 if "pendulum" in name else 0, WALL_DEPTH - 0.02))
    rotation = Motion(rate=(0, 0, 2 * np.pi / period))
    if "pendulum" in name:
        rotation = Motion(waves=(((0, 0, np.radians(30)), period, 0.3),))
    end = Joint(pivot, rotation, (0, 0.7, 0))
    wall = Sheet(stones(rng, WALL_COLORS), Motion((0, 0, WALL_DEPTH)), repeats=0.5)
    spots = blobs(rng, (0.95, 0.91, 0.82), [(0.1, 0.22, 0.42), (0.82, 0.2, 0.16)], 60)
    body = Sheet(spots, pivot, rotation, 0.8, covers=lambda u: (u**2).sum(-1) < 1, extent=1.0)
    if "pendulum" in name:
        bar = rectangle_outline(0.3, 2.2)
        body = Sheet(spots, pivot, rotation, 0.8, **bar)
    pan = Motion(CAMERA_PAN.start, tuple(30 / rate * np.array(CAMERA_PAN.rate)))
    scene = Scene(Camera(FRAME_SIZE, rotation=pan), (wall,), (body,), 0.0)
    clip = folder / f"{name.replace(' ', '_')}.mp4"
    run = clip.with_suffix("")
    if not clip.is_file():
        write_video(clip, iter(render(scene, count).video), rate, crf=4)
    preprocess_video(clip, run, config=config)
    fit(run, config=config)
    # The ground truth is expressed in the view of the first frame.
    reference_camera = Camera(FRAME_SIZE, rotation=Motion(CAMERA_PAN.start))

    def project(trajectory: object, t: float) -> np.ndarray:
        return reference_camera.project(np.atleast_2d(trajectory(t)), t)[0][0]

    ground = Motion((0, 1.1, WALL_DEPTH - 0.02))
    points = np.array(
        [[0, *project(trajectory, 0)[::-1]] for trajectory in (end, pivot, ground)], np.float32
    )
    table = run / "measured.csv"
    names = ["end", "pivot", "ground"]
    columns = measure(
        run,
        table,
        queries=points,
        names=names,
        angle=["end,pivot,ground"],
        frequency=["end"],
        still="camera",
    )
    times, step = np.arange(count), 1e-2
    paths = np.array([[project(end, t + k * step) for k in (-1, 0, 1)] for t in times])
    velocity = (paths[:, 2] - paths[:, 0]) / (2 * step) * rate
    acceleration = (paths[:, 2] - 2 * paths[:, 1] + paths[:, 0]) / step**2 * rate**2
    arm, down = paths[:, 1] - project(pivot, 0), project(ground, 0) - project(pivot, 0)
    angle = np.degrees(np.unwrap(np.arctan2(arm[:, 0] * down[1] - arm[:, 1] * down[0], arm @ down)))
    measured = columns["end_pivot_ground_angle_deg"]
    angle = angle * np.sign(np.nanmean(angle * measured))
    error = {
        "speed %": relative_rmse(columns["end_speed_px_per_s"], np.hypot(*velocity.T)),
        "angle %": relative_rmse(measured, angle, np.ptp(angle)),
        "acceleration %": relative_rmse(
            columns["end_acceleration_px_per_s2"], np.hypot(*acceleration.T)
        ),
        "frequency %": 100 * abs(columns["end_frequency_hz"][0] / frequency - 1),
    }
    drift = np.hypot(
        *(columns[f"ground_{axis}_px"] - columns[f"ground_{axis}_px"][0] for axis in "xy")
    )
    error["drift px"] = float(np.nanmax(drift))
    return {key: round(float(value), 2) for key, value in error.items()}


def relative_rmse(
    measured: np.ndarray, truth: np.ndarray, full_scale: float | None = None
) -> float:
    """Return the RMS error in percent of `full_scale`, by default the largest true magnitude."""
    return (
        100
        * float(np.sqrt(np.nanmean((measured - truth) ** 2)))
        / (full_scale or np.abs(truth).max())
    )


def score_strain(name: str, folder: Path) -> dict[str, float]:
    """Measure the strain of a speckled sheet that is stretched along x and equally sheared."""
    amount, rng = STRAIN_CLIPS[name], np.random.default_rng(3)
    noise = cv2.GaussianBlur(rng.normal(size=(600, 800)).astype(np.float32), (0, 0), 4.5)
    speckles = cv2.normalize(noise, None, 20, 235, cv2.NORM_MINMAX)
    frames = []
    for progress in np.linspace(0, 1, 8):
        matrix = (
            np.array([[1 + progress * amount, progress * amount, 0], [0, 1, 0]], np.float64) / 3
        )
        middle = np.array([400, 300.0])
        matrix[:, 2] = np.array([128, 96]) - matrix[:, :2] @ middle
        # Supersample by a factor of three to avoid aliasing.
        matrix = np.diag([3, 3]) @ matrix
        warp_options = {"flags": cv2.INTER_CUBIC, "borderMode": cv2.BORDER_REFLECT}
        large = cv2.warpAffine(speckles, matrix, (768, 576), **warp_options)
        frame = cv2.resize(large, (256, 192), interpolation=cv2.INTER_AREA)
        noisy = frame + rng.normal(size=frame.shape) * 1.5
        frames.append(np.rint(noisy).clip(0, 255).astype(np.uint8))
    clip = folder / f"sheet_{amount}.npy"
    run = clip.with_suffix("")
    if not (run / "chains.npz").is_file():
        np.save(clip, np.stack(frames))
        track(clip, run, config="cpu", overrides=SETTINGS)
    strain = measure(run, run / "strain.npz", strain=True, region="40,30,176,132", tensor="small")
    xx, xy = strain["xx"][-1], strain["xy"][-1]
    spread = {"deviation 1e-4": round(1e4 * float(np.nanstd(xx)), 2)}
    if not amount:
        return {"xx %": 0.0, "xy %": 0.0, "valid %": round(100 * np.isfinite(xx).mean()), **spread}
    return {
        "xx %": round(100 * float(np.nanmean(xx)) / amount, 2),
        "xy %": round(100 * float(np.nanmean(xy)) / (-amount / 2), 2),
        "valid %": round(100 * np.isfinite(xx).mean()),
        **spread,
    }


if __name__ == "__main__":
    main()
