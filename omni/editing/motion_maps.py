"""Compute ST maps, motion vectors and smart vectors for compositing.

The vertical axis points up, as Nuke's STMap, IDistort and VectorBlur nodes expect.
`omni.io.exr_maps` writes the maps to files.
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
    "compute_dense_maps",
    "compute_inverse_stmaps",
    "compute_motion_vectors",
    "compute_smart_vectors",
]

MapKind = Literal["stmap", "stmap_back", "motion", "smartvector", "sigma", "visibility"]

SMART_VECTOR_GAPS_FRAMES = (1, 2, 4, 8, 16, 32, 64)
"""Frame gap spanned by each level of a smart vector."""


def compute_motion_vectors(store: Store) -> Iterator[dict[str, np.ndarray]]:
    """Convert the stored flow between adjacent frames to full-resolution motion vectors.

    Yields:
        For each frame, the (H, W) channels `forward.u`, `forward.v`, `backward.u` and `backward.v`,
        in pixels. Vectors across a cut or beyond either end of the video are zero.
    """
    pair_index = {tuple(pair): k for k, pair in enumerate(store.pairs.tolist())}
    (height, width), size = store.region.extent, store.size
    for t in range(store.num_frames):
        channels: dict[str, np.ndarray] = {}
        for name, target in (("forward", t + 1), ("backward", t - 1)):
            flow = np.zeros((*size, 2), np.float32)
            if (t, target) in pair_index:
                flow = decode_flow(store.flow[pair_index[t, target]])
            full_size = cv2.resize(flow, (width, height), interpolation=cv2.INTER_LINEAR)
            full_size = store.region.paste(rescale(full_size, size, (height, width)))
            channels |= {f"{name}.u": full_size[..., 0], f"{name}.v": -full_size[..., 1]}
        store.release()
        yield channels


def compute_dense_maps(
    tracks: TrackData, stride: int, kind: MapKind, region: Region
) -> Iterator[dict[str, np.ndarray]]:
    """Upsample a grid of tracks from a reference frame to one per-pixel map per frame.

    An ST map holds the position in the current frame of each reference pixel, so it warps that
    frame onto the reference: R = x / W, G = 1 - y / H, and A = 1 where the point is visible. See
    `compute_inverse_stmaps` for the opposite direction.

    Args:
        tracks: Tracks of a regular grid of queries in the reference frame, in row-major order.
        stride: Grid spacing in pixels.
        kind: `stmap`, or `sigma` (in pixels) or `visibility` for a single channel `Y`.
        region: Part of the frame that the grid covers.

    Yields:
        For each frame, (H, W) arrays on the reference frame's pixels, keyed by channel name.
    """
    height, width = region.extent
    rows = len(pixel_centers(region.extent, stride))
    centers = pixel_centers(tracks.size)

    def upsample(values: np.ndarray) -> np.ndarray:
        grid = values.reshape(rows, -1, *values.shape[1:]).astype(np.float32)
        # If `stride` does not divide the frame size, the grid may end before the border.
        # Pad it by one cell and crop afterward, so that every cell stays `stride` pixels wide.
        cells = cv2.copyMakeBorder(grid, 0, 1, 0, 1, cv2.BORDER_REPLICATE)
        size = cells.shape[1] * stride, cells.shape[0] * stride
        return region.paste(cv2.resize(cells, size)[:height, :width])

    for t in range(tracks.tracks.shape[1]):
        if kind in ("sigma", "visibility"):
            yield {"Y": upsample(getattr(tracks, kind)[:, t])}
            continue
        visible = tracks.visible[:, t]
        # Interpolate displacements, which unlike positions stay valid beyond the outermost points.
        xy = centers + upsample(tracks.tracks[:, t] - tracks.query_points[:, :0:-1])
        yield _encode_stmap(xy, inside(xy, tracks.size) & (upsample(visible) > 0.5))


def compute_inverse_stmaps(warper: Warper, reference: int) -> Iterator[dict[str, np.ndarray]]:
    """Compute ST maps that warp the reference frame, or paint on it, onto every frame.

    Args:
        warper: Source of dense correspondences between frames.
        reference: Zero-based index of the reference frame.

    Yields:
        For each frame, (H, W) channels. `R` and `G` are each pixel's normalized position in the
        reference frame, and `A` is the fraction of the pixel that is visible there.
    """
    for warp in map_in_order(lambda t: warper.warp(t, reference), range(warper.num_frames)):
        yield _encode_stmap(warp.xy, warp.coverage)


def compute_smart_vectors(warper: Warper, down: bool = False) -> Iterator[dict[str, np.ndarray]]:
    """Compute motion over 1, 2, 4, ..., 64 frames in the layout of Nuke's VectorDistort.

    The channels `smartvector_fKK_v01.n_u` and `.n_v` point KK frames forward, and `.p_u` and `.p_v`
    point backward. Level KK is filled in every KK-th frame, starting with the first. Occluded
    points take the motion of the field. Vectors are zero if the target frame does not exist.

    Args:
        warper: Source of dense correspondences between frames.
        down: Make the `v` axis point down instead of up.

    Returns:
        An iterator over frames of (H, W) displacements in pixels, keyed by channel name.
    """
    num_frames, centers = warper.num_frames, pixel_centers(warper.predictor.video_size)

    def compute_frame(t: int) -> dict[str, np.ndarray]:
        channels: dict[str, np.ndarray] = {}
        for gap in SMART_VECTOR_GAPS_FRAMES:
            for name, target in (("n", t + gap), ("p", t - gap)):
                motion = np.zeros_like(centers)
                if t % gap == 0 and 0 <= target < num_frames:
                    motion = warper.warp(t, target).xy - centers
                u, v = np.moveaxis(motion, -1, 0)
                layer = f"smartvector_f{gap:02d}_v01.{name}"
                channels |= {f"{layer}_u": u, f"{layer}_v": v if down else -v}
        return channels

    return map_in_order(compute_frame, range(num_frames))


def _encode_stmap(xy: np.ndarray, alpha: np.ndarray) -> dict[str, np.ndarray]:
    """Encode (H, W, 2) pixel positions as RGBA ST map channels, zero where `alpha` is zero."""
    height, width = alpha.shape
    x, y = np.moveaxis(xy, -1, 0)
    red, green = np.where(alpha > 0, [x / width, 1 - y / height], 0)
    channels = {"R": red, "G": green, "B": np.zeros_like(red), "A": alpha}
    return {name: values.astype(np.float32) for name, values in channels.items()}
