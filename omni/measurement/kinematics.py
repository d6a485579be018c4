"""Position, speed, distance, angle and frequency of points in a plane, with standard errors.

Positions are low-pass filtered and differentiated at their timestamps, never across frames in which
a point is occluded. Shapes: N points, T frames.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view
from scipy.ndimage import convolve1d, distance_transform_edt
from scipy.optimize import minimize_scalar

from omni.errors import OmniError
from omni.geometry.coords import length
from omni.geometry.covariance import covariance, deviations, ellipses_of, mapped_covariance
from omni.measurement.filtering import (
    MIN_SEGMENT_FRAMES,
    check_cutoff,
    frame_interval,
    impulse_response,
    low_pass,
)
from omni.measurement.plane import Plane

__all__ = ["Points", "check_names", "measure"]

LASTING = 6.0
"""Errors of one track that lie n frames apart have about the correlation exp(-n / LASTING), as
measured on generated clips (docs/experiments/measurement.md)."""

CUBIC = np.array([1, -4, 6, -4, 1]) / 6
"""Weights of five frames that tell how far the third is from the cubic through the others."""

JITTER, CALMEST, NEARBY = 0.3, 0.03, 7
"""Errors of speeds grow with this power of a track's jitter over what its standard deviations
explain; the least such ratio; and the frames in which it is measured."""

JUMP = 20.0
"""How many times a track's usual jitter, and what its standard deviations explain, is a jump."""

CLEAR = 4.0
"""Standard errors by which three points must bend to tell to which side their angle counts."""

CUTOFFS = np.geomspace(0.02, 0.3, 25)
"""Cycles per frame among which the cutoff is chosen."""

CHANCE = 1.5
"""How many times the mean square that errors explain may be taken away: it varies by chance."""

HEADROOM = 1.25
"""Factor above the lowest cutoff that errors explain, which smooths away some of the motion as well
(docs/experiments/measurement.md)."""


@dataclass(frozen=True)
class Points:
    """Named points that are measured.

    Attributes:
        names: of the N points.
        xy: (N, T, 2) pixels.
        visible: (N, T) bool.
        sigma: (N, T) standard deviations, pixels.
        times: (T,) seconds, or frames where the rate is unknown.
        moment: unit of the times, `s` or `frame`.
        aspect, correlation: (N, T) shape of the error ellipses, as `Tracks` have it.
    """

    names: Sequence[str]
    xy: np.ndarray
    visible: np.ndarray
    sigma: np.ndarray
    times: np.ndarray
    moment: str = "s"
    aspect: np.ndarray | float = 1.0
    correlation: np.ndarray | float = 0.0


def measure(
    points: Points,
    plane: Plane,
    cutoff: float | None = None,
    distances: Sequence[Sequence[str]] = (),
    angles: Sequence[Sequence[str]] = (),
    frequencies: Sequence[str] = (),
) -> tuple[dict[str, np.ndarray], float]:
    """Compute positions, speeds, distances, angles and frequencies with standard errors.

    Args:
        points: tracks to measure. Their timestamps may be unevenly spaced.
        plane: plane in which the points move.
        cutoff: low-pass cutoff in cycles per unit of time. 0 disables the filter, and None selects
            the cutoff from the errors of the tracks.
        distances: pairs of names.
        angles: triples of names with the vertex second. Angles are unwrapped, in degrees.
        frequencies: names of oscillating points.

    Returns:
        Columns (T,), whose names include the unit and `se` for standard errors, and the applied
        cutoff, which is 0 if nothing was filtered. `NAME_filtered` is 1 in filtered frames.

    Raises:
        OmniError: invalid names, timestamps or cutoff, or a point is never visible.
    """
    check_names(points.names, distances, angles, frequencies)
    check_cutoff(cutoff, points.times, points.moment)
    hidden = [
        name for name, seen in zip(points.names, points.visible, strict=True) if not seen.any()
    ]
    if hidden:
        raise OmniError(f"{hidden[0]} is hidden in every frame: place it where it is seen")
    raw = np.where(points.visible[..., None], plane.locate(points.xy.astype(np.float64)), np.nan)
    given = covariance(points.sigma, points.aspect, points.correlation)
    errors = mapped_covariance(plane.locate, points.xy, given)
    if cutoff is None:
        cutoff = HEADROOM * _least_cutoff(raw, ellipses_of(errors)[0], points.times)
    places, filtered = low_pass(raw, points.times, cutoff)
    moment, unit = points.moment, plane.unit
    velocity = _central(places, points.times)
    acceleration = _central(velocity, points.times)
    position_error, speed_error, acceleration_error = _propagate_errors(
        raw, _roots(errors, points.visible), points.times, cutoff * filtered
    )
    columns: dict[str, np.ndarray] = {}
    for k, name in enumerate(points.names):
        for axis, letter in enumerate("xy"):
            columns[f"{name}_{letter}_{unit}"] = places[k, :, axis]
            columns[f"{name}_{letter}_se_{unit}"] = deviations(position_error[k])[:, axis]
            columns[f"{name}_raw_{letter}_{unit}"] = raw[k, :, axis]
            columns[f"{name}_velocity_{letter}_{unit}_per_{moment}"] = velocity[k, :, axis]
        start = points.visible[k].argmax()
        moved = places[k] - places[k, start]
        for what, vector, error, per in (
            ("displacement", moved, position_error[k] + position_error[k, start], ""),
            ("speed", velocity[k], speed_error[k], f"_per_{moment}"),
            ("acceleration", acceleration[k], acceleration_error[k], f"_per_{moment}2"),
        ):
            columns[f"{name}_{what}_{unit}{per}"] = length(vector)
            columns[f"{name}_{what}_se_{unit}{per}"] = _along(vector, error)
        columns[f"{name}_filtered"] = filtered[k].astype(np.uint8)
    index = {name: k for k, name in enumerate(points.names)}
    for first, second in distances:
        apart = places[index[first]] - places[index[second]]
        error = position_error[index[first]] + position_error[index[second]]
        columns[f"{first}_{second}_distance_{unit}"] = length(apart)
        columns[f"{first}_{second}_distance_se_{unit}"] = _along(apart, error)
    for names in angles:
        some = [index[name] for name in names]
        turn, error = _angle(places[some], position_error[some])
        columns["_".join([*names, "angle_deg"])] = turn
        columns["_".join([*names, "angle_se_deg"])] = error
    per = "hz" if moment == "s" else f"per_{moment}"
    for name in frequencies:
        found = _frequency(raw[index[name]], points.times)
        for column, value in zip((f"frequency_{per}", f"frequency_se_{per}"), found, strict=True):
            columns[f"{name}_{column}"] = np.full(len(points.times), value)
    return columns, float(cutoff) if filtered.any() else 0.0


def check_names(
    names: Sequence[str],
    distances: Sequence[Sequence[str]] = (),
    angles: Sequence[Sequence[str]] = (),
    frequencies: Sequence[str] = (),
) -> None:
    """Check the names of points and the groups that refer to them.

    Raises:
        OmniError: a name is empty, repeated or unknown, a group has the wrong size, or two
            measurements would share a column.
    """
    for name, count in Counter(names).items():
        if count > 1 or not name.strip():
            problem = "duplicate" if count > 1 else "empty"
            raise OmniError(f"{problem} point name {name!r}: give each point a unique name")
    prefixes = [f"{name}{suffix}" for name in names for suffix in ("_x", "_raw_x")]
    for quantity, requested in (("distance", distances), ("angle", angles)):
        prefixes += {tuple(group): "_".join([*group, quantity]) for group in requested}.values()
    if shared := [prefix for prefix, count in Counter(prefixes).items() if count > 1]:
        raise OmniError(f"two measurements would share the column {shared[0]}: rename a point")
    groups = [(group, 2) for group in distances] + [(group, 3) for group in angles]
    for group, count in [*groups, *(([name], 1) for name in frequencies)]:
        unknown = [name for name in group if name not in names]
        if unknown or len(group) != count:
            what = f"no point {unknown[0]}" if unknown else f"{len(group)} points, not {count}"
            raise OmniError(f"{','.join(group)} names {what}: there are {', '.join(names)}")
        if len(set(group)) < count:
            raise OmniError(f"{','.join(group)} names a point twice: give {count} different ones")


def _central(values: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Differentiate values (N, T, 2) with the parabola through each frame and its neighbors."""
    found = np.full_like(values, np.nan)
    if len(times) > 2:
        found[:, 1:-1] = np.gradient(values, times, axis=1)[:, 1:-1]
    # A difference of two frames around a hidden one would reach across it.
    return np.where(np.isfinite(values), found, np.nan)


def _propagate_errors(
    raw: np.ndarray, roots: np.ndarray, times: np.ndarray, cutoffs: np.ndarray
) -> np.ndarray:
    """Compute the covariances (3, N, T, 2, 2) of position, velocity and acceleration.

    Each frame is treated as part of an evenly spaced track with the local frame interval.

    Args:
        raw: (N, T, 2) unfiltered positions, NaN where occluded.
        roots: (N, T, 2, 2) square roots of their covariances.
        times: (T,) timestamps.
        cutoffs: (N, T) cutoff applied to each position, in cycles per unit of time.
    """
    jitter, jump = (each[..., None, None] for each in _roughness(raw, roots, times))
    intervals = np.broadcast_to(_local_intervals(times), cutoffs.shape)
    visible, result = np.isfinite(raw[..., 0]), np.full((3, *roots.shape), np.nan)
    for cutoff, interval in set(zip(cutoffs[visible], intervals[visible], strict=True)):
        selected = visible & (cutoffs == cutoff) & (intervals == interval)
        weights = impulse_response(cutoff * interval)
        # Jitter counts as far as the filter passes it: the central weight is the mean gain.
        noise = jitter ** (JITTER * weights.max())
        for order in range(3):
            scaled = roots * np.maximum(noise if order else 1.0, jump)
            result[order][selected] = _propagated(scaled, weights)[selected]
            weights = _difference(weights) / interval
    return result


def _local_intervals(times: np.ndarray) -> np.ndarray:
    """Return the even spacing (T,) at which `_central` would amplify tracking drift equally.

    Values are rounded to quarter octaves around the median interval, so that few are distinct.
    """
    median = frame_interval(times)
    if len(times) < 3:
        return np.full(len(times), median)
    before, after = np.diff(times)[:-1], np.diff(times)[1:]
    local = (before + after) / (np.sqrt(2) * np.hypot(before / after, after / before))
    return np.pad(median * 2 ** (np.round(4 * np.log2(local / median)) / 4), 1, mode="edge")


def _cubic_residuals(positions: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return the distance (N, T) of each position from the cubic through its four neighbors.

    This is the fourth divided difference, scaled to the noise gain of CUBIC.
    """
    residuals = np.full(positions.shape[:2], np.nan)
    if len(times) >= len(CUBIC):
        windows = sliding_window_view(times, len(CUBIC))
        weights = 1 / (windows[:, :, None] - windows[:, None] + np.eye(len(CUBIC))).prod(-1)
        weights *= np.linalg.norm(CUBIC) / np.linalg.norm(weights, axis=1, keepdims=True)
        neighbors = sliding_window_view(positions, len(CUBIC), axis=1)
        residuals[:, 2:-2] = length(np.einsum("ntck,tk->ntc", neighbors, weights))
    return residuals


def _difference(weights: np.ndarray) -> np.ndarray:
    """Weights of the frames around in the central difference of what has some weights."""
    padded = np.pad(weights, 2)
    return (padded[:-2] - padded[2:]) / 2


def _propagated(roots: np.ndarray, weights: np.ndarray) -> np.ndarray:
    """Covariances (N, T, 2, 2) of sums with some weights of the positions around each frame.

    Errors differ from frame to frame, as they do near a query: they are the `roots` (N, T, 2, 2)
    of their covariances times an autoregressive process, whose innovations are independent.
    """
    kept, total, lasting = np.exp(-1 / LASTING), np.zeros_like(roots), np.zeros_like(roots)
    frames = np.arange(roots.shape[1]) - len(weights) // 2
    for k, weight in enumerate(weights):
        lasting = kept * lasting + weight * roots.take(frames + k, 1, mode="clip")
        total += (1 - kept**2) * lasting @ lasting
    return total + kept**2 * lasting @ lasting


def _roots(errors: np.ndarray, visible: np.ndarray) -> np.ndarray:
    """Symmetric square roots of covariances (N, T, 2, 2).

    A place that is not `visible` (N, T) enters no sum, and neither may its large error: it gets
    that of the nearest one that is.
    """
    nearest = [distance_transform_edt(~seen, return_indices=True)[1][0] for seen in visible]
    errors = errors[np.arange(len(errors))[:, None], nearest]
    xx, yy, both = errors[..., :1, :1], errors[..., 1:, 1:], errors[..., :1, 1:]
    area = np.sqrt((xx * yy - both**2).clip(0))
    return (errors + area * np.eye(2)) / np.sqrt(xx + yy + 2 * area).clip(1e-300)


def _roughness(
    places: np.ndarray, roots: np.ndarray, times: np.ndarray
) -> tuple[np.ndarray, np.ndarray]:
    """How many times farther than their errors explain places are from the cubic through others.

    A standard deviation does not say whether a track drifts or jitters, and need not know that it
    is lost for some frames. The track itself shows both.

    Returns:
        (N, T) that ratio in the frames nearby, 1 where it is unknown; (N, T) that of a jump, 0
        where there is none.
    """
    away = _cubic_residuals(places, times)
    ratio = np.ma.masked_invalid(away) / length(deviations(_propagated(roots, CUBIC)))
    usual = np.ma.median(ratio, 1, keepdims=True).filled(1).clip(1)
    known, ratio = 1.0 - np.ma.getmaskarray(ratio), ratio.filled(0)
    squares, count = (convolve1d(each, np.ones(NEARBY), 1) for each in (ratio**2, known))
    jitter = np.where(count > 0, CALMEST + np.sqrt(squares / count.clip(1)), 1)
    return jitter, ratio * (ratio > JUMP * usual)


def _least_cutoff(raw: np.ndarray, sigma: np.ndarray, times: np.ndarray) -> float:
    """Find the lowest cutoff, in cycles per unit of time, whose residuals the errors explain.

    Returns the maximum over all points, or 0 (no filter) if a point moves too fast for any cutoff.

    Source: the discrepancy principle (Morozov, 1966).
    """
    chosen, explained = 0.0, []
    for cutoff in CUTOFFS:
        weights = -impulse_response(cutoff)
        weights[len(weights) // 2] += 1
        explained.append(CHANCE * _propagated(np.eye(2)[None, None], weights)[0, 0, 0, 0])
    for path, size in zip(raw, sigma[..., None], strict=True):
        # A filter spreads the errors of all frames, also to a query, which has none of its own.
        error = np.maximum(size, np.median(size[np.isfinite(path[:, 0])]))
        for cutoff, most in zip(CUTOFFS / frame_interval(times), explained, strict=True):
            away = (path - low_pass(path[None], times, cutoff)[0][0]) / error
            if np.nanmean(away**2) <= most:
                break
        else:
            return 0.0
        chosen = max(chosen, float(cutoff))
    return chosen


def _along(vectors: np.ndarray, errors: np.ndarray) -> np.ndarray:
    """Standard errors (T,) of the lengths of vectors (T, 2), from their covariances (T, 2, 2)."""
    apart = length(vectors)[:, None]
    ahead = np.where(apart < 1e-12, np.sqrt(0.5), vectors / np.maximum(apart, 1e-12))
    return np.sqrt(_variance(ahead, errors))


def _variance(slopes: np.ndarray, errors: np.ndarray) -> np.ndarray:
    """Variances (T,) of what changes by slopes (T, 2) with places of covariances (T, 2, 2)."""
    return np.einsum("ti,tij,tj->t", slopes, errors, slopes)


def _angle(places: np.ndarray, errors: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Degrees (T,) at the second of three points (3, T, 2), and their standard errors (T,).

    They begin between 0 and 180 and go on without jumps. `errors` are covariances (3, T, 2, 2).
    """
    first, second = places[0] - places[1], places[2] - places[1]
    turn = np.arctan2(
        first[:, 0] * second[:, 1] - first[:, 1] * second[:, 0], (first * second).sum(-1)
    )
    # How the angle changes with the ends, and with the vertex, which moves against both.
    ends = [each[:, ::-1] * (-1, 1) / (each**2).sum(-1)[:, None] for each in (first, second)]
    parts = (ends[0], ends[1], ends[1] - ends[0])
    error = np.sqrt(sum(map(_variance, parts, errors[[0, 2, 1]])))
    known = np.isfinite(turn)
    if known.any():
        # In a straight line noise would decide the side, so the first clear bend does.
        bent = np.argmax(known * (1 + (np.abs(np.sin(turn)) > CLEAR * error)))
        turn *= np.copysign(1, turn[bent])
        start, turn[known] = turn[bent], np.unwrap(turn[known])
        turn += start - turn[bent]
    return np.degrees(turn), np.degrees(error)


def _frequency(places: np.ndarray, times: np.ndarray) -> tuple[float, float]:
    """The frequency of the swing that fits places (T, 2) best, beside a drift, and its error.

    Source: the periodogram of least squares, also of uneven times (Lomb, 1976).
    """
    known = np.isfinite(places[:, 0])
    t, values = times[known] - times[known].mean(), places[known]
    if len(t) < MIN_SEGMENT_FRAMES:
        return np.nan, np.nan
    span, step = float(np.ptp(t)), float(np.median(np.diff(t)))

    def swing(frequency: float) -> np.ndarray:
        angle = 2 * np.pi * frequency * t
        return np.stack([np.ones_like(t), t, np.cos(angle), np.sin(angle)], -1)

    def missed(frequency: float) -> float:
        terms = swing(frequency)
        return float(((values - terms @ np.linalg.lstsq(terms, values, rcond=None)[0]) ** 2).sum())

    grid = np.arange(0.7 / span, 0.5 / step, 0.1 / span)
    best = grid[np.argmin([missed(one) for one in grid])]
    bounds = best - 0.1 / span, best + 0.1 / span
    found = float(minimize_scalar(missed, bounds=bounds, method="bounded").x)
    terms = swing(found)
    weights = np.linalg.lstsq(terms, values, rcond=None)[0]
    slope = 2 * np.pi * t[:, None] * (terms[:, 3:] * -weights[2] + terms[:, 2:3] * weights[3])
    slope -= terms @ np.linalg.lstsq(terms, slope, rcond=None)[0]
    noise = missed(found) / max(1, 2 * len(t) - 9)
    return found, float(np.sqrt(noise / max((slope**2).sum(), 1e-300)))
