"""Estimate how much of a video is tracked reliably, and suggest what to do about the rest.

The user's queries play no part. A fitted run is judged by the long tracks that supervised it, and a
run without a fit by its optical flow. Points are tracked only on the objects that these miss.

Shapes: T frames, K samples of one frame. Positions are in processing pixels.
"""

import logging
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import numpy as np

from omni.correspondences.steps.cutouts import assign_objects
from omni.field.reader import estimate_noise
from omni.geometry.coords import REFERENCE_SIDE_PX, inside, pixel_centers, tolerance_scale
from omni.geometry.subsampling import evenly_spaced_indices
from omni.pipeline.queries import object_queries
from omni.pipeline.run import Run
from omni.storage.report import record_stage
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.visibility.rules import is_lost

__all__ = ["Quality", "assess_quality", "log_quality", "record_quality"]

log = logging.getLogger(__name__)

RELIABLE_SIGMA_PX = 2.0
"""Sigma below which a position is reliable, at a 256 px short side."""

POOR_FRACTION = 0.5
"""Reliable fraction below which a frame or an object is reported."""

MIN_FITTED_FRACTION = 0.8
"""Fraction of the held-out positions that a converged field reproduces within 3 px."""

FLOW_GAP_FRAMES = 4
"""Number of frames over which optical flow is judged."""

NUM_FLOW_SAMPLES = 256
"""Approximate number of pixels per frame at which flow is judged. Each object gets as many."""

MIN_OBJECT_SAMPLES = 32
"""Number of positions below which as many points are tracked on an object to judge it."""

MIN_NOISE_GRAY_LEVELS = 1.5
"""Noise level, which includes texture and contrast, below which a frame is textureless."""

SMALL_OBJECT_PX = 48
"""Side of a square with the area of an object that gains from a higher resolution."""

MAX_LISTED = 6
"""Number of objects, frame ranges or cuts that the summary names."""


class _Samples(NamedTuple):
    """Positions in one frame: the label (K,) of each, its weight (K,), and a mask (K,)."""

    frame: int
    labels: np.ndarray
    weights: np.ndarray
    reliable: np.ndarray


@dataclass(frozen=True)
class Quality:
    """Fractions of a video that are tracked reliably, in [0, 1].

    The objects count as much as the background, however small they are.

    Attributes:
        overall: Fraction of the whole video.
        frames: (T,) fraction of each frame.
        objects: Fraction of each object by label. The background has label 0.
    """

    overall: float
    frames: np.ndarray
    objects: dict[int, float]

    @property
    def poor_frames(self) -> np.ndarray:
        """Indices of the frames that are not tracked reliably."""
        return np.flatnonzero(self.frames < POOR_FRACTION)

    @property
    def poor_objects(self) -> list[int]:
        """Labels of the objects that are not tracked reliably, without the background."""
        return [label for label, value in self.objects.items() if label and value < POOR_FRACTION]


def assess_quality(run: Run) -> Quality:
    """Estimate the reliable fractions of a preprocessed run, using its fit if it has one.

    Raises:
        DamagedError: The long tracks of a fitted run are missing, damaged or out of date.
    """
    counts = np.zeros((2, run.store.num_frames, UNKNOWN_LABEL))

    def add(samples: _Samples) -> None:
        labels = np.where(samples.labels == UNKNOWN_LABEL, 0, samples.labels)
        for index, weights in enumerate((samples.weights * samples.reliable, samples.weights)):
            counts[index, samples.frame] += np.bincount(labels, weights, UNKNOWN_LABEL)

    for samples in _sample_long_tracks(run) if run.fitted else _sample_flow(run):
        add(samples)
    missed = [k for k in _list_objects(run.store) if counts[1, :, k].sum() < MIN_OBJECT_SAMPLES]
    for samples in _sample_objects(run, missed):
        add(samples)
    by_label = counts.sum(1)
    sampled = {int(k): by_label[0, k] / by_label[1, k] for k in np.flatnonzero(by_label[1])}
    objects = dict(sorted((dict.fromkeys(missed, 0.0) | sampled).items()))
    return Quality(float(_balance(by_label)), _balance(counts), objects)


def _balance(counts: np.ndarray) -> np.ndarray:
    """Average the background's and the objects' fractions, given counts (2, ..., labels).

    A group with less than one position is left out. Where both are, nothing is tracked.
    """
    reliable, total = np.stack([counts[..., 0], counts[..., 1:].sum(-1)], -1)
    present = total >= 1
    return (present * reliable / np.maximum(total, 1)).sum(-1) / np.maximum(present.sum(-1), 1)


def _sample_long_tracks(run: Run) -> Iterator[_Samples]:
    """Judge the stored long tracks of each window, weighted by their confidence.

    The weights discount occluded positions, which are uncertain in any tracker.
    """
    store, files = run.store, run.state.plan_long_tracks(run.store)
    for index, span in enumerate(files.windows):
        tracks = files.read(index)
        xy, sigma, weights = tracks.xy.numpy(), tracks.sigma.numpy(), tracks.confidence.numpy()
        start, frames = tracks.starts.numpy(), np.arange(len(span))
        rows = np.arange(len(xy))
        origin = xy[rows, start]
        labels = _look_up_labels(run, span.start + start, origin)
        weights = weights * inside(xy, store.size)
        reliable = sigma < RELIABLE_SIGMA_PX * tolerance_scale(store.size)
        queries = store.region.make_queries(0, origin)
        queries[:, 0] = span.start + start
        reliable &= ~run.predictor.rules.find_contradicted(
            queries, np.array(span), store.region.to_original(xy), reliable & (weights > 0)
        )
        # A track is exact where it starts, so it is judged there by the better adjacent frame.
        adjacent = np.abs(frames - start[:, None]) == 1
        best = np.where(adjacent, weights, -1).argmax(1)
        weights[rows, start], reliable[rows, start] = weights[rows, best], reliable[rows, best]
        for t, frame in enumerate(span):
            yield _Samples(frame, labels, weights[:, t], reliable[:, t])
        store.release()


def _sample_flow(run: Run) -> Iterator[_Samples]:
    """Judge whether flow follows pixels forward or backward, since one way may be occluded."""
    store, predictor, shots = run.store, run.predictor, run.store.shots
    pixels, rng = pixel_centers(store.size).reshape(-1, 2), np.random.default_rng(0)
    for t in range(store.num_frames):
        labels = _look_up_labels(run, t, pixels)
        area = np.bincount(labels)[labels]
        chosen = rng.random(len(pixels)) * area < NUM_FLOW_SAMPLES
        xy, region = pixels[chosen], store.region
        queries = region.make_queries(t, xy)
        reliable, in_view = np.zeros((2, len(xy)), bool)
        targets = np.flatnonzero(shots == shots[t])
        targets = targets[np.abs(targets - t) <= FLOW_GAP_FRAMES]
        for target in {int(targets[0]), int(targets[-1])} - {t}:
            moved, confidence = _follow_flow(run, t, target, xy)
            consistent = (confidence > 0.5) & ~predictor.scene.blank_frames[[t, target]].any()
            contradicted = predictor.rules.find_contradicted(
                queries, np.array([target]), region.to_original(moved[:, None]), consistent[:, None]
            )
            reliable |= consistent & ~contradicted[:, 0]
            in_view |= inside(moved, store.size)
        weights = in_view * np.maximum(area[chosen] / NUM_FLOW_SAMPLES, 1)
        yield _Samples(t, labels[chosen], weights, reliable)
        store.release()


def _follow_flow(
    run: Run, source: int, target: int, xy: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """Compose flow like `FlowGraph.compose`, but in the cutout of an object that it loses."""
    flow = run.flow_tracker
    moved, confidence = flow.scene.flow_graph.compose(source, target, xy)
    for tracker, rows in assign_objects(flow.objects, np.full(len(xy), source), xy):
        cutout, coverage = tracker.cutout, tracker.measure_coverage
        if target in cutout.frames:
            first, second = np.searchsorted(cutout.frames, [source, target]).tolist()
            end, own = tracker.flow_graph.compose(first, second, cutout.to_cutout(xy[rows], first))
            end = cutout.to_processing(end, second)
            use = (confidence[rows] <= 0.5) | (coverage(target, moved[rows]) == 0)
            use &= (own > 0.5) & (coverage(source, xy[rows]) > 0.5) & (coverage(target, end) > 0.5)
            moved[rows[use]], confidence[rows[use]] = end[use], own[use]
    return moved, confidence


def _list_objects(store: Store) -> list[int]:
    """Return the labels of the objects that appear in any frame."""
    areas = np.zeros(UNKNOWN_LABEL + 1, np.int64)
    for mask in () if store.labels is None else store.labels:
        areas += np.bincount(mask.ravel(), minlength=len(areas))
        store.release()
    return (1 + np.flatnonzero(areas[1:UNKNOWN_LABEL])).tolist()


def _sample_objects(run: Run, objects: list[int]) -> Iterator[_Samples]:
    """Track points on the objects with these labels, and judge them like the long tracks."""
    if not objects:
        return
    parts = [object_queries(run, None, label) for label in objects]
    parts = [part[evenly_spaced_indices(len(part), MIN_OBJECT_SAMPLES)] for part in parts]
    labels, store = np.repeat(objects, [len(part) for part in parts]), run.store
    tracks = run.predictor.sparse.tracks(np.concatenate(parts))
    limit = RELIABLE_SIGMA_PX * tolerance_scale(store.size) / store.region.scale
    weights = np.where(is_lost(tracks), 1, tracks.confidence)
    reliable = tracks.visible & (tracks.sigma < limit)
    for t in range(store.num_frames):
        elsewhere = tracks.query_points[:, 0] != t  # a track is exact where it starts
        yield _Samples(t, labels, weights[:, t] * elsewhere, reliable[:, t])


def _look_up_labels(run: Run, frames: int | np.ndarray, xy: np.ndarray) -> np.ndarray:
    """Return the object labels (K,) at positions (K, 2), which are 0 in a run without objects."""
    if run.store.labels is None:
        return np.zeros(len(xy), np.uint8)
    return np.asarray(run.store.labels[frames, *run.predictor.flow_graph.locate_pixels(xy)])


def record_quality(run: Run) -> dict[str, Any]:
    """Assess a run, and return the record that is written to `report.json` as `stages.quality`."""
    with record_stage(run.folder, "quality") as record:
        quality, store = assess_quality(run), run.store
        fit = run.report.get("stages", {}).get("fit", {}) if run.fitted else {}
        converged, verdict = _judge_fit(fit, store)
        suggestion = _suggest(run, quality, converged, fit.get("diverged", False))
        numbers = [f"{number:.0f}" for number in store.timeline.numbers]
        lines = [*_describe(quality, store, bool(run.fitted)), *filter(None, [verdict])]
        record |= {
            "reliable": round(quality.overall, 3),
            "frames": dict(zip(numbers, quality.frames.round(3).tolist(), strict=True)),
            "objects": {str(label): round(value, 3) for label, value in quality.objects.items()},
            "poor_frames": [int(numbers[t]) for t in quality.poor_frames],
            "poor_objects": quality.poor_objects,
            "converged": converged,
            "suggestion": suggestion,
            "summary": [*lines, f"suggestion: {suggestion}"] if suggestion else lines,
        }
    return record


def log_quality(record: dict[str, Any]) -> None:
    """Log the summary of `record_quality`, as a warning if any part of the result is poor."""
    level = logging.WARNING if record["suggestion"] else logging.INFO
    log.log(level, "quality: %s", "\n  ".join(record["summary"]))


def _describe(quality: Quality, store: Store, fitted: bool) -> Iterator[str]:
    """Yield the lines of the summary that concern the tracks."""
    basis = "" if fitted else f", judged by optical flow over {FLOW_GAP_FRAMES} frames"
    yield f"{quality.overall:.0%} of the video is tracked reliably{basis}"
    if quality.objects.keys() - {0}:
        yield _join(
            [
                f"{f'object {label}' if label else 'background'} {value:.0%}"
                + " (poor)" * (label in quality.poor_objects)
                for label, value in sorted(quality.objects.items(), key=lambda item: item[1])
            ]
        )
    if len(poor := quality.poor_frames):
        ranges = _join(store.timeline.format_frames(poor.tolist()).split(", "))
        yield f"poor frames: {ranges} ({quality.frames[poor].mean():.0%} reliable)"
    if cuts := store.meta("frames")["cuts"]:
        numbers = _join([f"{number:.0f}" for number in store.timeline.numbers[cuts]])
        resume = " and resume when their shot returns" * (len(np.unique(store.shots)) <= len(cuts))
        yield f"tracks end at the cuts before frames {numbers}{resume}"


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


def _suggest(run: Run, quality: Quality, converged: bool | None, diverged: bool) -> str | None:
    """Return the remedy for the most likely cause of a poor result, or None if it is good."""
    store, config = run.store, run.config
    if diverged:
        rate = config.optim.lr_bijection / 10
        return f"lower the learning rate with --set optim.lr_bijection={rate:g}"
    if not len(quality.poor_frames) and not quality.poor_objects:
        steps = 4 * config.optim.steps
        return f"fit longer with --set optim.steps={steps}" if converged is False else None
    # A longer fit cannot help from here on, because the field learns from these tracks.
    if not quality.poor_objects:
        worst = store.frames[quality.frames.argmin()]
        if run.predictor.scene.blank_frames[quality.poor_frames].all() or (
            255 * estimate_noise(worst) < MIN_NOISE_GRAY_LEVELS
        ):
            return "the poor frames have too little texture: leave them out with --frames"
    side, available = min(store.size), min(store.region.extent)
    if config.flow.provider == "search" and config.data.resolution < REFERENCE_SIDE_PX:
        return "these settings favor speed: try --config cpu, or --config default with a GPU"
    if available >= 1.5 * side and _has_small_object(store, quality.poor_objects):
        return f"a poor object is small: try --set data.resolution={round(1.5 * side)}"
    if not run.paths.matches.is_file():
        return (
            "optical flow fails here, as with fast motion, blur or occlusion: add a trained "
            "tracker with --tracker (see `omni optimize --help`)"
        )
    return "pin the tracks that matter in `omni view`"


def _has_small_object(store: Store, labels: list[int]) -> bool:
    """Return whether any of the labeled objects is small in every frame."""
    if store.labels is None or not labels:
        return False
    areas = [np.bincount(mask.ravel(), minlength=UNKNOWN_LABEL)[labels] for mask in store.labels]
    return bool(np.max(areas, 0).min() < SMALL_OBJECT_PX**2)
