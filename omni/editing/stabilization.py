"""A picture that holds still on something: where every frame lies when that does not move.

The motion of tracked points is fitted by a model, frame by frame, against the places where they are
to stay. Letters: N points, T frames, H x W the size of a frame. Positions are pixels of the
original video.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal, get_args

import cv2
import numpy as np
from scipy.interpolate import RBFInterpolator
from scipy.ndimage import gaussian_filter1d
from scipy.spatial import cKDTree
from scipy.spatial.distance import cdist

from omni.core.subsampling import evenly
from omni.core.tracks import Tracks
from omni.editing.camera_path import interpolate_path, smooth_path
from omni.editing.inpainting import continued
from omni.errors import OmniError
from omni.geometry.coords import inside, length, mapped, pixel_centers
from omni.geometry.covariance import ellipses_of, mapped_covariance
from omni.geometry.robust import geman_mcclure
from omni.geometry.splines import piecewise_linear
from omni.io.video.levels import in_type

__all__ = ["Model", "Transforms", "hold_still", "still_picture"]

Model = Literal["translation", "similarity", "affine", "perspective", "warp"]
"""Of the motion that is taken out; `warp` follows what bends as well."""

NEEDED: dict[Model, int] = dict(zip(get_args(Model), (1, 2, 3, 4, 9), strict=True))
"""Points that a model takes at least."""

LEAST_SPREAD = 0.5
"""Pixels, root mean square, by which they must lie apart, or beside a line, to tell anything."""

ROUNDS = 10
"""Of the reweighted least squares, of the places where points rest, and of finding a bend."""

OUTLIER = 3.0
"""Standard deviations from which a point counts little: it lies on something else, or was lost."""

LEAST_SIGMA = 0.05
"""Pixels; no point is more certain than that."""

MOST_ANCHORS = 1000
"""Points of a warp; the time of a spline grows with the cube of their number."""

MIN_ANCHOR_WEIGHT = 0.01
"""A warp of the background ignores tracks with a lower weight: they lie on moving objects."""

LEAST_SHOWN = 0.25
"""Visible fraction of a warp's points below which the occluded ones are used as well."""

FOLDS, ALONE = 0.05, 4.0
"""Share of the others with which a point of a warp may fold the picture, and how many usual
distances the nearest ones may be away."""

SMOOTHING, PASSES = 30.0, 6
"""Of the spline at a point of the usual certainty, and how often it is fitted, each time with less
weight for the points that it missed."""

LEAST_SMOOTHING = 1.0
"""Of the spline through bends that are smooth already: two points may rest in one place, and no
spline passes through both exactly."""

FADE, LEAST_FADE = 6.0, 0.7
"""Width over which a bend fades beside the points, in usual distances between them, and at least in
lengths of the largest bend: a Gaussian is as steep as 0.61 over its width, and a narrower one would
fold the picture."""

STEP = 8
"""Distance of the pixels at which a warp is evaluated; between them it is interpolated."""

BORDER = np.ones((15, 15), np.uint8)
"""Around what another frame adds, where light is compared."""

JITTER_SIGMA_FRAMES = 4.0
"""Time scale below which the camera motion comes from fits between adjacent frames."""

FILL_CANDIDATES = 32
"""Number of nearby frames, and of frames spread over the shot, searched for border pixels."""

FILL_SAMPLES = 512
"""Number of missing pixels on which the coverage of a candidate frame is estimated."""

FILL_HALF_WEIGHT_FRAMES = 60.0
"""Distance in time at which the coverage of a candidate frame counts half."""

MAX_INPAINTED_FRACTION = 0.04
"""Borders that no frame covers are inpainted up to this fraction of the short side."""

FILL_ATTEMPTS = 8
"""Number of frames searched for the background behind a moving object before it is inpainted."""


@dataclass(frozen=True)
class Transforms:
    """Maps of every frame to the picture that holds still.

    Attributes:
        matrices: (T, 3, 3) of pixels of each frame to those of the frame that is kept.
        views: (T, 3, 3) of the latter to what is shown, which may move calmly, or be cropped.
        anchors: (N, 2) places at which `bends` are known; none unless what holds still bends.
        bends: (N, T, 2) by how much each frame shows them beside the place that its matrix gives;
            NaN where it is not known.
        shots: (T,) shot of each frame. Every shot has its own reference frame.
    """

    matrices: np.ndarray
    views: np.ndarray
    anchors: np.ndarray
    bends: np.ndarray
    shots: np.ndarray

    @classmethod
    def none(cls, count: int) -> "Transforms":
        """Those of so many frames that leave everything where it is."""
        still = np.tile(np.eye(3), (count, 1, 1))
        return cls(still, still, np.empty((0, 2)), np.empty((0, count, 2)), np.zeros(count, int))

    @classmethod
    def join(cls, parts: Mapping[int, "Transforms"], shots: np.ndarray) -> "Transforms":
        """Combine the transforms of individual shots, given the (T,) shot of each frame."""
        matrices, views = np.tile(np.eye(3), (2, len(shots), 1, 1))
        bends = []
        for shot, part in parts.items():
            matrices[shots == shot], views[shots == shot] = part.matrices, part.views
            bends.append(np.full((len(part.anchors), len(shots), 2), np.nan))
            bends[-1][:, shots == shot] = part.bends
        anchors = np.concatenate([part.anchors for part in parts.values()])
        return cls(matrices, views, anchors, np.concatenate(bends), shots)

    @property
    def whole(self) -> np.ndarray:
        """(T, 3, 3) maps of pixels of every frame to those that are shown, without bends."""
        return self.views @ self.matrices

    def apply(self, xy: np.ndarray, times: np.ndarray | None = None) -> np.ndarray:
        """Positions (..., M, 2) at times (M,) in frames, default all of them, in the picture."""
        times = np.arange(len(self.matrices)) if times is None else np.asarray(times, np.float64)
        frames = np.arange(len(self.shots))
        spans_cut = np.isin(np.floor(times), np.flatnonzero(np.diff(self.shots)))
        times = np.where(spans_cut, np.rint(times), times)
        matrices, views = (
            piecewise_linear(times, frames, each.reshape(-1, 9)).reshape(-1, 3, 3)
            for each in (self.matrices, self.views)
        )
        still = mapped(matrices, xy)
        if len(self.anchors):
            bendings = [self._bending(t) for t in np.rint(times).astype(int)]
            for _ in range(ROUNDS):  # a bend is known by where it ends
                bent = [bending(still[..., k, :]) for k, bending in enumerate(bendings)]
                still = mapped(matrices, xy - np.stack(bent, -2))
        return mapped(views, still)

    def held(self, tracks: Tracks) -> Tracks:
        """Tracks in the picture. Their error ellipses turn and grow with it; how far the maps
        themselves are off is not known, and not added.
        """
        xy, times = tracks.tracks.astype(np.float64), tracks.timeline.times
        errors = mapped_covariance(lambda at: self.apply(at, times), xy, tracks.covariance)
        sigma, aspect, correlation = ellipses_of(errors).astype(np.float32)
        still = self.apply(xy, times).astype(np.float32)
        return replace(tracks, tracks=still, sigma=sigma, aspect=aspect, correlation=correlation)

    def places(self, t: int, size: tuple[int, int]) -> np.ndarray:
        """(H, W, 2) where frame t has each pixel of the picture."""
        inverse = np.linalg.inv(self.views[t] @ self.matrices[t])
        found = cv2.perspectiveTransform(pixel_centers(size).astype(np.float64), inverse)
        if len(self.anchors):
            coarse = mapped(np.linalg.inv(self.views[t]), pixel_centers(size, STEP))
            found += _enlarged(self._bending(t)(coarse).astype(np.float32), size)
        return found

    def picture(self, t: int, frame: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Frame t (H, W, C) as it is shown, black where it shows nothing, and where (H, W) bool it
        does.
        """
        places = self.places(t, frame.shape[:2])
        picture, seen = _taken(frame, places)
        return in_type(np.where(seen[..., None], picture, 0), frame.dtype), seen

    def smoothed(
        self, frames: float, size: tuple[int, int], times: np.ndarray | None = None
    ) -> "Transforms":
        """Return transforms that follow a smoothed camera path between cuts.

        Args:
            frames: Smoothing window in frames: twice the standard deviation of a Gaussian.
            size: (H, W) of a frame.
            times: (T,) timestamps in nominal frame periods. Defaults to a constant frame rate.
        """
        indices, center = np.arange(len(self.shots)), np.divide(size[::-1], 2)
        times = indices if times is None else times
        parts = np.split(indices, np.flatnonzero(np.diff(self.shots)) + 1)
        paths = [smooth_path(self.matrices[at], times[at], frames / 2, center) for at in parts]
        return replace(self, views=np.linalg.inv(np.concatenate(paths)))

    def cropped(self, size: tuple[int, int]) -> "Transforms":
        """Return transforms that enlarge each shot until no border shows in frames of size (H, W).

        Raises:
            OmniError: Less than a tenth of the width would remain.
        """
        center, views = np.divide(size[::-1], 2), self.views.copy()
        distance = ((np.abs(pixel_centers(size) - center) - 1) / center).max(-1)
        for shot in np.unique(self.shots):
            frames = np.flatnonzero(self.shots == shot).tolist()
            kept = min(distance[~inside(self.places(t, size), size)].min(initial=1) for t in frames)
            if kept < 0.1:
                raise OmniError(
                    f"cannot crop: the {len(frames)} frames of shot {shot + 1} hardly overlap; "
                    "omit --crop, or follow the camera with --smooth"
                )
            zoom = np.diag([1 / kept, 1 / kept, 1])
            zoom[:2, 2] = center * (1 - 1 / kept)
            views[frames] = zoom @ views[frames]
        return replace(self, views=views)

    def _bending(self, t: int) -> Callable[[np.ndarray], np.ndarray]:
        """A function that tells how far frame t shows places (..., 2) from where its matrix does.

        Source: thin-plate splines (Bookstein, 1989).
        """
        known = np.isfinite(self.bends[:, t, 0])
        anchors, bends = self.anchors[known], self.bends[known, t]
        if len(anchors) < NEEDED["warp"]:
            return np.zeros_like
        spline, tree = RBFInterpolator(anchors, bends, smoothing=LEAST_SMOOTHING), cKDTree(anchors)
        usual = float(np.median(np.asarray(tree.query(anchors, 2)[0])[:, 1]))
        width = max(FADE * usual, LEAST_FADE * float(length(bends).max()))

        def bent(xy: np.ndarray) -> np.ndarray:
            points = xy.reshape(-1, 2)
            beside = np.asarray(tree.query(points)[0]) / width
            found = spline(points).clip(bends.min(0), bends.max(0))  # it grows beyond the points
            return (np.exp(-0.5 * beside[:, None] ** 2) * found).reshape(xy.shape)

        return bent


def hold_still(
    xy: np.ndarray,
    visible: np.ndarray,
    sigma: np.ndarray,
    frame: int,
    model: Model,
    background: np.ndarray | None = None,
) -> Transforms:
    """Estimate the transforms that align the tracks of one shot to a reference frame.

    Frames are first fitted outward from the reference frame. The transforms and the stabilized
    positions are then refined alternately. Frames with too few visible points are interpolated;
    a warp uses the predicted positions of occluded points there.

    Args:
        xy: (N, T, 2) positions in pixels.
        visible: (N, T) bool.
        sigma: (N, T) standard deviations in pixels, not finite where unknown.
        frame: Index of the reference frame.
        model: Motion model to remove.
        background: (N,) weights from `weigh_dominant_motion`, if the tracks cover the whole scene.
            Where all tracks break, as in a whip pan, the alignment then restarts on new ones.

    Raises:
        OmniError: The points in the reference frame are too few, coincident or collinear.

    Source: generalized Procrustes analysis (Gower, 1975) with Geman-McClure weights.
    """
    prior = np.ones(len(xy)) if background is None else background
    if visible[:, frame].sum() < NEEDED[model]:
        raise OmniError(
            f"{visible[:, frame].sum()} points are seen in the frame that is kept, but the model "
            f"{model} needs {NEEDED[model]}: give more, or choose another with --model"
        )
    if not _determined(xy[visible[:, frame], frame], model):
        raise OmniError(
            f"the points lie in one place or on one line, which does not tell the model {model} "
            "how the picture moves: give some beside them, or choose a simpler --model"
        )
    if model == "warp":  # a guess where others would be is wrong by more than they bend
        shown = np.flatnonzero(visible[:, frame])
        shown = shown[prior[shown] >= min(MIN_ANCHOR_WEIGHT, np.median(prior[shown]))]
        shown = shown[evenly(len(shown), MOST_ANCHORS)]
        xy, visible, sigma, prior = xy[shown], visible[shown], sigma[shown], prior[shown]
        placed = np.isfinite(xy).all(-1) & np.isfinite(sigma)
        visible = visible | (placed & (visible.mean(0) < LEAST_SHOWN))
    count, xy = xy.shape[1], np.where(visible[..., None], xy, np.nan).astype(np.float64)
    sigma = np.where(np.isfinite(sigma), sigma, 1.0).clip(LEAST_SIGMA)
    matrices, found = np.tile(np.eye(3), (count, 1, 1)), np.zeros(count, bool)
    rest = xy[:, frame].copy()
    for t in sorted(range(count), key=lambda t: abs(t - frame)):
        known = visible[:, t] & np.isfinite(rest[:, 0])
        new = visible[:, t] & ~known
        matrices[t] = matrices[t - np.sign(t - frame)]
        if all(_determined(at[known], model) for at in (rest, xy[:, t])):
            matrices[t] = _fitted(
                xy[known, t], rest[known], sigma[known, t], prior[known], model, matrices[t]
            )
        elif background is None or not _determined(xy[new, t], model):
            continue
        rest[new], found[t] = mapped(matrices[t], xy[new, t]), True
    for _ in range(ROUNDS):
        weight = np.where(visible & found, 1 / sigma**2, 0)
        still = np.nan_to_num(mapped(matrices, xy))
        rest = (still * weight[..., None]).sum(1) / np.maximum(weight.sum(1), 1e-9)[:, None]
        for t in np.flatnonzero(found).tolist():
            seen = visible[:, t]
            matrices[t] = _fitted(
                xy[seen, t], rest[seen], sigma[seen, t], prior[seen], model, matrices[t], 1
            )
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    if not found.all():
        poses, pivot = np.linalg.inv(matrices[found]), np.nanmean(xy[:, frame], 0)
        poses = interpolate_path(poses, np.flatnonzero(found), np.flatnonzero(~found), pivot)
        matrices[~found] = np.linalg.inv(poses)
    if background is not None:
        matrices = _remove_fit_jitter(matrices, xy, sigma, prior, model)
        matrices = np.linalg.inv(matrices[frame]) @ matrices
        matrices /= matrices[:, 2:, 2:]
    rigid = replace(Transforms.none(count), matrices=matrices)
    if model != "warp":
        return rigid
    rest = xy[:, frame]
    bends = xy - mapped(np.linalg.inv(matrices), np.repeat(rest[:, None], count, 1))
    smooth = [_smooth_bends(rest, bends[:, t], sigma[:, t]) for t in range(count)]
    return replace(rigid, anchors=rest, bends=np.stack(smooth, 1))


def still_picture(
    t: int,
    plates: Sequence[np.ndarray] | np.ndarray,
    transforms: Transforms,
    camera: Transforms | None = None,
    background: Callable[[int], np.ndarray] | None = None,
) -> tuple[np.ndarray, np.ndarray]:
    """Render a stabilized frame, filling its borders from other frames of the same shot.

    Args:
        t: Index of the frame.
        plates: T source frames (H, W, C).
        transforms: Stabilizing transforms.
        camera: Transforms that align the background. If None, the borders stay black.
        background: Returns the (H, W) bool mask of a frame's static pixels. Defaults to all pixels.

    Returns:
        The (H, W, C) frame in the dtype of `plates`, and an (H, W) bool mask of uncovered pixels.
    """
    plate, size = plates[t], plates[t].shape[:2]
    places = transforms.places(t, size)
    picture, seen = _taken(plate, places)
    maps, reached = _find_fill_sources(t, transforms, camera) if camera else {}, seen.copy()
    for attempt in range(len(maps)):
        best = _choose_fill_source(t, maps, places, seen if attempt < FILL_ATTEMPTS else reached)
        if best is None:
            break
        there = cv2.perspectiveTransform(places, maps.pop(best))
        other, shown = _taken(plates[best], there)
        if background is not None:
            shown &= _taken(background(best).astype(np.float32), there)[0] > 0.99
        region = shown & ~seen
        beside = shown & seen & (cv2.dilate(region.astype(np.uint8), BORDER) > 0)
        if beside.any():  # in the same light
            other += np.median(picture[beside] - other[beside], axis=0)
        picture[region] = other[region]
        seen |= shown
        reached |= inside(there, size)
    if camera:
        kernel = np.ones((2 * round(MAX_INPAINTED_FRACTION * min(size)) + 1,) * 2)
        reached = cv2.morphologyEx(reached.astype(np.uint8), cv2.MORPH_CLOSE, kernel) > 0
    if (holes := reached & ~seen).any():
        picture, seen = continued(picture, holes, ~reached), reached
    return in_type(np.where(seen[..., None], picture, 0), plate.dtype), ~seen


def _remove_fit_jitter(
    matrices: np.ndarray, xy: np.ndarray, sigma: np.ndarray, prior: np.ndarray, model: Model
) -> np.ndarray:
    """Replace the high frequencies of (T, 3, 3) alignments with the motion between adjacent frames.

    With parallax, the fit to a distant reference frame jumps whenever tracks appear or vanish. Fits
    between adjacent frames do not jump, but they drift. This complementary filter combines both.
    `xy` (N, T, 2) is NaN where a track is not visible.
    """
    jumps = np.zeros_like(matrices)
    for t in range(1, len(matrices)):
        both = np.isfinite(xy[:, t - 1 : t + 1]).all((1, 2))
        previous, current = xy[both, t - 1], xy[both, t]
        if _determined(previous, model) and _determined(current, model):
            implied = np.linalg.solve(matrices[t - 1], matrices[t])
            step_sigma = sigma[both, t - 1 : t + 1].max(1)
            step = _fitted(current, previous, step_sigma, prior[both], model, implied)
            jump = np.linalg.solve(implied, step)
            jumps[t] = jump / jump[2, 2] - np.eye(3)
    offsets = jumps.cumsum(0)  # Near the identity, composition is addition.
    return matrices @ (np.eye(3) + offsets - gaussian_filter1d(offsets, JITTER_SIGMA_FRAMES, 0))


def _find_fill_sources(t: int, transforms: Transforms, camera: Transforms) -> dict[int, np.ndarray]:
    """Return the (3, 3) maps from frame t to the frames that may fill its borders."""
    frames = np.flatnonzero(camera.shots == camera.shots[t])
    nearest = frames[np.argsort(np.abs(frames - t))[: FILL_CANDIDATES + 1]]
    reference = frames[np.abs(transforms.matrices[frames] - np.eye(3)).sum((1, 2)).argmin()]
    sources = {*nearest, *frames[evenly(len(frames), FILL_CANDIDATES)], reference} - {t}
    return {int(s): np.linalg.solve(camera.matrices[s], camera.matrices[t]) for s in sources}


def _choose_fill_source(
    t: int, maps: Mapping[int, np.ndarray], places: np.ndarray, filled: np.ndarray
) -> int | None:
    """Return the frame that best covers the (H, W, 2) places not yet filled; None if none does."""
    if filled.all():
        return None
    # A thin strip beside a large area that no frame covers is only found by sampling the edge.
    edge = cv2.dilate(filled.astype(np.uint8), np.ones((3, 3))) > filled
    parts = places[~filled], places[edge]
    points = np.concatenate([part[evenly(len(part), FILL_SAMPLES)] for part in parts])
    scores = {
        s: inside(cv2.perspectiveTransform(points[None], matrix), filled.shape).sum()
        / (1 + abs(s - t) / FILL_HALF_WEIGHT_FRAMES)
        for s, matrix in maps.items()
    }
    return max(scores, key=scores.__getitem__) if any(scores.values()) else None


def _determined(xy: np.ndarray, model: Model) -> bool:
    """Whether points (N, 2) are enough for a model, and spread as it needs them."""
    if len(xy) < NEEDED[model] or model == "translation":
        return len(xy) >= NEEDED[model]
    away = xy - xy.mean(0)
    scatter = (away.T @ away)[None]
    if model == "perspective":  # one point beside a line is not enough: each is left out in turn
        scatter = scatter - away[:, :, None] * away[:, None] * len(xy) / (len(xy) - 1)
    across, along = np.linalg.eigvalsh(scatter).min(0) / len(xy)
    return bool((along if model == "similarity" else across) > LEAST_SPREAD**2)


def _fitted(
    here: np.ndarray,
    there: np.ndarray,
    sigma: np.ndarray,
    prior: np.ndarray,
    model: Model,
    matrix: np.ndarray,
    rounds: int = ROUNDS,
) -> np.ndarray:
    """Refine the (3, 3) map between (N, 2) points by IRLS, given (N,) prior weights."""
    for _ in range(rounds):
        away = length(mapped(matrix, here) - there)
        median = np.quantile(away, 0.5, weights=prior, method="inverted_cdf")
        scale = OUTLIER * max(1.5 * float(median), float(np.median(sigma)))
        weight = prior * geman_mcclure(away, scale) / sigma**2
        matrix = _least_squares(here, there, weight, model)
    return matrix


def _smooth_bends(anchors: np.ndarray, bends: np.ndarray, sigma: np.ndarray) -> np.ndarray:
    """Bends (N, 2) of one frame without the errors of their tracks, by a robust smoothing spline.

    They are NaN where they were, and where a point lies alone or would fold the picture.
    """
    smooth, kept = np.full_like(bends, np.nan), np.flatnonzero(np.isfinite(bends[:, 0]))
    if len(kept) < NEEDED["warp"]:
        return smooth
    nearest = np.asarray(cKDTree(anchors[kept]).query(anchors[kept], 3)[0])
    kept = kept[nearest[:, 2] < ALONE * np.median(nearest[:, 1])]
    # Two points whose bends differ by less than their distance cannot pass each other.
    folds = cdist(bends[kept], bends[kept]) > cdist(anchors[kept], anchors[kept])
    number, left = folds.sum(1), np.ones(len(kept), bool)
    while number.max(initial=0) > FOLDS * left.sum():
        worst = number.argmax()
        left[worst] = False
        number = (number - folds[worst]) * left
    kept = kept[left]
    if not _determined(anchors[kept], "warp"):
        return smooth
    anchors, bends, weight = anchors[kept], bends[kept], np.ones(len(kept))
    smoothing = SMOOTHING * (sigma[kept] / np.median(sigma[kept])) ** 2
    for _ in range(PASSES):
        smooth[kept] = RBFInterpolator(anchors, bends, smoothing=smoothing / weight)(anchors)
        missed = length(smooth[kept] - bends)
        weight = geman_mcclure(missed, OUTLIER * max(float(np.median(missed)), LEAST_SIGMA))
    return smooth


def _least_squares(
    here: np.ndarray, there: np.ndarray, weight: np.ndarray, model: Model
) -> np.ndarray:
    """As `_fitted`, with weights (N,): the linear equations that a model's parameters fulfil."""
    if model == "translation":
        shift = np.average(there - here, axis=0, weights=weight)
        return np.array([[1, 0, shift[0]], [0, 1, shift[1]], [0, 0, 1]])
    # Around their middle and at their own scale, which keeps the equations well conditioned.
    middle = np.average(here, axis=0, weights=weight)
    away = length(here - middle)
    spread = max(1.0, float(np.sqrt(np.average(away**2, weights=weight))))
    unit = np.array([[1, 0, -middle[0]], [0, 1, -middle[1]], [0, 0, spread]]) / spread
    (x, y), (u, v) = mapped(unit, here).T, mapped(unit, there).T
    one, zero = np.ones_like(x), np.zeros_like(x)
    if model in ("similarity", "warp"):
        rows = [[x, -y, one, zero], [y, x, zero, one]]
    else:
        rows = [[x, y, one, zero, zero, zero], [zero, zero, zero, x, y, one]]
    if model == "perspective":
        rows = [[*row, -x * to, -y * to] for row, to in zip(rows, (u, v), strict=True)]
    equations = np.concatenate([np.stack(row, -1) for row in rows])
    root = np.sqrt(np.tile(weight, 2))
    found, *_ = np.linalg.lstsq(equations * root[:, None], np.r_[u, v] * root, rcond=None)
    if model in ("similarity", "warp"):
        a, b, p, q = found
        matrix = np.array([[a, -b, p], [b, a, q], [0, 0, 1]])
    else:
        matrix = np.append(found, [0, 0, 1][len(found) - 6 :]).reshape(3, 3)
    matrix = np.linalg.inv(unit) @ matrix @ unit
    return matrix / matrix[2, 2]


def _taken(picture: np.ndarray, places: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """What a picture shows at places (H, W, 2), float32, and where (H, W) it shows something."""
    x, y = np.moveaxis(places.astype(np.float32) - np.float32(0.5), -1, 0)
    found = cv2.remap(picture, x, y, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)
    return found.astype(np.float32), inside(places, picture.shape[:2])


def _enlarged(values: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    """Values (r, c, 2) at every STEP-th pixel centre, at all pixels of a size."""
    rows, columns = ((np.arange(side, dtype=np.float32) + 0.5) / STEP - 0.5 for side in size)
    x, y = np.meshgrid(columns, rows)
    return cv2.remap(values, x, y, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
