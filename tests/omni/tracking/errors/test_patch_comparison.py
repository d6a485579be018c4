"""The comparison of a position's patch with that of its query."""

import numpy as np
import pytest
import torch
from footage import pan

from omni.geometry.bilinear import sample_video
from omni.tracking.errors.appearance import compare_patches, make_patch_offsets

IMAGE = pan(1, 0, 0)[0, :64, :64, None] * np.array([1, 0.8, 0.5])
QUERY = torch.tensor([[20.5, 30.5]])
TURN = torch.tensor([[0.0, 1], [-1, 0]])


def compare(image, xy, jacobian=None):
    video = torch.from_numpy(np.uint8([IMAGE, image]))
    offsets = torch.from_numpy(make_patch_offsets(1))
    patch = sample_video(video, QUERY[:, None] + offsets, torch.tensor(0))
    jacobian = (torch.eye(2) if jacobian is None else jacobian)[None, None]
    xy = torch.tensor([[xy]])
    return compare_patches(video, torch.tensor([1]), offsets, patch, xy, jacobian)


def test_a_patch_turns_with_its_track():
    turned, upright = (compare(np.rot90(IMAGE), (30.5, 43.5), turn) for turn in (TURN, None))
    assert turned.core_change < 0.01 and turned.correlation > 0.95
    assert upright.correlation < 0.8


def test_a_shadow_changes_the_brightness_but_not_the_hue():
    shaded, tinted = (compare(IMAGE * gain, (20.5, 30.5)) for gain in (0.5, (0.5, 1, 1)))
    assert shaded.brightness_change == pytest.approx(np.log(2), abs=0.05)
    assert shaded.core_change < 1 and shaded.hue_change < 1 and tinted.hue_change > 5
