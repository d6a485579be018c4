"""The replacement of unreliable flow, and the appearance filter."""

from itertools import permutations

import numpy as np
import pytest
import torch
from torch.nn.functional import cosine_similarity, grid_sample, normalize

from omni.config import FlowConfig
from omni.preprocess.consistency.appearance import feature_similarity
from omni.preprocess.consistency.replacement import FlowReplacer
from omni.preprocess.flow.pairs import levels_by_gap
from omni.storage.codec import NO_FLOW, PairMaps, decode_flow


def test_feature_similarity_matches_interpolated_features():
    rng = np.random.default_rng(0)
    codes = rng.integers(-127, 128, (2, 16, 3, 5), np.int8)
    xy = rng.uniform(-5, 55, (2, 1, 200, 2))
    features, grid = normalize(torch.tensor(codes).double()), torch.tensor(xy / (25, 15) - 1)
    sampled = grid_sample(features, grid, padding_mode="border", align_corners=False)
    expected = cosine_similarity(*sampled, dim=0)
    actual = feature_similarity(*codes[:, None], *torch.tensor(xy).float().mT, (30, 50))
    np.testing.assert_allclose(actual, expected, atol=1e-5)


@pytest.mark.parametrize("obstacle", [None, "color", "features", "cycle"])
def test_chains_replace_failed_direct_flow_until_a_test_fails(
    write_store, tmp_path, monkeypatch, obstacle
):
    """The image moves 2 px per frame. Direct flow fails for gaps above one frame."""
    frames = np.full((4, 16, 32, 3), 100, np.uint8)
    features = np.full((4, 8, 2, 2), 100, np.int8)
    pairs = sorted(permutations(range(4), 2), key=lambda pair: abs(pair[1] - pair[0]))
    flows = {
        (i, j): np.full((16, 32, 2), (2 * (j - i) if abs(j - i) == 1 else 9, 0), np.float32)
        for i, j in pairs
    }
    if obstacle == "color":
        frames[2] = 200
    elif obstacle == "features":
        features[2, :4] = -100
    elif obstacle == "cycle":
        flows[2, 1][:] = 5
    store = write_store(tmp_path, frames, pairs, flows)
    monkeypatch.setattr(type(store), "descriptors", features)
    output = PairMaps(np.zeros_like(store.flow.values), store.pairs, store.size)
    replacer = FlowReplacer(
        store, FlowConfig(appearance_threshold=0.5), output, torch.device("cpu")
    )
    for batch in levels_by_gap(store.pairs):
        replacer.write(batch)
    chained = output[pairs.index((0, 3))]
    if obstacle:
        assert (chained == NO_FLOW).all()
    else:
        assert (decode_flow(chained[:, :13]) == (6, 0)).all()
        assert (chained[:, 13:] == NO_FLOW).all(), "these pixels leave the frame"
