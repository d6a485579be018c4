"""Grids of queries: the default grid, and grids in chosen frames, masks and objects."""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np

from omni.config import Config, OutputConfig
from omni.errors import OmniError
from omni.geometry.coords import rescale
from omni.geometry.queries import check_frames
from omni.geometry.region import Region
from omni.io.images.numbering import frame_stem, parse_frame_numbers
from omni.io.mask_arrays import MaskSource, prepare_mask_arrays
from omni.io.masks import load_masks
from omni.io.video.source import VideoSource
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = [
    "Frames",
    "Grid",
    "check_every",
    "check_label",
    "check_output_frame",
    "check_stride",
    "choose_grid_stride",
    "get_labels",
    "make_default_queries",
    "select_grid",
    "select_label",
]

Frames = float | Sequence[float] | None
"""One or more frame indices, or None for the default frame."""

MIN_SHOT_FRAMES = 12
"""Minimum length of a shot that gets its own grid."""

MAX_GRID_POSITIONS = 2**22
"""Number of points times frames beyond which the default grid is widened."""


def choose_grid_stride(output: OutputConfig, extent: tuple[int, int], num_frames: int) -> int:
    """Return the spacing of the default grid in a region of `extent` (H, W) original pixels.

    Unless the user has changed it, it grows for long videos, so that their memory does not.

    >>> [choose_grid_stride(OutputConfig(), (1080, 1920), count) for count in (240, 2400)]
    [16, 35]
    """
    if output.grid != OutputConfig().grid:
        return output.grid
    pixels_per_point = math.prod(extent) * num_frames / MAX_GRID_POSITIONS
    return max(output.grid, math.ceil(pixels_per_point**0.5))


def make_default_queries(
    store: Store, output: OutputConfig, stride: int | None = None
) -> np.ndarray:
    """Place a grid in one frame, and another in the middle of every other long shot.

    Args:
        store: Preprocessed data of the run.
        output: Settings with the frame of the first grid and the default spacing.
        stride: Spacing of a single grid in original pixels. It is increased for several grids, so
            that the total number of points stays about the same.

    Returns:
        (N, 3) queries (t, y, x).
    """
    shots = store.shots
    frames = [output.frame]
    for shot in np.unique(shots):
        indices = np.flatnonzero(shots == shot)
        if shot != shots[output.frame] and len(indices) >= MIN_SHOT_FRAMES:
            frames.append(indices[len(indices) // 2])

    stride = stride or choose_grid_stride(output, store.region.extent, store.num_frames)
    spacing = round(stride * len(frames) ** 0.5)
    return np.concatenate([store.region.grid_queries(t, spacing) for t in frames])


@dataclass(frozen=True)
class Grid:
    """The points of a regular grid in one or more frames, optionally within masks.

    Attributes:
        region: Processed region, which the grid covers.
        stride: Spacing in original pixels.
        frames: Indices of the frames.
        contains: Maps a frame and positions (N, 2) to a mask (N,) of the points to keep, if given.
    """

    region: Region
    stride: int
    frames: Sequence[float]
    contains: Callable[[float, np.ndarray], np.ndarray] | None = None

    def __iter__(self) -> Iterator[tuple[float, np.ndarray]]:
        """Yield each frame that has points, with its queries (N, 3) in row-major order."""
        for frame in self.frames:
            points = self.region.grid_queries(frame, self.stride)
            if self.contains is not None:
                xy = points[:, :0:-1]
                points = points[self.contains(frame, xy)]
            if len(points):
                yield frame, points


def select_grid(
    store: Store,
    open_video: Callable[[], VideoSource],
    stride: int,
    frame: Frames,
    default_frame: int,
    every: int | None = None,
    masks: MaskSource = None,
    label: int | None = None,
) -> Grid:
    """Select grid points; see `Run.dense` for the arguments and errors.

    `open_video` is called only to match files of masks to frames. `default_frame` is used if
    `frame` is None, unless only other frames have masks.
    """
    frames = [] if frame is None else np.atleast_1d(frame).tolist()
    check_stride(stride)
    check_every(every, len(frames))
    check_frames(frames, store.num_frames)
    if frame is not None and not 0 < len(frames) == len(set(frames)):
        raise OmniError("the frames are missing or repeated: give each --frame once")

    user_masks = None if masks is None else _read_masks(masks, store, open_video)
    if user_masks and default_frame not in user_masks:
        default_frame = min(user_masks)
    frames = frames or [default_frame]
    if every is not None:
        stop = store.num_frames - 0.999  # just after the last frame, as times may be fractional
        frames = np.arange(frames[0], stop, every).tolist()

    if user_masks is None and label is None:
        return Grid(store.region, stride, frames)
    return _make_masked_grid(store, stride, frames, user_masks, label)


def _make_masked_grid(
    store: Store,
    stride: int,
    frames: Sequence[float],
    user_masks: Mapping[int, np.ndarray] | None,
    label: int | None,
) -> Grid:
    """Restrict a grid to one label or to all objects, of the user's masks or else of the run's.

    Raises:
        OmniError: A frame has no mask, or no grid point is left.
    """
    labels = get_labels(store) if user_masks is None else user_masks
    indices = [round(t) for t in frames]
    if user_masks is not None and (unmasked := [t for t in indices if t not in user_masks]):
        raise OmniError(
            f"there is no mask for frame {store.timeline.format_frames(unmasked)}: add one, or "
            "choose another --frame"
        )

    def contains(t: float, xy: np.ndarray) -> np.ndarray:
        image = labels[round(t)]
        if user_masks is None:  # the run's labels cover only the processed region
            xy = rescale(xy - store.region.corner, store.region.extent, image.shape)
        last_pixel = np.subtract(image.shape, 1)
        rows, columns = np.minimum(xy[:, ::-1].astype(int), last_pixel).T
        return select_label(image[rows, columns], label)

    grid = Grid(store.region, stride, frames, contains)
    if next(iter(grid), None) is None:
        wanted = "is masked" if label is None else f"has label {label}"
        present = sorted({value for t in indices for value in np.unique(labels[t]).tolist()})
        raise OmniError(
            f"no grid point of frame {store.timeline.format_frames(indices)} {wanted} "
            f"(the mask has {', '.join(map(str, present))}): choose another --label or --frame, "
            "or a smaller --grid"
        )
    return grid


def select_label(labels: np.ndarray, label: int | None) -> np.ndarray:
    """Return the mask of one object in uint8 labels, or that of all objects for None."""
    return (labels > 0) & (labels < UNKNOWN_LABEL) if label is None else labels == label


def check_every(every: int | None, num_frames: int) -> None:
    """Raise `OmniError` if a step between frames is not positive, or follows several frames."""
    if every is not None and every < 1:
        raise OmniError(f"invalid --every {every}: give a step of at least 1 frame")
    if every is not None and num_frames > 1:
        raise OmniError("--every starts at a single --frame: give one frame, or leave out --every")


def get_labels(store: Store) -> np.ndarray:
    """Return the (T, h, w) labels of a run's objects, or raise `OmniError` if it has none."""
    if store.labels is None:
        raise OmniError(
            f"{store.run} has no masks: run `omni segment {store.run} -o FOLDER`, or track the "
            "video again with --object or --masks"
        )
    return store.labels


def _read_masks(
    masks: Path | str | np.ndarray | Mapping[int, np.ndarray],
    store: Store,
    open_video: Callable[[], VideoSource],
) -> Mapping[int, np.ndarray]:
    """Return (H, W) labels by frame index. One mask that names no frame applies to all of them."""
    labels: Mapping[int, np.ndarray]
    if isinstance(masks, Path | str):
        labels = load_masks(masks, open_video())
        names_frame = (
            Path(masks).is_dir() or parse_frame_numbers([frame_stem(Path(masks))]) is not None
        )
    else:
        labels = prepare_mask_arrays(masks, store)
        names_frame = isinstance(masks, Mapping)

    if len(labels) == 1 and not names_frame:
        (mask,) = labels.values()
        return dict.fromkeys(range(store.num_frames), mask)
    return labels


def check_stride(stride: int | None) -> None:
    """Raise `OmniError` if a grid stride is given and is not positive."""
    if stride is not None and stride < 1:
        raise OmniError(f"the grid stride is {stride}: use a --grid of at least 1 pixel")


def check_label(name: str, value: int | None) -> None:
    """Raise `OmniError` if the argument `name` is given and does not fit in an 8-bit mask."""
    if value is not None and not 0 <= value <= 255:
        raise OmniError(f"{name} must be a label from 0 to 255, not {value}")


def check_output_frame(config: Config, num_frames: int) -> None:
    """Raise `OmniError` if the setting `output.frame` is outside the video."""
    if config.output.frame >= num_frames:
        raise OmniError(
            f"output.frame is {config.output.frame}, but the frame indices are 0 to "
            f"{num_frames - 1}: change it with --set output.frame=INDEX"
        )
