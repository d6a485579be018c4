import numpy as np
import pytest
import torch
from torch import nn

from omni.pretrained.dinov2_network import VisionTransformer

REFERENCE = {
    0: [0.0111, -0.0268, -0.0096, 0.0240],
    100: [-0.0341, 0.0391, -0.0224, -0.0591],
    255: [0.0625, 0.0217, 0.0253, -0.0393],
}
"""First channels of some patches by transformers 5.27: its `Dinov2Model`, after ten layers."""


@pytest.fixture
def network():
    """Two of three layers, with parameters from numpy."""
    made, rng = VisionTransformer(128, 1 + 4 * 4, 2), np.random.default_rng(0)
    with torch.no_grad():
        for _, parameter in sorted(made.named_parameters()):
            value = rng.standard_normal(parameter.shape) * 0.1 + (parameter == 1).numpy()
            parameter.copy_(torch.from_numpy(value))
    return made.eval()


@torch.no_grad()
def test_layers_are_those_of_torch_s_own_transformer(network):
    """LayerScale multiplies what is added, and so do the last weights of torch's layers."""
    images = torch.rand(2, 3, 4 * 14, 4 * 14, generator=torch.Generator().manual_seed(0))
    patches = network.patch_embeddings((images - network.mean) / network.std)
    tokens = [network.cls_token.expand(2, -1, -1), patches.flatten(2).transpose(1, 2)]
    tokens = torch.cat(tokens, 1) + network.position_embeddings
    for block in network.layer:
        layer = nn.TransformerEncoderLayer(128, 2, 512, 0, "gelu", 1e-6, True, norm_first=True)
        parts = block.attention.query, block.attention.key, block.attention.value
        layer.self_attn.in_proj_weight.copy_(torch.cat([part.weight for part in parts]))
        layer.self_attn.in_proj_bias.copy_(torch.cat([part.bias for part in parts]))
        for theirs, ours, scale in (
            (layer.self_attn.out_proj, block.attention.output, block.layer_scale1),
            (layer.linear1, block.mlp.fc1, torch.ones(512)),
            (layer.linear2, block.mlp.fc2, block.layer_scale2),
        ):
            theirs.weight.copy_(scale[:, None] * ours.weight)
            theirs.bias.copy_(scale * ours.bias)
        layer.norm1.load_state_dict(block.norm1.state_dict())
        layer.norm2.load_state_dict(block.norm2.state_dict())
        tokens = layer.eval()(tokens)
    expected = nn.functional.normalize(tokens[:, 1:], dim=-1).transpose(1, 2).view(2, 128, 4, 4)
    torch.testing.assert_close(network(images), expected, rtol=1e-4, atol=1e-5)


def test_the_last_layers_of_a_checkpoint_are_left_out(network):
    state = VisionTransformer(128, 17, 12).state_dict()
    state["layernorm.weight"] = state["embeddings.mask_token"] = torch.zeros(128)
    assert len(VisionTransformer.of(state).layer) == 10
    with pytest.raises(KeyError):
        VisionTransformer.of({name: state[name] for name in state if "query" not in name})


@torch.no_grad()
def test_frames_of_another_shape_than_the_checkpoint_s_are_described(network):
    assert network(torch.rand(1, 3, 3 * 14, 7 * 14)).shape == (1, 128, 3, 7)


@torch.no_grad()
def test_published_weights_describe_as_in_transformers(published_weights):
    network = VisionTransformer.of(published_weights("dinov2"))
    y, x = np.mgrid[:224, :224]
    image = np.stack([(3 * x + y) % 256, (x + 2 * y) % 256, x * y // 64 % 256]) / 255
    described = network(torch.from_numpy(image[None]).float())[0].flatten(1).T
    found = described[list(REFERENCE), :4]
    torch.testing.assert_close(found, torch.tensor([*REFERENCE.values()]), rtol=0, atol=1e-3)
