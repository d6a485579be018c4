import numpy as np
import pytest
import torch

from omni.preprocess.flow import tensors
from omni.preprocess.flow.warp import sample


def compose(first, second, spacings=(1, 1)):
    batches = (
        tensors.upload([flow[::spacing, ::spacing]], torch.device("cpu"))
        for flow, spacing in zip((first, second), spacings, strict=True)
    )
    return tensors.download(tensors.compose(*batches, spacings))[0]


def constant_flow(dx, dy, size=(20, 30)):
    return np.broadcast_to(np.float32([dx, dy]), (*size, 2)).copy()


def test_translations_compose_to_their_sum():
    np.testing.assert_allclose(
        compose(constant_flow(2.5, -1), constant_flow(-0.25, 3)), constant_flow(2.25, 2), atol=1e-6
    )


@pytest.mark.parametrize("spacings", [(1, 1), (2, 1), (1, 2)])
def test_affine_flows_compose_exactly_inside_the_frame(spacings):
    y, x = np.mgrid[:20, :30].astype(np.float32)
    first = np.dstack([0.1 * x - 2, 0.5 * np.ones_like(y)])
    second = np.dstack([0.05 * x, -0.1 * y])
    x1, y1 = x + first[..., 0], y + first[..., 1]
    expected = np.dstack([x1 * 1.05 - x, y1 * 0.9 - y])
    in_frame = (x1 >= 0) & (x1 <= 28) & (y1 >= 0) & (y1 <= 18)
    assert in_frame.sum() > 300
    nodes = np.s_[:: spacings[0], :: spacings[0]]
    error = compose(first, second, spacings) - expected[nodes]
    assert np.abs(error[in_frame[nodes]]).max() < 1e-4


def test_a_point_that_leaves_is_extrapolated_with_the_border_motion():
    second = constant_flow(1, 0)
    second[:, -1] = 7, 0
    composed = compose(constant_flow(100, 0), second)
    np.testing.assert_allclose(composed, constant_flow(107, 0), atol=1e-5)


def test_sampling_reads_the_target_pixel():
    image = np.arange(600, dtype=np.float32).reshape(20, 30)
    np.testing.assert_allclose(sample(image, constant_flow(3, 2))[:18, :27], image[2:, 3:])
