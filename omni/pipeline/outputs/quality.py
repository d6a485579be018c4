"""Measure how much of each object is still tracked at its end, and suggest what to do otherwise.

Points are spread over each object where it first appears, and over the background. A point counts
as tracked in a frame if it is reported visible, its colors do not contradict it, and it still lies
on the mask of its own object. The tracker's confidence and sigma play no part: a point that it has
given up counts as lost, and so does one that it confidently leaves behind. Neither do the user's
queries.

Shapes: N points, T frames. Positions are in processing pixels.
"""

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import numpy as np
from scipy.ndimage import binary_erosion

from omni.geometry.coords import REFERENCE_SIDE_PX, inside, pixel_centers
from omni.pipeline.run import Run
from omni.storage.report import record_stage
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["Quality", "assess_quality", "log_quality", "record_quality"]

log = logging.getLogger(__name__)

MIN_TRACKED_FRACTION = 0.4
"""Tracked fraction below which an object is lost. One that turns hides about half of its points."""

MIN_FITTED_FRACTION = 0.8
"""Fraction of the held-out positions that a converged field reproduces within 3 px."""

NUM_POINTS = 64
"""Number of points that start together on an object or on the background."""

NUM_BACKGROUND_FRAMES = 3
"""Number of frames in which they start on the background, besides the first of each shot, because a
pan carries them out of view."""

END_FRACTION = 0.1
"""Last part of an object's frames. The best of them counts, so that a passing occluder does not."""

MASK_MARGIN_PX = 2
"""Margin along the outline of a mask in which no point starts, because it may miss the object."""

SMALL_OBJECT_PX = 48
"""Side of a square with the area of an object that gains from a higher resolution."""

MAX_LISTED = 6
"""Number of objects, frame ranges or cuts that the summary names."""


@dataclass(frozen=True)
class Quality:
    """Fractions of a video that are tracked, in [0, 1].

    Attributes:
        frames: (T,) fraction in each frame: the mean of the background's and the objects'. It is 0
            in blank and damaged frames.
        objects: Fraction of each object's points that are tracked from its first appearance to its
            end, by label. The background has label 0.
    """

    frames: np.ndarray
    objects: dict[int, float]

    @property
    def overall(self) -> float:
        """Fraction of the whole video."""
        return float(self.frames.mean())

    @property
    def lost_objects(self) -> list[int]:
        """Labels of the objects, and of the background, that are mostly lost at their end."""
        return [label for label, value in self.objects.items() if value < MIN_TRACKED_FRACTION]


def assess_quality(run: Run) -> Quality:
    """Track points on the objects and the background of a preprocessed run, and judge them."""
    store, usable = run.store, ~run.predictor.scene.blank_frames
    lifetimes = _find_lifetimes(store, usable)
    starts = [(label, int(frames[0])) for label, frames in lifetimes.items() if label]
    if 0 in lifetimes:
        firsts = np.unique(store.shots[lifetimes[0]], return_index=True)[1]
        spread = len(lifetimes[0]) * np.arange(NUM_BACKGROUND_FRAMES) // NUM_BACKGROUND_FRAMES
        starts += [(0, t) for t in lifetimes[0][np.union1d(firsts, spread)].tolist()]
    counts = _count_points(run, starts, lifetimes)
    objects = {}
    for label in np.flatnonzero(counts[1].any(1)).tolist():
        times = np.flatnonzero(counts[1, label])
        # The end of an object whose only mask is in the last frame is the start of the video.
        times = times[np.abs(times - lifetimes[label][0]).argsort(kind="stable")]
        tracked, judged = counts[:, label, times[-1 - int(END_FRACTION * len(times)) :]]
        objects[label] = float((tracked / judged).max())
    tracked, judged = np.stack([counts[:, 0], counts[:, 1:].sum(1)], 1)
    groups = (judged > 0).sum(0)
    frames = (tracked / judged.clip(1)).sum(0) / groups.clip(1)
    if groups.any():  # nothing is judged in the first frame of a shot, for example
        frames = np.interp(store.span, np.flatnonzero(groups), frames[groups > 0])
    return Quality(frames * (usable & ~store.damaged_frames), objects)


def _find_lifetimes(store: Store, usable: np.ndarray) -> dict[int, np.ndarray]:
    """List by label the usable frames in which at least half of an object's usual area is seen."""
    areas = _measure_areas(store) * usable[:, None]
    areas[:, 0] += areas[:, UNKNOWN_LABEL]
    return {
        label: np.flatnonzero(area >= np.median(area[area > 0]) / 2)
        for label, area in enumerate(areas.T[:UNKNOWN_LABEL])
        if area.any()
    }


def _count_points(
    run: Run, starts: list[tuple[int, int]], lifetimes: dict[int, np.ndarray]
) -> np.ndarray:
    """Return the tracked and the judged points (2, labels, T) from each (label, frame)."""
    store = run.store
    counts = np.zeros((2, max(lifetimes, default=0) + 1, store.num_frames))
    if not starts:
        return counts
    parts = [store.region.make_queries(t, _spread_points(store, label, t)) for label, t in starts]
    labels, first = np.repeat(starts, [len(part) for part in parts], 0).T
    tracks, shots = run.predictor.sparse.tracks(np.concatenate(parts)), store.shots
    for t in store.span:
        xy = store.region.to_processing(tracks.tracks[:, t])
        found = _load_labels(store, t)[run.predictor.flow_graph.locate_pixels(xy)]
        on_mask = (found == labels) | (found == UNKNOWN_LABEL)
        # A point of the background may be out of view, whereas an object's mask shows that it is
        # not. Without a mask in this frame, the same holds for an object.
        in_view = inside(xy, store.size) & on_mask
        judged = np.isin(labels, [label for label, frames in lifetimes.items() if t in frames])
        judged |= found == UNKNOWN_LABEL
        judged &= in_view | ((labels > 0) & (found != UNKNOWN_LABEL))
        judged &= np.where(labels > 0, t != first, t > first)
        judged &= (shots[first] == shots[t]) & ~run.predictor.scene.blank_frames[t]
        for row, mask in zip(
            counts, (judged & on_mask & tracks.visible[:, t], judged), strict=True
        ):
            row[:, t] = np.bincount(labels[mask], minlength=len(row))
        store.release()
    return counts


def _spread_points(store: Store, label: int, t: int) -> np.ndarray:
    """Return up to `NUM_POINTS` positions (N, 2) on an object or on the background of a frame."""
    labels = _load_labels(store, t)
    mask = labels == label if label else np.isin(labels, (0, UNKNOWN_LABEL))
    interior = binary_erosion(mask, iterations=MASK_MARGIN_PX)
    xy = np.random.default_rng(0).permutation(
        pixel_centers(store.size)[interior if interior.any() else mask]
    )
    return xy[:NUM_POINTS]


def _load_labels(store: Store, t: int) -> np.ndarray:
    """Return the labels (h, w) of a frame, which are 0 in a run without objects."""
    return np.zeros(store.size, np.uint8) if store.labels is None else store.labels[t]


def _measure_areas(store: Store) -> np.ndarray:
    """Count the pixels (T, 256) of each label in each frame."""
    areas = np.zeros((store.num_frames, UNKNOWN_LABEL + 1), int)
    for t in store.span:
        areas[t] = np.bincount(_load_labels(store, t).ravel(), minlength=UNKNOWN_LABEL + 1)
        store.release()
    return areas


def record_quality(run: Run) -> dict[str, Any]:
    """Assess a run, and return the record that is written to `report.json` as `stages.quality`."""
    with record_stage(run.folder, "quality") as record:
        quality, store = assess_quality(run), run.store
        faults = {"blank": run.predictor.scene.blank_frames, "damaged": store.damaged_frames}
        fit = run.report.get("stages", {}).get("fit", {}) if run.fitted else {}
        converged, verdict = _judge_fit(fit, store)
        breaks = _find_breaks(run)
        suggestion = _suggest(run, quality, len(breaks) > 0, converged, fit.get("diverged", False))
        numbers = np.rint(store.timeline.numbers).astype(int)
        lines = [*_describe(quality, faults, breaks, store), *filter(None, [verdict])]
        record |= {
            "reliable": round(quality.overall, 3),
            "frames": dict(zip(map(str, numbers), quality.frames.round(3).tolist(), strict=True)),
            "objects": {str(label): round(value, 3) for label, value in quality.objects.items()},
            "lost_objects": quality.lost_objects,
            **{f"{name}_frames": numbers[mask].tolist() for name, mask in faults.items()},
            "converged": converged,
            "suggestion": suggestion,
            "summary": [*lines, f"suggestion: {suggestion}"] if suggestion else lines,
        }
    return record


def log_quality(record: dict[str, Any]) -> None:
    """Log the summary of `record_quality`, as a warning if any part of the result is poor."""
    level = logging.WARNING if record["suggestion"] else logging.INFO
    log.log(level, "quality: %s", "\n  ".join(record["summary"]))


def _describe(
    quality: Quality, faults: dict[str, np.ndarray], breaks: np.ndarray, store: Store
) -> Iterator[str]:
    """Yield the lines of the summary that concern the tracks; `faults` holds masks (T,)."""
    yield f"{quality.overall:.0%} of the video is tracked reliably"
    if quality.objects:
        yield "tracked to the end: " + _join(
            [
                f"{f'object {label}' if label else 'background'} {value:.0%}"
                + " (lost)" * (label in quality.lost_objects)
                for label, value in sorted(quality.objects.items(), key=lambda item: item[1])
            ]
        )
    for name, mask in faults.items():
        if mask.any():
            ranges = store.timeline.format_frames(np.flatnonzero(mask).tolist())
            yield f"{name} frames: {_join(ranges.split(', '))}"
    if len(breaks):
        numbers = _join([f"{number:.0f}" for number in store.timeline.numbers[breaks]])
        yield f"tracks end before frames {numbers}, where optical flow fails"
    if cuts := store.meta("frames")["cuts"]:
        numbers = _join([f"{number:.0f}" for number in store.timeline.numbers[cuts]])
        resume = " and resume when their shot returns" * (len(np.unique(store.shots)) <= len(cuts))
        yield f"tracks end at the cuts before frames {numbers}{resume}"


def _find_breaks(run: Run) -> np.ndarray:
    """Return the frames within a shot that no flow connects to the content before them."""
    scene, shots = run.predictor.scene, run.store.shots
    frames = np.flatnonzero(~scene.blank_frames)
    components = scene.components[frames]
    last = np.array([np.flatnonzero(components == c)[-1] for c in components], int)
    ends = np.maximum.accumulate(last)[:-1] == np.arange(len(frames) - 1)
    return frames[1:][ends & (np.diff(shots[frames]) == 0)]


def _join(items: list[str]) -> str:
    rest = len(items) - MAX_LISTED
    return ", ".join(items[:MAX_LISTED]) + f" and {rest} more" * (rest > 0)


def _judge_fit(fit: dict[str, Any], store: Store) -> tuple[bool | None, str]:
    """Return whether the fit in a report converged, or None if unknown, and a line that says so."""
    if fit.get("diverged"):
        return False, "the fit diverged and stopped early"
    if not fit.get("held_out"):
        return None, "the fit has no held-out tracks to check its convergence" * bool(fit)
    worst = min(fit["held_out"], key=lambda errors: errors.get("within_3px", 1))
    fraction, where = worst.get("within_3px", 1), ""
    if len(windows := fit.get("windows", [])) > 1:
        first, last = windows[worst.get("window", 0) % len(windows)]
        frames = np.arange(store.num_frames)[first : last + 1].tolist()
        where = f" in its worst window, frames {store.timeline.format_frames(frames)}"
    converged = fraction >= MIN_FITTED_FRACTION
    return converged, (
        f"the fit {'converged' if converged else 'did not converge'}: {fraction:.0%} of the "
        f"held-out positions are within {3 / store.region.scale:.2g} px{where}"
    )


def _suggest(
    run: Run, quality: Quality, has_breaks: bool, converged: bool | None, diverged: bool
) -> str | None:
    """Return the remedy for the most likely cause of a poor result, or None if it is good."""
    store, config = run.store, run.config
    if diverged:
        rate = config.optim.lr_bijection / 10
        return f"lower the learning rate with --set optim.lr_bijection={rate:g}"
    if store.damaged_frames.any():
        return "use an intact copy of the video, or leave the damaged frames out with --frames"
    blank = run.predictor.scene.blank_frames
    if blank.all():
        return "the video shows nothing: check the file, and data.colorspace if it has over 8 bits"
    if not quality.lost_objects and not has_breaks:
        if blank.any():
            return "nothing is tracked in the blank frames: leave them out with --frames"
        steps = 4 * config.optim.steps
        return f"fit longer with --set optim.steps={steps}" if converged is False else None
    # A longer fit cannot help from here on, because the field learns from these tracks.
    side, available = min(store.size), min(store.region.extent)
    remedies = []
    if config.flow.provider == "search" and config.data.resolution < REFERENCE_SIDE_PX:
        remedies.append(
            "these settings favor speed: try --config cpu, or --config default with a GPU"
        )
    elif available >= 1.5 * side and _has_small_object(store, quality.lost_objects):
        remedies.append(f"a lost object is small: try --set data.resolution={round(1.5 * side)}")
    if not run.paths.matches.is_file():
        remedies.append(
            "optical flow fails on fast motion, blur or occlusion: run `omni optimize` with "
            "--tracker bootstapir"
        )
    return "; ".join(remedies) or "pin the tracks that matter in `omni view`"


def _has_small_object(store: Store, labels: list[int]) -> bool:
    """Return whether any of the labeled objects is small in every frame."""
    areas = _measure_areas(store).max(0)
    return any(areas[label] < SMALL_OBJECT_PX**2 for label in labels if label)
