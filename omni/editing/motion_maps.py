"""Dense motion as pictures of numbers for compositing programs: one EXR for each frame.

`v` and `y` point up there, so that Nuke's STMap, IDistort and VectorBlur take them as they are.
"""

from collections.abc import Iterator
from typing import Literal

import cv2
import numpy as np

from omni.core.region import Region
from omni.core.tracks import TrackData
from omni.editing.warper import Warper
from omni.geometry.coords import inside, pixel_centers, rescale
from omni.runtime.threads import map_in_order
from omni.storage.codec import decode_flow
from omni.storage.store import Store

__all__ = [
    "MapKind",
    "compute_inverse_stmaps",
    "compute_dense_maps",
    "compute_motion_vectors",
    "compute_smart_vectors",
]

MapKind = Literal["stmap", "stmap_back", "motion", "smartvector", "sigma", "visibility"]

LEVELS = (1, 2, 4, 8, 16, 32, 64)
"""Frames that the vectors of each level of a smart vector lead over."""


def compute_motion_vectors(store: Store) -> Iterator[dict[str, np.ndarray]]:
    """Motion vectors of every frame in pixels: forward.u, forward.v, backward.u, backward.v.

    They come from the stored flow between neighbouring frames; beyond the ends and cuts they are 0.
    """
    index = {tuple(pair): k for k, pair in enumerate(store.pairs.tolist())}
    (height, width), size = store.region.extent, store.size
    for t in range(store.num_frames):
        channels: dict[str, np.ndarray] = {}
        for name, other in (("forward", t + 1), ("backward", t - 1)):
            flow = np.zeros((*size, 2), np.float32)
            if (t, other) in index:
                flow = decode_flow(store.flow[index[t, other]])
            large = cv2.resize(flow, (width, height), interpolation=cv2.INTER_LINEAR)
            large = store.region.paste(rescale(large, size, (height, width)))
            channels |= {f"{name}.u": large[..., 0], f"{name}.v": -large[..., 1]}
        store.release()
        yield channels


def compute_dense_maps(
    tracks: TrackData, stride: int, kind: MapKind, region: Region
) -> Iterator[dict[str, np.ndarray]]:
    """Maps of every frame from the tracks of all pixels of one frame, the reference.

    `stmap`: for each pixel of the reference its place in the frame, so that the frame, warped by
    it, lies on the reference: R = x / W, G = 1 - y / H, and A = 1 where the surface is seen.
    `sigma` (pixels) and `visibility` belong to the pixels of the reference. For the way back see
    `compute_inverse_stmaps`.

    Args:
        tracks: of the grid of a frame, row by row.
        stride: of the grid, pixels.
        kind: of the maps.
        region: the part of the frame that the grid covers.
    """
    height, width = region.extent
    rows = len(pixel_centers(region.extent, stride))
    centers = pixel_centers(tracks.size)

    def enlarged(values: np.ndarray) -> np.ndarray:
        grid = values.reshape(rows, -1, *values.shape[1:]).astype(np.float32)
        # Cells of the grid have `stride` pixels, also where that does not divide the frame: the
        # last ones reach over its border, or end before it and are repeated.
        cells = cv2.copyMakeBorder(grid, 0, 1, 0, 1, cv2.BORDER_REPLICATE)
        size = cells.shape[1] * stride, cells.shape[0] * stride
        return region.paste(cv2.resize(cells, size)[:height, :width])

    for t in range(tracks.tracks.shape[1]):
        if kind in ("sigma", "visibility"):
            yield {"Y": enlarged(getattr(tracks, kind)[:, t])}
            continue
        visible = tracks.visible[:, t]
        # Interpolated as motion: that is smooth, also beyond the outermost points.
        place = centers + enlarged(tracks.tracks[:, t] - tracks.query_points[:, :0:-1])
        yield _places(place, inside(place, tracks.size) & (enlarged(visible) > 0.5))


def compute_inverse_stmaps(warper: Warper, reference: int) -> Iterator[dict[str, np.ndarray]]:
    """For each pixel of each frame its place in the reference, as in `stmap`.

    What is painted on the reference then moves with the frames. A is the share of a pixel that the
    reference shows.

    Args:
        warper: of the run.
        reference: frame, counted from 0.
    """
    for warp in map_in_order(lambda t: warper.warp(t, reference), range(warper.num_frames)):
        yield _places(warp.xy, warp.coverage)


def compute_smart_vectors(warper: Warper, down: bool = False) -> Iterator[dict[str, np.ndarray]]:
    """What Nuke's VectorDistort reads: motion in pixels over 1, 2, 4, ... 64 frames.

    `smartvector_fKK_v01.n_u` and `.n_v` lead KK frames on, `.p_u` and `.p_v` back. A level is
    filled in every KK-th frame from the first. Where the other frame hides the surface, its motion
    is that of the field; 0 means that there is no other frame.

    Args:
        warper: of the run.
        down: whether v points down; it points up as in `compute_motion_vectors`.
    """
    count, centers = warper.num_frames, pixel_centers(warper.predictor.video_size)

    def one(t: int) -> dict[str, np.ndarray]:
        channels: dict[str, np.ndarray] = {}
        for gap in LEVELS:
            for name, other in (("n", t + gap), ("p", t - gap)):
                motion = np.zeros_like(centers)
                if t % gap == 0 and 0 <= other < count:
                    motion = warper.warp(t, other).xy - centers
                u, v = np.moveaxis(motion, -1, 0)
                layer = f"smartvector_f{gap:02d}_v01.{name}"
                channels |= {f"{layer}_u": u, f"{layer}_v": v if down else -v}
        return channels

    return map_in_order(one, range(count))


def _places(place: np.ndarray, seen: np.ndarray) -> dict[str, np.ndarray]:
    """Channels of places (H, W, 2) in pixels, 0 where nothing is seen."""
    height, width = seen.shape
    x, y = np.moveaxis(place, -1, 0)
    red, green = np.where(seen > 0, [x / width, 1 - y / height], 0)
    channels = {"R": red, "G": green, "B": np.zeros_like(red), "A": seen}
    return {name: values.astype(np.float32) for name, values in channels.items()}
