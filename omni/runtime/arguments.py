"""Validation of Python arguments by their annotations, as the parser does for the command line."""

import functools
import inspect
import math
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from numbers import Real
from pathlib import Path
from types import NoneType, UnionType
from typing import Any, Literal, ParamSpec, TypeVar, Union, get_args, get_origin

import numpy as np

from omni.errors import OmniError, short_repr

__all__ = ["validate_arguments"]

P = ParamSpec("P")
R = TypeVar("R")

_DESCRIPTIONS = {
    NoneType: "None",
    bool: "True or False",
    int: "an integer",
    float: "a finite number",
    str: "a string",
    Path: "a path",
    np.ndarray: "a rectangular array of numbers",
}


def validate_arguments(function: Callable[P, R]) -> Callable[P, R]:
    """Decorate a function so that its arguments are converted to their annotated types.

    Nested lists and tensors become arrays, NumPy scalars become numbers, and strings and paths are
    interchangeable. A wrong type, an invalid choice or a non-finite scalar raises `OmniError`.
    Shapes and ranges are left to the function, as are arguments with quoted annotations.
    """
    signature = inspect.signature(function)

    @functools.wraps(function)
    def validated(*args: P.args, **kwargs: P.kwargs) -> R:
        bound = signature.bind(*args, **kwargs)
        for name, value in bound.arguments.items():
            hint = signature.parameters[name].annotation
            try:
                bound.arguments[name] = _convert(value, hint)
            except (TypeError, ValueError):
                raise OmniError(
                    f"{name} must be {_describe(hint)}, not {short_repr(value)}"
                ) from None
        return function(*bound.args, **bound.kwargs)

    return validated


def _convert(value: Any, hint: Any) -> Any:
    """Convert `value` to the type `hint`; raise TypeError or ValueError if that is impossible."""
    origin, inner = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        exact = [kind for kind in inner if kind in type(value).__mro__]
        if isinstance(value, list | tuple):  # avoids stacking a list of frames
            exact += [kind for kind in inner if get_origin(kind) is Sequence]
        for kind in exact or inner:
            with suppress(TypeError, ValueError):
                return _convert(value, kind)
    elif origin is Literal:
        if isinstance(value, str) and value in inner:
            return value
    elif origin is Mapping:
        if isinstance(value, Mapping):
            return {_convert(k, inner[0]): _convert(v, inner[1]) for k, v in value.items()}
    elif origin in (Sequence, Iterable):
        if not isinstance(value, str | Mapping):
            return [_convert(item, inner[0]) for item in value]
    elif origin is tuple and ... not in inner:
        return tuple(_convert(item, kind) for item, kind in zip(value, inner, strict=True))
    elif hint in (bool, int, float):
        number = value.item() if getattr(value, "ndim", None) == 0 else value
        if isinstance(number, Real) and math.isfinite(number) and hint(number) == number:
            return hint(number)
    elif hint in (str, Path):
        return hint(os.fspath(value))
    elif hint is np.ndarray:
        array = np.asarray(value.detach().cpu().numpy() if hasattr(value, "detach") else value)
        if array.dtype.kind in "buif":
            return array
    elif (
        hint in (Any, inspect.Parameter.empty)
        or not isinstance(hint, type)
        or isinstance(value, hint)
    ):
        return value
    raise TypeError


def _describe(hint: Any) -> str:
    origin, inner = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return " or ".join(map(_describe, inner))
    if origin is Literal:
        return " or ".join(map(repr, inner))
    if origin is Mapping:
        return f"a dict that maps {_describe(inner[0])} to {_describe(inner[1])}"
    if origin is not None:
        count = f"{len(inner)} " if origin is tuple else ""
        return f"a list of {count}items (each {_describe(inner[0])})"
    return _DESCRIPTIONS.get(hint, f"a {hint.__name__}")
