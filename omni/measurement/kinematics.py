"""Position, speed, distance, angle and frequency of points in a plane, with standard errors.

Positions are filtered without delay; speed is the length of their central difference, so that a
spreadsheet gets the same. Nothing reaches across frames in which a point is hidden. Letters: N
points, T frames.
"""

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
from scipy.ndimage import convolve1d, distance_transform_edt
from scipy.optimize import minimize_scalar

from omni.errors import OmniError
from omni.maths import covariance, deviations, ellipses_of, length, mapped_covariance
from omni.measurement.plane import Plane

__all__ = ["Points", "check_names", "measure"]

LASTING = 6.0
"""Errors of one track that lie n frames apart have about the correlation exp(-n / LASTING), as
measured on generated clips (docs/experiments/measurement.md)."""

TWICE = 0.802
"""A Butterworth filter of second order that runs forwards and backwards has its half power at this
share of its own cutoff (Winter, Biomechanics and Motor Control of Human Movement, 2009)."""

SHORTEST = 8
"""Frames below which a part of a track is not filtered."""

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
    """Columns (T,) by name, with their units and `se` for standard errors, and the cutoff.

    Args:
        points: that are measured.
        plane: in which they move.
        cutoff: of the low-pass filter, cycles per unit of time; 0 for none; None: a quarter
            above the lowest at which the errors of the tracks explain what it takes away.
        distances: pairs of names.
        angles: names of three points, the second of which is the vertex; degrees, without jumps.
        frequencies: names of points that swing.

    Raises:
        OmniError: a name is none of the points', or a point is hidden throughout.
    """
    check_names(points.names, distances, angles, frequencies)
    hidden = [
        name for name, seen in zip(points.names, points.visible, strict=True) if not seen.any()
    ]
    if hidden:
        raise OmniError(f"{hidden[0]} is hidden in every frame: place it where it is seen")
    raw = np.where(points.visible[..., None], plane.locate(points.xy.astype(np.float64)), np.nan)
    given = covariance(points.sigma, points.aspect, points.correlation)
    errors = mapped_covariance(plane.locate, points.xy, given)
    step = float(np.median(np.diff(points.times))) if len(points.times) > 1 else 1.0
    sigma = ellipses_of(errors)[0]
    share = HEADROOM * _least_cutoff(raw, sigma) if cutoff is None else cutoff * step
    places, moment, unit = _filtered(raw, share), points.moment, plane.unit
    velocity = _central(places, points.times)
    acceleration = _central(velocity, points.times)
    weights = _impulse(share)
    roots = _roots(errors, points.visible)
    jitter, jump = (each[..., None, None] for each in _roughness(raw, roots))
    position_error = _propagated(roots * np.maximum(1, jump), weights)
    position_error[~points.visible] = np.nan
    # Jitter counts as far as the filter lets it pass: the middle weight is its mean gain.
    roots *= np.maximum(jitter ** (JITTER * weights.max()), jump)
    speed_error = _propagated(roots, _difference(weights) / step)
    acceleration_error = _propagated(roots, _difference(_difference(weights)) / step**2)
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
    return columns, share / step


def check_names(
    names: Sequence[str],
    distances: Sequence[Sequence[str]] = (),
    angles: Sequence[Sequence[str]] = (),
    frequencies: Sequence[str] = (),
) -> None:
    """Raise where `measure` would not know what is asked for.

    Raises:
        OmniError: a name is none of the points', or a group has too few, too many or one twice.
    """
    groups = [(group, 2) for group in distances] + [(group, 3) for group in angles]
    for group, count in [*groups, *(([name], 1) for name in frequencies)]:
        unknown = [name for name in group if name not in names]
        if unknown or len(group) != count:
            what = f"no point {unknown[0]}" if unknown else f"{len(group)} points, not {count}"
            raise OmniError(f"{','.join(group)} names {what}: there are {', '.join(names)}")
        if len(set(group)) < count:
            raise OmniError(f"{','.join(group)} names a point twice: give {count} different ones")


def _filtered(places: np.ndarray, cutoff: float) -> np.ndarray:
    """Places (N, T, 2) below a frequency in cycles per frame, each visible part by itself."""
    # A fifth of what every command takes to start, and needed here alone.
    from scipy.signal import butter, sosfiltfilt

    found = places.copy()
    if not 0 < cutoff < 0.5 * TWICE:
        return found
    sections = butter(2, 2 * cutoff / TWICE, output="sos")
    for path in found:
        for part in np.ma.clump_unmasked(np.ma.masked_invalid(path[:, 0])):
            if part.stop - part.start >= SHORTEST:
                margin = min(part.stop - part.start - 1, round(1 / cutoff))
                around = _continued(path[part], max(SHORTEST, margin // 2), margin)
                path[part] = sosfiltfilt(sections, around, 0, padtype=None)[margin:-margin]
    return found


def _continued(path: np.ndarray, fitted: int, margin: int) -> np.ndarray:
    """A path (T, 2) with some frames more at either end: turned about it, as filters usually have
    it, but with its curvature there, without which acceleration would end in 0.
    """
    ends = []
    for way in (path[::-1], path):
        last = np.arange(-min(fitted, len(path)) + 1, 1)
        curvature = np.polynomial.polynomial.polyfit(last, way[last - 1], 3)[2]
        ahead = np.arange(1, margin + 1)[:, None]
        ends.append(2 * way[-1] - way[-2 : -margin - 2 : -1] + 2 * curvature * ahead**2)
    return np.concatenate([ends[0][::-1], path, ends[1]])


def _central(values: np.ndarray, times: np.ndarray) -> np.ndarray:
    """Rates of change (N, T, 2), by the frames before and after."""
    found = np.full_like(values, np.nan)
    if len(times) > 2:
        found[:, 1:-1] = (values[:, 2:] - values[:, :-2]) / (times[2:] - times[:-2])[:, None]
    # A difference of two frames around a hidden one would reach across it.
    return np.where(np.isfinite(values), found, np.nan)


def _impulse(cutoff: float) -> np.ndarray:
    """Weights of the frames around in a filtered position."""
    reach = 8 if cutoff <= 0 else round(3 / cutoff) + 8
    single = np.zeros((1, 2 * reach + 1, 2))
    single[0, reach] = 1
    return _filtered(single, cutoff)[0, :, 0]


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


def _roughness(places: np.ndarray, roots: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """How many times farther than their errors explain places are from the cubic through others.

    A standard deviation does not say whether a track drifts or jitters, and need not know that it
    is lost for some frames. The track itself shows both.

    Returns:
        (N, T) that ratio in the frames nearby, 1 where it is unknown; (N, T) that of a jump, 0
        where there is none.
    """
    away = length(convolve1d(places, CUBIC, 1, mode="constant", cval=np.nan))
    ratio = np.ma.masked_invalid(away) / length(deviations(_propagated(roots, CUBIC)))
    usual = np.ma.median(ratio, 1, keepdims=True).filled(1).clip(1)
    known, ratio = 1.0 - np.ma.getmaskarray(ratio), ratio.filled(0)
    squares, count = (convolve1d(each, np.ones(NEARBY), 1) for each in (ratio**2, known))
    jitter = np.where(count > 0, CALMEST + np.sqrt(squares / count.clip(1)), 1)
    return jitter, ratio * (ratio > JUMP * usual)


def _least_cutoff(raw: np.ndarray, sigma: np.ndarray) -> float:
    """The lowest cutoff, cycles per frame, that takes away no more than errors explain.

    Over all points the highest one; 0, no filter, where one moves faster than any would keep.

    Source: the discrepancy principle (Morozov, 1966).
    """
    chosen, explained = 0.0, []
    for cutoff in CUTOFFS:
        weights = -_impulse(cutoff)
        weights[len(weights) // 2] += 1
        explained.append(CHANCE * _propagated(np.eye(2)[None, None], weights)[0, 0, 0, 0])
    for path, size in zip(raw, sigma[..., None], strict=True):
        # A filter spreads the errors of all frames, also to a query, which has none of its own.
        error = np.maximum(size, np.median(size[np.isfinite(path[:, 0])]))
        for cutoff, most in zip(CUTOFFS, explained, strict=True):
            away = (path - _filtered(path[None], cutoff)[0]) / error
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
    if len(t) < SHORTEST:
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
