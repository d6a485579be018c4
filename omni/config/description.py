"""The table of settings that `omni config` prints."""

from collections.abc import Iterator
from dataclasses import is_dataclass
from typing import Any

from omni.config.merging import to_dict
from omni.config.schema import Config, Term

__all__ = ["describe"]


def describe(config: Config) -> Iterator[tuple[str, str, str]]:
    """Yield the key, formatted value and description of every setting, in schema order.

    If a value differs from its default, the description ends with the default.

    >>> next(describe(Config()))
    ('seed', '0', 'Seed for all random number generators.')
    """
    yield from _describe_section(config, Config(), "")


def _describe_section(section: Any, defaults: Any, prefix: str) -> Iterator[tuple[str, str, str]]:
    for name, field in section.__pydantic_fields__.items():
        value = getattr(section, name)
        default = getattr(defaults, name)
        if is_dataclass(value) and not isinstance(value, Term):
            yield from _describe_section(value, default, f"{prefix}{name}.")
            continue
        suffix = f" (default {_format_value(default)})" if value != default else ""
        yield prefix + name, _format_value(value), " ".join(field.description.split()) + suffix


def _format_value(value: object) -> str:
    if isinstance(value, Term):
        value = to_dict(value) if value.end else value.weight
    return repr(value)
