"""Measure for how long a video's shutter was open, from the blur of what moves in it.

Blur over L pixels leaves a dip at lag L in the cepstrum along the motion (Cannon, Blind
Deconvolution of Spatially Invariant Image Blurs with Phase, 1976). One patch hardly shows it, but
the flow gives every patch's speed, so that all of them vote on one exposure time.
"""

import logging
from collections.abc import Iterable, Iterator

import cv2
import numpy as np

from omni.apps.shared.sampling import read_samples
from omni.correspondences import FlowGraph
from omni.geometry.coords import length, locate_pixels, pixel_centers, remap_image
from omni.geometry.region import Region
from omni.geometry.subsampling import evenly_spaced_indices
from omni.pipeline import Run

__all__ = ["choose_shutter", "estimate_shutter"]

NUM_FRAMES = 16
"""Number of frames in which blur is measured."""

SHUTTERS = np.linspace(0.05, 1, 39)
"""Candidate exposure times in frames."""

PATCH_SIDES_PX = (32, 64)
"""Sides of the patches. Small ones fit on small objects, and large ones hold long blur."""

MIN_BLUR_PX = 3.0
"""Shortest blur that can be told from the softness of the lens."""

MIN_SPEED_PX = 5.0
"""Speed per frame that a patch needs."""

MAX_SPEED_SPREAD = 0.15
"""Variation of the velocity within a patch, relative to its speed."""

MAX_PATCHES = 40
"""Number of patches of each size per frame."""

MAX_INDEPENDENT = 100
"""Number of patches that count as independent. Further patches are correlated with them."""

MIN_SIGNIFICANCE = 5.0
"""Depth of the dip in standard errors, below which the video counts as sharp."""

MIN_DIP = 0.02
"""Smallest mean depth of the dip. A perfect one has about 1."""

log = logging.getLogger(__name__)


def choose_shutter(run: Run, degrees: float | None) -> float:
    """Convert a shutter angle to frames or, if there is none, measure that of a run's video."""
    if degrees is not None:
        return degrees / 360
    chosen = evenly_spaced_indices(run.store.num_frames, NUM_FRAMES)
    frames = zip(chosen.tolist(), read_samples(run.video, chosen), strict=True)
    if shutter := estimate_shutter(frames, run.scene.flow_graph, run.store.region):
        log.info("the paint gets the video's motion blur, as with --shutter %.0f", 360 * shutter)
    return shutter


def estimate_shutter(
    frames: Iterable[tuple[int, np.ndarray]], flow_graph: FlowGraph, region: Region
) -> float:
    """Return the exposure time in frames, or 0 if nothing shows motion blur.

    It is measured in some (H, W, 3) uint8 `frames` with their indices, within the flows' `region`.
    """
    rows = []
    for t, frame in frames:
        gray = cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY).astype(np.float32)
        for side in PATCH_SIDES_PX:
            for center, velocity in _find_moving_patches(t, gray, flow_graph, region, side):
                cepstrum = _compare_cepstra(gray, center, velocity, side)
                lags = SHUTTERS * length(velocity)
                depths = -np.interp(lags, np.arange(len(cepstrum)), cepstrum, right=np.nan)
                rows.append(np.where(lags >= MIN_BLUR_PX, depths, np.nan))
    if not rows:
        return 0.0
    dips = np.ma.masked_invalid(rows)
    mean = dips.mean(0).filled(0)
    count = dips.count(0).clip(max=MAX_INDEPENDENT)
    significance = mean * np.sqrt(count) / (dips.std(0).filled(1) + MIN_DIP)
    best = significance.argmax()
    is_blurred = significance[best] > MIN_SIGNIFICANCE and mean[best] > MIN_DIP
    return float(SHUTTERS[best]) if is_blurred else 0.0


def _find_moving_patches(
    t: int, gray: np.ndarray, flow_graph: FlowGraph, region: Region, side: int
) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield the center and the velocity (2,), in pixels, of patches that move evenly."""
    neighbors = [s for s in (t - 1, t + 1) if flow_graph.has_pair(t, s)]
    centers = pixel_centers(region.extent, side // 2)[1:-1, 1:-1].reshape(-1, 2) + region.corner
    if not neighbors or not len(centers):
        return
    probes = centers[:, None] + side / 4 * np.array([(-1, -1), (-1, 1), (1, -1), (1, 1)])
    start = region.to_processing(probes).reshape(-1, 2)
    steps = []
    is_reliable = np.ones(len(centers), bool)
    for s in neighbors:
        end, confidence = flow_graph.compose(t, s, start)
        steps.append((region.to_original(end).reshape(probes.shape) - probes) * (s - t))
        is_reliable &= confidence.reshape(len(centers), -1).min(1) > 0.5
    velocities = np.mean(steps, 0)
    velocity = velocities.mean(1)
    speed = length(velocity)
    is_even = length(velocities - velocity[:, None]).max(1) < MAX_SPEED_SPREAD * speed
    usable = np.flatnonzero(is_reliable & is_even & (speed > MIN_SPEED_PX))
    # Noise fills the dip of a plain patch.
    detail = cv2.blur(np.abs(cv2.Laplacian(gray, -1)), (side // 2,) * 2)
    texture = detail[locate_pixels(centers[usable], gray.shape)]
    for k in usable[np.argsort(-texture * speed[usable])[:MAX_PATCHES]]:
        yield centers[k], velocity[k]


def _compare_cepstra(
    gray: np.ndarray, center: np.ndarray, velocity: np.ndarray, side: int
) -> np.ndarray:
    """Return the cepstrum of a patch along its motion minus that across it, by lag in pixels."""
    speed = float(length(velocity))
    x, y = velocity / speed
    offsets = pixel_centers((side, side)) - side / 2
    patch = remap_image(gray, center + offsets @ [(x, y), (-y, x)], None, cv2.INTER_CUBIC)

    def compute_cepstrum(lines: np.ndarray) -> np.ndarray:
        windowed = np.diff(lines) * np.hanning(side - 1)
        power = np.square(np.abs(np.fft.rfft(windowed, 2 * side))).mean(0)
        return np.fft.irfft(np.log(power + 0.01 * power.mean() + 1e-6))[: side // 2]

    # The lens and the codec act alike across the motion.
    return compute_cepstrum(patch) - compute_cepstrum(patch.T)
