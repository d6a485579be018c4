import pytest
import torch
from torchvision.models import optical_flow

from omni.config import FlowConfig
from omni.preprocess.flow.registry import resolve_provider


def list_original_layers(raft, large):
    """Map the layer names of the RAFT authors' implementation to torchvision's layers."""
    layers = {}
    for net, encoder in (("fnet", raft.feature_encoder), ("cnet", raft.context_encoder)):
        layers[f"{net}.conv1"], layers[f"{net}.norm1"] = (
            encoder.convnormrelu[0],
            encoder.convnormrelu[1],
        )
        layers[f"{net}.conv2"] = encoder.conv
        for stage in ("layer1", "layer2", "layer3"):
            for index, block in enumerate(getattr(encoder, stage)):
                prefix = f"{net}.{stage}.{index}"
                for k in (1, 2) if large else (1, 2, 3):
                    conv, norm, *_ = getattr(block, f"convnormrelu{k}")
                    layers |= {f"{prefix}.conv{k}": conv, f"{prefix}.norm{k}": norm}
                layers[f"{prefix}.downsample"] = block.downsample
                if large and stage != "layer1" and index == 0:
                    layers[f"{prefix}.norm3"] = block.downsample[1]
    motion = raft.update_block.motion_encoder
    update = {
        "encoder.convc1": motion.convcorr1[0],
        "encoder.convf1": motion.convflow1[0],
        "encoder.convf2": motion.convflow2[0],
        "encoder.conv": motion.conv[0],
        "flow_head": raft.update_block.flow_head,
    }
    for k, gru in enumerate(raft.update_block.recurrent_block.children(), 1):
        update |= {f"gru.{gate}{k if large else ''}": conv for gate, conv in gru.named_children()}
    if large:
        update["encoder.convc2"] = motion.convcorr2[0]
        update |= {"mask.0": raft.mask_predictor.convrelu[0], "mask.2": raft.mask_predictor.conv}
    return layers | {f"update_block.{name}": layer for name, layer in update.items()}


@pytest.mark.parametrize(("size", "tensors"), [("small", 106), ("large", 179)])
def test_an_original_checkpoint_is_detected_and_fills_the_right_layers(tmp_path, size, tensors):
    raft = getattr(optical_flow, f"raft_{size}")(weights=None)
    for value in raft.state_dict().values():
        value.copy_(100 * torch.rand(value.shape))
    original = {}
    for name, layer in list_original_layers(raft, size == "large").items():
        original |= layer.state_dict(prefix=f"module.{name}.")
    assert len(original) == tensors
    torch.save(original, tmp_path / "model.pth")
    provider = resolve_provider(FlowConfig("raft", str(tmp_path / "model.pth")), "cpu")
    assert provider.name.startswith(f"raft-{size}-")
    torch.testing.assert_close(provider.network._network.raft.state_dict(), raft.state_dict())
