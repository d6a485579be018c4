"""How YAML files and `--set` overlay the defaults.

A preset (`configs/NAME.yaml`) or a user's file holds only what
differs. Unknown keys and wrong types are errors that name the nearest valid key.
"""

import typing
from dataclasses import is_dataclass
from pathlib import Path
from typing import Any

import yaml

from omni import configs
from omni.config.limits import check_limits
from omni.config.schema import Config
from omni.errors import OmniError
from omni.system import apply_settings, choose_device, parse_yaml, shorten, to_dict

__all__ = ["load_config", "parse_config", "preset_for", "presets", "to_yaml"]

_ANY = object()
_RETIRED: dict[str, Any] = {
    "flow.refine": True,
    "model.pre_layers": 0,
    "model.identity_start": True,
    "model.code": "spline",
    "model.code_spacing": 3.0,
    "model.project_code": False,
    "model.motion": "affine",
    "model.canonical": "grid",
    "model.grid_base": 16,
    "model.grid_growth": 1.7,
    "render.half_width": 0.15,
    "sampling.adjacent_share": 0.0,
    "sampling.balance_gaps": True,
    "sampling.gap_start": _ANY,
    "sampling.gap_end": _ANY,
    "loss.robust": True,
    "loss.photometric_difference": {"weight": 0.0, "begin": 0.0, "end": 0.0},
    "loss.flow_difference": {"weight": 0.0, "begin": 0.0, "end": 0.0},
    "optim.lr_surface": 1e-2,
    "optim.decay": "cosine",
    "optim.patience": _ANY,
    "optim.log_every": _ANY,
    "optim.image_every": _ANY,
}
"""Settings of older versions, and the value that omni has had for them ever since; _ANY where a run
that had another one is read and continued all the same."""

_SINCE_ADDED: dict[str, Any] = {"model.planes": 0}
"""Settings that the first versions did not have, and what omni did then. Where a section lists all
others, it was written by such a version."""

_LONGEST_YAML = 1 << 16  # characters; a million take a quarter of a minute to read

PRESET_FOLDER = Path(configs.__file__).parent


def presets() -> list[str]:
    """Names of the presets in `configs/`.

    >>> presets()
    ['cpu', 'default', 'draft']
    """
    return sorted(path.stem for path in PRESET_FOLDER.glob("*.yaml"))


def load_config(base: Config | str = "", overrides: typing.Sequence[str] = ()) -> Config:
    """Resolve a preset or YAML file plus `key=value` overrides into a `Config`.

    Args:
        base: a Config, a preset's name, a path to a YAML file, or empty for the defaults.
        overrides: `section.key=value` texts; the value is read as YAML, but that of a setting which
            is text is taken as it stands, unless it is quoted.

    Raises:
        OmniError: file missing or unreadable, unknown key, wrong type.

    >>> load_config("cpu", ["optim.steps=500"]).optim.steps
    500
    """
    config = base if isinstance(base, Config) else Config()
    if isinstance(base, str) and base:
        config = apply_settings(config, _of_today(_read_yaml(base), base), where=base)
    for text in overrides:
        key, equals, value = text.partition("=")
        if not equals:
            raise OmniError(f"--set {shorten(text)} is not of the form section.key=value")
        parts, value = key.strip().split("."), value.strip()
        # To YAML 2:10 is the number 130, and a path ends before " #".
        is_plain_text = _type_of(parts) is str and not value.startswith(("'", '"'))
        tree: Any = value if is_plain_text else parse_yaml(value, f"--set {shorten(text)}")
        for part in reversed(parts):
            tree = {part: tree}
        config = apply_settings(config, _of_today(tree, "--set"), where="--set")
    check_limits(config)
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
    """Settings from an untrusted nested mapping, which an older version may have written.

    Args:
        tree: what a YAML file or a checkpoint holds.
        where: what to call it in messages.

    Raises:
        OmniError: unknown key, wrong type, value out of range, or a retired setting's other value.
    """
    config = apply_settings(Config(), _of_today(tree, where), where)
    check_limits(config)
    return config


def _type_of(parts: list[str]) -> Any:
    """The type of the setting that a section and a key name; None where there is none."""
    hint: Any = Config
    for part in parts:
        hint = typing.get_type_hints(hint).get(part) if is_dataclass(hint) else None
    return hint


def _of_today(tree: Any, where: str) -> Any:
    """Settings that an older version may have written, as this one has them."""
    for name, value in _SINCE_ADDED.items():
        section, key = name.split(".")
        part = tree.get(section) if isinstance(tree, dict) else None
        known = to_dict(Config())[section].keys()
        if isinstance(part, dict) and known - part.keys() == {key}:
            tree = {**tree, section: {**part, key: value}}
    for name, value in _RETIRED.items():
        section, key = name.split(".")
        part = tree.get(section) if isinstance(tree, dict) else None
        if not isinstance(part, dict) or key not in part:
            continue
        if value is not _ANY and part[key] != value:
            raise OmniError(
                f"{where}: {name} is always {value} in this version, not {shorten(part[key])}: "
                "use a new run folder, or the version that wrote it"
            )
        tree = {**tree, section: {k: v for k, v in part.items() if k != key}}
    return tree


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
