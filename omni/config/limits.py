"""The range of sensible values of every number among the settings."""

from collections.abc import Collection
from typing import Any

from omni.errors import OmniError

__all__ = ["check_applicable", "check_limits"]

_LIMITS: dict[str, tuple[float, float]] = {
    "data.resolution": (0, 1 << 16),
    "data.start": (0, 1 << 40),
    "data.stop": (0, 1 << 40),
    "data.stride": (1, 1 << 20),
    "data.fps": (0, 1e6),
    "flow.resolution": (0, 1 << 16),
    "flow.max_gap": (1, 1 << 20),
    "flow.updates": (1, 1000),
    "flow.workers": (0, 1024),
    "flow.cycle_threshold": (1e-3, 1e3),
    "flow.appearance_threshold": (0, 0.99),
    "threads": (0, 1024),
    "model.couplings": (1, 64),
    "model.hidden": (1, 4096),
    "model.layers": (1, 64),
    "model.octaves": (0, 16),
    "model.scale_bound": (1e-3, 16),
    "model.code_dim": (1, 4096),
    "model.planes": (0, 1024),
    "model.canonical_hidden": (1, 4096),
    "model.grid_levels": (1, 32),
    "model.grid_log2_size": (3, 28),
    "model.surface": (2, 1 << 12),
    "render.samples": (1, 1024),
    "render.occlusion_margin": (1e-6, 2),
    "sampling.pairs": (1, 1 << 20),
    "sampling.points": (1, 1 << 20),
    "sampling.tracks": (0, 0.9),
    "sampling.mining": (0, 1),
    "sampling.adjacent": (0, 1),
    "sampling.gap_start": (0, 1 << 20),
    "sampling.occluded_gap": (0, 1 << 20),
    "sampling.held_out": (0, 0.9),
    "optim.steps": (1, 1 << 40),
    "optim.lr_mapping": (0, 10),
    "optim.lr_code": (0, 10),
    "optim.lr_canonical": (0, 10),
    "optim.lr_motion": (0, 10),
    "optim.warmup": (0, 1 << 40),
    "optim.clip": (0, 1e9),
    "optim.evaluate_every": (1, 1 << 40),
    "optim.patience": (0, 1 << 40),
    "optim.checkpoint_seconds": (0, 1e9),
    "tracking.confidence_threshold": (0, 1),
    "tracking.visibility_threshold": (0, 1),
    "tracking.smoothing": (1e-3, 1e3),
    "output.grid": (1, 1 << 16),
    "output.frame": (0, 1 << 40),
    "output.chunk": (16, 1 << 24),
    "output.render_side": (16, 1 << 14),
    "output.render_frames": (1, 1 << 20),
}
"""Smallest and largest sensible value of every number that has one."""


def check_limits(config: Any) -> None:
    """Check the ranges of a `Config`'s numbers and the dependencies between its settings.

    Raises:
        OmniError: A number is out of range, or two settings contradict each other.
    """
    for name, (low, high) in _LIMITS.items():
        value = config
        for part in name.split("."):
            value = getattr(value, part)
        if not low <= value <= high:
            raise OmniError(f"{name} must lie between {low:.12g} and {high:.12g}, not {value:.12g}")
    if config.flow.chain and config.flow.pairs != "exhaustive":
        raise OmniError(
            f"flow.chain requires flow.pairs=exhaustive, not {config.flow.pairs}: change "
            "flow.pairs or set flow.chain=false"
        )
    if config.flow.appearance_threshold and config.descriptors.provider in ("auto", "none"):
        raise OmniError(
            "flow.appearance_threshold requires DINOv2 features, but descriptors.provider is "
            f"{config.descriptors.provider}: set descriptors.provider=dinov2 or "
            "flow.appearance_threshold=0"
        )


def check_applicable(config: Any, keys: Collection[str]) -> None:
    """Raise `OmniError` if the rest of a `Config` makes one of the explicitly set `keys` unused."""
    flow, resolution = config.flow, config.data.resolution
    no_raft = flow.provider in ("dis", "search", "gmflow", "mixed-gmflow")
    for key, unused, cause in (
        ("flow.raft", no_raft, f"flow.provider={flow.provider}"),
        ("flow.raft", flow.weights, "flow.weights"),
        ("flow.updates", no_raft, f"flow.provider={flow.provider}"),
        ("flow.max_gap", flow.pairs == "exhaustive", "flow.pairs=exhaustive"),
        ("flow.resolution", 0 < flow.resolution < resolution, f"data.resolution={resolution}"),
        ("model.surface", config.render.samples > 1, f"render.samples={config.render.samples}"),
        (
            "optim.patience",
            config.optim.patience and not config.sampling.held_out,
            "sampling.held_out=0",
        ),
    ):
        if unused and key in keys:
            raise OmniError(f"--set {key} has no effect with {cause}: change one of the two")
