"""Validation and conversion of public API arguments according to their type annotations."""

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
                    f"{name} must be {_describe_type(hint)}, not {short_repr(value)}"
                ) from None
        return function(*bound.args, **bound.kwargs)

    return validated


def _convert(value: Any, hint: Any) -> Any:
    """Convert `value` to the type `hint`; raise TypeError or ValueError if that is impossible."""
    origin, type_args = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        preferred = [kind for kind in type_args if kind in type(value).__mro__]
        if isinstance(value, list | tuple):  # avoids stacking a list of frames
            preferred += [kind for kind in type_args if get_origin(kind) is Sequence]
        for kind in preferred or type_args:
            with suppress(TypeError, ValueError):
                return _convert(value, kind)
    elif origin is Literal:
        if isinstance(value, str) and value in type_args:
            return value
    elif origin is Mapping:
        if isinstance(value, Mapping):
            return {_convert(k, type_args[0]): _convert(v, type_args[1]) for k, v in value.items()}
    elif origin in (Sequence, Iterable):
        if not isinstance(value, str | Mapping):
            return [_convert(item, type_args[0]) for item in value]
    elif origin is tuple and ... not in type_args:
        return tuple(_convert(item, kind) for item, kind in zip(value, type_args, strict=True))
    elif hint in (bool, int, float):
        number = value.item() if getattr(value, "ndim", None) == 0 else value
        if isinstance(number, Real) and math.isfinite(number) and hint(number) == number:
            return hint(number)
    elif hint in (str, Path):
        return hint(os.fspath(value))
    elif hint is np.ndarray:
        if str(getattr(value, "dtype", "")) == "torch.bfloat16":  # NumPy has no such type
            value = value.float()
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


def _describe_type(hint: Any) -> str:
    """Describe a type annotation in words, for error messages."""
    origin, type_args = get_origin(hint), get_args(hint)
    if origin in (Union, UnionType):
        return " or ".join(map(_describe_type, type_args))
    if origin is Literal:
        return " or ".join(map(repr, type_args))
    if origin is Mapping:
        return f"a dict that maps {_describe_type(type_args[0])} to {_describe_type(type_args[1])}"
    if origin is not None:
        count = f"{len(type_args)} " if origin is tuple else ""
        return f"a list of {count}items (each {_describe_type(type_args[0])})"
    return _DESCRIPTIONS.get(hint, f"a {hint.__name__}")
