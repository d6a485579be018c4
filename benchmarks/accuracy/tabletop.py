"""Score tracks of the first frame against label maps of a table and the objects on it.

The camera and the table are fixed. The labels are reliable for identity but not at outlines, so
points near an outline do not count. docs/benchmark.md defines the measures.

Shapes: N points, S labeled frames. Lengths are in pixels of the label maps, which have 256 rows.
"""

from pathlib import Path
from typing import NamedTuple
from zipfile import BadZipFile

import numpy as np
from scipy.ndimage import distance_transform_edt

from benchmarks.accuracy.measures import Prediction, Ratio, Score, Scores, score_sigma
from omni.errors import OmniError
from omni.geometry.coords import locate_pixels

__all__ = ["LabelMaps", "score_tabletop"]

MARGIN_PX = 3
"""Distance from an outline within which the labels are not trusted."""
NEAR_PX = 25
"""Distance from the path of an object within which the table counts as near it."""
HEIGHT_TOLERANCE = 0.06
"""Share of an object's height by which a point that is in place may have slid up or down."""
MIN_ROW_WIDTH = 0.2
"""Share of an object's widest row that a row must exceed to count toward its height."""
TOO_FEW_COVERED = 50
"""Number of covered positions up to which their visible share is undefined."""


class LabelMaps(NamedTuple):
    """The annotation of a clip with L labels.

    Attributes:
        times: (S,) labeled frames, starting with 0.
        labels: (S, h, w) labels from 1, or 0 for anything else.
        names: (L,) names of the labels, of which one is "table".
        whole: (L, S) mask of the frames in which each object is scored.
        upright: (L,) mask of the objects that never tilt.
    """

    times: np.ndarray
    labels: np.ndarray
    names: np.ndarray
    whole: np.ndarray
    upright: np.ndarray

    @classmethod
    def load(cls, path: Path) -> LabelMaps:
        """Read an `.npz` file with one array per attribute.

        Raises:
            OmniError: The file is unreadable, or lacks an array.
        """
        try:
            with np.load(path) as arrays:  # omni's reader leaves out the names
                return cls(*(arrays[name] for name in cls._fields))
        except (OSError, EOFError, ValueError, KeyError, BadZipFile) as error:
            raise OmniError(f"{path} has no label maps ({error}): see docs/benchmark.md") from None


class _Samples(NamedTuple):
    """Positions (S, N, 2), and visibility, sigma and `lost` (S, N) in the labeled frames."""

    xy: np.ndarray
    visible: np.ndarray
    sigma: np.ndarray
    lost: np.ndarray


def score_tabletop(prediction: Prediction) -> Scores:
    """Score tracks that start in frame 0, with the table and each object as a part."""
    tracks = prediction.tracks
    maps = LabelMaps.load(prediction.dataset / "labels.npz")
    scale_y, scale_x = np.divide(maps.labels.shape[1:], tracks.size)
    samples = _Samples(
        xy=tracks.tracks[:, maps.times].swapaxes(0, 1) * (scale_x, scale_y),
        visible=tracks.visible[:, maps.times].T,
        sigma=tracks.sigma[:, maps.times].T.astype(float) * scale_y,
        lost=tracks.lost[:, maps.times].T,
    )

    scores = {}
    for index, name in enumerate(maps.names):
        masks = maps.labels == index + 1
        starts_inside = _is_well_inside(masks[0], samples.xy[0])
        own = _Samples(*(array[:, starts_inside] for array in samples))
        if name == "table":
            swept = ((maps.labels > 0) & ~masks).any(axis=0)
            measures = _score_table(own, masks, swept)
        else:
            measures = _score_object(own, masks, maps.whole[index], maps.upright[index])
        scores[str(name)] = measures
    return scores


def _score_table(samples: _Samples, masks: np.ndarray, swept: np.ndarray) -> dict[str, Score]:
    """Score the second half of a clip, given the area (h, w) that the objects ever cover."""
    start = samples.xy[0]
    late = slice(len(masks) // 2, None)
    shown = np.array([_is_well_inside(mask, start) for mask in masks[late]])
    covered = np.array([_is_well_inside(~mask, start) for mask in masks[late]])
    near = _measure_distance(swept, start) < NEAR_PX

    visible = samples.visible[late]
    error = np.linalg.norm(samples.xy[late] - start, axis=-1)
    is_right = visible & (error < 1)
    arrays = error, samples.sigma[late], visible, shown, samples.lost[late]
    scores = {
        "right": Ratio.from_flags(is_right[shown]),
        "right near objects": Ratio.from_flags(is_right[shown & near]),
        **score_sigma(*(values[shown] for values in arrays)),
    }
    if covered.sum() > TOO_FEW_COVERED:
        scores["visible while covered"] = Ratio.from_flags(visible[covered])
    return scores


def _score_object(
    samples: _Samples, masks: np.ndarray, whole: np.ndarray, is_upright: bool
) -> dict[str, Ratio]:
    """Score the frames in the mask `whole` (S,)."""
    start_height = _measure_relative_height(masks[0], samples.xy[0])
    on_object = np.zeros_like(samples.visible)
    same_height = np.zeros_like(samples.visible)
    for t in np.flatnonzero(whole):
        on_object[t] = _measure_distance(masks[t], samples.xy[t]) <= MARGIN_PX
        height = _measure_relative_height(masks[t], samples.xy[t])
        same_height[t] = np.abs(height - start_height) < HEIGHT_TOLERANCE

    flags = {"kept": samples.visible & on_object, "astray": samples.visible & ~on_object}
    if is_upright:
        flags["in place"] = flags["kept"] & same_height
    return {measure: Ratio.from_flags(values[whole]) for measure, values in flags.items()}


def _measure_distance(mask: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the distances (N,) to a mask (h, w) from the pixels nearest to positions (N, 2)."""
    return distance_transform_edt(~mask)[locate_pixels(xy, mask.shape)]


def _is_well_inside(mask: np.ndarray, xy: np.ndarray) -> np.ndarray:
    return _measure_distance(~mask, xy) > MARGIN_PX


def _measure_relative_height(mask: np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Locate positions (N, 2) between the top (0) and the bottom (1) of an object."""
    widths = mask.sum(axis=1)
    rows = np.flatnonzero(widths > MIN_ROW_WIDTH * widths.max())
    top, bottom = rows[0], rows[-1] + 1
    _, y = xy.T
    return (y - top) / (bottom - top)
