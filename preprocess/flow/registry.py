"""Select the flow provider of a run, and decide whether stored flow can be reused."""

import logging
import re
from dataclasses import replace
from importlib.metadata import entry_points
from pathlib import Path

from omni.config import FlowConfig
from omni.errors import OmniError
from omni.preprocess.flow.dis import DisFlow, SearchFlow
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.raft import RaftFlow
from omni.preprocess.flow.raft_inference import RaftInference
from omni.preprocess.flow.raft_weights import detect_network
from omni.preprocess.parallel import worker_count
from omni.preprocess.pretrained.sources import hash_file
from omni.preprocess.pretrained.weights import (
    Weights,
    find_weights,
    optional_weights,
    published_name,
)

__all__ = [
    "ENTRY_POINTS",
    "can_reuse_flow",
    "flow_weights",
    "resolve_provider",
    "settle_provider",
    "wants_raft",
]

logger = logging.getLogger(__name__)

ENTRY_POINTS = "omni.flow"
"""Entry point group for flow provider plugins.

An entry point's name becomes a value of `flow.provider`. It refers to a factory `(config:
FlowConfig, device: str) -> FlowProvider`. The provider's `name` must be the entry point's name,
optionally followed by a hyphen and an identifier of its settings and weights.
"""

_CLASSICAL: dict[str, type[DisFlow | SearchFlow]] = {"dis": DisFlow, "search": SearchFlow}

_RAFT_NAME = re.compile(
    r"raft-(large|small)-(?P<digest>[0-9a-f]+)"
    r"-(?P<updates>\d+)updates-(?P<resolution>\d+)px"
)
"""Pattern of a RAFT provider's name, which records its weights and settings."""


def resolve_provider(config: FlowConfig, device: str) -> FlowProvider:
    """Create the provider that `config.provider` names, with its network on torch device `device`.

    `auto` is RAFT on a GPU, or if `config.weights` is set. It is DIS on a CPU and, with a warning,
    if RAFT's weights cannot be downloaded.

    Raises:
        OmniError: The provider is unknown, or its weights are unavailable, invalid or unused.
    """
    config = settle_provider(config, device != "cpu")
    if config.provider not in (*_CLASSICAL, "raft"):
        return _load_plugin(config, device)
    workers = worker_count(config.workers)
    weights = flow_weights(config, device != "cpu")
    if weights is None:
        _reject_unused_weights(config)
        logger.info("flow: DIS%s", ", search only" if config.provider == "search" else "")
        return _CLASSICAL[config.provider](workers)
    label = weights.network.replace("raft", "RAFT")
    network = RaftInference(weights, device, config)
    logger.info("flow: %s, %s weights (%s) on %s", label, weights.origin, weights.path, device)
    return RaftFlow(network, workers)


def can_reuse_flow(config: FlowConfig, name: str) -> bool:
    """Check whether finished flow from the provider called `name` satisfies `config`.

    No weights are needed, so a run can continue on another machine. `config` is a result of
    `settle_provider`.
    """
    if config.provider != "raft":
        accepted = name == config.provider or name.startswith(f"{config.provider}-")
        if accepted and config.provider in _CLASSICAL:
            _reject_unused_weights(config)
        return accepted
    stored = _RAFT_NAME.match(name)
    if stored is None:
        return False
    if stored.group("updates", "resolution") != (f"{config.updates}", f"{config.raft_resolution}"):
        return False
    if not config.weights:
        return name.startswith(published_name(f"raft-{config.raft}"))
    if not Path(config.weights).is_file():
        logger.warning(
            "flow.weights %s is missing: reusing the stored flow from %s", config.weights, name
        )
        return True
    return stored["digest"] == hash_file(Path(config.weights))


def _reject_unused_weights(config: FlowConfig) -> None:
    if config.weights:
        raise OmniError(
            f"flow.provider={config.provider} does not use flow.weights: set flow.provider=raft "
            f"to use {config.weights}, or clear it with --set flow.weights="
        )


def wants_raft(config: FlowConfig, on_gpu: bool) -> bool:
    """Return whether the settings select RAFT, provided that its weights are available."""
    return config.provider == "raft" or (
        config.provider == "auto" and (on_gpu or bool(config.weights))
    )


def flow_weights(config: FlowConfig, on_gpu: bool) -> Weights | None:
    """Return RAFT's weights, downloading them if necessary, or None if another method is used.

    Raises:
        OmniError: They were explicitly requested, and are unavailable or invalid.
    """
    if not wants_raft(config, on_gpu):
        return None
    if config.weights:
        return find_weights(detect_network(Path(config.weights)), config.weights)
    return (optional_weights if config.provider == "auto" else find_weights)(f"raft-{config.raft}")


def settle_provider(config: FlowConfig, on_gpu: bool, chosen: str = "") -> FlowConfig:
    """Replace `auto` by the provider that was `chosen` earlier, or else by that for a device.

    Raises:
        OmniError: RAFT's settings are changed, but DIS is chosen for a CPU.
    """
    if config.provider != "auto":
        return config
    if config.weights:
        return replace(config, provider="raft")
    uses_raft = chosen == "raft" if chosen else flow_weights(config, on_gpu) is not None
    provider = "raft" if uses_raft else "dis"
    tunes_raft = (config.raft, config.updates) != (FlowConfig.raft, FlowConfig.updates)
    if provider == "dis" and tunes_raft and not on_gpu and chosen != "fallback":
        raise OmniError(
            "flow.raft and flow.updates have no effect because flow.provider=auto uses DIS on "
            "a CPU: set flow.provider=raft to use RAFT"
        )
    return replace(config, provider=provider)


def _load_plugin(config: FlowConfig, device: str) -> FlowProvider:
    """Create the provider that an installed package registers under the name `config.provider`."""
    name = config.provider
    plugins = entry_points(group=ENTRY_POINTS)
    for plugin in plugins:
        if plugin.name == name:
            try:
                provider: FlowProvider = plugin.load()(config, device)
            except OmniError:
                raise
            except Exception as error:  # third-party code can raise anything
                raise OmniError(
                    f"flow provider {name} ({plugin.value}) failed to load "
                    f"({type(error).__name__}: {error}): reinstall its package, or choose another "
                    "flow.provider"
                ) from error
            logger.info("flow: %s (%s) on %s", provider.name, plugin.value, device)
            return provider
    known = [*sorted([*_CLASSICAL, "auto", "raft"]), *sorted(plugins.names)]
    raise OmniError(
        f"unknown flow provider {name!r}: set flow.provider to one of {', '.join(known)}, or "
        f"install a plugin that provides it (entry point group {ENTRY_POINTS})"
    )
