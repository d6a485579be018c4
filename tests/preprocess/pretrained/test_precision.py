import pytest
import torch
import torch.nn.functional as F

from omni.preprocess.pretrained import precision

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
    with precision.reduce_precision(CPU):
        result = precision.prepare_network(layer, CPU)(inputs)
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
