"""Resolve the settings and the device of a run."""

import logging
from collections.abc import Sequence
from pathlib import Path

from omni.config import Config, load_config, preset_for, to_yaml
from omni.config.merging import flatten_settings
from omni.errors import OmniError
from omni.runtime.device import choose_device
from omni.runtime.files import write_atomic
from omni.runtime.threads import set_torch_threads
from omni.storage.layout import RunPaths

__all__ = [
    "apply_thread_limit",
    "inference_device",
    "read_settings",
    "resolve_settings",
    "save_settings",
]

log = logging.getLogger(__name__)


def apply_thread_limit(config: Config) -> None:
    """Limit torch to `config.threads` CPU threads, if not 0, until the public call ends."""
    if config.threads:
        set_torch_threads(config.threads)


def inference_device(config: Config, requested: str | None = None) -> str:
    """Return the name of the requested device, or else of the device in a run's settings.

    A run may come from another machine, so its setting falls back to auto with a warning.

    Raises:
        OmniError: The requested device is unknown or unavailable.
    """
    try:
        return str(choose_device(requested or config.device, "--device cpu"))
    except OmniError:
        if requested:
            raise
    fallback = str(choose_device("auto"))
    log.warning("the run's device %r is unavailable: using %s", config.device, fallback)
    return fallback


def resolve_settings(
    folder: Path, config: Config | str | None = None, overrides: Sequence[str] = ()
) -> Config:
    """Determine the settings of a new or existing run.

    Args:
        folder: Run folder, which need not exist.
        config: Settings, preset name or YAML file. Defaults to the run's saved settings or, for a
            new run, to the preset for the device.
        overrides: Settings of the form `section.key=value`, applied last.

    Raises:
        OmniError: The settings are invalid, or the device is unavailable.
    """
    saved_path = RunPaths(folder).config
    if config is None:
        config = str(saved_path) if saved_path.is_file() else preset_for(overrides)
    return load_config(config, overrides)


def read_settings(folder: Path) -> Config | None:
    """Read a run's `config.yaml`, or return None if it is missing or damaged."""
    try:
        return load_config(str(RunPaths(folder).config))
    except OmniError:
        return None


def save_settings(folder: Path, config: Config) -> None:
    """Write a run's `config.yaml`, and log what changes; raise `OmniError` if that fails."""
    old = flatten_settings(read_settings(folder) or config)
    new = flatten_settings(config)
    changes = [f"{key} from {old[key]!r} to {new[key]!r}" for key in new if new[key] != old[key]]
    if changes:
        log.info("changing the settings of %s: %s", folder, ", ".join(changes))
    write_atomic(RunPaths(folder).config, to_yaml(config).encode())
