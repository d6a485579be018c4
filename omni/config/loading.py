"""How YAML files and `--set` overlay the defaults.

A preset (`configs/NAME.yaml`) or a user's file holds only what
differs. Unknown keys and wrong types are errors that name the nearest valid key.
"""

import typing
from dataclasses import asdict, is_dataclass
from pathlib import Path
from typing import Any

import yaml

from omni import configs
from omni.config.limits import check_applicable, check_limits
from omni.config.merging import apply_settings, parse_yaml, to_dict
from omni.config.schema import Config
from omni.errors import OmniError, short_repr
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device

__all__ = ["load_config", "parse_config", "preset_for", "presets", "to_yaml"]

_LONGEST_YAML = 1 << 16  # characters; a million take a quarter of a minute to read

PRESET_FOLDER = Path(configs.__file__).parent


def presets() -> list[str]:
    """Names of the presets in `configs/`.

    >>> presets()
    ['cpu', 'default', 'draft', 'omnimotion', 'omnimotion-cpu']
    """
    return sorted(path.stem for path in PRESET_FOLDER.glob("*.yaml"))


@validate_arguments
def load_config(base: Config | Path | str = "", overrides: typing.Sequence[str] = ()) -> Config:
    """Resolve a preset or YAML file plus `key=value` overrides into a `Config`.

    Args:
        base: a Config, a preset's name, a path to a YAML file, or empty for the defaults.
        overrides: `section.key=value` texts; the value is read as YAML, but that of a setting which
            is text is taken as it stands, unless it is quoted.

    Raises:
        OmniError: file missing or unreadable, unknown key, wrong type, or an override that has
            no effect with the other settings.

    >>> load_config("cpu", ["optim.steps=500"]).optim.steps
    500
    """
    config = Config()
    if isinstance(base, Config):  # dataclasses do not validate their fields
        config = apply_settings(config, asdict(base), where="config")
    elif base:
        config = apply_settings(config, _read_yaml(str(base)), where=str(base))
    for text in overrides:
        key, equals, value = text.partition("=")
        if not equals:
            raise OmniError(f"--set {short_repr(text)} is not of the form section.key=value")
        parts, value = key.strip().split("."), value.strip()
        # To YAML 2:10 is the number 130, and a path ends before " #".
        is_plain_text = _type_of(parts) is str and not value.startswith(("'", '"'))
        tree: Any = value if is_plain_text else parse_yaml(value, f"--set {short_repr(text)}")
        for part in reversed(parts):
            tree = {part: tree}
        config = apply_settings(config, tree, where="--set")
    check_limits(config)
    check_applicable(config, [text.partition("=")[0].strip() for text in overrides])
    return config


def preset_for(overrides: typing.Sequence[str]) -> str:
    """The preset for the device that `key=value` overrides choose: `default` on a GPU, else `cpu`.

    Raises:
        OmniError: there is no such device.

    >>> preset_for(["device=cpu"])
    'cpu'
    """
    chosen = [text for text in overrides if text.partition("=")[0].strip() == "device"]
    device = choose_device(load_config(overrides=chosen).device)
    return "default" if device.type == "cuda" else "cpu"


def parse_config(tree: Any, where: str) -> Config:
    """Parse settings from an untrusted nested mapping.

    Args:
        tree: what a YAML file or a checkpoint holds.
        where: what to call it in messages.

    Raises:
        OmniError: unknown key, wrong type, or value out of range.
    """
    config = apply_settings(Config(), tree, where)
    check_limits(config)
    return config


def _type_of(parts: list[str]) -> Any:
    """The type of the setting that a section and a key name; None where there is none."""
    hint: Any = Config
    for part in parts:
        hint = typing.get_type_hints(hint).get(part) if is_dataclass(hint) else None
    return hint


def to_yaml(config: Config) -> str:
    """The resolved config as YAML text that `load_config` reads back to an equal object.

    >>> to_yaml(Config()).splitlines()[0]
    'seed: 0'
    """
    return yaml.safe_dump(to_dict(config), sort_keys=False)


def _read_yaml(name: str) -> dict:
    path = Path(name)
    if name in presets():
        path = PRESET_FOLDER / f"{name}.yaml"
    if not path.is_file():
        known = ", ".join(presets())
        raise OmniError(f"config {name!r} is neither a file nor a preset (presets: {known})")
    try:
        with open(path, encoding="utf-8") as file:
            text = file.read(_LONGEST_YAML + 1)
    except (OSError, UnicodeDecodeError) as error:
        raise OmniError(f"config {path} cannot be read: {error}") from None
    if len(text) > _LONGEST_YAML:
        raise OmniError(f"config {path} is no config: it has more than {_LONGEST_YAML} characters")
    tree = parse_yaml(text, f"config {path}")
    return {} if tree is None else tree
