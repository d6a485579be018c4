"""Say where and when a run has needed more than flow."""

from collections.abc import Iterator
from typing import Any

import numpy as np

from omni.geometry.coords import rescale
from omni.geometry.labels import find_bounding_box
from omni.storage.effort import Need
from omni.storage.store import Store

__all__ = ["describe_effort", "measure_effort"]

MAX_LISTED_SPANS = 3
"""Number of spans of frames that the summary names."""

_STAGES = {Need.TROUBLED: "appearance", Need.UNSTABLE: "objects", Need.PLAIN: "surfaces"}
"""The stage that serves each need."""

_WORK = {
    "appearance": "re-detected points by their appearance",
    "objects": "sought objects",
    "surfaces": "sought plain surfaces",
}


def measure_effort(store: Store) -> list[dict[str, Any]] | None:
    """List the spans of frames with a need for networks; None if the run made no such decision.

    Each has the `stage` that has served it, its first and last source `frames`, and a `box` of x,
    y, width and height in original pixels. A need that no network has served is left out.
    """
    if not store.has_effort_map:
        return None
    spans = []
    for need, stage in _STAGES.items():
        frames = np.flatnonzero(store.find_needy_frames(need) & (stage in store.manifest["stages"]))
        for span in filter(len, np.split(frames, np.flatnonzero(np.diff(frames) > 1) + 1)):
            area = np.bitwise_or.reduce(store.read_array("effort")[span[0] : span[-1] + 1]) & need
            rows, columns = find_bounding_box(area > 0)
            corners = np.array([[columns.start, rows.start], [columns.stop, rows.stop]], float)
            low, high = np.rint(rescale(corners, area.shape, store.region.extent)).astype(int)
            numbers = np.rint(store.timeline.numbers[span[[0, -1]]]).astype(int)
            box = [*(low + store.region.corner).tolist(), *(high - low).tolist()]
            spans.append({"stage": stage, "frames": numbers.tolist(), "box": box})
    return spans


def describe_effort(spans: list[dict[str, Any]] | None) -> Iterator[str]:
    """Yield the lines of the summary, given the result of `measure_effort`."""
    if spans == []:
        yield "tracked by optical flow alone"
    for span in (spans or [])[:MAX_LISTED_SPANS]:
        (first, last), (x, y, width, height) = span["frames"], span["box"]
        yield (
            f"more effort: {_WORK[span['stage']]} in frames {first}-{last}, "
            f"at x {x}-{x + width}, y {y}-{y + height}"
        )
    if spans and len(spans) > MAX_LISTED_SPANS:
        yield f"{len(spans) - MAX_LISTED_SPANS} more such spans are in report.json"
