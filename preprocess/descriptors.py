"""Select and load the feature extractor of a run."""

from typing import Protocol

import numpy as np

from omni.config import DescriptorConfig
from omni.errors import OmniError
from omni.pretrained.weights import (
    Weights,
    cached_weights,
    find_weights,
    optional_weights,
    published_name,
)

__all__ = ["FeatureExtractor", "descriptor_weights", "load_feature_extractor"]


class FeatureExtractor(Protocol):
    """Describes the patches of frames, so that the same part of an object is alike in all of them.

    Attributes:
        name: identifies network and weights.
    """

    name: str

    def shape(self, size: tuple[int, int]) -> tuple[int, int, int]:
        """(C, r, c) of the descriptors of frames of `size` (H, W): r x c patches."""

    def extract(self, image: np.ndarray, patches: tuple[int, int] | None = None) -> np.ndarray:
        """Descriptors `(C, r, c)` float16 of unit length, of a picture `(H, W, 3)` uint8 RGB;
        by default in as many patches as `shape` says.
        """


def descriptor_weights(config: DescriptorConfig, finished: str | None = None) -> Weights | None:
    """Return the weights for computing descriptors, downloading them only if they are needed.

    Args:
        config: Descriptor settings.
        finished: `Weights.name` of the run's finished descriptors; an empty string if it was
            preprocessed without descriptors; None if that work is still to be done.

    Returns:
        None if descriptors are disabled, if `auto` has no weights, or if the requested descriptors
        are already finished.

    Raises:
        OmniError: The weights were explicitly requested and are unavailable.
    """
    if config.provider == "none":
        if config.weights:
            raise OmniError(
                "descriptors.provider=none does not use descriptors.weights: set "
                "descriptors.provider=dinov2, or clear it with --set descriptors.weights="
            )
        return None
    network = "dinov2" if config.provider == "auto" else config.provider
    if config.weights:
        return find_weights(network, config.weights)
    if finished == published_name(network):
        return None
    if config.provider != "auto":
        return find_weights(network)
    return optional_weights(network) if finished is None else cached_weights(network)


def load_feature_extractor(weights: Weights, device: str) -> FeatureExtractor:
    """DINOv2 with these weights.

    Raises:
        OmniError: they are unreadable or of another network.
    """
    from omni.pretrained.dinov2 import DinoV2

    return DinoV2(weights, device)
