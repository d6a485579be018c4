"""Dense motion maps for compositing, as named (H, W) EXR channels for each frame.

The `v` and `y` axes point up, as Nuke's STMap, IDistort and VectorBlur nodes expect.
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

SMART_VECTOR_GAPS = (1, 2, 4, 8, 16, 32, 64)
"""Frame gaps of the SmartVector levels."""


def compute_motion_vectors(store: Store) -> Iterator[dict[str, np.ndarray]]:
    """Convert the stored flow between adjacent frames to motion vectors in original pixels.

    Yields:
        The channels `forward.u`, `forward.v`, `backward.u` and `backward.v` of each frame. They are
        0 across cuts and at the ends of the video.
    """
    index = {tuple(pair): k for k, pair in enumerate(store.pairs.tolist())}
    (height, width), size = store.region.extent, store.size
    for t in range(store.num_frames):
        channels: dict[str, np.ndarray] = {}
        for name, other in (("forward", t + 1), ("backward", t - 1)):
            flow = np.zeros((*size, 2), np.float32)
            if (t, other) in index:
                flow = decode_flow(store.flow[index[t, other]])
            full_size = cv2.resize(flow, (width, height), interpolation=cv2.INTER_LINEAR)
            full_size = store.region.paste(rescale(full_size, size, (height, width)))
            channels |= {f"{name}.u": full_size[..., 0], f"{name}.v": -full_size[..., 1]}
        store.release()
        yield channels


def compute_dense_maps(
    tracks: TrackData, stride: int, kind: MapKind, region: Region
) -> Iterator[dict[str, np.ndarray]]:
    """Convert dense tracks from a reference frame to maps in the reference frame's pixel grid.

    Args:
        tracks: Tracks of a regular grid in the reference frame, in row-major order.
        stride: Grid spacing in pixels.
        kind: `stmap`, `sigma` or `visibility`.
        region: Part of the frame that the grid covers.

    Yields:
        The channels of each frame. An `stmap` warps the frame onto the reference: R = x / W, G = 1
        - y / H, and A = 1 where visible. `sigma` (pixels) and `visibility` use channel Y.
    """
    height, width = region.extent
    rows = len(pixel_centers(region.extent, stride))
    centers = pixel_centers(tracks.size)

    def upsample(values: np.ndarray) -> np.ndarray:
        grid = values.reshape(rows, -1, *values.shape[1:]).astype(np.float32)
        # Each cell is `stride` pixels wide even if that does not divide the frame size,
        # so replicate the last cells and crop the result.
        cells = cv2.copyMakeBorder(grid, 0, 1, 0, 1, cv2.BORDER_REPLICATE)
        size = cells.shape[1] * stride, cells.shape[0] * stride
        return region.paste(cv2.resize(cells, size)[:height, :width])

    for t in range(tracks.tracks.shape[1]):
        if kind in ("sigma", "visibility"):
            yield {"Y": upsample(getattr(tracks, kind)[:, t])}
            continue
        visible = tracks.visible[:, t]
        # Upsample motion instead of position, which stays valid beyond the outermost points.
        xy = centers + upsample(tracks.tracks[:, t] - tracks.query_points[:, :0:-1])
        yield _encode_stmap(xy, inside(xy, tracks.size) & (upsample(visible) > 0.5))


def compute_inverse_stmaps(warper: Warper, reference: int) -> Iterator[dict[str, np.ndarray]]:
    """Compute STMaps that warp an image of the reference frame onto each frame.

    Args:
        warper: Source of correspondences between frames.
        reference: Index of the reference frame.

    Yields:
        The RGBA channels of each frame. A is the visibility of a pixel in the reference frame.
    """
    for warp in map_in_order(lambda t: warper.warp(t, reference), range(warper.num_frames)):
        yield _encode_stmap(warp.xy, warp.coverage)


def compute_smart_vectors(warper: Warper, down: bool = False) -> Iterator[dict[str, np.ndarray]]:
    """Compute SmartVector channels for Nuke's VectorDistort: motion over 1, 2, 4, ... 64 frames.

    `smartvector_fKK_v01.n_u` and `.n_v` hold the motion in pixels to KK frames later, and `.p_u`
    and `.p_v` to KK frames earlier. Level KK is filled in every KK-th frame. Occluded pixels get
    their predicted motion; vectors that would point outside the frame range are 0.

    Args:
        warper: Source of correspondences between frames.
        down: Make `v` point down instead of up.
    """
    count, centers = warper.num_frames, pixel_centers(warper.predictor.video_size)

    def compute_channels(t: int) -> dict[str, np.ndarray]:
        channels: dict[str, np.ndarray] = {}
        for gap in SMART_VECTOR_GAPS:
            for name, other in (("n", t + gap), ("p", t - gap)):
                motion = np.zeros_like(centers)
                if t % gap == 0 and 0 <= other < count:
                    motion = warper.warp(t, other).xy - centers
                u, v = np.moveaxis(motion, -1, 0)
                layer = f"smartvector_f{gap:02d}_v01.{name}"
                channels |= {f"{layer}_u": u, f"{layer}_v": v if down else -v}
        return channels

    return map_in_order(compute_channels, range(count))


def _encode_stmap(xy: np.ndarray, alpha: np.ndarray) -> dict[str, np.ndarray]:
    """Encode (H, W, 2) positions in pixels as STMap channels, which are 0 where `alpha` is 0."""
    height, width = alpha.shape
    x, y = np.moveaxis(xy, -1, 0)
    red, green = np.where(alpha > 0, [x / width, 1 - y / height], 0)
    channels = {"R": red, "G": green, "B": np.zeros_like(red), "A": alpha}
    return {name: values.astype(np.float32) for name, values in channels.items()}
