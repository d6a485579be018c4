"""A small video that is divided into spans, with known motion, and helpers to compare its runs."""

import numpy as np
from footage import pan

import omni

COUNT = 57
SPANS = [range(0, 9), range(8, 25), range(24, 41), range(40, COUNT)]
SETTINGS = """data.span=16 data.resolution=0 flow.resolution=0 flow.max_gap=4 threads=1
sampling.num_tracks=400 optim.steps=2 optim.warm_start_steps=2""".split()
VELOCITY = np.array([-1, 0])
QUERIES = np.array([[0, 20.5, 85.5], [0, 45.5, 70.5], [30, 40.5, 50.5]], np.float32)


def make_frames(count=COUNT):
    """Return (T, 64, 96, 3) frames of a texture that moves by `VELOCITY`."""
    gray = pan(count, 1, 0)[:, :64, :96]
    return np.stack([gray, gray / 2, 255 - gray], -1).astype(np.uint8)


def process(video, folder, *settings, command=omni.track, **options):
    """Run a command on a video, without previews."""
    options = {"config": "draft", "queries": QUERIES, "previews": False} | options
    return command(video, folder, overrides=[*SETTINGS, *settings], **options)


def measure_errors(tracks):
    """Return the distances (N, T) of tracks from the truth."""
    t, xy = tracks.query_points[:, :1], tracks.query_points[:, None, :0:-1]
    truth = xy + (tracks.timeline.times - t)[..., None] * VELOCITY
    return np.linalg.norm(tracks.tracks - truth, axis=-1)


def read_results(folder):
    """Return the bytes of all packed arrays, long tracks and tracks of a run, by their place."""
    results = {str(p.relative_to(folder)): p.read_bytes() for p in folder.rglob("*.pack")}
    for path in [*folder.glob("long_tracks/*.npz"), folder / "chains.npz"]:
        arrays = np.load(path)
        results |= {f"{path.name} {k}": arrays[k].tobytes() for k in arrays if k != "edits"}
    return results


def list_differences(first, second):
    """Name the results in which two runs differ."""
    a, b = read_results(first), read_results(second)
    return sorted(name for name in a.keys() | b.keys() if a.get(name) != b.get(name))
