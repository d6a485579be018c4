"""Decide whether a run that went on without a network may get it now."""

import logging

from omni.config import Config
from omni.errors import OmniError
from omni.pipeline.job import Job
from omni.pipeline.stages.flow import select_provider
from omni.pipeline.task import Keys
from omni.preprocess.descriptors import descriptor_network
from omni.preprocess.pretrained.weights import find_weights, published_name
from omni.storage.store import Store

__all__ = ["can_add_network", "stays_without"]

logger = logging.getLogger(__name__)


def stays_without(job: Job, keys: Keys, stage: str) -> bool:
    """Return whether a stage was skipped for lack of weights, and cannot safely be added."""
    if select_provider(job, keys) or stage not in job.store.manifest.get("unavailable", ()):
        return False
    if job.keeps_networks:
        return True
    # No other stage of the preprocessing depends on the appearance model.
    return stage != "appearance" and not job.once(can_add_network, job.store, job.config)


def can_add_network(store: Store, config: Config) -> bool:
    """Return whether the networks of the finished stages are at hand, downloading them if need be.

    A new network can outdate these stages, and the run must not lose one in exchange.
    """
    needed = {}  # the user's file, if any, by network
    raft = f"raft-{config.flow.raft}"
    provider = store.meta("flow").get("provider", "") if store.has("flow") else ""
    if provider.startswith(published_name(raft)):
        needed[raft] = config.flow.weights
    if store.has("objects") and config.objects.provider != "none":
        needed["sam2"] = ""
    if store.has("appearance") and config.descriptors.provider != "none":
        needed[descriptor_network(config.descriptors)] = config.descriptors.weights
        needed["resnet18"] = ""
    try:
        for network, path in needed.items():
            find_weights(network, path)
    except OmniError as error:
        logger.warning("%s. Until then, the run stays without the networks it lacks.", str(error))
        return False
    return True
