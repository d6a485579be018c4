"""The private operator of PyTorch with which linear layers multiply in 8 bits."""

import cv2
import numpy as np
import pytest
import torch
from torch import nn

from omni.preprocess.pretrained import int8, precision
from omni.preprocess.pretrained.dinov2 import DinoV2
from omni.preprocess.pretrained.weights import find_weights

pytestmark = pytest.mark.skipif(
    not torch.cpu.get_capabilities().get("avx2"), reason="needs an x86 CPU with AVX2"
)


def test_this_pytorch_has_the_operator():
    """If this fails, the networks have silently become slower."""
    assert int8.has_int8()


def test_a_changed_operator_is_not_used(monkeypatch):
    monkeypatch.setattr(int8.Int8Linear, "forward", lambda _, x: 2 * x)
    assert not int8.has_int8.__wrapped__()
    monkeypatch.setattr(int8.Int8Linear, "forward", lambda *_: torch.ops.onednn.removed())
    assert not int8.has_int8.__wrapped__()


@torch.no_grad()
def test_wide_layers_keep_their_products_for_tokens_of_any_scale():
    torch.manual_seed(0)
    network = nn.Sequential(nn.Linear(256, 384), nn.Linear(384, 16))
    network[0].weight[0] = 0.05  # with the last token, the sums of AVX2 are as large as they get
    tokens = torch.randn(2, 5, 256) * torch.tensor([0, 1e-3, 1, 1e3, 1])[:, None]
    tokens[:, -1] = 7
    expected = network[0](tokens)
    int8.quantize_linear_layers(network)
    assert [type(layer) for layer in network] == [int8.Int8Linear, nn.Linear]
    assert ((network[0](tokens) - expected).norm(dim=-1) < 0.02 * expected.norm(dim=-1)).all()


def test_the_published_descriptors_are_kept(expose_weights, monkeypatch):
    expose_weights("dinov2")
    monkeypatch.setattr(precision, "has_bfloat16", lambda: False)
    image = cv2.resize(np.random.default_rng(0).integers(0, 256, (9, 9, 3), np.uint8), (84, 56))
    descriptors = []
    for is_used in False, True:
        monkeypatch.setattr(precision, "has_int8", lambda value=is_used: value)
        extractor = DinoV2(find_weights("dinov2"), "cpu")
        descriptors.append(extractor.extract(image, (4, 6)).astype(np.float32))
    assert not np.array_equal(*descriptors)
    assert np.prod(descriptors, 0).sum(0).min() > 0.98
