"""Summarize a run: state what has become of its points, and warn only on evidence of a fault.

The points are those of `omni.pipeline.outputs.probes`, so the user's queries play no part.

Shapes: T frames.
"""

import logging
from collections.abc import Iterator
from typing import Any

import numpy as np

from omni.config import OptimConfig, OutputConfig
from omni.geometry.bilinear import sample_colors
from omni.geometry.coords import REFERENCE_SIDE_PX, pixel_centers, tolerance_scale
from omni.io.tracks.api import Tracks
from omni.pipeline.outputs.effort import describe_effort, measure_effort
from omni.pipeline.outputs.interleaving import count_channels
from omni.pipeline.outputs.probes import (
    MOVING_LABEL,
    Probes,
    judge_tracks,
    measure_areas,
    place_probes,
    place_small_object_probes,
)
from omni.pipeline.outputs.shares import (
    States,
    classify,
    count_shares,
    find_frames_in_view,
    is_lost_in_view,
    measure_uncertain_area,
    weight_by_area,
)
from omni.pipeline.run import Run
from omni.preprocess.flow.pooling import NoisyFrames
from omni.runtime.progress import progress_bar
from omni.storage.effort import Need
from omni.storage.store import Store
from omni.tracking.grid import make_default_queries
from omni.tracking.predictor import Audit

__all__ = ["assess_quality", "compose_quality", "log_quality", "summarize_quality"]

log = logging.getLogger(__name__)

WRONG_TRACK_FRACTION = 0.25
"""Fraction of a track's visible positions that must be contradicted. Single ones are common next to
an occlusion."""

MAX_WRONG_OBJECT = 0.4
"""Fraction of wrong tracks on an object above which there is a warning."""

MAX_WRONG_MOVING = 0.25
"""The same for the moving subjects without a mask, of which a lost one may be only a part."""

MAX_WRONG_BACKGROUND = 0.04
"""Fraction of wrong tracks on the background above which there is a warning. It is low, because an
object without a mask is only a part of the background."""

MAX_WRONG_SMALL_OBJECTS = 0.3
"""Fraction of wrong tracks on small objects above which there is a warning."""

MIN_WRONG_SMALL_OBJECTS = 2
"""Number of wrong tracks on small objects that a warning needs. One may be a passing highlight."""

MIN_FRAME_CORRELATION = 0.5
"""Correlation of a frame with a warped neighbor below which the flow has only fitted noise."""

MAX_UNCERTAIN_AREA = 0.1
"""Share of the background that may be plain and uncertain."""

MIN_TREND = 0.03 / 50
"""Growth per step of the reproduced held-out positions from which a fit is still improving. That of
a finished fit is noise, of up to a third of this."""

MIN_REPRODUCED = 0.1
"""Share of the held-out positions that the field must reproduce, or else the fit has failed."""

MAX_LISTED = 9
"""Number of objects, frame ranges or cuts that the summary names."""


def assess_quality(run: Run, known: Audit | None = None) -> dict[str, Any]:
    """Return the entries of `stages.quality` in `report.json`.

    Uncorrected tracks that are `known` save time, but do not change the result.
    """
    usable = ~run.scene.blank_frames
    queries = place_probes(run.store, usable, make_default_queries(run.store, OutputConfig()))
    spread = slice(len(queries))
    small = slice(len(queries), None)
    if refiner := run.load_refiner():
        queries = np.r_[queries, place_small_object_probes(refiner.frames, usable)]
    with progress_bar("quality", len(queries), unit="tracks") as bar:
        tracks, mismatched = run.predictor.audit(queries, bar.update, known)
    observable = tracks.visibility > 0
    wrong = _find_wrong_tracks(tracks.visible | tracks.lost, mismatched & observable)[small]
    counts = int(wrong.sum()), len(wrong)
    return summarize_quality(run, tracks.subset(spread), mismatched[spread], counts)


def log_quality(record: dict[str, Any], is_brief: bool = False) -> None:
    """Log the summary of `assess_quality`, as a warning if it has any, or briefly only those."""
    warnings = record.get("warnings")
    if warnings and is_brief:
        log.warning("%s", "; ".join(warnings))
    else:
        level = logging.WARNING if warnings else logging.INFO
        log.log(level, "quality: %s", "\n  ".join(record["summary"]))


def summarize_quality(
    run: Run,
    tracks: Tracks,
    mismatched: np.ndarray | bool = False,
    small_objects: tuple[int, int] = (0, 0),
) -> dict[str, Any]:
    """Judge a run; see docs/reliability.md for the entries.

    Args:
        run: The run.
        tracks: N tracks in every frame.
        mismatched: (N, T) mask of their positions that the original frames contradict.
        small_objects: Numbers of the wrong tracks on small objects, and of all that were tried.
    """
    store = run.store
    probes = judge_tracks(tracks, run.visibility_rules, mismatched)
    usable = ~(run.scene.blank_frames | store.damaged_frames)
    unmatched = _find_unmatched(run, usable)
    states = classify(probes, store)
    areas = measure_areas(store)
    in_view = find_frames_in_view(probes, store, areas, usable)
    last_frames = np.maximum((np.arange(store.num_frames) * in_view).max(1), probes.starts)
    weights = weight_by_area(probes, areas)
    shares = count_shares(states, weights[:, None] * in_view)
    objects = _describe_objects(probes, states, in_view)
    frames = _rate_frames(probes, states, weights, store) * (usable & ~unmatched)

    remedies = dict(_find_untracked_areas(run, probes, states, last_frames))
    remedies.update(_find_track_problems(run, objects, unmatched))
    remedies.update(_judge_small_objects(run, *small_objects))
    numbers = np.rint(store.timeline.numbers).astype(int)
    measured = {
        "shares": shares,
        "frames": dict(zip(map(str, numbers), frames.round(3).tolist(), strict=True)),
        "objects": {"moving" if k == MOVING_LABEL else str(k): v for k, v in objects.items()},
        "small_objects": dict(zip(("contradicted", "tracked"), small_objects, strict=True)),
    }
    # The summary of a long video adds what concerns all of its spans.
    return (
        measured | {"remedies": remedies}
        if store.owner
        else compose_quality(run, measured, remedies)
    )


def compose_quality(run: Run, measured: dict[str, Any], found: dict[str, str]) -> dict[str, Any]:
    """Complete the entries that the tracks have given, and their warnings with their remedies."""
    store = run.store
    faults = {"blank": run.scene.blank_frames, "damaged": store.damaged_frames}
    fit = run.report.get("stages", {}).get("fit", {}) if run.fitted else {}
    remedies = dict(_find_video_problems(store, faults)) | found | dict(_judge_fit(run, fit))
    objects = {MOVING_LABEL if k == "moving" else int(k): v for k, v in measured["objects"].items()}
    effort = measure_effort(store)
    lines = [
        "shares of the points, on average while they are in view"
        + " within a span" * bool(store.spans),
        *_state_facts(objects, store),
        *describe_effort(effort),
        *_describe_fit(fit, store),
    ]
    for remedy in dict.fromkeys(remedies.values()):
        lines += [f"warning: {warning}" for warning in remedies if remedies[warning] == remedy]
        lines.append(f"suggestion: {remedy}")
    numbers = np.rint(store.timeline.numbers).astype(int)
    return measured | {
        "reliable": round(float(np.mean([*measured["frames"].values()])), 3),
        "warnings": list(remedies),
        "suggestion": "; ".join(dict.fromkeys(remedies.values())) or None,
        "effort": effort,
        **{f"{name}_frames": numbers[mask].tolist() for name, mask in faults.items()},
        "summary": lines,
    }


def _rate_frames(probes: Probes, states: States, weights: np.ndarray, store: Store) -> np.ndarray:
    """Return the tracked share (T,) of the points in each frame, given their weights (N,)."""
    in_frame = ~states.out_of_frame & (store.shots == store.shots[probes.starts, None])
    return weights @ states.tracked / (weights @ in_frame + 1e-9)


def _format_shares(shares: dict[str, float]) -> str:
    return ", ".join(f"{shares[name]:.0%} {name}" for name in States._fields if name in shares)


def _describe_objects(
    probes: Probes, states: States, in_view: np.ndarray
) -> dict[int, dict[str, float]]:
    """Return the shares of the states and of wrong tracks by label, with the background last."""
    is_wrong = _find_wrong_tracks(probes.claimed, probes.contradicted)
    objects = {}
    for label in sorted(set(probes.labels.tolist()), key=lambda label: (label == 0, label)):
        rows = probes.labels == label
        objects[label] = count_shares(states, in_view & rows[:, None])
        objects[label]["contradicted"] = round(float(is_wrong[rows].mean()), 3)
    return objects


def _find_untracked_areas(
    run: Run, probes: Probes, states: States, last_frames: np.ndarray
) -> Iterator[tuple[str, str]]:
    """Yield a warning with its remedy for each lost object, and for a large uncertain area."""
    for label in sorted(set(probes.labels.tolist()) - {0, MOVING_LABEL}):
        if is_lost_in_view(probes, run.store, label, last_frames[probes.labels == label].max()):
            warning = f"{_name(label)} is in plain view, but most of its points are lost"
            yield warning, _suggest_for_tracks(run)

    share = measure_uncertain_area(probes, run.scene, states)
    if share > MAX_UNCERTAIN_AREA:
        remedy = _suggest_for_tracks(run)
        if run.store.masks is None and not run.store.tracks_objects:
            remedy = "follow plain surfaces with --set objects.provider=sam2"
        area = f"a plain area, {share:.0%} of the background,"
        yield f"{area} is uncertain: it rests or moves without evidence", remedy


def _find_wrong_tracks(claimed: np.ndarray, contradicted: np.ndarray) -> np.ndarray:
    """Return a mask (N,), given two (N, T) as in `Probes`."""
    limit = np.maximum(WRONG_TRACK_FRACTION * claimed.sum(1), min(2, claimed.shape[1] - 1))
    return contradicted.sum(1) >= limit


def _judge_small_objects(run: Run, wrong: int, count: int) -> Iterator[tuple[str, str]]:
    """Yield a warning with its remedy if too many of the tracks on small objects are wrong."""
    if wrong >= max(MIN_WRONG_SMALL_OBJECTS, MAX_WRONG_SMALL_OBJECTS * count):
        remedy = "if they matter, pin them in `omni view`"
        if not run.config.tracking.small_objects:
            remedy = "follow them with --set tracking.small_objects=true"
        yield f"{wrong} of {count} tracks on small objects lose them", remedy


def _state_facts(objects: dict[int, dict[str, float]], store: Store) -> Iterator[str]:
    labels = [label for label in objects if 0 < label < MOVING_LABEL]
    for label in labels[:MAX_LISTED]:
        yield f"{_name(label)}: {_format_shares(objects[label])}"
    if len(labels) > MAX_LISTED:
        yield f"{len(labels) - MAX_LISTED} more objects are in report.json"
    for label in (MOVING_LABEL, 0):
        if label in objects:
            yield f"{_name(label)}: {_format_shares(objects[label])}"
    if not (store.has_effort_map or store.tracks_objects or store.masks is not None):
        yield "objects were not segmented, so a lost one shows only as a part of the background"
    if cuts := store.meta("frames")["cuts"]:
        numbers = _join([f"{number:.0f}" for number in store.timeline.numbers[cuts]])
        shot_returns = len(np.unique(store.shots)) <= len(cuts)
        resume = " and resume when their shot returns" if shot_returns else ""
        yield f"tracks end at the cuts before frames {numbers}{resume}"


def _find_video_problems(store: Store, faults: dict[str, np.ndarray]) -> Iterator[tuple[str, str]]:
    """Yield each warning about the video with a remedy, given masks (T,) of faulty frames."""
    remedies = {
        "blank": "nothing is tracked in blank frames: choose a range without them with --frames",
        "damaged": "use an intact copy of the video, or leave the damaged frames out with --frames",
    }
    if faults["blank"].all():
        remedies["blank"] = "no frame shows anything: check that this is the right file"
    for name, mask in faults.items():
        if mask.any():
            ranges = store.timeline.format_frames(np.flatnonzero(mask).tolist())
            yield f"{name} frames: {_join(ranges.split(', '))}", remedies[name]
    if store.meta("frames").get("may_be_ground"):
        yield (
            "a pattern was removed as a fence, but may be tiles under moving light: sigma is large",
            "add --set data.remove_fixed_pattern=true for a fence, or false for tiles",
        )
    if store.meta("frames").get("two_layers") and store.meta("frames").get("fixed_layer"):
        yield (
            "a fixed layer could be removed only in part, and points may stick to what is left",
            "check the tracks in `omni view`, and use less compressed footage if there is any",
        )
    elif store.meta("frames").get("two_layers"):
        yield (
            "two layers move differently: fine detail stays in place while the coarse image moves, "
            "and data.remove_fixed_pattern has left it",
            "if the detail belongs to the sensor, the optics or a fence, add --set "
            "data.remove_fixed_pattern=true; if it is ground under moving light or haze, do not",
        )


def _find_track_problems(
    run: Run, objects: dict[int, dict[str, float]], unmatched: np.ndarray
) -> Iterator[tuple[str, str]]:
    """Yield each warning about the tracks with a remedy, given `_find_unmatched`."""
    store = run.store
    limits = {0: MAX_WRONG_BACKGROUND, MOVING_LABEL: MAX_WRONG_MOVING}
    wrong = {
        label: f"{fate['contradicted']:.0%} on {_name(label)}"
        for label, fate in objects.items()
        if fate["contradicted"] > limits.get(label, MAX_WRONG_OBJECT)
    }
    if wrong:
        warning = f"tracks lead to surfaces of another appearance: {_join(list(wrong.values()))}"
        yield warning, _suggest_for_tracks(run)
    breaks = _find_breaks(run)
    if len(breaks):
        numbers = _join([f"{number:.0f}" for number in store.timeline.numbers[breaks]])
        warning = f"tracks end before frames {numbers}, where optical flow fails"
        yield warning, _suggest_for_tracks(run)
    if unmatched.any():
        ranges = store.timeline.format_frames(np.flatnonzero(unmatched).tolist())
        warning = f"optical flow fails in frames {_join(ranges.split(', '))}"
        remedy = "they resemble no adjacent frame: check them for noise, flashes and blur"
        yield warning, _suggest_stride(store) or remedy


def _find_unmatched(run: Run, usable: np.ndarray) -> np.ndarray:
    """Return the usable frames (T,) that match no neighbor along the flow, however consistent."""
    store = run.store
    graph = run.scene.flow_graph
    xy = pixel_centers(store.size, 1 + min(store.size) // 48).reshape(-1, 2)
    center = np.zeros((1, 2))
    best = np.full(store.num_frames, np.nan)
    noise = NoisyFrames(store.frames)

    def correlate(first: np.ndarray, second: np.ndarray, moved: np.ndarray) -> float:
        a, b = sample_colors(first, xy, center), sample_colors(second, moved, center)
        a, b = a - a.mean(0), b - b.mean(0)
        return (np.sum(a * b) + 1) / (np.sqrt(np.sum(a * a) * np.sum(b * b)) + 1)

    for t in np.flatnonzero(usable[:-1] & usable[1:]).tolist():
        if graph.has_pair(t, t + 1):
            moved = graph.advect(t, t + 1, xy)[0]
            correlation = correlate(store.frames[t], store.frames[t + 1], moved)
            if correlation < MIN_FRAME_CORRELATION:
                correlation = correlate(noise.denoise(t), noise.denoise(t + 1), moved)
            best[t : t + 2] = np.fmax(best[t : t + 2], correlation)
            store.release()
    return best < MIN_FRAME_CORRELATION


def _name(label: int) -> str:
    return {0: "background", MOVING_LABEL: "moving subjects"}.get(label, f"object {label}")


def _find_breaks(run: Run) -> np.ndarray:
    """Return the frames within a shot that no flow connects to the content before them."""
    scene = run.scene
    shots = run.store.shots
    frames = np.flatnonzero(~scene.blank_frames)
    components = scene.components[frames]
    last = np.array([np.flatnonzero(components == c)[-1] for c in components], int)
    ends = np.maximum.accumulate(last)[:-1] == np.arange(len(frames) - 1)
    return frames[1:][ends & (np.diff(shots[frames]) == 0)]


def _join(items: list[str]) -> str:
    rest = len(items) - MAX_LISTED
    listed = ", ".join(items[:MAX_LISTED])
    return f"{listed} and {rest} more" if rest > 0 else listed


def _average_held_out(fit: dict[str, Any], metric: str, default: float) -> float:
    """Average a held-out metric over the windows of the fit in a report."""
    windows = fit.get("held_out") or [{}]
    return float(np.mean([errors.get(metric, default) for errors in windows]))


def _describe_fit(fit: dict[str, Any], store: Store) -> Iterator[str]:
    """Yield a line on the fit in a report. A disagreement may as well be the long tracks' fault."""
    if fit.get("held_out"):
        fraction = _average_held_out(fit, "within_3px", default=1)
        tolerance = 3 * tolerance_scale(store.size) / store.region.scale
        yield f"the field is within {tolerance:.2g} px of {fraction:.0%} of the held-out positions"


def _judge_fit(run: Run, fit: dict[str, Any]) -> Iterator[tuple[str, str]]:
    """Yield a warning with its remedy if the fit in a report has failed or ended too early."""
    optim = run.config.optim
    reproduced = _average_held_out(fit, "within_3px", default=1)
    if fit.get("diverged") or reproduced < MIN_REPRODUCED:
        remedy = (
            "undo any changes to the settings optim and loss, or skip the fit with `omni track`"
        )
        yield "the fit has failed", remedy
    elif _average_held_out(fit, "trend", default=0) > MIN_TREND:
        default = OptimConfig()
        setting = f"optim.steps={max(4 * optim.steps, default.steps)}"
        if optim.warm_start_steps < default.warm_start_steps:
            setting += f" --set optim.warm_start_steps={default.warm_start_steps}"
        yield "the fit ended while its error was still falling", f"fit longer with --set {setting}"


def _suggest_stride(store: Store) -> str | None:
    """Return the option that selects the first channel, if the frames alternate between several."""
    count = count_channels(store.frames)
    if count == 1:
        return None
    timeline = store.timeline
    stride = timeline.positions[count] - timeline.positions[0]
    return (
        f"the frames alternate between {count} appearances, as interleaved channels do: track one "
        f"at a time, the first with --frames {timeline.numbers[0]:.0f}-{timeline.numbers[-1]:.0f}"
        f"x{stride:.0f}"
    )


def _suggest_for_tracks(run: Run) -> str:
    """Return a remedy for wrong tracks. A longer fit is none, because it learns from them."""
    if remedy := _suggest_stride(run.store):
        return remedy
    config = run.config
    if config.flow.provider == "search" and config.data.resolution < REFERENCE_SIDE_PX:
        return "these settings favor speed: try --config cpu, or --config default with a GPU"
    remedy = "check and pin the tracks that matter in `omni view`"
    is_spared = not run.store.find_needy_frames(Need.UNSTABLE).all()
    return f"try --set effort=full, or {remedy}" if is_spared else remedy
