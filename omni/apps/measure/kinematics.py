"""Position, speed, distance, angle and frequency of points in a plane, with standard errors.

Positions are low-pass filtered and differentiated at their timestamps, never across frames in which
a point is unknown. Each point is treated on its own, so that no other changes its result.

Shapes: N points, T frames.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np
from scipy.optimize import minimize_scalar

from omni.apps.measure.fast_motion import estimate_removed_motion, measure_noise_share
from omni.apps.measure.filtering import (
    MIN_SEGMENT_FRAMES,
    check_cutoff,
    check_max_gap,
    fill_gaps,
    low_pass,
)
from omni.apps.measure.plane import Plane
from omni.apps.measure.uncertainty import (
    compute_covariance_roots,
    estimate_noise,
    find_lowest_cutoff,
    propagate_errors,
)
from omni.apps.shared.covariance import propagate_covariance
from omni.errors import OmniError
from omni.geometry.coords import length
from omni.geometry.covariance import covariance, decompose_covariance, standard_deviations
from omni.runtime.arguments import validate_arguments

__all__ = ["NamedTracks", "check_names", "measure_kinematics", "name_rate_unit"]

ANGLE_SIGN_SIGMAS = 4.0
"""Deviation from a straight line, in standard errors, that determines the sign of an angle."""

CUTOFF_HEADROOM = 1.6
"""Factor applied to the result of `find_lowest_cutoff`. That removes as much as the noise, of
which the filter passes a part, and so it also removes some real motion."""


@dataclass(frozen=True)
class NamedTracks:
    """Named point tracks with their uncertainty and timestamps.

    Attributes:
        names: Names of the N points.
        xy: (N, T, 2) positions in pixels.
        visible: (N, T) bool mask of the positions to measure.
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


class _Motion(NamedTuple):
    """The filtered motion of one point in the plane. Vectors are (T, 2), and NaN where unknown.

    Attributes:
        raw: Positions as they were tracked.
        derivatives: (3, T, 2) position, velocity and acceleration.
        covariances: (3, T, 2, 2) covariances of their errors, which include the real motion that
            the filter removes.
        cutoffs: (T,) cutoff of each position in cycles per unit of time; 0 if it is not filtered.
        interpolated: (T,) mask of the interpolated positions.
    """

    raw: np.ndarray
    derivatives: np.ndarray
    covariances: np.ndarray
    cutoffs: np.ndarray
    interpolated: np.ndarray


@validate_arguments
def measure_kinematics(
    points: NamedTracks,
    plane: Plane,
    *,
    cutoff: float | None = None,
    distances: Sequence[Sequence[str]] = (),
    angles: Sequence[Sequence[str]] = (),
    frequencies: Sequence[str] = (),
    max_gap: int = 0,
) -> tuple[dict[str, np.ndarray], float]:
    """Compute positions, speeds, distances, angles and frequencies with standard errors.

    Args:
        points: Tracks to measure. Their timestamps may be unevenly spaced.
        plane: Plane in which the points move.
        cutoff: Low-pass cutoff in cycles per unit of time. 0 disables the filter, and None selects
            a cutoff for each point from the errors of its track.
        distances: Pairs of point names.
        angles: Triples of names with the vertex second. Angles are unwrapped, in degrees.
        frequencies: Names of oscillating points.
        max_gap: Interpolate gaps of up to this many frames.

    Returns:
        Columns (T,), whose names include the unit and `se` for standard errors, and the highest
        cutoff that was applied, which is 0 if nothing was filtered. The columns have each point's.

    Raises:
        OmniError: Invalid names, timestamps or cutoff, or a point is never visible.
    """
    if not len(points.names):
        raise OmniError("there are no points to measure: give at least one")
    check_names(points.names, distances, angles, frequencies)
    check_cutoff(cutoff, points.times, points.time_unit)
    check_max_gap(max_gap)
    for name, visible in zip(points.names, points.visible, strict=True):
        if not visible.any():
            raise OmniError(
                f"point {name} is not visible in any frame: move its query to a visible position"
            )
    raw = np.where(points.visible[..., None], plane.locate(points.xy.astype(np.float64)), np.nan)
    pixel_covariances = covariance(points.sigma, points.aspect, points.correlation)
    covariances = propagate_covariance(plane.locate, points.xy, pixel_covariances)
    times = points.times
    time_unit = points.time_unit
    unit = plane.unit
    estimates = _estimate_motions(raw, covariances, times, cutoff, max_gap)
    motions = dict(zip(points.names, estimates, strict=True))
    columns: dict[str, np.ndarray] = {}
    for name, motion in motions.items():
        own_columns = _tabulate_motion(motion, unit, time_unit)
        columns |= {f"{name}_{column}": values for column, values in own_columns.items()}
    for pair in distances:
        first, second = (motions[name] for name in pair)
        separation = first.derivatives[0] - second.derivatives[0]
        distance, error = _measure_length(separation, first.covariances[0] + second.covariances[0])
        columns["_".join([*pair, "distance", unit])] = distance
        columns["_".join([*pair, "distance_se", unit])] = error
    for names in angles:
        own_columns = _tabulate_angle([motions[name] for name in names], times, time_unit)
        columns |= {"_".join([*names, column]): values for column, values in own_columns.items()}
    for name in frequencies:
        estimate = _estimate_frequency(motions[name].raw, times)
        for column, value in zip(("frequency", "frequency_se"), estimate, strict=True):
            columns[f"{name}_{column}_{name_rate_unit(time_unit)}"] = np.full(len(times), value)
    return columns, max(float(motion.cutoffs.max()) for motion in motions.values())


def name_rate_unit(time_unit: str) -> str:
    """Return the unit in the names of the columns that hold cycles per `time_unit`."""
    return "hz" if time_unit == "s" else f"per_{time_unit}"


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
            miscount = f"{len(group)} points, not {count}"
            problem = f"the unknown point {unknown[0]}" if unknown else miscount
            raise OmniError(
                f"{','.join(group)} has {problem}: choose {count} of {', '.join(names)}"
            )
        if len(set(group)) < count:
            raise OmniError(f"{','.join(group)} names a point twice: use {count} different points")


def _estimate_motions(
    raw: np.ndarray, covariances: np.ndarray, times: np.ndarray, cutoff: float | None, max_gap: int
) -> Iterator[_Motion]:
    """Interpolate, filter and differentiate positions (N, T, 2) with covariances (N, T, 2, 2)."""
    xy, covariances, interpolated = fill_gaps(raw, covariances, times, max_gap)
    roots = compute_covariance_roots(covariances, np.isfinite(xy[..., 0]))
    shares = np.array([measure_noise_share(raw[k], roots[k], times) for k in range(len(raw))])
    positions = np.empty_like(xy)
    cutoffs = np.zeros(xy.shape[:2])
    sigmas = decompose_covariance(covariances)[0]
    for k, sigma in enumerate(sigmas):
        own = cutoff
        if own is None:
            # The search takes all jitter for noise. The less of its power is, the more must pass.
            own = CUTOFF_HEADROOM * find_lowest_cutoff(xy[k], sigma, times) / shares[k] ** 2
        positions[k], filtered = low_pass(xy[k], times, own)
        cutoffs[k, filtered] = own
    errors = propagate_errors(xy, roots, times, cutoffs, interpolated, shares)
    for k, position in enumerate(positions):
        if applied := cutoffs[k].max():
            removed = np.where(cutoffs[k, :, None] > 0, xy[k] - position, np.nan)
            removed = _stack_derivatives(removed, times)
            noise = estimate_noise(raw[k], sigmas[k], times, shares[k])
            errors[:, k] += estimate_removed_motion(removed, noise, times, applied)
        derivatives = _stack_derivatives(position, times)
        yield _Motion(raw[k], derivatives, errors[:, k], cutoffs[k], interpolated[k])


def _stack_derivatives(position: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Return positions (T, 2) with their velocities and accelerations, as (3, T, 2)."""
    velocity = _differentiate(position, times)
    return np.stack([position, velocity, _differentiate(velocity, times)])


def _tabulate_motion(motion: _Motion, unit: str, time_unit: str) -> dict[str, np.ndarray]:
    """Return the (T,) columns of one point, without its name."""
    columns = {}

    def add(quantity: str, order: int, values: np.ndarray, error: np.ndarray) -> None:
        full_unit = unit + ("", f"_per_{time_unit}", f"_per_{time_unit}2")[order]
        columns[f"{quantity}_{full_unit}"] = values
        columns[f"{quantity}_se_{full_unit}"] = np.where(np.isnan(values), np.nan, error)

    errors = standard_deviations(motion.covariances)
    for axis, letter in enumerate("xy"):
        for order, quantity in enumerate((letter, f"velocity_{letter}", f"acceleration_{letter}")):
            add(quantity, order, motion.derivatives[order, :, axis], errors[order, :, axis])
        columns[f"raw_{letter}_{unit}"] = motion.raw[:, axis]
    position, velocity, acceleration = motion.derivatives
    position_error, velocity_error, acceleration_error = motion.covariances
    start = np.isfinite(position[:, 0]).argmax()
    displacement_error = position_error + position_error[start]
    add("displacement", 0, *_measure_length(position - position[start], displacement_error))
    add("speed", 1, *_measure_length(velocity, velocity_error))
    add("acceleration", 2, *_measure_length(acceleration, acceleration_error))
    heading = _normalize(velocity)
    normal = heading[:, ::-1] * (-1, 1)
    # An error of the heading turns the acceleration across the path into one along it.
    speed = length(velocity).clip(1e-12)
    heading_variance = _propagate_variance(normal, velocity_error) / speed**2
    variance = _propagate_variance(heading, acceleration_error)
    variance += (acceleration * normal).sum(-1) ** 2 * heading_variance.clip(max=1)
    add("acceleration_along", 2, (acceleration * heading).sum(-1), np.sqrt(variance))
    columns["filtered"] = (motion.cutoffs > 0).astype(np.uint8)
    columns[f"cutoff_{name_rate_unit(time_unit)}"] = np.full(len(position), motion.cutoffs.max())
    columns["interpolated"] = motion.interpolated.astype(np.uint8)
    return columns


def _differentiate(values: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Differentiate values (T, ...) with the parabola through each frame and its neighbors."""
    derivative = np.full_like(values, np.nan)
    if len(times) > 2:
        derivative[1:-1] = np.gradient(values, times, axis=0)[1:-1]
    # Do not differentiate across a gap of one frame.
    return np.where(np.isfinite(values), derivative, np.nan)


def _normalize(vectors: np.ndarray) -> np.ndarray:
    """Return the directions of (T, 2) vectors, and a diagonal for those of no length."""
    norms = length(vectors)[:, None]
    return np.where(norms < 1e-12, np.sqrt(0.5), vectors / np.maximum(norms, 1e-12))


def _measure_length(vectors: np.ndarray, covariances: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the (T,) lengths of (T, 2) vectors and their standard errors, given covariances."""
    return length(vectors), np.sqrt(_propagate_variance(_normalize(vectors), covariances))


def _propagate_variance(gradients: np.ndarray, covariances: np.ndarray) -> np.ndarray:
    """Return the (T,) variance of a scalar from (T, 2) gradients and (T, 2, 2) covariances."""
    return np.einsum("ti,tij,tj->t", gradients, covariances, gradients)


def _tabulate_angle(
    motions: Sequence[_Motion], times: np.ndarray, time_unit: str
) -> dict[str, np.ndarray]:
    """Return the (T,) columns of the angle at the second of three points, without their names.

    The angle starts between 0 and 180 degrees and is unwrapped over time. Its velocity is positive
    while it grows.
    """
    first, second = (motions[k].derivatives[0] - motions[1].derivatives[0] for k in (0, 2))
    cross = first[:, 0] * second[:, 1] - first[:, 1] * second[:, 0]
    angle = np.arctan2(cross, (first * second).sum(-1))
    # Gradients of the angle with respect to the three points.
    ends = [arm[:, ::-1] * (-1, 1) / (arm**2).sum(-1)[:, None] for arm in (first, second)]
    variance = np.zeros(len(times))
    velocity_variance = np.zeros(len(times))
    for gradient, motion in zip((ends[0], ends[1] - ends[0], ends[1]), motions, strict=True):
        position_error, velocity_error, _ = motion.covariances
        variance += _propagate_variance(gradient, position_error)
        velocity_variance += _propagate_variance(gradient, velocity_error)
        velocity_variance += _propagate_variance(_differentiate(gradient, times), position_error)
    error = np.sqrt(variance)
    known = np.isfinite(angle)
    if known.any():
        # Noise decides the sign for collinear points, so take it from the first clear bend.
        first_bend = np.argmax(known * (1 + (np.abs(np.sin(angle)) > ANGLE_SIGN_SIGMAS * error)))
        angle *= np.copysign(1, angle[first_bend])
        start = angle[first_bend]
        angle[known] = np.unwrap(angle[known])
        angle += start - angle[first_bend]
    return {
        "angle_deg": np.degrees(angle),
        "angle_se_deg": np.degrees(error),
        f"angular_velocity_deg_per_{time_unit}": np.degrees(_differentiate(angle, times)),
        f"angular_velocity_se_deg_per_{time_unit}": np.degrees(np.sqrt(velocity_variance)),
    }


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
