"""Read another tracker's tracks, and refuse those that do not fit the video or its flow.

Such tracks are called matches, after the option `--matches`. `read_matches` needs only the size and
the timeline of the video, whereas `check_against_flow` needs its preprocessed flow.
"""

import logging
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

import numpy as np

from omni.correspondences.imported.verification import Verdict, verify_tracks
from omni.errors import OmniError
from omni.geometry.coords import inside, length
from omni.geometry.subsampling import evenly_spaced_indices
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.tracks.data import ARRAY_DTYPES
from omni.io.tracks.reading import first_visible_queries, read_track_arrays
from omni.io.video.selection import parse_frame_range
from omni.runtime.archives import require_arrays
from omni.storage.store import Store

__all__ = [
    "Layout",
    "Matches",
    "MatchesOrder",
    "check_against_flow",
    "read_matches",
    "require_agreement",
]

log = logging.getLogger(__name__)

Matches = Tracks | Path | str | None
"""Tracks or a file of tracks, if there are any."""

MatchesOrder = Literal["ntxy", "ntyx", "tnxy", "tnyx"]
"""Order of the axes of points (n) and frames (t), and of the coordinates."""

MAX_OUTSIDE_FRACTION = 0.1
"""Fraction of the tracks that may be visible only outside the frame."""

MIN_AGREEING_FRACTION = 0.5
"""Fraction of the compared tracks that must agree with confident flow."""

MAX_TRACKS = 2**16
"""Number of tracks to which larger files, such as dense ones, are thinned."""

MIN_NORMALIZED_FRACTION = 0.9
"""Fraction of the coordinates between -1 and 1 from which positions count as normalized."""

_INVERSION_ADVICE = "if its flags are inverted, save them as `occluded` in place of `visible`"

_LAYOUT_ADVICE = (
    "give the size of the frames that the tracker saw with --matches-size HEIGHT WIDTH, the order "
    "of the file's axes with --matches-order (ntxy, ntyx, tnxy or tnyx), or its frames with "
    f"--matches-frames FIRST-LAST; {_INVERSION_ADVICE}"
)


@dataclass(frozen=True)
class Layout:
    """How to read imported tracks.

    Attributes:
        size: (H, W) of the frames that the positions refer to. Defaults to the size that the tracks
            state, or else to the video's.
        order: Order of the axes. Defaults to `ntxy`.
        frames: Source frame numbers as FIRST-LAST or FIRST-LASTxSTEP. Defaults to those that the
            tracks state, or else to the processed frames.
    """

    size: tuple[int, int] | None = None
    order: MatchesOrder | None = None
    frames: str = ""


def _describe(matches: Matches) -> str:
    """Name imported tracks for messages."""
    return "matches" if isinstance(matches, Tracks) else str(matches)


def read_matches(
    matches: Matches, layout: Layout, timeline: Timeline, size: tuple[int, int]
) -> Tracks:
    """Read tracks for a video of `size` (H, W), and refuse those that cannot belong to it.

    Raises:
        OmniError: The tracks are unreadable, or lie outside the video in space or in time.
    """
    name = _describe(matches)
    data = _read_arrays(matches)
    tracks = _convert(name, data, layout, timeline, size)
    num_covered = np.isin(timeline.numbers, tracks.timeline.numbers).sum()
    if num_covered < 2:
        raise OmniError(
            f"{name} has tracks of the frames {tracks.timeline.describe()}, but the frames "
            f"{timeline.describe()} are processed: change --frames, "
            "or renumber the tracks with --matches-frames FIRST-LAST"
        )

    visible = tracks.visible & np.isfinite(tracks.tracks).all(-1)
    if not visible.any():
        raise OmniError(f"{name} has no visible position: {_INVERSION_ADVICE}")

    # A point is visible at its query, so the opposite reveals inverted flags. This test needs the
    # file's own queries (t, y, x), which `_convert` replaces if an order or a size is given.
    if "query_points" in data and not (layout.order or layout.size):
        query_times = tracks.query_points[:, :1]
        query_xy = tracks.query_points[:, [2, 1]]
        at_query = length(tracks.tracks - query_xy[:, None]) < 1
        at_query &= tracks.timeline.times == query_times
        if 2 * visible[at_query].sum() < at_query.sum():
            raise OmniError(
                f"most tracks in {name} are hidden at their queries: {_INVERSION_ADVICE}"
            )

    if np.quantile(np.abs(tracks.tracks[visible]), MIN_NORMALIZED_FRACTION) <= 1:
        raise OmniError(
            f"the positions in {name} are normalized, not in pixels: if they range from 0 to 1, "
            "add --matches-size 1 1"
        )
    within = visible & inside(tracks.tracks, tracks.size)
    outside = 1 - within.any(1).sum() / visible.any(1).sum()
    if outside > MAX_OUTSIDE_FRACTION:
        height, width = size
        raise OmniError(
            f"{outside:.0%} of the tracks in {name} lie outside the video's "
            f"{width}x{height} pixels: {_LAYOUT_ADVICE}"
        )
    return tracks


def check_against_flow(matches: Matches, tracks: Tracks, store: Store) -> None:
    """Compare the result `tracks` of `read_matches` with a preprocessed video.

    Raises:
        OmniError: They contradict confident flow, or none is visible in two frames.
    """
    require_agreement(verify_tracks(tracks, store), _describe(matches), _LAYOUT_ADVICE)


def _read_arrays(matches: Matches) -> dict[str, np.ndarray]:
    """Read the arrays of imported tracks, and raise `OmniError` if their shapes are invalid."""
    data = matches.to_arrays() if isinstance(matches, Tracks) else read_track_arrays(str(matches))
    require_arrays(_describe(matches), data, ("tracks", "visible"))
    if data["tracks"].shape != (*data["visible"].shape, 2) or data["visible"].ndim != 2:
        raise OmniError(
            f"{_describe(matches)}: tracks must be (N, T, 2) and their visibility (N, T), not "
            f"{data['tracks'].shape} and {data['visible'].shape}"
        )
    if not data["visible"].size:
        raise OmniError(f"{_describe(matches)} holds no tracks: leave out --matches")
    return data


def _convert(
    name: str,
    data: dict[str, np.ndarray],
    layout: Layout,
    timeline: Timeline,
    size: tuple[int, int],
) -> Tracks:
    """Convert up to `MAX_TRACKS` tracks of `data` to original pixels and source frame numbers."""
    order = layout.order or "ntxy"
    arrays = {key: data[key] for key in ARRAY_DTYPES if key in data}
    if order.startswith("tn"):
        arrays = {key: v.swapaxes(0, 1) if v.ndim > 1 else v for key, v in arrays.items()}
    if order.endswith("yx"):
        arrays["tracks"] = arrays["tracks"][..., ::-1]

    count, num_frames = arrays["visible"].shape
    has_queries = np.shape(data.get("query_points", ())) == (count, 3)
    if layout.order or layout.size or not has_queries:
        arrays["query_points"] = first_visible_queries(arrays["tracks"], arrays["visible"])
    arrays["size"] = np.asarray(layout.size or data.get("size", size))
    tracks = Tracks.from_arrays(name, data | arrays)
    tracks = tracks.subset(evenly_spaced_indices(count, MAX_TRACKS)).resized(size)

    # The frame numbers come from the layout, or else the file, or else the processed frames.
    if layout.frames:
        numbers = parse_frame_range(layout.frames, reversible=True)
        if len(numbers) != num_frames:
            raise OmniError(
                f"--matches-frames {layout.frames} has {len(numbers)} frames, but {name} has "
                f"tracks over {num_frames}: give one frame number for each"
            )
        renumbered = replace(Timeline.uniform(num_frames), numbers=np.array(numbers, float))
        return replace(tracks, timeline=renumbered)
    if "frame_numbers" in data:
        return tracks
    if num_frames != len(timeline.numbers):
        advice = "run the tracker on the same frames, or give its frames with --matches-frames"
        if count == len(timeline.numbers):
            transposed = order[1] + order[0] + order[2:]
            advice = f"if its first two axes are swapped, use --matches-order {transposed}"
        raise OmniError(
            f"{name} has {count} tracks over {num_frames} frames, but {len(timeline.numbers)} "
            f"frames are processed: {advice}"
        )
    return replace(tracks, timeline=timeline)


def require_agreement(verdict: Verdict, name: str, advice: str) -> None:
    """Raise `OmniError` with the `advice` if too few tracks agree with flow, or none is usable.

    If no track could be compared, this only warns: tracks are imported for what the flow loses.
    """
    if verdict.agreeing < MIN_AGREEING_FRACTION * verdict.compared:
        noise = f" (their noise is about {verdict.noise:g} px)" if verdict.noise else ""
        raise OmniError(
            f"only {verdict.agreeing} of {verdict.compared} compared tracks of {name} agree with "
            f"confident optical flow{noise}: {advice}"
        )
    if not verdict.used:
        raise OmniError(
            f"no track of {name} is visible in two frames of the processed region: {advice}"
        )
    if not verdict.compared:
        log.warning(
            "no track of %s could be compared with confident optical flow, so they are used "
            "unchecked. If the result looks wrong, %s",
            name,
            advice,
        )
