"""Selection of the flow provider of a run, and of finished flow that can be kept."""

import logging
from importlib.metadata import entry_points
from pathlib import Path

from omni.preprocess.flow.dis import DisFlow, SearchFlow
from omni.preprocess.flow.mixed import MixedFlow
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.parallel import worker_count
from omni.preprocess.weights import cached_weights, find_weights, weights_digest

from omni.config import FlowConfig
from omni.errors import OmniError

__all__ = ["ENTRY_POINTS", "accepts", "resolve_provider"]

logger = logging.getLogger(__name__)

ENTRY_POINTS = "omni.flow"
"""Group in which installed packages offer flow providers: a name that `flow.provider` may take,
and a function `(config: FlowConfig, device: str) -> FlowProvider`. What it returns is called by
that name, or by it, a hyphen and whatever identifies its settings and weights."""


def resolve_provider(config: FlowConfig, device: str) -> FlowProvider:
    """The provider that `config.provider` names; networks compute on the torch device `device`.

    `auto` is `mixed` on a CUDA device where GMFlow's weights are given or cached, and DIS
    otherwise: on a CPU the network takes several times as long as all the rest.

    Raises:
        OmniError: there is none of that name, or its weights cannot be had.
    """
    if config.provider == "auto" and device.startswith("cuda"):
        if config.weights or cached_weights("gmflow"):
            return _mixed(config, device)
        logger.info("with a GPU, tracks are more exact after `omni weights get gmflow`")
    if config.provider in ("auto", "dis"):
        logger.info("flow: DIS%s", ", without flow.weights" if config.weights else "")
        return DisFlow(worker_count(config.workers))
    if config.provider == SearchFlow.name:
        return SearchFlow(worker_count(config.workers))
    if config.provider == "raft":
        return _raft(config, device)
    if config.provider == "gmflow":
        return _gmflow(config, device)
    if config.provider == "mixed":
        return _mixed(config, device)
    return _offered(config, device)


def accepts(config: FlowConfig, name: str) -> bool:
    """Whether finished flow by the provider called `name` satisfies `config`.

    Under `auto` finished flow of DIS or of a network is kept: a run can be continued anywhere,
    without weights, without a network, and without the file `config.weights`.
    """
    if config.provider in ("auto", "dis") and name == DisFlow.name:
        return True
    if config.provider not in ("auto", "raft", "gmflow", "mixed"):
        return name == config.provider or name.startswith(f"{config.provider}-")
    gone = bool(config.weights) and not Path(config.weights).is_file()
    raft = f"raft-{config.raft}"
    mixed = ["mixed-gmflow", *([] if config.weights else [f"mixed-{raft}"])]
    networks = {"gmflow": ["gmflow"], "raft": [raft], "mixed": mixed, "auto": [*mixed, raft]}
    digest = "" if gone else weights_digest(config.weights)
    kept = any(name.startswith(f"{one}-{digest}") for one in networks[config.provider])
    if kept and gone:
        logger.warning("flow.weights %s is gone: keeping finished %s", config.weights, name)
    return kept


def _mixed(config: FlowConfig, device: str) -> FlowProvider:
    """DIS with GMFlow, or with RAFT where only its weights are at hand."""
    only_raft = cached_weights("gmflow") is None and cached_weights(f"raft-{config.raft}")
    network = _raft if only_raft and not config.weights else _gmflow
    mixed = MixedFlow(network(config, device), worker_count(config.workers))
    logger.info("flow: refined, and mixed with that of DIS")
    return mixed


def _raft(config: FlowConfig, device: str) -> FlowProvider:
    from omni.preprocess.flow.raft import RaftFlow

    weights = find_weights(f"raft-{config.raft}", config.weights)
    raft = RaftFlow(weights, device)
    kind = f"RAFT-{config.raft}, {weights.origin} weights"
    logger.info("flow: %s (%s) on %s", kind, weights.path, device)
    return raft


def _gmflow(config: FlowConfig, device: str) -> FlowProvider:
    from omni.preprocess.flow.gmflow import GmFlow

    weights = find_weights("gmflow", config.weights)
    gmflow = GmFlow(weights, device)
    logger.info("flow: GMFlow, %s weights (%s) on %s", weights.origin, weights.path, device)
    return gmflow


def _offered(config: FlowConfig, device: str) -> FlowProvider:
    """A provider that an installed package offers under ENTRY_POINTS."""
    name, offered = config.provider, entry_points(group=ENTRY_POINTS)
    for point in offered:
        if point.name == name:
            try:
                provider: FlowProvider = point.load()(config, device)
            except OmniError:
                raise
            except Exception as error:  # whatever another package raises
                raise OmniError(
                    f"the flow provider {name} ({point.value}) could not be made "
                    f"({type(error).__name__}: {error}): repair its package, or choose another "
                    "flow.provider"
                ) from error
            logger.info("flow: %s (%s) on %s", provider.name, point.value, device)
            return provider
    known = ["auto", "dis", "gmflow", "mixed", "raft", SearchFlow.name, *sorted(offered.names)]
    raise OmniError(
        f"there is no flow provider {name!r}: set flow.provider to one of {', '.join(known)}, or "
        f"install a package that offers it (entry points {ENTRY_POINTS})"
    )
