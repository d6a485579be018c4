"""DINOv2's vision transformer, up to the layer whose tokens match parts of objects best.

Parameters have the names of the checkpoints at huggingface.co/facebook, without those of their
wrappers; sizes follow from the file.

Source: "DINOv2: Learning Robust Visual Features without Supervision", Oquab et al. 2023.

Letters: B images, H x W patches, C channels, L = 1 + H W tokens.
"""

import math
import re

import torch
import torch.nn.functional as F
from torch import Tensor, nn

__all__ = ["PATCH", "VisionTransformer"]

PATCH = 14
"""Pixels along a side of a patch."""

HEAD = 64
"""Channels of an attention head."""

DEPTH = 5 / 6
"""Share of the layers that is used: the last ones describe what a thing is, not where in it."""

WRAPPERS = re.compile(
    r"^(embeddings|encoder)\.|attention\.(?=attention)|\.(dense|lambda1|projection)"
)
"""Parts of the published names that say nothing more."""

MEAN, STD = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)
"""Of ImageNet's colours, by which the published networks normalise."""


class Attention(nn.Module):
    """Multi-head self-attention."""

    def __init__(self, width: int):
        super().__init__()
        self.query, self.key, self.value, self.output = (nn.Linear(width, width) for _ in range(4))

    def forward(self, tokens: Tensor) -> Tensor:
        """(B, L, C) to (B, L, C)."""
        heads = [
            layer(tokens).unflatten(-1, (-1, HEAD)).transpose(1, 2)
            for layer in (self.query, self.key, self.value)
        ]
        mixed: Tensor = self.output(
            F.scaled_dot_product_attention(*heads).transpose(1, 2).flatten(2)
        )
        return mixed


class Perceptron(nn.Module):
    """Two layers, for each token on its own."""

    def __init__(self, width: int):
        super().__init__()
        self.fc1, self.fc2 = nn.Linear(width, 4 * width), nn.Linear(4 * width, width)

    def forward(self, tokens: Tensor) -> Tensor:
        """(B, L, C) to (B, L, C)."""
        changed: Tensor = self.fc2(F.gelu(self.fc1(tokens)))
        return changed


class Layer(nn.Module):
    """Attention and perceptron, each normalised, scaled (LayerScale, Touvron et al. 2021) and
    added.
    """

    def __init__(self, width: int):
        super().__init__()
        self.norm1, self.norm2 = (nn.LayerNorm(width, eps=1e-6) for _ in range(2))
        self.attention, self.mlp = Attention(width), Perceptron(width)
        self.layer_scale1, self.layer_scale2 = (nn.Parameter(torch.ones(width)) for _ in range(2))

    def forward(self, tokens: Tensor) -> Tensor:
        """(B, L, C) to (B, L, C)."""
        tokens = tokens + self.layer_scale1 * self.attention(self.norm1(tokens))
        result: Tensor = tokens + self.layer_scale2 * self.mlp(self.norm2(tokens))
        return result


class VisionTransformer(nn.Module):
    """Describes the patches of images so that the same part of an object looks the same.

    Args:
        width: C.
        positions: tokens that the checkpoint has positions for.
        layers: how many of its layers are used.
    """

    mean: Tensor
    std: Tensor

    def __init__(self, width: int, positions: int, layers: int):
        super().__init__()
        self.cls_token = nn.Parameter(torch.zeros(1, 1, width))
        self.position_embeddings = nn.Parameter(torch.zeros(1, positions, width))
        self.patch_embeddings = nn.Conv2d(3, width, PATCH, PATCH)
        self.layer = nn.ModuleList(Layer(width) for _ in range(layers))
        for name, value in (("mean", MEAN), ("std", STD)):
            self.register_buffer(name, torch.tensor(value).view(3, 1, 1), persistent=False)

    @classmethod
    def of(cls, state: dict[str, Tensor]) -> "VisionTransformer":
        """The network of a published checkpoint's parameters.

        Raises:
            KeyError, RuntimeError: they are of another network.
        """
        state = {WRAPPERS.sub("", name): value for name, value in state.items()}
        depth = len({name.split(".")[1] for name in state if name.startswith("layer.")})
        _, positions, width = state["position_embeddings"].shape
        network = cls(width, positions, round(DEPTH * depth))
        network.load_state_dict({name: state[name] for name in network.state_dict()})
        return network.eval().requires_grad_(False)

    def forward(self, images: Tensor) -> Tensor:
        """Describe patches.

        Args:
            images: (B, 3, 14 H, 14 W), values 0 to 1.

        Returns:
            (B, C, H, W) of unit length.
        """
        patches = self.patch_embeddings((images - self.mean) / self.std)
        size = patches.shape[-2:]
        of_class, of_patches = self.position_embeddings.split(
            [1, self.position_embeddings.shape[1] - 1], 1
        )
        side = math.isqrt(of_patches.shape[1])
        positions = of_patches.transpose(1, 2).unflatten(-1, (side, side))
        patches = patches + F.interpolate(positions, size, mode="bicubic")
        first = (self.cls_token + of_class).expand(len(images), -1, -1)
        tokens = torch.cat([first, patches.flatten(2).transpose(1, 2)], dim=1)
        for layer in self.layer:
            tokens = layer(tokens)
        return F.normalize(tokens[:, 1:], dim=-1).transpose(1, 2).unflatten(-1, size)
