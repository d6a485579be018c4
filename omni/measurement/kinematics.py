"""Position, speed, distance, angle and frequency of points in a plane, with standard errors.

Positions are low-pass filtered and differentiated at their timestamps, never across frames in which
a point is occluded. Shapes: N points, T frames.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.optimize import minimize_scalar

from omni.errors import OmniError
from omni.geometry.coords import length
from omni.geometry.covariance import (
    covariance,
    decompose_covariance,
    propagate_covariance,
    standard_deviations,
)
from omni.measurement.filtering import (
    MIN_SEGMENT_FRAMES,
    check_cutoff,
    low_pass,
)
from omni.measurement.plane import Plane
from omni.measurement.uncertainty import (
    compute_covariance_roots,
    find_lowest_cutoff,
    propagate_errors,
)

__all__ = ["NamedTracks", "check_names", "measure_kinematics"]

ANGLE_SIGN_SIGMAS = 4.0
"""Standard errors by which three points must bend to tell to which side their angle counts."""

CUTOFF_HEADROOM = 1.25
"""Factor above the lowest cutoff that errors explain, which smooths away some of the motion as well
(docs/experiments/measurement.md)."""


@dataclass(frozen=True)
class NamedTracks:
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
    time_unit: str = "s"
    aspect: np.ndarray | float = 1.0
    correlation: np.ndarray | float = 0.0


def measure_kinematics(
    points: NamedTracks,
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
    check_cutoff(cutoff, points.times, points.time_unit)
    hidden = [
        name for name, seen in zip(points.names, points.visible, strict=True) if not seen.any()
    ]
    if hidden:
        raise OmniError(f"{hidden[0]} is hidden in every frame: place it where it is seen")
    raw = np.where(points.visible[..., None], plane.locate(points.xy.astype(np.float64)), np.nan)
    given = covariance(points.sigma, points.aspect, points.correlation)
    errors = propagate_covariance(plane.locate, points.xy, given)
    if cutoff is None:
        cutoff = CUTOFF_HEADROOM * find_lowest_cutoff(
            raw, decompose_covariance(errors)[0], points.times
        )
    places, filtered = low_pass(raw, points.times, cutoff)
    moment, unit = points.time_unit, plane.unit
    velocity = _differentiate(places, points.times)
    acceleration = _differentiate(velocity, points.times)
    position_error, speed_error, acceleration_error = propagate_errors(
        raw, compute_covariance_roots(errors, points.visible), points.times, cutoff * filtered
    )
    columns: dict[str, np.ndarray] = {}
    for k, name in enumerate(points.names):
        for axis, letter in enumerate("xy"):
            columns[f"{name}_{letter}_{unit}"] = places[k, :, axis]
            columns[f"{name}_{letter}_se_{unit}"] = standard_deviations(position_error[k])[:, axis]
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
            columns[f"{name}_{what}_se_{unit}{per}"] = _compute_length_error(vector, error)
        columns[f"{name}_filtered"] = filtered[k].astype(np.uint8)
    index = {name: k for k, name in enumerate(points.names)}
    for first, second in distances:
        apart = places[index[first]] - places[index[second]]
        error = position_error[index[first]] + position_error[index[second]]
        columns[f"{first}_{second}_distance_{unit}"] = length(apart)
        columns[f"{first}_{second}_distance_se_{unit}"] = _compute_length_error(apart, error)
    for names in angles:
        some = [index[name] for name in names]
        turn, error = _measure_angle(places[some], position_error[some])
        columns["_".join([*names, "angle_deg"])] = turn
        columns["_".join([*names, "angle_se_deg"])] = error
    per = "hz" if moment == "s" else f"per_{moment}"
    for name in frequencies:
        found = _estimate_frequency(raw[index[name]], points.times)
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


def _differentiate(values: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Differentiate values (N, T, 2) with the parabola through each frame and its neighbors."""
    found = np.full_like(values, np.nan)
    if len(times) > 2:
        found[:, 1:-1] = np.gradient(values, times, axis=1)[:, 1:-1]
    # A difference of two frames around a hidden one would reach across it.
    return np.where(np.isfinite(values), found, np.nan)


def _compute_length_error(vectors: np.ndarray, errors: np.ndarray) -> np.ndarray:
    """Standard errors (T,) of the lengths of vectors (T, 2), from their covariances (T, 2, 2)."""
    apart = length(vectors)[:, None]
    ahead = np.where(apart < 1e-12, np.sqrt(0.5), vectors / np.maximum(apart, 1e-12))
    return np.sqrt(_propagate_variance(ahead, errors))


def _propagate_variance(slopes: np.ndarray, errors: np.ndarray) -> np.ndarray:
    """Variances (T,) of what changes by slopes (T, 2) with places of covariances (T, 2, 2)."""
    return np.einsum("ti,tij,tj->t", slopes, errors, slopes)


def _measure_angle(places: np.ndarray, errors: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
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
    error = np.sqrt(sum(map(_propagate_variance, parts, errors[[0, 2, 1]])))
    known = np.isfinite(turn)
    if known.any():
        # In a straight line noise would decide the side, so the first clear bend does.
        bent = np.argmax(known * (1 + (np.abs(np.sin(turn)) > ANGLE_SIGN_SIGMAS * error)))
        turn *= np.copysign(1, turn[bent])
        start, turn[known] = turn[bent], np.unwrap(turn[known])
        turn += start - turn[bent]
    return np.degrees(turn), np.degrees(error)


def _estimate_frequency(places: np.ndarray, times: np.ndarray) -> tuple[float, float]:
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
