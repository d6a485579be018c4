"""Every setting with its value and meaning, as `omni config` prints them."""

import ast
import inspect
from collections.abc import Iterator
from dataclasses import fields, is_dataclass

from omni.config.merging import to_dict
from omni.config.schema import Config, Term

__all__ = ["describe"]


def describe(config: Config) -> Iterator[tuple[str, str, str]]:
    """Name, value and meaning of every setting, in the order of the schema.

    Where a value is not the default, the meaning ends with that.

    >>> from omni.config import Config
    >>> next(describe(Config()))
    ('seed', '0', 'seed of every random draw')
    """
    yield from _rows(config, Config(), "")


def _rows(section: object, defaults: object, prefix: str) -> Iterator[tuple[str, str, str]]:
    meanings = _meanings(type(section))
    for field in fields(section):  # type: ignore[arg-type]
        value, default = getattr(section, field.name), getattr(defaults, field.name)
        if is_dataclass(value) and not isinstance(value, Term):
            yield from _rows(value, default, f"{prefix}{field.name}.")
            continue
        changed = f" (default {_text(default)})" if value != default else ""
        yield prefix + field.name, _text(value), meanings[field.name] + changed


def _text(value: object) -> str:
    if isinstance(value, Term):
        return str(to_dict(value))
    return repr(value) if isinstance(value, str) else str(value)


def _meanings(section: type) -> dict[str, str]:
    """The text below each field of a section, which Python itself does not keep."""
    (body,) = ast.parse(inspect.getsource(section)).body
    assert isinstance(body, ast.ClassDef)
    found, name = {}, ""
    for node in body.body:
        if isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            name = node.target.id
        elif name and isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
            found[name] = " ".join(str(node.value.value).split())
    return found
