"""A textured square that slides over a panning background, both by whole pixels."""

import numpy as np
from footage import pan

from omni.geometry.coords import inside, pixel_centers
from omni.preprocess.flow.pairs import schedule_pairs

SIZE = (64, 96)
SQUARE_VELOCITY, BACKGROUND_VELOCITY = (4, 0), (-1, -1)


def is_on_square(xy, t):
    return (np.abs(xy[..., 0] - 20 - 4 * t) < 12) & (np.abs(xy[..., 1] - 32) < 12)


def get_velocity(xy, t):
    return np.where(is_on_square(xy, t)[..., None], SQUARE_VELOCITY, BACKGROUND_VELOCITY)


def make_video(count):
    """Return the frames, pairs and exact flows that `write_store` takes."""
    gray, xy = pan(count, 1, 1), pixel_centers(SIZE)
    colors = np.stack([gray, gray / 2, 255 - gray], -1).astype(np.uint8)
    frames = colors[:, : SIZE[0], : SIZE[1]].copy()
    for t, frame in enumerate(frames):
        frame[is_on_square(xy, t)] = 255 - colors[0, -24:, -24:].reshape(-1, 3)
    pairs = [tuple(pair) for pair in schedule_pairs(count, "log", 2).tolist()]
    flows = {(i, j): np.float32((j - i) * get_velocity(xy, i)) for i, j in pairs}
    return frames, pairs, flows


def compute_truth(queries, times):
    """Return positions (N, T, 2) in processing pixels and visibility (N, T) of queries (N, 3)."""
    t, xy = queries[:, :1], queries[:, None, :0:-1] / 2
    tracks = xy + (times - t)[..., None] * get_velocity(xy, t)
    return tracks, inside(tracks, SIZE) & (is_on_square(xy, t) == is_on_square(tracks, times))
