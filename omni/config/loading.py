"""Load settings from presets, YAML files and `--set` overrides.

A preset (`configs/NAME.yaml`) or user file lists only the settings that differ from the defaults.
"""

from collections.abc import Collection, Sequence
from copy import deepcopy
from functools import lru_cache
from pathlib import Path
from typing import Any

import yaml

from omni import configs
from omni.config.merging import SETTING_TYPES, merge_settings, to_dict
from omni.config.schema import Config
from omni.config.yaml_files import parse_settings
from omni.errors import OmniError, short_repr
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import check_device_name, choose_device
from omni.runtime.limits import MAX_YAML_BYTES
from omni.runtime.text import read_text

__all__ = ["check_settings", "load_config", "parse_config", "preset_for", "presets", "to_yaml"]

PRESET_FOLDER = Path(configs.__file__).parent
"""Folder with one YAML file per preset."""


def presets() -> list[str]:
    """Return the sorted names of the built-in presets.

    >>> presets()
    ['cpu', 'default', 'draft', 'omnimotion', 'omnimotion-cpu']
    """
    return sorted(path.stem for path in PRESET_FOLDER.glob("*.yaml"))


@validate_arguments
def load_config(base: Config | Path | str = "", overrides: Sequence[str] = ()) -> Config:
    """Resolve a preset or YAML file plus `key=value` overrides into a `Config`.

    Args:
        base: A `Config`, a preset name, or the path of a YAML file, whose keys may be nested or
            dotted. Empty uses the defaults.
        overrides: Strings of the form `section.key=value`. Values are parsed as YAML, except
            unquoted values of string settings, which are taken literally.

    Raises:
        OmniError: The file is unreadable, a key is unknown or repeated, a value is invalid, or an
            override has no effect with the other settings.

    >>> load_config("cpu", ["optim.steps=500"]).optim.steps
    500
    """
    config = merge_settings(_list_layers(base, overrides))
    _check_dependencies(config)
    _reject_unused(config, [text.partition("=")[0].strip() for text in overrides])
    return config


def check_settings(base: str | None, overrides: Sequence[str]) -> Config:
    """Do `load_config`, but without a `base` raise only the errors that any base would give."""
    config = load_config(base, overrides) if base else merge_settings(_list_layers("", overrides))
    check_device_name(config.device)
    return config


def preset_for(overrides: Sequence[str]) -> str:
    """Return the preset for the device that `overrides` select: `default` on a GPU, else `cpu`.

    Raises:
        OmniError: The device is unavailable.

    >>> preset_for(["device=cpu"])
    'cpu'
    """
    device_overrides = [text for text in overrides if text.partition("=")[0].strip() == "device"]
    device = choose_device(load_config(overrides=device_overrides).device)
    return "cpu" if device.type == "cpu" else "default"


def parse_config(tree: Any, source: str) -> Config:
    """Parse settings from an untrusted nested mapping.

    Args:
        tree: Settings read from a YAML file or checkpoint.
        source: Name of that file, for error messages.

    Raises:
        OmniError: A key is unknown, or a value has the wrong type or is out of range.
    """
    config = merge_settings([(source, tree)])
    _check_dependencies(config)
    return config


def _list_layers(base: Config | Path | str, overrides: Sequence[str]) -> list[tuple[str, Any]]:
    """Return the layers of `merge_settings` for the arguments of `load_config`."""
    layers = []
    if isinstance(base, Config):
        layers.append(("config", to_dict(base)))
    elif base:
        layers.append((str(base), _read_yaml(str(base))))
    return layers + [("--set", _parse_override(text)) for text in overrides]


def _parse_override(text: str) -> dict:
    """Convert `section.key=value` to a nested dict."""
    key, equals, value = (part.strip() for part in text.partition("="))
    if not equals:
        raise OmniError(f"--set {short_repr(text)} is not of the form section.key=value")
    # YAML would read 2:10 as the number 130 and truncate a path at " #".
    is_literal = SETTING_TYPES.get(key) is str and not value.startswith(("'", '"'))
    tree: Any = value if is_literal else parse_settings(value, f"--set {short_repr(text)}")
    for name in reversed(key.split(".")):
        tree = {name: tree}
    return tree


def to_yaml(config: Config) -> str:
    """Serialize all settings as YAML that `load_config` can read back.

    >>> to_yaml(Config()).splitlines()[0]
    'seed: 0'
    """
    return yaml.safe_dump(to_dict(config), sort_keys=False)


def _read_yaml(name: str) -> dict:
    """Read the preset or YAML file called `name`."""
    path = Path(name)
    if name in presets():
        path = PRESET_FOLDER / f"{name}.yaml"
    if not path.is_file():
        preset_names = ", ".join(presets())
        raise OmniError(f"config {name!r} is neither a file nor a preset (presets: {preset_names})")
    tree = deepcopy(_parse_once(read_text(path, MAX_YAML_BYTES), f"config {path}"))
    return {} if tree is None else tree


_parse_once = lru_cache(8)(parse_settings)
"""One command reads the settings of its run several times, and PyYAML is slow."""


def _check_dependencies(config: Config) -> None:
    """Raise `OmniError` if two settings contradict each other."""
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
    if config.flow.appearance_threshold and config.descriptors.stride > 1:
        raise OmniError(
            "flow.appearance_threshold requires the features of every frame: set "
            "descriptors.stride=1 or flow.appearance_threshold=0"
        )


_UNUSED_BY_COMPONENT = {
    "grid": ("couplings", "hidden", "layers", "octaves", "code_dim"),
    "mlp": ("grid_nodes",),
    "voxels": ("hash_levels", "hash_log2_size", "hash_hidden"),
    "hash": (),
}
"""The `model` settings that have no effect with each conditioner and volume."""


def _reject_unused(config: Config, keys: Collection[str]) -> None:
    """Raise `OmniError` if the rest of a `Config` makes one of the explicitly set `keys` unused."""
    flow = config.flow
    resolution = config.data.resolution
    model = config.model
    no_raft = flow.provider in ("dis", "search")
    for key, unused, cause in (
        ("flow.raft", no_raft, f"flow.provider={flow.provider}"),
        ("flow.raft", flow.weights, "flow.weights"),
        ("flow.updates", no_raft, f"flow.provider={flow.provider}"),
        ("flow.raft_resolution", no_raft, f"flow.provider={flow.provider}"),
        ("flow.max_gap", flow.pairs == "exhaustive", "flow.pairs=exhaustive"),
        ("flow.resolution", 0 < flow.resolution < resolution, f"data.resolution={resolution}"),
        *(
            (f"model.{name}", True, f"model.{component}={choice}")
            for component, choice in (("conditioner", model.conditioner), ("volume", model.volume))
            for name in _UNUSED_BY_COMPONENT[choice]
        ),
        (
            "optim.patience",
            config.optim.patience and not config.sampling.held_out,
            "sampling.held_out=0",
        ),
    ):
        if unused and key in keys:
            raise OmniError(f"--set {key} has no effect with {cause}: change one of the two")
