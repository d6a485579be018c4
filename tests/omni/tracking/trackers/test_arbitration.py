"""A frame refutes the field only if it shows the query's texture on the long tracks alone."""

import numpy as np
import pytest
import torch

from omni.tracking.trackers.arbitration import cut_patches, find_refuted

TEXTURE, OCCLUDER = np.random.default_rng(0).integers(256, size=(2, 256, 256, 3), dtype=np.uint8)
FENCE = np.tile(TEXTURE[:, :16], (1, 16, 1))
PLAIN = np.full_like(TEXTURE, 128)
COVERED = np.hstack([OCCLUDER[:, :108], PLAIN[:, 108:]])


@pytest.mark.parametrize(
    ("first", "second", "is_refuted"),
    [
        pytest.param(TEXTURE, np.roll(TEXTURE, 16, 1), True, id="tap"),
        pytest.param(TEXTURE, TEXTURE, False, id="rest"),
        pytest.param(TEXTURE, OCCLUDER, False, id="occlusion"),
        pytest.param(FENCE, FENCE, False, id="slip along a fence"),
        pytest.param(PLAIN, COVERED, False, id="push over a plain surface"),
    ],
)
def test_a_resting_field_against_long_tracks_that_move(first, second, is_refuted):
    video = torch.tensor(np.stack([first, second]))
    resting = torch.tensor([[[100.0, 100.0]]])
    moved = resting + torch.tensor([16, 0])
    patches = cut_patches(video, resting[0], torch.tensor([0]))
    assert find_refuted(video, patches, torch.tensor([1]), moved, resting).item() == is_refuted
