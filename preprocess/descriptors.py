"""Select and load the feature extractor of a run, and choose the frames that it describes."""

import logging
from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.config import Config, DescriptorConfig
from omni.errors import OmniError
from omni.preprocess.pretrained.dinov2 import DinoV2
from omni.preprocess.pretrained.weights import (
    Weights,
    find_weights,
    optional_weights,
    published_name,
)

__all__ = [
    "descriptor_network",
    "descriptor_weights",
    "group_frames",
    "load_feature_extractor",
    "resnet_weights",
]

logger = logging.getLogger(__name__)


def descriptor_network(config: DescriptorConfig) -> str:
    """Return the name of the network that enabled descriptors use."""
    return "dinov2" if config.provider == "auto" else config.provider


def descriptor_weights(config: DescriptorConfig, finished: str | None = None) -> Weights | None:
    """Return the weights for computing descriptors, downloading them only if they are needed.

    Args:
        config: Descriptor settings.
        finished: `Weights.name` of the run's finished descriptors; an empty string if `auto`
            must leave it without any; None if that work is still to be done.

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
    network = descriptor_network(config)
    if config.weights and finished and not Path(config.weights).exists():
        logger.warning(
            "descriptors.weights %s is missing: reusing the stored features", config.weights
        )
        return None
    if config.weights:
        return find_weights(network, config.weights)
    if finished == published_name(network):
        return None
    if config.provider != "auto":
        return find_weights(network)
    return None if finished == "" else optional_weights(network)


def resnet_weights(config: Config) -> Weights | None:
    """Return the weights of ResNet-18, or None if they are unavailable or not needed."""
    if config.descriptors.provider == "none" or config.sampling.tracker != "full":
        return None
    return optional_weights("resnet18")


def group_frames(num_frames: int, cuts: Sequence[int], stride: int) -> dict[int, list[int]]:
    """Split each shot into groups of up to `stride` frames, keyed by the frame that describes them.

    >>> group_frames(7, [5], 3)
    {1: [0, 1, 2], 4: [3, 4], 6: [5, 6]}
    """
    shots = filter(len, np.split(np.arange(num_frames), cuts))
    groups = (group for shot in shots for group in np.array_split(shot, -(-len(shot) // stride)))
    return {int(group[len(group) // 2]): group.tolist() for group in groups}


def load_feature_extractor(weights: Weights, device: str) -> DinoV2:
    """Load a DINOv2 feature extractor onto a torch device.

    Raises:
        OmniError: The weights are unreadable or belong to another network.
    """
    extractor = DinoV2(weights, device)
    logger.info("descriptors: DINOv2 (%s) on %s", weights.path, device)
    return extractor
