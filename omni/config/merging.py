"""Deep merge of untrusted settings into the defaults."""

import dataclasses
import difflib
import json
from collections.abc import Iterable, Iterator
from operator import attrgetter
from typing import Any

from pydantic import TypeAdapter, ValidationError

from omni.config.schema import Config, Term
from omni.config.validation import explain_error
from omni.errors import OmniError, short_repr

__all__ = ["SETTING_TYPES", "flatten_settings", "merge_settings", "to_dict"]


def _iter_setting_types(section: Any, prefix: str = "") -> Iterator[tuple[str, Any]]:
    for field in dataclasses.fields(section):
        yield prefix + field.name, field.type
        if dataclasses.is_dataclass(field.type):
            yield from _iter_setting_types(field.type, f"{prefix}{field.name}.")


SETTING_TYPES = dict(_iter_setting_types(Config))
"""Type of every section and setting, by dotted key."""


def to_dict(config: Any) -> dict:
    """Convert a config or one of its sections to a nested dict of JSON values."""
    return json.loads(json.dumps(dataclasses.asdict(config)))


def flatten_settings(config: Config) -> dict[str, Any]:
    """Return the value of every setting by its dotted key.

    >>> flatten_settings(Config())["data.stride"]
    1
    """
    keys = (key for key, kind in SETTING_TYPES.items() if not dataclasses.is_dataclass(kind))
    return {key: attrgetter(key)(config) for key in keys}


def merge_settings(layers: Iterable[tuple[str, Any]]) -> Config:
    """Merge layers of settings into the defaults and validate the result.

    Values are validated after merging, so a later layer can correct an earlier one.

    Args:
        layers: Pairs of a source name for error messages and a nested dict of settings. Later
            layers take precedence.

    Raises:
        OmniError: A key is unknown, or a value has the wrong type or is out of range.
    """
    merged = to_dict(Config())
    source_by_key = {}
    for source, changes in layers:
        for key in _merge_into(merged, changes, source):
            source_by_key[key] = source
    try:
        return TypeAdapter(Config).validate_python(merged)
    except ValidationError as error:
        key, problem = explain_error(error)
        raise OmniError(f"{source_by_key[key]}: {key} {problem}") from None


def _merge_into(section: dict, changes: Any, source: str, prefix: str = "") -> list[str]:
    """Update `section` recursively and return the dotted keys that were assigned."""
    if not isinstance(changes, dict):
        raise OmniError(
            f"{source}: {prefix.rstrip('.') or 'the file'} must be a mapping of keys to values "
            f"(got {short_repr(changes)})"
        )
    assigned = []
    for name, value in changes.items():
        if name not in section:
            name = name[:80] if isinstance(name, str) else short_repr(name)
            raise OmniError(f"{source}: unknown key {prefix}{name} ({_suggest_key(name, prefix)})")
        key = prefix + name
        if SETTING_TYPES[key] is Term and not isinstance(value, dict):
            value = to_dict(Term()) | {"weight": value}  # a bare number is a constant weight
        if dataclasses.is_dataclass(SETTING_TYPES[key]):
            assigned += _merge_into(section[name], value, source, f"{key}.")
        else:
            section[name] = value
            assigned.append(key)
    return assigned


def _suggest_key(name: str, prefix: str) -> str:
    """Return a hint for a misspelled key, or for one in the wrong section."""
    matches = (
        difflib.get_close_matches(prefix + name, SETTING_TYPES, 1)
        or [key for key in SETTING_TYPES if key.split(".")[-1] == name]
        or difflib.get_close_matches(name, [key.split(".")[-1] for key in SETTING_TYPES], 1)
    )
    return f"nearest valid key: {matches[0]}" if matches else "`omni config` lists all keys"
