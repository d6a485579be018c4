"""Re-detection of a distinctive object that moves right by one 8 px patch per frame."""

import numpy as np
import pytest
import torch
from simulated.devices import WAITS, simulated

from omni.config import TrackingConfig
from omni.correspondences.flow.graph import FlowGraph
from omni.correspondences.interface import SOURCES, FrameQueries, Selection
from omni.correspondences.steps import redetection
from omni.correspondences.steps.redetection import RedetectionStep
from omni.correspondences.tracker import FlowTracker
from omni.storage.store import Store

FRAMES = 16
ROWS = 6
COLUMNS = 20
PATCH = 8
OBJECT_XY = np.stack([8 * np.arange(FRAMES) + 12, np.full(FRAMES, 20)], -1).astype(np.float32)
"""Center (x, y) of the object in each frame."""


@pytest.fixture
def store(write_store, tmp_path):
    """Create a store with descriptors and zero flow, which misses the object's motion."""
    shape = (FRAMES, ROWS * PATCH, COLUMNS * PATCH)
    pairs = [(t, t + step) for t in range(FRAMES) for step in (1, -1) if 0 <= t + step < FRAMES]
    flows = {pair: np.zeros((*shape[1:], 2), np.float32) for pair in pairs}
    written = write_store(tmp_path / "run", np.zeros((*shape, 3), np.uint8), pairs, flows)
    descriptors = np.zeros((FRAMES, 4, ROWS, COLUMNS), np.int8)
    descriptors[:, 0] = 100
    for t, (x, y) in enumerate((OBJECT_XY // PATCH).astype(int)):
        descriptors[t, :, y, x] = 0, 100, 0, 0
    with written.stage("descriptors", "k", {"descriptors": (descriptors.shape, "i1")}, 1) as stage:
        stage.arrays["descriptors"][:] = descriptors
        stage.meta["network"] = "made"
    return Store.open(tmp_path / "run")


def redetect(store, confidence, visibility, frame=0, device="cpu"):
    """Re-detect a track that is correct for six frames and then stops moving."""
    xy = OBJECT_XY[np.minimum(np.arange(FRAMES), 5)][None].copy()
    values = (np.full((1, FRAMES), value, np.float32) for value in (1, confidence, visibility))
    sigma, confidence, visibility = values
    confidence[:, :6] = 0.95
    redetector = RedetectionStep(store, FlowGraph(store), torch.device(device))
    queries = FrameQueries(np.array([frame]), OBJECT_XY[[frame]])
    source = np.zeros((1, FRAMES, 2), np.uint8)
    redetector.refine(queries, Selection(xy, confidence, visibility, sigma, source))
    return xy[0], sigma[0], source[0, :, 0] == len(SOURCES)


@pytest.mark.parametrize("frame", [0, 4])
def test_point_is_redetected_in_the_frames_that_have_descriptors(store, frame):
    described = list(range(1, FRAMES, 3))
    store.meta("descriptors")["frames"] = described
    store.descriptors[:] = store.descriptors[np.minimum(np.arange(FRAMES) // 3 * 3 + 1, 13)]
    xy, _, replaced = redetect(store, 0.1, 0.6, frame)
    assert np.linalg.norm(xy - OBJECT_XY, axis=-1)[described].max() <= PATCH
    assert replaced[[10, 13]].all()


@pytest.mark.parametrize("frame", [0, 3])
def test_lost_point_is_redetected_by_appearance(store, frame):
    xy, sigma, replaced = redetect(store, 0.1, 0.6, frame)
    assert np.linalg.norm(xy - OBJECT_XY, axis=-1).max() <= PATCH
    assert not replaced[:6].any() and replaced[8:].all()
    assert (sigma[8:] < PATCH).all()


@pytest.mark.parametrize("enabled", [True, False])
def test_redetection_setting(store, enabled):
    tracker = FlowTracker(store, TrackingConfig(redetection=enabled))

    def report_lost(module, inputs, output):
        output[1][..., 0], output[1][..., 1] = -5, 5  # low confidence, high visibility

    with tracker.network.register_forward_hook(report_lost):
        selected = tracker.track_smoothly(
            FrameQueries(np.array([0]), OBJECT_XY[:1].astype(np.float32))
        )
    np.testing.assert_allclose(selected.xy[0, -1], OBJECT_XY[-1 if enabled else 0], atol=PATCH)


def test_block_size_does_not_change_results(store, monkeypatch):
    whole = redetect(store, 0.1, 0.6)
    monkeypatch.setattr(redetection, "BLOCK_FRAMES", 5)
    for actual, reference in zip(redetect(store, 0.1, 0.6), whole, strict=True):
        np.testing.assert_allclose(actual, reference, atol=1e-4)


@pytest.mark.simulated
def test_each_frame_is_uploaded_to_the_gpu_once(store):
    expected = redetect(store, 0.1, 0.6)
    with simulated():
        WAITS.clear()
        result = redetect(store, 0.1, 0.6, device="cuda:1")
        uploads = sum(count for (kind, _), count in WAITS.items() if kind == "to device")
    for actual, reference in zip(result, expected, strict=True):
        np.testing.assert_allclose(actual, reference, atol=1e-4)
    assert uploads < 3 * FRAMES, "two flows per frame, plus the shared arrays"


def test_redetection_respects_mask_labels(store):
    """From frame 6 on, the object lies in a region whose label differs from the query's."""
    masks = np.zeros((FRAMES, ROWS * PATCH, COLUMNS * PATCH), np.uint8)
    masks[6:, :, 60:] = 1
    with store.stage("masks", "k", {"masks": (masks.shape, np.uint8)}, 1) as stage:
        stage.arrays["masks"][:] = masks
    xy, _, _ = redetect(Store.open(store.run), 0.1, 0.6)
    assert (xy[6:, 0] < 60 + PATCH).all()


def test_confident_and_occluded_points_are_unchanged(store):
    for confidence, visibility in ((0.6, 0.9), (0.1, 0.1)):
        xy, _, replaced = redetect(store, confidence, visibility)
        assert not replaced.any() and (xy[6:] == OBJECT_XY[5]).all()


def test_redetection_accepts_no_points(store):
    empty, no_positions = np.zeros((0, FRAMES), np.float32), np.zeros((0, FRAMES, 2), np.float32)
    queries = FrameQueries(np.zeros(0, int), np.zeros((0, 2), np.float32))
    redetector = RedetectionStep(store, FlowGraph(store), torch.device("cpu"))
    redetector.refine(
        queries, Selection(no_positions, empty, empty, empty, no_positions.astype(np.uint8))
    )
