"""Small, randomly initialized stand-ins for pretrained networks."""

from contextlib import contextmanager
from unittest.mock import patch

import torch

from omni.preprocess.pretrained.weights import Weights


def make_dinov2(num_layers=2, channels=64):
    """Build a DINOv2 model with position embeddings for 4 x 4 patches."""
    from transformers import Dinov2Config, Dinov2Model  # takes seconds to import

    config = Dinov2Config(
        hidden_size=channels,
        num_hidden_layers=num_layers,
        num_attention_heads=channels // 64,
        patch_size=14,
        image_size=4 * 14,
    )
    return Dinov2Model(config).eval()


def save_resnet(folder):
    """Write a ResNet-18, and return its weights."""
    from torchvision.models import resnet18

    torch.save(resnet18().state_dict(), folder / "resnet18.pth")
    return Weights(folder / "resnet18.pth", "resnet18", "given")


@contextmanager
def provide_resnet(weights):
    """Make preprocessing take some weights for the published ResNet-18."""
    with patch("omni.pipeline.stages.appearance.resnet_weights", return_value=weights):
        yield
