"""Patches are aligned along a track only where the images and the long tracks both ask for it."""

import numpy as np
import pytest
import torch

from omni.geometry.coords import pixel_centers
from omni.tracking.patch_alignment import PatchAligner

STEPS = np.random.default_rng(0).normal(0, 0.6, (9, 2))
PATH = torch.tensor((24, 20) + np.vstack([(0, 0), STEPS.cumsum(0)]), dtype=torch.float32)[None]
FRAMES, SEEN = torch.arange(10), torch.arange(10)[None] > 0


def make_aligner(depth):
    """Film a particle that is `depth` gray levels darker than the noisy background."""
    squared = np.square(pixel_centers((40, 48)) - PATH[0, :, None, None].numpy()).sum(-1)
    noise = np.random.default_rng(1).normal(0, 1, squared.shape)
    gray = np.rint(130 - depth * np.exp(-squared / (2 * 3.4**2)) + noise).astype(np.uint8)
    return PatchAligner(torch.from_numpy(gray[..., None].repeat(3, -1)), FRAMES[:1], PATH[:, 0])


def shrink(factor):
    return PATH[:, :1] + factor * (PATH - PATH[:, :1])


def test_a_faint_particle_regains_its_squared_displacement():
    aligner, smooth = make_aligner(18), shrink(0.4)
    assert aligner.judge(FRAMES, smooth, shrink(0.8), SEEN) == 1
    found, true = (path - PATH[:, :1] for path in (aligner.align(FRAMES, smooth), PATH))
    assert found.square().mean() / true.square().mean() == pytest.approx(1, abs=0.15)


def test_a_track_is_kept_if_the_long_tracks_disagree_with_the_shift():
    assert make_aligner(18).judge(FRAMES, shrink(0.4), shrink(0.2), SEEN) == 0


@pytest.mark.parametrize("depth, factor", [(0, 0.4), (18, 1)])
def test_noise_alone_moves_no_track(depth, factor):
    aligner, track = make_aligner(depth), shrink(factor)
    assert aligner.judge(FRAMES, track, aligner.align(FRAMES, track), SEEN) == 0
