"""Compare key frames with every frame, on slow clips with one disturbance each.

    python -m benchmarks.key_frames

Queries and the given mask lie between key frames. The clip with camera shake also runs the
applications, whose errors are in pixels or gray levels. The clips named like `8px-period5` have a
part that oscillates, and report the fraction of its amplitude that the tracks keep.
"""

import argparse
from pathlib import Path

import cv2
import numpy as np

import omni
from benchmarks.record import write_record
from omni.apps.masks.command import propagate
from omni.apps.paint.command import paint
from omni.apps.remove.command import inpaint
from omni.apps.stabilize.command import stabilize
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import load_truth
from omni.geometry.coords import length
from omni.io.video.source import open_video
from omni.runtime.files import make_folder, remove
from scripts.synthetic.slow_clips import BALL, DISK, TRAITS, SlowClip

SETTINGS = "threads=1", "flow.workers=1", "data.resolution=128", "descriptors.provider=none"
QUERY_FRAMES = 3, 34
CLIPS = {trait: SlowClip((trait,)) for trait in TRAITS} | {
    f"{px}px-period{period}": SlowClip(
        ("vibration",), vibration_px=px, vibration_period_frames=period
    )
    for px in (1, 8)
    for period in (3, 5, 10, 20)
}


def main() -> None:
    """Run both variants on each clip, and print their scores."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--runs", type=Path, default=Path("runs/key_frames"), help="cache folder")
    parser.add_argument("--clips", nargs="+", choices=CLIPS, default=list(CLIPS))
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options, rows = parser.parse_args(), []
    for title in options.clips:
        clip = CLIPS[title]
        folder = options.runs / title
        make_folder(folder)
        np.save(folder / "clip.npy", clip.render())
        masks = write_mask(clip, folder) if title == "shake" else None
        for name, extra in {"key": [], "every": ["flow.key_frame_motion=0"]}.items():
            settings = [*SETTINGS, *extra, *["objects.provider=none"] * (masks is None)]
            request = {"config": "cpu", "overrides": settings, "masks": masks, "previews": False}
            run = omni.optimize(folder / "clip.npy", folder / name, **request)
            seconds = sum(stage["cpu_seconds"] for stage in run.report["stages"].values())
            scores = score_tracks(clip, run) | (
                score_applications(clip, run, folder) if masks else {}
            )
            rows.append(
                {"clip": title, "key frames": len(run.store.key_frames), "CPU s": round(seconds)}
            )
            rows[-1] |= {metric: round(float(value), 3) for metric, value in scores.items()}
            print(rows[-1], flush=True)
    if options.out:
        write_record(options.out, results=rows)


def write_mask(clip: SlowClip, folder: Path) -> Path:
    """Write the mask of the disk in the first query frame, and return its folder."""
    make_folder(masks := folder / "masks")
    cv2.imwrite(
        str(masks / f"{QUERY_FRAMES[0]:05d}.png"),
        255 * np.uint8(clip.segment(QUERY_FRAMES[0]) == DISK),
    )
    return masks


def score_tracks(clip: SlowClip, run: omni.Run) -> dict[str, float]:
    """Score a grid of queries, and the ball or the vibration if there is one."""
    grids = (run.store.region.grid_queries(t, min(clip.size) // 16) for t in QUERY_FRAMES)
    queries = np.float32(np.vstack([clip.query_center(BALL, QUERY_FRAMES[0]), *grids]))
    (xy, visible), tracks, path = (
        clip.track(queries),
        run.tracks(queries),
        run.folder.parent / "truth.npz",
    )
    np.savez(path, tracks=xy, visible=visible, query_points=queries, size=clip.size)
    error = length(tracks.tracks - xy)
    scores = {"median px": np.median(error[visible])}
    for name, found in {"AJ": tracks, "field AJ": run.tracks(queries, source="field")}.items():
        scores[name] = 100 * evaluate(found, load_truth(path), "given")["AJ"]
    if "ball" in clip.traits:
        scores["ball within 1 px"] = (tracks.visible & (error < 1))[0, visible[0]].mean()
    if "vibration" in clip.traits:
        true, found = (measure_amplitude(clip, paths) for paths in (xy, tracks.tracks))
        scores["amplitude"] = np.median(found[true > true.max() / 2]) / true.max()
    return scores


def measure_amplitude(clip: SlowClip, xy: np.ndarray) -> np.ndarray:
    """Fit the vibration and a slow drift to tracks (N, T, 2), and return its amplitudes (N,)."""
    times = np.arange(clip.num_frames)
    phase = 2 * np.pi * times / clip.vibration_period_frames
    design = np.c_[np.sin(phase), np.cos(phase), np.vander(times, 3)]
    sine, cosine, *_ = np.linalg.lstsq(design, xy[..., 1].T)[0]
    return np.hypot(sine, cosine)


def score_applications(clip: SlowClip, run: omni.Run, folder: Path) -> dict[str, float]:
    """Run the applications on the disk, with their outputs in a folder, and score them."""
    out, masks, start = folder / "out", write_mask(clip, folder), QUERY_FRAMES[0]
    disk = np.array([clip.segment(t) == DISK for t in range(clip.num_frames)])
    center = np.array([clip.query_center(DISK, start)])
    remove(out)
    make_folder(out)

    def read(name: str) -> np.ndarray:
        return np.float32(list(open_video(out / name)))

    def overlap(found: np.ndarray) -> float:
        return (found & disk).sum() / (found | disk).sum()

    y, x = np.indices(clip.size) + 0.5
    alpha = (6.5 - np.hypot(y - center[0, 1], x - center[0, 2])).clip(0, 1)
    cv2.imwrite(str(out / "dot.png"), np.uint8(255 * np.dstack([1 + 0 * x, 0 * x, 0 * x, alpha])))
    paint(run, out / "paint/####.png", image=out / "dot.png", frame=start, layer=True)
    dots = [cv2.imread(str(file), -1)[..., 3] for file in sorted(out.glob("paint/*.png"))]
    painted = np.array([[np.average(v, weights=dot) for v in (x, y)] for dot in dots])
    propagate(run, out / "masks", masks=masks)
    inpaint(run, out / "clean/####.png", masks=out / "masks")
    stabilize(run, out / "steady/####.png", frame=start)
    strip = read("steady")[:, clip.size[0] // 8 : clip.size[0] // 4, clip.size[1] // 4 : -8]
    return {
        "paint px": length(painted - clip.track(center)[0][0]).mean(),
        "mask IoU": overlap(read("masks").any(3)),
        "label IoU": overlap(
            np.array(list(map(run.store.labels_to_video_size, run.store.labels))) > 0
        ),
        "removal error": np.abs(read("clean") - clip.render(DISK))[disk].mean(),
        "stabilization error": np.abs(strip - strip[start]).mean(),
    }


if __name__ == "__main__":
    main()
