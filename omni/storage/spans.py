"""Divide a long video into spans, and describe their stores as one video.

A span shares its first frame with the previous one, and has a store of its own. Its stage `seam`
holds the flow between the key frames on both sides of that frame. Nothing in a span depends on
later spans, so the first few of them are a complete, shorter video.
"""

from collections.abc import Mapping, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from omni.runtime.hashing import digest

__all__ = ["join_keys", "join_pairs", "join_stages", "name_span", "parse_span", "plan_spans"]

_Stages = Mapping[str, dict[str, Any]]
"""The entry `stages` of a manifest."""

MAX_EXCESS = 0.15
"""Part by which the last span may be longer than the others, and so need more memory and disk."""

MIN_FRAMES = 8
"""Length below which a rest is no span of its own, even after very short ones."""


def plan_spans(num_frames: int, length: int) -> list[range]:
    """List the frames of each span, or nothing if the video is short enough for one store.

    The first has half the `length`, so that its tracks come early. The last takes a short rest.

    >>> plan_spans(360, 240), plan_spans(390, 240), plan_spans(450, 240)
    ([], [range(0, 121), range(120, 390)], [range(0, 121), range(120, 361), range(360, 450)])
    """
    half = length // 2
    if num_frames <= length + half:
        return []
    shortest = max(round(MAX_EXCESS * length), min(half, MIN_FRAMES))
    bounds = [0, *range(half, num_frames - shortest, length), num_frames - 1]
    return [range(first, last + 1) for first, last in pairwise(bounds)]


def name_span(frames: range) -> str:
    """Return the name of a span's folder."""
    return f"{frames[0]:06d}-{frames[-1]:06d}"


def parse_span(name: str) -> range:
    """Invert `name_span`."""
    first, last = map(int, name.split("-"))
    return range(first, last + 1)


def join_keys(spans: Sequence[Mapping[str, str]]) -> dict[str, str]:
    """Return the keys of the stages, given those of each span, where some may be absent."""
    names = {name for own in spans for name, key in own.items() if key}
    return {name: digest([own.get(name, "") for own in spans]) for name in names}


def join_stages(spans: Sequence[range], stages: Sequence[_Stages]) -> dict[str, dict[str, Any]]:
    """Return the records of the stages that all spans have, with the metadata of the whole."""
    # The appearance model describes only the frames that need it, and the first span has no seam.
    names = set.intersection(*map(set, stages)) | {"appearance", "seam"} & set().union(*stages)
    joined = {}
    for name in sorted(names):
        metas: list[dict[str, Any]] = [own[name]["meta"] if name in own else {} for own in stages]
        key = digest([own[name]["key"] if name in own else "" for own in stages])
        meta = _join_metadata(name, spans, metas, stages)
        joined[name] = {"key": key, "files": {}, "meta": meta}
    return joined


def _join_metadata(
    name: str, spans: Sequence[range], metas: list[dict[str, Any]], stages: Sequence[_Stages]
) -> dict[str, Any]:
    first = next(filter(None, metas), {})

    def shift(entry: str) -> list[Any]:
        lists = zip(spans, (meta.get(entry, []) for meta in metas), strict=True)
        return [np.add(t, span.start).tolist() for span, times in lists for t in times]

    match name:
        case "frames":
            events = {entry: shift(entry) for entry in ("cuts", "dissolves", "jumps")}
            return first | events | {"shots": _join_shots(stages)}
        case "flow":
            own = (m.get("key_frames") or range(len(s)) for s, m in zip(spans, metas, strict=True))
            keys = {span.start + t for span, times in zip(spans, own, strict=True) for t in times}
            return first | {"pairs": [], "key_frames": sorted(keys)}  # see `join_pairs`
        case "evidence":  # the first span that has a gap speaks for it
            records = [own[n] for own in stages for n in ("evidence", "seam") if n in own]
            lines = (line for record in records[::-1] for line in record["meta"]["sigma"].items())
            return first | {"sigma": dict(lines)}
        case "descriptors" | "appearance":
            return {"network": first["network"], "frames": sorted(set(shift("frames")))}
        case "surfaces":
            return {"static": sorted({label for meta in metas for label in meta["static"]})}
        case "objects":
            return {"count": max(meta["count"] for meta in metas)}
    return {}


def _join_shots(stages: Sequence[_Stages]) -> list[int]:
    """Return the shot ID after each cut. A seam tells which shots continue the previous span's."""
    joined: list[int] = []
    lasting: dict[int, int] = {}
    for own in stages:
        shots = own["frames"]["meta"]["shots"]
        continued = own["seam"]["meta"]["shots"] if "seam" in own else []
        lasting = {shot: lasting[earlier] for shot, earlier in continued if earlier in lasting}
        for shot in shots:
            lasting.setdefault(shot, 1 + max([-1, *joined, *lasting.values()]))
        joined += [lasting[shot] for shot in shots[bool(joined) :]]
    return joined


def join_pairs(
    spans: Sequence[range], stages: Sequence[_Stages], key_frames: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Return the frame pairs (K, 2) in the order of a single store, and the origin (K, 3) of each.

    An origin consists of the index of a span, 1 for its seam or else 0, and a row of that stage.
    """
    rows = [
        (span.start + source, span.start + target, index, is_seam, row)
        for index, (span, own) in enumerate(zip(spans, stages, strict=True))
        for is_seam, name in enumerate(("flow", "seam"))
        for row, (source, target) in enumerate(own[name]["meta"]["pairs"] if name in own else ())
    ]
    table = np.array(rows, np.int64).reshape(-1, 5)
    pairs = table[:, :2]
    is_filling = ~np.isin(pairs, key_frames).all(1)
    gaps = np.ptp(key_frames.searchsorted(pairs), axis=1) * ~is_filling
    order = np.lexsort((pairs[:, 0] > pairs[:, 1], pairs.min(1), gaps, is_filling))
    return pairs[order], table[order, 2:]
