"""The quality summary of a long video, which adds up those of its spans."""

import json
import re
from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

import omni
from omni.correspondences.long_tracks import LongTracks
from omni.io.video.source import VideoSource
from omni.pipeline.outputs.files import misses_video
from omni.pipeline.outputs.quality import assess_quality, compose_quality
from omni.pipeline.run import Run
from omni.runtime.files import read_json, write_atomic
from omni.storage.stage import FIT, QUALITY
from omni.storage.store import Store
from omni.tracking.original_frames import OriginalFrames

__all__ = ["assess_last_span", "assess_spans", "read_span_quality"]


class _SpanRun(Run):
    """The last span of a run as a video of its own, without the fit and the corrections."""

    def __init__(self, whole: Run):
        super().__init__(whole.folder, whole.saved_config, str(whole.device))
        self._view = replace(self._view, uses_fit=False, edits=())
        self._whole = whole
        self._frames, self.store = [*whole.store.spans.items()][-1]
        self.original_frames = OriginalFrames(self._open_video, self.store.region)

    def _open_video(self) -> VideoSource:
        video = self._whole.original_frames.open_video()
        return replace(video, frames=video.frames[self._frames.start : self._frames.stop])

    def _list_windows(self) -> Sequence[range]:
        start = self._frames.start
        own = (window for window in self._whole._list_windows() if window[-1] > start)
        return [range(max(0, window.start - start), window.stop - start) for window in own]

    def _get_track_reader(self) -> Callable[[range], LongTracks]:
        start = self._frames.start
        return lambda own: self._whole.long_tracks.read(range(own.start + start, own.stop + start))


def read_span_quality(run: Run) -> dict[str, Any] | None:
    """Return the stored summary of a run's last span, if it is up to date."""
    stored = read_json(_locate(run.store))
    return stored if isinstance(stored, dict) and stored.get("key") == _hash(run) else None


def assess_last_span(run: Run) -> dict[str, Any]:
    """Compute the summary of a run's last span, and store it unless it has missed the video."""
    span = _SpanRun(run)
    entry = assess_quality(span) | {"key": _hash(run)}
    if not misses_video(span):
        write_atomic(_locate(run.store), json.dumps(entry).encode())
    return entry


def _locate(store: Store) -> Path:
    return [*store.spans.values()][-1].run / "quality.json"


def _hash(run: Run) -> str:
    return QUALITY.key(run.store.keys | {FIT.name: ""}, run.config, omni.__version__)


def assess_spans(run: Run) -> dict[str, Any]:
    """Return the entries of `assess_quality` for a long video."""
    entries = []
    for store in run.store.iter_beginnings():
        short = copy(run)
        short.store = store
        entries.append(read_span_quality(short) or assess_last_span(short))
    lengths = list(map(len, run.store.spans))

    def average(shares: list[dict[str, float] | None]) -> dict[str, float]:
        known = [(own, length) for own, length in zip(shares, lengths, strict=True) if own]
        values = np.average([[*own.values()] for own, _ in known], 0, [n for _, n in known])
        return dict(zip(known[0][0], values.round(3).tolist(), strict=True))

    # Warnings that differ only in their numbers are given once, with all of their spans.
    found: dict[str, tuple[str, str, list[int]]] = {}
    for span, entry in zip(run.store.spans, entries, strict=True):
        for warning, remedy in entry["remedies"].items():
            found.setdefault(re.sub(r"[\d,%-]+ ?", "", warning), (warning, remedy, []))[2].extend(
                span
            )
    remedies = {}
    for warning, remedy, frames in found.values():
        ranges = run.store.timeline.format_frames(sorted(set(frames))).split(", ")
        is_everywhere = len(set(frames)) == run.store.num_frames
        listed = ", ".join(ranges[:3]) + f" and {len(ranges) - 3} more" * (len(ranges) > 3)
        remedies[warning if is_everywhere else f"in frames {listed}, {warning}"] = remedy

    labels = sorted({k for e in entries for k in e["objects"]}, key=lambda k: (k == "0", len(k), k))
    small = "contradicted", "tracked"
    measured = {
        "shares": average([entry["shares"] for entry in entries]),
        "frames": {t: share for entry in entries[::-1] for t, share in entry["frames"].items()},
        "objects": {k: average([entry["objects"].get(k) for entry in entries]) for k in labels},
        "small_objects": {k: sum(entry["small_objects"][k] for entry in entries) for k in small},
    }
    measured["frames"] = dict(sorted(measured["frames"].items(), key=lambda item: int(item[0])))
    return compose_quality(run, measured, remedies)
