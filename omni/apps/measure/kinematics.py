"""Position, speed, distance, angle and frequency of points in a plane, with standard errors.

Positions are low-pass filtered and differentiated at their timestamps, never across frames in which
a point is occluded. Shapes: N points, T frames.
"""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.optimize import minimize_scalar

from omni.apps.measure.filtering import MIN_SEGMENT_FRAMES, check_cutoff, low_pass
from omni.apps.measure.plane import Plane
from omni.apps.measure.uncertainty import (
    compute_covariance_roots,
    find_lowest_cutoff,
    propagate_errors,
)
from omni.apps.shared.covariance import propagate_covariance
from omni.errors import OmniError
from omni.geometry.coords import length
from omni.geometry.covariance import covariance, decompose_covariance, standard_deviations
from omni.runtime.arguments import validate_arguments

__all__ = ["NamedTracks", "check_names", "measure_kinematics"]

ANGLE_SIGN_SIGMAS = 4.0
"""Deviation from a straight line, in standard errors, that determines the sign of an angle."""

CUTOFF_HEADROOM = 1.6
"""Factor applied to the result of `find_lowest_cutoff`. That also removes some real motion, because
sigma covers the heavy tails of the errors, and so exceeds their typical size."""


@dataclass(frozen=True)
class NamedTracks:
    """Named point tracks with their uncertainty and timestamps.

    Attributes:
        names: Names of the N points.
        xy: (N, T, 2) positions in pixels.
        visible: (N, T) bool visibility.
        sigma: (N, T) standard deviations in pixels.
        times: (T,) timestamps in seconds, or frame numbers if the frame rate is unknown.
        time_unit: Unit of `times`, `s` or `frame`.
        aspect: (N, T) ratio of the x to the y standard deviation.
        correlation: (N, T) correlation between the x and y errors.
    """

    names: Sequence[str]
    xy: np.ndarray
    visible: np.ndarray
    sigma: np.ndarray
    times: np.ndarray
    time_unit: str = "s"
    aspect: np.ndarray | float = 1.0
    correlation: np.ndarray | float = 0.0


@validate_arguments
def measure_kinematics(
    points: NamedTracks,
    plane: Plane,
    *,
    cutoff: float | None = None,
    distances: Sequence[Sequence[str]] = (),
    angles: Sequence[Sequence[str]] = (),
    frequencies: Sequence[str] = (),
) -> tuple[dict[str, np.ndarray], float]:
    """Compute positions, speeds, distances, angles and frequencies with standard errors.

    Args:
        points: Tracks to measure. Their timestamps may be unevenly spaced.
        plane: Plane in which the points move.
        cutoff: Low-pass cutoff in cycles per unit of time. 0 disables the filter, and None selects
            the cutoff from the errors of the tracks.
        distances: Pairs of point names.
        angles: Triples of names with the vertex second. Angles are unwrapped, in degrees.
        frequencies: Names of oscillating points.

    Returns:
        Columns (T,), whose names include the unit and `se` for standard errors, and the applied
        cutoff, which is 0 if nothing was filtered. `NAME_filtered` is 1 in filtered frames.

    Raises:
        OmniError: Invalid names, timestamps or cutoff, or a point is never visible.
    """
    check_names(points.names, distances, angles, frequencies)
    check_cutoff(cutoff, points.times, points.time_unit)
    never_visible = [
        name
        for name, visible in zip(points.names, points.visible, strict=True)
        if not visible.any()
    ]
    if never_visible:
        raise OmniError(
            f"point {never_visible[0]} is not visible in any frame: move its query to a "
            "visible position"
        )
    raw = np.where(points.visible[..., None], plane.locate(points.xy.astype(np.float64)), np.nan)
    pixel_covariances = covariance(points.sigma, points.aspect, points.correlation)
    covariances = propagate_covariance(plane.locate, points.xy, pixel_covariances)
    if cutoff is None:
        cutoff = CUTOFF_HEADROOM * find_lowest_cutoff(
            raw, decompose_covariance(covariances)[0], points.times
        )
    positions, filtered = low_pass(raw, points.times, cutoff)
    time_unit = points.time_unit
    unit = plane.unit
    velocity = _differentiate(positions, points.times)
    acceleration = _differentiate(velocity, points.times)
    position_error, speed_error, acceleration_error = propagate_errors(
        raw, compute_covariance_roots(covariances, points.visible), points.times, cutoff * filtered
    )
    columns: dict[str, np.ndarray] = {}
    for k, name in enumerate(points.names):
        for axis, letter in enumerate("xy"):
            columns[f"{name}_{letter}_{unit}"] = positions[k, :, axis]
            columns[f"{name}_{letter}_se_{unit}"] = standard_deviations(position_error[k])[:, axis]
            columns[f"{name}_raw_{letter}_{unit}"] = raw[k, :, axis]
            columns[f"{name}_velocity_{letter}_{unit}_per_{time_unit}"] = velocity[k, :, axis]
        start = points.visible[k].argmax()
        displacement = positions[k] - positions[k, start]
        for quantity, vector, error, suffix in (
            ("displacement", displacement, position_error[k] + position_error[k, start], ""),
            ("speed", velocity[k], speed_error[k], f"_per_{time_unit}"),
            ("acceleration", acceleration[k], acceleration_error[k], f"_per_{time_unit}2"),
        ):
            columns[f"{name}_{quantity}_{unit}{suffix}"] = length(vector)
            columns[f"{name}_{quantity}_se_{unit}{suffix}"] = _compute_length_error(vector, error)
        columns[f"{name}_filtered"] = filtered[k].astype(np.uint8)
    index = {name: k for k, name in enumerate(points.names)}
    for first, second in distances:
        separation = positions[index[first]] - positions[index[second]]
        error = position_error[index[first]] + position_error[index[second]]
        columns[f"{first}_{second}_distance_{unit}"] = length(separation)
        columns[f"{first}_{second}_distance_se_{unit}"] = _compute_length_error(separation, error)
    for names in angles:
        indices = [index[name] for name in names]
        angle, error = _measure_angle(positions[indices], position_error[indices])
        columns["_".join([*names, "angle_deg"])] = angle
        columns["_".join([*names, "angle_se_deg"])] = error
    suffix = "hz" if time_unit == "s" else f"per_{time_unit}"
    for name in frequencies:
        estimate = _estimate_frequency(raw[index[name]], points.times)
        for column, value in zip(
            (f"frequency_{suffix}", f"frequency_se_{suffix}"), estimate, strict=True
        ):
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
        OmniError: A name is empty, repeated or unknown, a group has the wrong size, or two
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
            problem = (
                f"the unknown point {unknown[0]}"
                if unknown
                else f"{len(group)} points, not {count}"
            )
            raise OmniError(
                f"{','.join(group)} has {problem}: choose {count} of {', '.join(names)}"
            )
        if len(set(group)) < count:
            raise OmniError(f"{','.join(group)} names a point twice: use {count} different points")


def _differentiate(values: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Differentiate values (N, T, 2) with the parabola through each frame and its neighbors."""
    derivative = np.full_like(values, np.nan)
    if len(times) > 2:
        derivative[:, 1:-1] = np.gradient(values, times, axis=1)[:, 1:-1]
    # Do not differentiate across an occluded frame.
    return np.where(np.isfinite(values), derivative, np.nan)


def _compute_length_error(vectors: np.ndarray, covariances: np.ndarray) -> np.ndarray:
    """Return the (T,) standard errors of the lengths of (T, 2) vectors, given their covariances."""
    norms = length(vectors)[:, None]
    directions = np.where(norms < 1e-12, np.sqrt(0.5), vectors / np.maximum(norms, 1e-12))
    return np.sqrt(_propagate_variance(directions, covariances))


def _propagate_variance(gradients: np.ndarray, covariances: np.ndarray) -> np.ndarray:
    """Return the (T,) variance of a scalar from (T, 2) gradients and (T, 2, 2) covariances."""
    return np.einsum("ti,tij,tj->t", gradients, covariances, gradients)


def _measure_angle(positions: np.ndarray, covariances: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the (T,) angle at the second of three points and its standard error, in degrees.

    `positions` is (3, T, 2) and `covariances` is (3, T, 2, 2). The angle starts between 0 and 180
    degrees and is unwrapped over time.
    """
    first = positions[0] - positions[1]
    second = positions[2] - positions[1]
    angle = np.arctan2(
        first[:, 0] * second[:, 1] - first[:, 1] * second[:, 0], (first * second).sum(-1)
    )
    # Gradients of the angle with respect to the two end points and the vertex.
    ends = [arm[:, ::-1] * (-1, 1) / (arm**2).sum(-1)[:, None] for arm in (first, second)]
    gradients = (ends[0], ends[1], ends[1] - ends[0])
    error = np.sqrt(sum(map(_propagate_variance, gradients, covariances[[0, 2, 1]])))
    known = np.isfinite(angle)
    if known.any():
        # Noise decides the sign for collinear points, so take it from the first clear bend.
        first_bend = np.argmax(known * (1 + (np.abs(np.sin(angle)) > ANGLE_SIGN_SIGMAS * error)))
        angle *= np.copysign(1, angle[first_bend])
        start = angle[first_bend]
        angle[known] = np.unwrap(angle[known])
        angle += start - angle[first_bend]
    return np.degrees(angle), np.degrees(error)


def _estimate_frequency(positions: np.ndarray, times: np.ndarray) -> tuple[float, float]:
    """Fit a sinusoid and a linear trend to (T, 2) positions.

    Source: least-squares periodogram for unevenly spaced samples (Lomb, 1976).

    Returns:
        The frequency and its standard error in cycles per unit of time; NaN for a short track.
    """
    known = np.isfinite(positions[:, 0])
    t = times[known] - times[known].mean()
    values = positions[known]
    if len(t) < MIN_SEGMENT_FRAMES:
        return np.nan, np.nan
    span = float(np.ptp(t))
    step = float(np.median(np.diff(t)))

    def build_basis(frequency: float) -> np.ndarray:
        """Build the design matrix of a linear trend plus a sinusoid."""
        angle = 2 * np.pi * frequency * t
        return np.stack([np.ones_like(t), t, np.cos(angle), np.sin(angle)], -1)

    def compute_cost(frequency: float) -> float:
        terms = build_basis(frequency)
        return float(((values - terms @ np.linalg.lstsq(terms, values, rcond=None)[0]) ** 2).sum())

    # Search from 0.7 cycles per recording to the Nyquist frequency. A peak is about 1 / span wide,
    # so steps of a tenth of that cannot miss it.
    grid = np.arange(0.7 / span, 0.5 / step, 0.1 / span)
    best = grid[np.argmin([compute_cost(candidate) for candidate in grid])]
    bounds = best - 0.1 / span, best + 0.1 / span
    peak = float(minimize_scalar(compute_cost, bounds=bounds, method="bounded").x)
    terms = build_basis(peak)
    weights = np.linalg.lstsq(terms, values, rcond=None)[0]
    jacobian = 2 * np.pi * t[:, None] * (terms[:, 3:] * -weights[2] + terms[:, 2:3] * weights[3])
    jacobian -= terms @ np.linalg.lstsq(terms, jacobian, rcond=None)[0]
    noise = compute_cost(peak) / max(1, 2 * len(t) - 9)
    return peak, float(np.sqrt(noise / max((jacobian**2).sum(), 1e-300)))
