"""Bilinear sampling of a video, by the compiled kernel and by PyTorch."""

import numpy as np
import pytest
import torch
from footage import sample_image

from omni.geometry.bilinear import sample_video


@pytest.mark.parametrize("size", [(7, 9), (2, 2)])
@pytest.mark.parametrize("differentiable", [False, True], ids=["kernel", "pytorch"])
def test_video_is_sampled_bilinearly_with_a_replicated_border(size, differentiable):
    rng = np.random.default_rng(0)
    video = rng.integers(0, 256, (3, *size, 3), np.uint8)
    xy = rng.uniform(-2, np.add(size[::-1], 2), (200, 2)).astype(np.float32)
    positions = torch.tensor(xy, requires_grad=differentiable)
    colors = sample_video(torch.from_numpy(video), positions, torch.arange(3)[:, None])
    expected = [sample_image(frame.astype(float), xy) for frame in video]
    np.testing.assert_allclose(colors.detach(), expected, atol=1e-3)
