"""Changes of light between two frames, which flow would take for motion.

Lamps flicker, and cameras change their exposure, white balance and black level from one frame to
the next. On an even surface a few grey levels of that are enough for another place to look more
alike than the true one. All these change colours by one affine map, which is fitted to the colours
that a rough flow pairs. Letters: N pairs of colours.
"""

import cv2
import numpy as np

from omni.geometry.robust import geman_mcclure
from omni.preprocess.flow.warp import pixel_grid, resize_flow, sample

__all__ = ["match_exposure"]

SIZE, BLOCK = (128, 128), 3
"""Pixels of the images that are compared, and of the side of the blocks whose means are."""

DARKEST, BRIGHTEST = 8, 247
"""Grey levels beyond which a colour may be clipped, and tells nothing."""

FEWEST = 100
"""Blocks that must tell."""

LEAST, LEFT = 1.5, 0.7
"""Grey levels by which typical colours must differ, and the share of that which the map may leave.
Of what motion and occlusion make differ it leaves more."""

ROUNDS, NOISE = 6, 0.5
"""Rounds of reweighted least squares, and grey levels of a residual that is never an outlier."""

RIDGE = 4.0
"""Variance, grey levels squared, below which a direction of colours is taken to stay as it is."""


def match_exposure(source: np.ndarray, target: np.ndarray, flow: np.ndarray | None) -> np.ndarray:
    """The target of a flow in the light of its source; the target itself where light is the same.

    Args:
        source: `(h, w, 3)` uint8 RGB.
        target: likewise.
        flow: `(h, w, 2)` pixels, roughly from the one to the other; None between near frames.
    """
    wanted, found = _paired(source, target, flow)
    if found.shape[1] < FEWEST or (before := _typical(wanted - found)) < LEAST:
        return target
    change = _colour_map(found, wanted)
    after = _typical(wanted - change[:, :3] @ found - change[:, 3:])
    return cv2.transform(target, change) if after < LEFT * before else target


def _paired(source: np.ndarray, target: np.ndarray, flow: np.ndarray | None) -> np.ndarray:
    """Colours `(2, 3, N)` float64 of the same things in both images."""
    first, second = (cv2.resize(i, SIZE, interpolation=cv2.INTER_AREA) for i in (source, target))
    if flow is None:  # this search removes the mean of its patches, and so hardly heeds light
        search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
        search.setFinestScale(1)
        grays = (cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in (first, second))
        flow = np.nan_to_num(search.calc(*grays, None))  # type: ignore[call-overload]
    flow, middles = resize_flow(flow, SIZE), np.s_[BLOCK // 2 :: BLOCK, BLOCK // 2 :: BLOCK]
    means = [
        cv2.blur(each.astype(np.float32), (BLOCK, BLOCK)) for each in (first, sample(second, flow))
    ]
    colours = np.array([cv2.split(each[middles]) for each in means], np.float64).reshape(2, 3, -1)
    arrived, level = flow[middles] + pixel_grid(SIZE)[middles], colours.max(1)
    told = cv2.inRange(arrived, np.zeros(2), np.subtract(SIZE, 1.0)).ravel() > 0
    return colours.compress(told & ((level > DARKEST) & (level < BRIGHTEST)).all(0), axis=2)


def _typical(differences: np.ndarray) -> float:
    """Grey levels by which the median one of colours `(3, N)` differs."""
    return float(np.median(np.abs(differences).mean(0)))


def _colour_map(found: np.ndarray, wanted: np.ndarray) -> np.ndarray:
    """The affine map `(3, 4)` that takes most colours `(3, N)` to those wanted.

    Their difference is regressed on their mean. On either of them, noise and wrong pairs would
    look like a loss of contrast.

    Source: Bland and Altman, "Comparing Methods of Measurement: Why Plotting Difference Against
    Standard Method Is Misleading", Lancet 1995; the weights of Geman and McClure.
    """
    difference, mean = wanted - found, np.insert((wanted + found) / 2, 3, 1, axis=0)
    fit = np.c_[np.zeros((3, 3)), np.median(difference, axis=1)]
    for _ in range(ROUNDS):
        residual = np.linalg.norm(difference - fit @ mean, axis=0)
        weight = geman_mcclure(residual, 2 * np.median(residual) + NOISE)
        weighted = mean * (weight / weight.sum())
        # Not by BLAS, whose long sums depend on the number of its threads.
        normal, right = (np.einsum("in,jn->ij", weighted, each) for each in (mean, difference))
        fit = np.linalg.solve(normal + np.diag([RIDGE] * 3 + [0]), right).T
    half, offset = fit[:, :3] / 2, fit[:, 3]
    return np.linalg.pinv(np.eye(3) - half) @ np.c_[np.eye(3) + half, offset]
