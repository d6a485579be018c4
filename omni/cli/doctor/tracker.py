"""Score a tracker on a generated clip with ground truth, for `omni doctor --tracker`.

The clip is easy, and the limits are loose: they reveal wrong conventions, and do not rank trackers.
"""

import time
from collections.abc import Iterator

import numpy as np
import torch

from omni.cli.doctor.findings import Finding, judge
from omni.correspondences.imported.external_tracker import (
    call_tracker,
    describe_tracker,
    resolve_tracker,
)
from omni.correspondences.imported.named import NAMED_TRACKERS
from omni.errors import OmniError
from omni.evaluation.example import render_example, track_example
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import Truth
from omni.geometry.coords import length, pixel_centers
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks

__all__ = ["check_tracker"]

CLIP_FRAMES = 12
"""Length of the synthetic clip."""
CLIP_SIZE = (192, 256)
"""Size (H, W) of the clip. It is not square, so that confused axes show."""

QUERY_SPACING_PX = 24
"""Spacing of the grid of queries."""

MAX_ERROR_PX = 2.0
"""Distance from the ground truth within which a position is correct."""
MIN_CORRECT_FRACTION = 0.7
"""Fraction of the visible positions that must be correct, and flagged as visible."""

MAX_OFFSET_PX = 0.35
"""Allowed median error along an axis. Another convention of pixel centers gives 0.5."""

MIN_HIDDEN_FRACTION = 0.3
"""Share of the hidden positions that should be flagged as hidden."""


def check_tracker(name: str, device: torch.device) -> Iterator[Finding]:
    """Call a tracker as a run does, and compare its result with the ground truth.

    Args:
        name: Value of `--tracker`.
        device: Device of a named tracker.

    Raises:
        OmniError: The tracker cannot be loaded.
    """
    tracker = resolve_tracker(name, device)
    video = render_example(CLIP_FRAMES, CLIP_SIZE)
    xy = pixel_centers(CLIP_SIZE, QUERY_SPACING_PX).reshape(-1, 2)
    queries = np.column_stack([np.arange(len(xy)) % CLIP_FRAMES, xy[:, ::-1]]).astype(np.float32)
    advice = "paste this output into a bug report" if name in NAMED_TRACKERS else "repair it"
    start = time.perf_counter()
    try:
        result = call_tracker(tracker, video, queries)
    except OmniError as error:
        yield Finding("problem", str(error), advice)
        return
    seconds = time.perf_counter() - start

    visibility = result[..., 2]
    tracks = Tracks(
        tracks=result[..., :2],
        visible=visibility > 0.5,
        visibility=visibility,
        confidence=visibility,
        sigma=np.ones_like(visibility),
        query_points=queries,
        size=CLIP_SIZE,
        timeline=Timeline.uniform(CLIP_FRAMES),
    )
    truth = track_example(queries, CLIP_FRAMES, CLIP_SIZE)
    findings = list(_compare(tracks, truth))
    yield judge(
        all(finding.status != "problem" for finding in findings),
        f"{describe_tracker(tracker)} scores {100 * evaluate(tracks, truth, 'given')['AJ']:.1f} AJ "
        f"on {len(queries)} queries in {CLIP_FRAMES} generated frames ({seconds:.1f} s)",
        advice,
    )
    yield from findings


def _compare(tracks: Tracks, truth: Truth) -> Iterator[Finding]:
    """Check each convention separately, so that a failure names its cause."""
    error = tracks.tracks - truth.tracks
    gap = np.arange(CLIP_FRAMES) - truth.query_points[:, :1]
    for side, frames, cause in (
        ("after", gap > 0, "check the weights, the range of the colors and the order of the axes"),
        ("before", gap < 0, "the tracker must also track backward in time"),
    ):
        close = float((length(error[truth.visible & frames]) < MAX_ERROR_PX).mean())
        message = f"{close:.0%} of the positions {side} the query are within {MAX_ERROR_PX:g} px"
        yield judge(close >= MIN_CORRECT_FRACTION, message, cause)
        if close < MIN_CORRECT_FRACTION:
            return  # the later checks would fail too, and name wrong causes
    x, y = np.median(error[truth.visible & (gap != 0)], axis=0)
    message = f"the median offset is {x:+.2f} px in x and {y:+.2f} px in y"
    cause = "the center of the top-left pixel must be (0.5, 0.5)"
    yield judge(max(abs(x), abs(y)) <= MAX_OFFSET_PX, message, cause)
    seen = tracks.visible[truth.visible & (gap != 0)].mean()
    hidden = 1 - tracks.visible[~truth.visible].mean()
    message = f"{seen:.0%} of the visible and {hidden:.0%} of the hidden positions are flagged so"
    if seen >= MIN_CORRECT_FRACTION and hidden < MIN_HIDDEN_FRACTION:
        yield Finding("note", message, "omni trusts these flags, so occlusions may mislead it")
    else:
        yield judge(seen >= MIN_CORRECT_FRACTION, message, "check the threshold of the visibility")
