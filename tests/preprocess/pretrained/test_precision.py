from concurrent.futures import ThreadPoolExecutor

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from random_weights import make_dinov2, save_resnet
from safetensors.torch import save_file

from omni.errors import OmniError
from omni.preprocess.pretrained import precision
from omni.preprocess.pretrained.dinov2 import DinoV2
from omni.preprocess.pretrained.resnet import ResNet
from omni.preprocess.pretrained.weights import Weights

CPU = torch.device("cpu")


@pytest.mark.parametrize(
    ("capabilities", "dtype"),
    [
        ({"avx512_bf16": True}, torch.bfloat16),
        ({"amx_bf16": True}, torch.bfloat16),
        ({"avx512_f": True, "avx512_bf16": False}, torch.float32),
        ({"neon": True, "bf16": True}, torch.float32),
    ],
)
def test_a_cpu_uses_bfloat16_only_with_instructions_for_it(monkeypatch, capabilities, dtype):
    monkeypatch.setattr(torch.cpu, "get_capabilities", lambda: capabilities)
    layer, inputs = torch.nn.Linear(16, 8), torch.rand(4, 16)
    expected = layer(inputs)
    precision.prepare_network(layer, CPU)
    runner = precision.Precision(layer, precision.choose_dtype(CPU), CPU, "a layer")
    result = runner.run(lambda: layer(inputs))
    assert result.dtype == layer.weight.dtype == dtype
    torch.testing.assert_close(result.float(), expected, atol=0.02, rtol=0)
    assert (precision.choose_attention(CPU) == "sdpa") == (dtype == torch.float32)


@pytest.mark.parametrize("block_scores", [1, 4 * 35, 1 << 19])
def test_attention_in_blocks_equals_that_of_pytorch(monkeypatch, block_scores):
    monkeypatch.setattr(precision, "_BLOCK_SCORES", block_scores)
    query, key, value = (torch.randn(2, 3, count, 8) for count in (5, 7, 7))
    result, _ = precision._attend(None, query, key, value, None, scaling=0.4)
    expected = F.scaled_dot_product_attention(query, key, value, scale=0.4)
    torch.testing.assert_close(result, expected.transpose(1, 2))


@pytest.fixture(params=["DINOv2", "ResNet-18"])
def network(request, tmp_path, monkeypatch):
    """Return a function that extracts features in half precision, and its first convolution."""
    monkeypatch.setattr(precision, "has_bfloat16", lambda: True)
    if request.param == "DINOv2":
        save_file(make_dinov2().state_dict(), path := tmp_path / "dinov2.safetensors")
        extractor = DinoV2(Weights(path, "dinov2", "given"), "cpu")
    else:
        extractor = ResNet(save_resnet(tmp_path), "cpu")
    layers = extractor._precision._network.modules()
    image = np.random.default_rng(0).integers(0, 256, (32, 32, 3), np.uint8)
    convolution = next(layer for layer in layers if isinstance(layer, torch.nn.Conv2d))
    return lambda *_: extractor.extract_layers(image, (4, 4)).float(), convolution


def test_finite_values_are_computed_once_in_half_precision(network, caplog):
    extract, convolution = network
    formats = []
    convolution.register_forward_hook(lambda _, inputs, output: formats.append(output.dtype))
    extract()
    assert formats == [torch.bfloat16] and not caplog.text


@pytest.mark.parametrize("value", [torch.nan, torch.inf])
def test_other_values_are_repeated_in_float32_by_all_threads(network, caplog, value):
    extract, convolution = network
    expected = extract()
    convolution.register_forward_hook(
        lambda _, inputs, output: output + value if output.itemsize == 2 else output
    )
    with ThreadPoolExecutor(3) as pool:
        for features in pool.map(extract, range(6)):
            torch.testing.assert_close(features, expected, atol=0.02, rtol=0)
    assert caplog.text.count("continuing in float32") == 1


def test_a_failure_in_float32_is_an_error(network):
    extract, convolution = network
    convolution.register_forward_hook(lambda _, inputs, output: output * torch.nan)
    with pytest.raises(OmniError, match="(DINOv2|ResNet-18) gives values that are not finite"):
        extract()
