import numpy as np
import torch
from scipy.fft import dctn, idctn

from scripts.synthetic.camera_effects import (
    RGB_TO_YCBCR,
    degrade_frames,
    simulate_camera,
    simulate_compression,
)


def make_images(count=1, size=(24, 40)):
    torch.manual_seed(0)
    rows = torch.linspace(0, 6, size[0])[:, None] + torch.linspace(0, 9, size[1])
    return (0.5 + 0.3 * torch.sin(rows) + 0.1 * torch.rand(count, 3, *size)).clamp(0, 1)


def test_compression_quantizes_the_cosine_transform_of_each_block():
    image, step = make_images(), 0.07
    actual = simulate_compression(image, torch.full((1, 1, 1, 1), step))[0, :, 8:16, 16:24].numpy()
    luma = np.array(RGB_TO_YCBCR)
    block = np.einsum("ij,jhw->ihw", luma, image[0, :, 8:16, 16:24].numpy())
    index = np.arange(8)
    grid = step * (1 + index + index[:, None]) * np.array([1, 2, 2])[:, None, None]
    coefficients = dctn(block, axes=(1, 2), norm="ortho")
    block = idctn(np.rint(coefficients / grid) * grid, axes=(1, 2), norm="ortho")
    expected = np.einsum("ij,jhw->ihw", np.linalg.inv(luma), block)
    np.testing.assert_allclose(actual, expected, atol=1e-4)


def test_compression_error_grows_from_zero_with_the_step():
    image = make_images(3, (21, 30))  # not a multiple of the block size
    steps = torch.tensor([0.0, 0.02, 0.2]).reshape(3, 1, 1, 1)
    error = (simulate_compression(image, steps) - image).abs().mean((1, 2, 3))
    assert error[0] == 0 and 0 < error[1] < 0.5 * error[2] and error[2] < 0.1


def test_camera_effects_are_seeded_and_vary_mildly_between_frames():
    image = make_images(40)
    pair = simulate_camera([image, image], torch.Generator().manual_seed(4))
    repeated = simulate_camera([image, image], torch.Generator().manual_seed(4))
    assert all(torch.equal(a, b) for a, b in zip(pair, repeated, strict=True))
    assert pair[0].dtype == torch.uint8 and pair[0].shape == image.shape
    change = (pair[0].float() - pair[1].float()).abs().mean((1, 2, 3)) / 255
    assert (change == 0).any(), "some scenes have no per-frame effects"
    assert 0.01 < change.max() < 0.3
    assert (pair[0].float() / 255 - image).abs().mean() > 0.02


def test_degrade_frames_applies_camera_effects_to_each_frame():
    video = (255 * make_images(3)).byte().movedim(1, -1).numpy()
    degraded = degrade_frames(video, 4)
    assert degraded.dtype == np.uint8 and degraded.shape == video.shape
    images = [torch.from_numpy(frame).movedim(-1, 0)[None] / 255 for frame in video]
    expected = simulate_camera(images, torch.Generator().manual_seed(4))
    for frame, image in zip(degraded, expected, strict=True):
        np.testing.assert_array_equal(frame, image[0].movedim(0, -1).numpy())
