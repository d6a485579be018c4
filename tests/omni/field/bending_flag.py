"""A flag that bends while it crosses a panning background. No homography describes its motion."""

import numpy as np
import torch
from footage import pan

from omni.correspondences.long_tracks import LongTracks
from omni.geometry.coords import inside, pixel_centers, remap_image
from omni.preprocess.flow.pairs import schedule_pairs

SIZE, TIMES, RADIUS = (64, 96), np.arange(8), 16


def displace(y, t):
    """Return the position (..., 2) at time t of the flag's center line in the rows y (...)."""
    x = 28 + 5 * t + 2.5 * (t - 3.5) * (((y - 32) / RADIUS) ** 2 - 1 / 3)
    return np.stack([x, np.full_like(x, 32)], -1)


def is_on_flag(xy, t, margin=0):
    return (np.abs(xy - displace(xy[..., 1], t)) < RADIUS + margin).all(-1)


def move(xy, source, target):
    """Move the surfaces that are visible at positions (..., 2). The times are broadcast."""
    bend = displace(xy[..., 1], target) - displace(xy[..., 1], source)
    return xy + np.where(
        is_on_flag(xy, source)[..., None], bend, np.expand_dims(source - target, -1)
    )


def make_video():
    """Return the frames, pairs and exact flows that `write_store` takes."""
    gray, xy = pan(len(TIMES), 1, 1), pixel_centers(SIZE)
    colors = np.stack([gray, gray / 2, 255 - gray], -1).astype(np.uint8)
    frames = colors[:, : SIZE[0], : SIZE[1]].copy()
    for t, frame in enumerate(frames):
        flag = remap_image(255 - colors[0], xy - displace(xy[..., 1], t) + (100, 70))
        np.copyto(frame, flag, where=is_on_flag(xy, t)[..., None])
    pairs = [tuple(pair) for pair in schedule_pairs(len(TIMES), "log", 2).tolist()]
    return frames, pairs, {(i, j): np.float32(move(xy, i, j) - xy) for i, j in pairs}


def compute_truth(xy, start):
    """Return the tracks (N, T, 2) and the visibility (N, T) of points (N, 2) in frames (N,)."""
    xy, start = xy[:, None], start[:, None]
    tracks = move(xy, start, TIMES)
    return tracks, inside(tracks, SIZE) & (is_on_flag(xy, start) | ~is_on_flag(tracks, TIMES))


def make_tracks(count=600):
    """Return exact tracks, half of them near the flag, and the mask (M,) of those on it."""
    rng = np.random.default_rng(0)
    start, xy = rng.choice(TIMES, count), rng.uniform(0, SIZE[::-1], (count, 2))
    xy[::2] = displace(np.float64(32), start[::2]) + rng.uniform(-20, 20, (count // 2, 2))
    tracks, visible = compute_truth(xy, start)
    sigma = np.where(TIMES == start[:, None], 0.25, 0.3)
    arrays = [torch.from_numpy(np.float32(values)) for values in (tracks, sigma, visible)]
    source = torch.zeros(visible.shape, dtype=torch.uint8)
    link_variance, ids = torch.zeros(visible.shape), torch.arange(len(visible))
    return LongTracks(*arrays, source, link_variance, arrays[2], ids), is_on_flag(xy, start)
