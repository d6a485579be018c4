"""Compute ST maps, motion vectors and smart vectors for compositing.

The vertical axis points up, as Nuke's STMap, IDistort and VectorBlur nodes expect.
`omni.io.exr_maps` writes the maps to files.
"""

from collections.abc import Iterator

import cv2
import numpy as np
from scipy.ndimage import distance_transform_edt

from omni.correspondences.flow.graph import FlowGraph
from omni.field.motion import MotionField
from omni.geometry.coords import inside, length, pixel_centers, rescale
from omni.geometry.rasterization import rasterize_mesh
from omni.geometry.region import Region
from omni.io.tracks.data import TrackData
from omni.options import MapKind
from omni.runtime.threads import map_in_order
from omni.storage.codec import decode_flow
from omni.storage.store import Store
from omni.tracking.edits.control_points import ControlPoints

__all__ = [
    "compute_dense_maps",
    "compute_inverse_stmaps",
    "compute_motion_vectors",
    "compute_smart_vectors",
]

SMART_VECTOR_GAPS_FRAMES = (1, 2, 4, 8, 16, 32, 64)
"""Frame gap spanned by each level of a smart vector."""

MIN_FLOW_CONFIDENCE = 0.9
"""Confidence of a composed flow below which a smart vector comes from the field."""

MAX_STRETCH = 2.0
"""Length of a mesh edge, relative to the smallest cell diagonal nearby, at which it is taken to
join two surfaces that have moved apart."""

SPECKLE_WINDOW_PX = 5
"""Side of the median filter on the alpha of an inverse ST map."""


def compute_motion_vectors(store: Store) -> Iterator[dict[str, np.ndarray]]:
    """Convert the stored flow between adjacent frames to full-resolution motion vectors.

    Yields:
        For each frame, the (H, W) channels `forward.u`, `forward.v`, `backward.u` and `backward.v`,
        in pixels. Vectors across a cut or beyond either end of the video are zero.
    """
    pair_index = {tuple(pair): k for k, pair in enumerate(store.pairs.tolist())}
    for t in range(store.num_frames):
        channels: dict[str, np.ndarray] = {}
        for name, target in (("forward", t + 1), ("backward", t - 1)):
            flow = np.zeros((*store.size, 2), np.float32)
            if (t, target) in pair_index:
                flow = decode_flow(store.flow[pair_index[t, target]])
            u, v = np.moveaxis(_enlarge_flow(flow, store.region), -1, 0)
            channels |= {f"{name}.u": u, f"{name}.v": -v}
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
    query_xy = tracks.query_points[:, :0:-1]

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

        # Interpolate displacements, which unlike positions stay valid beyond the outermost points.
        xy = centers + upsample(tracks.tracks[:, t] - query_xy)
        visible = upsample(tracks.visible[:, t]) > 0.5
        yield _encode_stmap(xy, alpha=inside(xy, tracks.size) & visible)


def compute_inverse_stmaps(
    tracks: TrackData, stride: int, region: Region
) -> Iterator[dict[str, np.ndarray]]:
    """Invert a grid of tracks to ST maps that warp the reference frame onto every frame.

    The grid is drawn as a mesh at its tracked positions. See `compute_dense_maps` for the
    arguments.

    Yields:
        For each frame, (H, W) channels. `R` and `G` are each pixel's normalized position in the
        reference frame, and `A` is 1 where it is visible there.
    """
    rows, columns = pixel_centers(region.extent, stride).shape[:2]

    def to_grid(values: np.ndarray) -> np.ndarray:
        # A ring of further nodes extends the mesh to the border of the frame.
        grid = values.reshape(rows, columns, -1).astype(np.float32)
        return cv2.copyMakeBorder(grid, 1, 1, 1, 1, cv2.BORDER_REPLICATE)

    nodes = pixel_centers(((rows + 2) * stride, (columns + 2) * stride), stride) - stride
    centers = pixel_centers(tracks.size)
    query_xy = tracks.query_points[:, :0:-1]
    for t in range(tracks.tracks.shape[1]):
        node_motion = to_grid(tracks.tracks[:, t] - query_xy)
        xy = nodes + node_motion
        # The image has three channels: the motion along x and y, and the visibility.
        image, covered = rasterize_mesh(
            xy,
            values=np.dstack([node_motion, to_grid(tracks.visible[:, t])]),
            priority=to_grid(tracks.confidence[:, t]),
            size=region.extent,
            max_edge=_limit_edges(xy, stride),
        )

        visible = image[..., 2] > 0.5
        if visible.any():
            # A surface ends about halfway between its last node and the next one.
            distance, nearest = distance_transform_edt(~visible, return_indices=True)
            image = image[tuple(nearest)]
            visible = visible | (~covered & (distance <= stride / 2))

        alpha = region.paste(cv2.medianBlur(visible.astype(np.uint8), SPECKLE_WINDOW_PX))
        source = centers - region.paste(image[..., :2])
        yield _encode_stmap(source, alpha * region.contains(source))


def _limit_edges(xy: np.ndarray, stride: int) -> np.ndarray:
    """Return the longest edge (R, C) on one surface, for nodes (R, C, 2) that were `stride` apart.

    A zoom enlarges all cells in a neighborhood, and a motion boundary only some of them.
    """
    # The morphological gradient is the range of x and y among 3 x 3 nodes, which span two cells.
    diagonal = length(cv2.morphologyEx(xy, cv2.MORPH_GRADIENT, np.ones((3, 3), np.uint8))) / 2
    smallest_nearby = cv2.erode(diagonal, np.ones((5, 5), np.uint8))
    original_diagonal = stride * 2**0.5
    return MAX_STRETCH * np.maximum(smallest_nearby, original_diagonal)


def compute_smart_vectors(
    graph: FlowGraph,
    region: Region,
    field: MotionField | None,
    pins: ControlPoints,
    down: bool = False,
) -> Iterator[dict[str, np.ndarray]]:
    """Compute motion over 1, 2, 4, ..., 64 frames in the layout of Nuke's VectorDistort.

    The channels `smartvector_fKK_v01.n_u` and `.n_v` point KK frames forward, and `.p_u` and `.p_v`
    point backward. Level KK is filled in every KK-th frame, starting with the first. The vectors
    are composed of stored flows, and are zero if the target frame does not exist. Pixels whose flow
    is inconsistent, such as occluded ones, take the motion of the field if there is one.

    Args:
        graph: The stored flows.
        region: Processed region of the video.
        field: The fitted field, or None.
        pins: Pinned tracks, which correct the vectors around them.
        down: Make the `v` axis point down instead of up.

    Returns:
        An iterator over frames of (H, W) displacements in pixels, keyed by channel name.
    """
    pixels = pixel_centers(region.size).reshape(-1, 2)
    zero = np.zeros((*region.video, 2), np.float32)

    def compute_motion(t: int, target: int) -> np.ndarray:
        xy, confidence = graph.compose(t, target, pixels)
        if field is not None:
            rows = np.flatnonzero(confidence < MIN_FLOW_CONFIDENCE)
            moved = field(region.to_original(pixels[rows]), t, target).numpy(force=True)
            xy[rows] = np.where(np.isnan(moved), xy[rows], region.to_processing(moved))
        xy, _ = pins.correct(t, target, pixels, xy)
        return _enlarge_flow((xy - pixels).reshape(*region.size, 2), region)

    def compute_frame(t: int) -> dict[str, np.ndarray]:
        channels: dict[str, np.ndarray] = {}
        for gap in SMART_VECTOR_GAPS_FRAMES:
            for name, target in (("n", t + gap), ("p", t - gap)):
                filled = t % gap == 0 and 0 <= target < graph.num_frames
                u, v = np.moveaxis(compute_motion(t, target) if filled else zero, -1, 0)
                layer = f"smartvector_f{gap:02d}_v01.{name}"
                channels |= {f"{layer}_u": u, f"{layer}_v": v if down else -v}
        return channels

    return map_in_order(compute_frame, range(graph.num_frames))


def _enlarge_flow(flow: np.ndarray, region: Region) -> np.ndarray:
    """Convert a flow (h, w, 2) to original pixels (H, W, 2); it is zero outside the region."""
    flow = cv2.resize(flow, region.extent[::-1])
    flow = rescale(flow, region.size, region.extent)
    return region.paste(flow)


def _encode_stmap(xy: np.ndarray, alpha: np.ndarray) -> dict[str, np.ndarray]:
    """Encode (H, W, 2) pixel positions as RGBA ST map channels, zero where `alpha` is zero."""
    height, width = alpha.shape
    x, y = np.moveaxis(xy, -1, 0)
    red, green = np.where(alpha > 0, [x / width, 1 - y / height], 0)
    channels = {"R": red, "G": green, "B": np.zeros_like(red), "A": alpha}
    return {name: values.astype(np.float32) for name, values in channels.items()}
