"""A thing that looks like nothing else moves right by a patch of 8 px per frame."""

import numpy as np
import pytest
import torch
from simulated.devices import WAITS, simulated

from omni.storage.store import Store
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.selection import redetection
from omni.tracking.selection.candidates import SOURCES
from omni.tracking.selection.network import Selection
from omni.tracking.selection.redetection import Redetector

FRAMES, ROWS, COLUMNS, PATCH = 16, 6, 20, 8
THING = np.stack([8 * np.arange(FRAMES) + 12, np.full(FRAMES, 20)], -1).astype(np.float32)
"""Its middle, x y."""


@pytest.fixture
def store(write_store, tmp_path):
    """Described frames; flow is that of the background, which does not move."""
    shape = (FRAMES, ROWS * PATCH, COLUMNS * PATCH)
    pairs = [(t, t + step) for t in range(FRAMES) for step in (1, -1) if 0 <= t + step < FRAMES]
    flows = {pair: np.zeros((*shape[1:], 2), np.float32) for pair in pairs}
    written = write_store(tmp_path / "run", np.zeros((*shape, 3), np.uint8), pairs, flows)
    described = np.zeros((FRAMES, 4, ROWS, COLUMNS), np.int8)
    described[:, 0] = 100
    for t, (x, y) in enumerate((THING // PATCH).astype(int)):
        described[t, :, y, x] = 0, 100, 0, 0
    with written.stage("descriptors", "k", {"descriptors": (described.shape, "i1")}, 1) as stage:
        stage.arrays["descriptors"][:] = described
        stage.meta["network"] = "made"
    return Store.open(tmp_path / "run")


def corrected(store, confidence, visibility, frame=0, device="cpu"):
    """What becomes of a track that is right for six frames and stays where it was then."""
    xy = THING[np.minimum(np.arange(FRAMES), 5)][None].copy()
    values = (np.full((1, FRAMES), value, np.float32) for value in (1, confidence, visibility))
    sigma, confidence, visibility = values
    confidence[:, :6] = 0.95
    finder = Redetector(store, FlowGraph(store), torch.device(device))
    queries = np.array([frame]), THING[[frame]]
    source = np.zeros((1, FRAMES, 2), np.uint8)
    finder.correct(Selection(xy, confidence, visibility, sigma, source), *queries)
    return xy[0], sigma[0], source[0, :, 0] == len(SOURCES)


@pytest.mark.parametrize("frame", [0, 3])
def test_a_lost_point_is_found_where_it_looks_the_same(store, frame):
    xy, sigma, replaced = corrected(store, 0.1, 0.6, frame)
    assert np.linalg.norm(xy - THING, axis=-1).max() <= PATCH
    assert not replaced[:6].any() and replaced[8:].all()
    assert (sigma[8:] < PATCH).all()


def test_long_videos_give_the_same_block_by_block(store, monkeypatch):
    whole = corrected(store, 0.1, 0.6)
    monkeypatch.setattr(redetection, "BLOCK_FRAMES", 5)
    for one, other in zip(corrected(store, 0.1, 0.6), whole, strict=True):
        np.testing.assert_allclose(one, other, atol=1e-4)


@pytest.mark.simulated
def test_a_gpu_gets_each_frame_once(store):
    """Not once for every part of the work."""
    expected = corrected(store, 0.1, 0.6)
    with simulated():
        WAITS.clear()
        found = corrected(store, 0.1, 0.6, device="cuda:1")
        uploads = sum(count for (kind, _), count in WAITS.items() if kind == "to device")
    for one, other in zip(found, expected, strict=True):
        np.testing.assert_allclose(one, other, atol=1e-4)
    assert uploads < 3 * FRAMES, "flow between frames, forth and back, and what is of all frames"


def test_a_point_is_not_found_on_another_object(store):
    """The thing is labelled as something else from frame 6 on, all but the query's label."""
    masks = np.zeros((FRAMES, ROWS * PATCH, COLUMNS * PATCH), np.uint8)
    masks[6:, :, 60:] = 1
    with store.stage("masks", "k", {"masks": (masks.shape, np.uint8)}, 1) as stage:
        stage.arrays["masks"][:] = masks
    xy, _, _ = corrected(Store.open(store.run), 0.1, 0.6)
    assert (xy[6:, 0] < 60 + PATCH).all()


def test_trusted_and_hidden_points_stay(store):
    for confidence, visibility in ((0.6, 0.9), (0.1, 0.1)):
        xy, _, replaced = corrected(store, confidence, visibility)
        assert not replaced.any() and (xy[6:] == THING[5]).all()


def test_nothing_is_asked_of_no_points(store):
    empty, none = np.zeros((0, FRAMES), np.float32), np.zeros((0, FRAMES, 2), np.float32)
    queries = np.zeros(0, int), np.zeros((0, 2), np.float32)
    finder = Redetector(store, FlowGraph(store), torch.device("cpu"))
    finder.correct(Selection(none, empty, empty, empty, none.astype(np.uint8)), *queries)
