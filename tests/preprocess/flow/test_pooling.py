"""Noisy frames take the motion of their region, and all else keeps its flow."""

import cv2
import numpy as np
import pytest

from omni.geometry.coords import length
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.pooling import NoisyFrames
from omni.preprocess.flow.warp import sample

SIZE = 160, 224


def make_cells(seed, sigma=3):
    """Return a relative brightness (h, w) with blobs."""
    blobs = cv2.GaussianBlur(np.random.default_rng(seed).normal(size=SIZE), (0, 0), sigma)
    return np.float32((1 + 0.4 * blobs / blobs.std()).clip(0.1))


def make_flow(dx, dy):
    return np.stack(np.broadcast_arrays(dx, dy, np.zeros(SIZE))[:2], -1).astype(np.float32)


def estimate(first, second, photons):
    """Film two images with some photons per pixel, and return their flow before and after."""
    counts = np.random.default_rng(0).poisson(photons * np.array([first, second]))
    frames = np.uint8((counts * 70 / photons).clip(0, 255))[..., None].repeat(3, -1)
    flow = DisFlow().estimate(*frames)
    return flow, NoisyFrames(frames).pool(0, 1, flow)


def test_a_region_that_moves_together_is_measured_together():
    cells, truth = make_cells(1), make_flow(-4, 2)
    flows = estimate(cells, sample(cells, -truth), photons=1.5)
    before, after = (np.quantile(length(flow - truth), 0.75) for flow in flows)
    assert before > 1 and after < 0.5


def test_an_object_in_noisy_frames_keeps_its_own_motion():
    first, second = make_cells(1), make_cells(1)
    first[50:110, 60:120] = second[50:110, 67:127] = 1.5 * make_cells(2)[:60, :60]
    _, flow = estimate(first, second, photons=2)
    assert np.median(length(flow[60:100, 70:110] - (7, 0))) < 1.5
    assert np.median(length(flow[:, 160:])) < 0.5


@pytest.mark.parametrize(
    ("sigma", "photons", "amplitude"),
    [(3, 500, 1), (0.7, 500, 1), (3, 3, 8)],
    ids=["clean", "speckles", "noisy"],
)
def test_a_deformation_that_the_images_show_is_not_flattened(sigma, photons, amplitude):
    cells = make_cells(1, sigma)
    wave = make_flow(amplitude * np.sin(np.arange(SIZE[0]) / 20)[:, None], 0)
    flow, pooled = estimate(cells, sample(cells, -wave), photons)
    assert np.array_equal(flow, pooled)


@pytest.mark.parametrize("seed", range(3))
def test_noise_alone_gets_no_consistent_motion(seed):
    frames = np.random.default_rng(seed).integers(256, size=(2, 256, 384, 3), dtype=np.uint8)
    flow = DisFlow().estimate(*frames)
    assert np.array_equal(NoisyFrames(frames).pool(0, 1, flow), flow)


@pytest.mark.parametrize("size", [(8, 8), (8, 40), (32, 400)])
def test_frames_that_are_smaller_than_a_window_are_left_alone(size):
    frames = np.random.default_rng(0).integers(256, size=(2, *size, 3), dtype=np.uint8)
    flow = np.ones((*size, 2), np.float32)
    noise = NoisyFrames(frames)
    assert noise.pool(0, 1, flow) is flow
    assert np.array_equal(noise.denoise(0), frames[0])
