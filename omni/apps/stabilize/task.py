"""The steps of `omni stabilize`: find the target, and write the video or its transforms."""

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

import numpy as np

from omni.apps.shared.messages import format_percent, warn_about_frames
from omni.apps.shared.output import EditOutput
from omni.apps.shared.tables import write_corner_pins, write_table
from omni.apps.stabilize.rendering import render_frames
from omni.apps.stabilize.transforms import Transforms
from omni.errors import OmniError
from omni.geometry.coords import transform_points
from omni.geometry.timeline import Timeline
from omni.io.images.levels import white_level
from omni.io.tracks.queries import Queries, read_valid_queries
from omni.io.video.source import VideoSource
from omni.pipeline import Run, object_queries, open_run
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.stage import FIT, FLOW
from omni.tracking import NamedQueries

__all__ = ["BorderShares", "open_target", "parse_window", "write_frames", "write_transforms"]

MIN_REPORTED_FRACTION = 0.02
"""Fraction of a frame that must be guessed for it to be reported."""


class BorderShares(NamedTuple):
    """Fractions of the output's pixels by their origin; see `StabilizedFrame`."""

    copied: float = 0.0
    guessed: float = 0.0
    unfilled: float = 0.0

    def describe(self) -> str:
        """Say where the borders come from.

        >>> BorderShares(0.25, 0.01).describe()
        '25.0 % of the pixels come from other frames, 1.0 % are guessed, and 0.0 % remain unfilled'
        """
        copied, guessed, unfilled = map(format_percent, self)
        return (
            f"{copied} of the pixels come from other frames, {guessed} are guessed, "
            f"and {unfilled} remain unfilled"
        )


def open_target(
    run: Path,
    source: VideoSource,
    queries: Queries,
    label_maps: Mapping[int, np.ndarray] | None,
    label: int | None,
    frame: int | None,
    device: str | None,
) -> tuple[Run, np.ndarray | None]:
    """Complete the run, and return it with (N, 3) points on the target, or None for the background.

    Raises:
        OmniError: The object is not in the frame of index `frame`.
    """
    if label_maps is None and label is None and queries is None:
        opened = open_run(run, source, FLOW, device=device)
        opened.find_objects()
        return opened, None
    opened = open_run(run, source, FIT, device=device)
    if isinstance(queries, Path | str):
        store = opened.store
        table = NamedQueries.of(*read_valid_queries(queries, store.timeline, store.region, store))
        return opened.freeze_edits(table, warn=True), table.points
    if queries is not None:
        return opened, opened.queries(queries)
    return opened, object_queries(opened, label_maps, label, frame)


def write_frames(
    output: EditOutput, run: Run, transforms: Transforms, fill: bool, add_alpha: bool
) -> BorderShares:
    """Write the stabilized video, and warn of the frames in which much had to be guessed."""
    source = run.video
    shares = np.zeros((len(source), len(BorderShares._fields)))

    def count_pixels() -> Iterator[np.ndarray]:
        for t, frame in enumerate(render_frames(run, transforms, fill, alpha=True)):
            shares[t] = frame.copied.mean(), frame.guessed.mean(), frame.unfilled.mean()
            image = frame.image
            if add_alpha and not source.has_alpha:
                white = image.dtype.type(white_level(image.dtype))
                image = np.dstack([image, ~frame.unfilled * white])
            yield image

    with progress_bar("stabilizing", len(source), unit="frames") as bar:
        output.write(with_progress(count_pixels(), bar.update))
    guessed = {t: share for t, share in enumerate(shares[:, 1]) if share > MIN_REPORTED_FRACTION}
    problem = "no frame shows the background of parts of the border, which were guessed"
    warn_about_frames(problem, source.timeline, guessed)
    return BorderShares(*shares.mean(0).tolist())


def parse_window(text: str, timeline: Timeline) -> float:
    """Convert a duration such as `24` or `1s` to frames. An empty string gives 0.

    Raises:
        OmniError: The text is invalid, or it is in seconds and the frame rate is unknown.
    """
    try:
        span = float(text.removesuffix("s") or 0) * (timeline.fps if text.endswith("s") else 1)
    except ValueError:
        span = -1.0
    if np.isnan(span):
        raise OmniError(
            f"--smooth {text} needs a frame rate, but the video has none: give the window in "
            "frames, such as 24"
        )
    if not 0 <= span < np.inf:
        raise OmniError(f"invalid --smooth {text!r}: use frames (24) or seconds (1s)")
    return span


def write_transforms(out: Path, transforms: Transforms, source: VideoSource) -> None:
    """Write the transforms as a table of matrices or as a Nuke CornerPin2D node."""
    height, width = source.size
    timeline = source.timeline
    if out.suffix.lower() == ".nk":
        corners = np.array([[0, height], [width, height], [width, 0], [0, 0]], np.float64)
        moved = transform_points(transforms.output_matrices, corners[:, None])
        # Nuke counts rows from the bottom, which is that of the canvas.
        moved[..., 1] -= (transforms.canvas or source.size)[0] - height
        write_corner_pins(out, source, [(corners, moved, np.arange(len(source)))])
        return
    entries = {f"m{i + 1}{j + 1}": transforms.output_matrices[:, i, j] for i, j in np.ndindex(3, 3)}
    columns = {"frame": timeline.numbers, "seconds": timeline.seconds, **entries}
    metadata = {
        "made_by": "omni",
        "width": width,
        "height": height,
        **({"canvas": transforms.canvas[::-1]} if transforms.canvas else {}),
        "convention": "m @ (x, y, 1) maps a frame position to the stabilized output; the center of "
        "the top-left pixel is (0.5, 0.5) and y points down",
    }
    write_table(out, columns, metadata, as_comment=True)
