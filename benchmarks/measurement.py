"""Measurements against exact truth: a wheel, pendulums, and sheets that are stretched and sheared.

    python benchmarks/measurement.py -o measurement.json

The camera pans past wheel and pendulums, and its motion is taken out again. Errors are root mean
squares in percent of the largest value, those of angles of the whole swing; `ground` is how far a
point at rest moves, in pixels. Strain is that of the last of 8 pictures, in percent of the true
one; the sheet at rest is filmed with noise, and has the standard deviation of its strain.
"""

import argparse
from pathlib import Path

import cv2
import numpy as np
from record import markdown, write_record

from omni.config import load_config
from omni.evaluation.synthetic.clip import render
from omni.evaluation.synthetic.scene import Scene, rectangle
from omni.evaluation.synthetic.surfaces import Camera, Joint, Motion, Sheet
from omni.evaluation.synthetic.textures import blobs, stones
from omni.io.video.writing import write_video
from omni.pipeline.stages import fit, preprocess_video, track
from omni.tasks.measure import measure_points
from omni.tasks.strain import measure_strain

SIZE, DEPTH = (192, 256), 5.0
GREY = [(0.28, 0.33, 0.31), (0.56, 0.54, 0.47), (0.76, 0.72, 0.64)]
PAN = Motion((0, -0.08, 0), (0, 0.004, 0))
"""Of the camera, radians: a pixel a frame at 30 frames a second."""

QUICK = ["threads=1", "flow.workers=1", "descriptors.provider=none"]

KINDS = {"wheel": (30, 36, 1.0), "pendulum 30": (30, 45, 1.0), "pendulum 240": (240, 150, 2.0)}
"""Frames a second, frames, and turns or swings a second."""

SHEETS = {"rest": 0.0, "0.5 %": 0.005, "5 %": 0.05, "30 %": 0.3}


def main() -> None:
    """Make the clips, measure them by the commands, and compare."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=Path, default=Path("runs/measurement"))
    parser.add_argument("--only", nargs="*", default=[*KINDS, *SHEETS], help="of the clips")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args()
    options.runs.mkdir(parents=True, exist_ok=True)
    results = []
    for name in options.only:
        row = moving(name, options.runs) if name in KINDS else strained(name, options.runs)
        results.append({"clip": name, **row})
        print(results[-1], flush=True)
    for part in (KINDS, SHEETS):
        rows = [row for row in results if row["clip"] in part]
        if rows:
            print(markdown([*rows[0]], [[*map(str, row.values())] for row in rows]))
    if options.out:
        write_record(options.out, results=results)


def moving(name: str, folder: Path) -> dict[str, float]:
    """Errors of speed, angle, frequency and acceleration of a wheel or a pendulum."""
    (rate, count, turns), config = KINDS[name], load_config("cpu", QUICK)
    rng, period = np.random.default_rng(7), rate / turns
    pivot = Motion((0, -0.3 if "pendulum" in name else 0, DEPTH - 0.02))
    turn = Motion(rate=(0, 0, 2 * np.pi / period))
    if "pendulum" in name:
        turn = Motion(waves=(((0, 0, np.radians(30)), period, 0.3),))
    end = Joint(pivot, turn, (0, 0.7, 0))
    wall = Sheet(stones(rng, GREY), Motion((0, 0, DEPTH)), repeats=0.5)
    spots = blobs(rng, (0.95, 0.91, 0.82), [(0.1, 0.22, 0.42), (0.82, 0.2, 0.16)], 60)
    thing = Sheet(spots, pivot, turn, 0.8, covers=lambda u: (u**2).sum(-1) < 1, extent=1.0)
    if "pendulum" in name:
        bar = rectangle(0.3, 2.2)
        thing = Sheet(spots, pivot, turn, 0.8, **bar)
    pan = Motion(PAN.start, tuple(30 / rate * np.array(PAN.rate)))
    scene = Scene(Camera(SIZE, turn=pan), (wall,), (thing,), 0.0)
    clip = folder / f"{name.replace(' ', '_')}.mp4"
    run = clip.with_suffix("")
    if not clip.is_file():
        write_video(clip, iter(render(scene, count).video), rate, crf=4)
    preprocess_video(clip, run, config)
    fit(run, config)
    # The truth is what the camera of the first frame would see.
    still = Camera(SIZE, turn=Motion(PAN.start))

    def place(what: object, t: float) -> np.ndarray:
        return still.project(np.atleast_2d(what(t)), t)[0][0]

    ground = Motion((0, 1.1, DEPTH - 0.02))
    points = np.array([[0, *place(what, 0)[::-1]] for what in (end, pivot, ground)], np.float32)
    table = run / "measured.csv"
    names = ["end", "pivot", "ground"]
    measure_points(run, table, points, names, [], ["end,pivot,ground"], ["end"], still="camera")
    found = np.genfromtxt(table, delimiter=",", names=True, skip_header=1)
    times, step = np.arange(count), 1e-2
    paths = np.array([[place(end, t + k * step) for k in (-1, 0, 1)] for t in times])
    velocity = (paths[:, 2] - paths[:, 0]) / (2 * step) * rate
    acceleration = (paths[:, 2] - 2 * paths[:, 1] + paths[:, 0]) / step**2 * rate**2
    arm, down = paths[:, 1] - place(pivot, 0), place(ground, 0) - place(pivot, 0)
    angle = np.degrees(np.unwrap(np.arctan2(arm[:, 0] * down[1] - arm[:, 1] * down[0], arm @ down)))
    measured = found["end_pivot_ground_angle_deg"]
    angle = angle * np.sign(np.nanmean(angle * measured))
    error = {
        "speed %": relative(found["end_speed_px_per_s"], np.hypot(*velocity.T)),
        "angle %": relative(measured, angle, np.ptp(angle)),
        "acceleration %": relative(found["end_acceleration_px_per_s2"], np.hypot(*acceleration.T)),
        "frequency %": 100 * abs(found["end_frequency_hz"][0] / turns - 1),
    }
    rest = np.hypot(*(found[f"ground_{axis}_px"] - found[f"ground_{axis}_px"][0] for axis in "xy"))
    error["ground"] = float(np.nanmax(rest))
    return {key: round(float(value), 2) for key, value in error.items()}


def relative(found: np.ndarray, truth: np.ndarray, full: float | None = None) -> float:
    """Root mean square error in percent of the largest true value."""
    return 100 * float(np.sqrt(np.nanmean((found - truth) ** 2))) / (full or np.abs(truth).max())


def strained(name: str, folder: Path) -> dict[str, float]:
    """Strain of a speckled sheet that is stretched along x and sheared by the same amount."""
    amount, rng = SHEETS[name], np.random.default_rng(3)
    noise = cv2.GaussianBlur(rng.normal(size=(600, 800)).astype(np.float32), (0, 0), 4.5)
    speckles = cv2.normalize(noise, None, 20, 235, cv2.NORM_MINMAX)
    frames = []
    for share in np.linspace(0, 1, 8):
        move = np.array([[1 + share * amount, share * amount, 0], [0, 1, 0]], np.float64) / 3
        middle = np.array([400, 300.0])
        move[:, 2] = np.array([128, 96]) - move[:, :2] @ middle
        # Sampled three times finer than a pixel, and averaged over it.
        move = np.diag([3, 3]) @ move
        ways = {"flags": cv2.INTER_CUBIC, "borderMode": cv2.BORDER_REFLECT}
        large = cv2.warpAffine(speckles, move, (768, 576), **ways)
        frame = cv2.resize(large, (256, 192), interpolation=cv2.INTER_AREA)
        noisy = frame + rng.normal(size=frame.shape) * 1.5
        frames.append(np.rint(noisy).clip(0, 255).astype(np.uint8))
    clip = folder / f"sheet_{amount}.npy"
    run = clip.with_suffix("")
    if not (run / "chains.npz").is_file():
        np.save(clip, np.stack(frames))
        track(clip, run, "cpu", QUICK)
    measure_strain(run, run / "strain.npz", (40, 30, 176, 132), tensor="small")
    with np.load(run / "strain.npz") as found:
        xx, xy = found["xx"][-1], found["xy"][-1]
    spread = {"deviation 1e-4": round(1e4 * float(np.nanstd(xx)), 2)}
    if not amount:
        return {"xx %": 0.0, "xy %": 0.0, "known %": round(100 * np.isfinite(xx).mean()), **spread}
    return {
        "xx %": round(100 * float(np.nanmean(xx)) / amount, 2),
        "xy %": round(100 * float(np.nanmean(xy)) / (-amount / 2), 2),
        "known %": round(100 * np.isfinite(xx).mean()),
        **spread,
    }


if __name__ == "__main__":
    main()
