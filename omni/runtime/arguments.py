"""Validate the arguments of public functions with pydantic, and word its errors in one line."""

import functools
import inspect
import os
from annotationlib import Format
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from numbers import Real
from pathlib import Path
from types import GenericAlias, NoneType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

import numpy as np
from pydantic import BeforeValidator, FiniteFloat, PlainValidator, TypeAdapter, ValidationError

from omni.errors import OmniError, short_repr
from omni.runtime.isolation import isolate

__all__ = ["convert_argument", "describe_problems", "validate_arguments"]


_REQUIREMENT_BY_ERROR_TYPE = {
    "int_from_float": "must be an integer",
    "int_parsing_size": "must be a smaller integer",
    "bool_type": "must be true or false",
    "bool_parsing": "must be true or false",
    "string_type": "must be a string",
    "path_type": "must be a path",
    "list_type": "must be a list",
    "tuple_type": "must be a list",
    "dict_type": "must be a dict",
    "missing": "is missing",
    "too_long": "has too many items",
    "unexpected_keyword_argument": "is not a setting",
}


def validate_arguments[**P, R](
    function: Callable[P, R], *, signature: inspect.Signature | None = None
) -> Callable[P, R]:
    """Convert the arguments of a public function to their annotated types, and `isolate` it.

    Nested lists and tensors become arrays, NumPy scalars become numbers, and strings and paths are
    interchangeable. A wrong type, an invalid choice or a non-finite scalar raises `OmniError`.
    Shapes and ranges are left to the function, as are arguments with quoted annotations.
    `signature` replaces that of a function that takes `*args` and `**kwargs`.
    """
    declared = signature or inspect.signature(function, annotation_format=Format.FORWARDREF)

    @functools.wraps(function)
    def validated(*args: P.args, **kwargs: P.kwargs) -> R:
        # Unlike `pydantic.validate_call`, this names an invalid positional argument, and leaves
        # errors inside the function and the TypeError of a missing argument as they are.
        bound = declared.bind(*args, **kwargs)
        for name, value in bound.arguments.items():
            hint = declared.parameters[name].annotation
            bound.arguments[name] = convert_argument(name, value, hint)
        return function(*bound.args, **bound.kwargs)

    return isolate(validated)


def convert_argument(name: str, value: Any, hint: Any) -> Any:
    """Convert one value to a type as `validate_arguments` does, or raise `OmniError`."""
    try:
        return _make_adapter(hint).validate_python(value)
    except ValidationError as error:
        raise OmniError(_explain_argument(name, error)) from None


def describe_problems(problems: Sequence[Mapping[str, Any]]) -> str:
    """Describe why alternative types reject one value, as in `must be a path (got 3)`."""
    requirements = dict.fromkeys(
        _REQUIREMENT_BY_ERROR_TYPE.get(problem["type"])
        or problem["msg"].removeprefix("Value error, ").replace("Input should", "must")
        for problem in problems
    )
    text = " or ".join(requirements).replace(" or must be ", " or ")
    return f"{text} (got {' '.join(short_repr(problems[0]['input']).split())})"


def _explain_argument(name: str, error: ValidationError) -> str:
    """Describe the innermost invalid part of an argument, such as `masks[3]`."""

    def name_part(problem: Mapping[str, Any]) -> str:
        if "[key]" in problem["loc"]:
            return f"a key of {name}"
        return name + "".join(f"[{part}]" for part in problem["loc"] if isinstance(part, int))

    problems = error.errors()
    part = name_part(max(problems, key=lambda problem: len(problem["loc"])))
    return f"{part} {describe_problems([p for p in problems if name_part(p) == part])}"


def _to_number(value: Any) -> Real:
    number = value.item() if getattr(value, "ndim", None) == 0 else value
    if not isinstance(number, Real):
        raise ValueError("must be a number")
    return number


def _to_array(value: Any) -> np.ndarray:
    if str(getattr(value, "dtype", "")) == "torch.bfloat16":  # NumPy has no such type
        value = value.float()
    with suppress(TypeError, ValueError):
        array = np.asarray(value.detach().cpu().numpy() if hasattr(value, "detach") else value)
        if array.dtype.kind in "buif":
            return array
    raise ValueError("must be a rectangular array of numbers")


def _to_list(value: Any) -> Any:
    is_sequence = isinstance(value, Sequence | Iterator) and not isinstance(value, str)
    return list(value) if is_sequence else value


def _check_instance(kind: type, value: Any) -> Any:
    """Check only the class. Pydantic would look into a dataclass, or build one from a dict."""
    if not isinstance(value, kind):
        raise ValueError(f"must be a {kind.__name__}")
    return value


_CONVERTING_TYPES: dict[Any, Any] = {
    int: Annotated[int, BeforeValidator(_to_number)],
    float: Annotated[FiniteFloat, BeforeValidator(_to_number)],
    str: Annotated[
        str, BeforeValidator(lambda v: os.fspath(v) if isinstance(v, os.PathLike) else v)
    ],
    np.ndarray: Annotated[Any, PlainValidator(_to_array)],
    inspect.Parameter.empty: Any,
}


@functools.cache
def _make_adapter(hint: Any) -> TypeAdapter:
    return TypeAdapter(_translate_hint(hint))


def _translate_hint(hint: Any) -> Any:
    """Return the annotation with which pydantic converts values to the plain type `hint`."""
    origin = get_origin(hint)
    members = get_args(hint)
    if origin is Union:
        # Pydantic stops at the first member that matches exactly, as a converted value does. With
        # strings and arrays last, a path stays a path, and a list of frames is not stacked.
        ordered = sorted(members, key=lambda member: (member is np.ndarray, member is str))
        return Union[tuple(map(_translate_hint, ordered))]  # noqa: UP007
    if origin in (Sequence, Iterable):
        items = GenericAlias(list, _translate_hint(members[0]))
        return Annotated[items, BeforeValidator(_to_list)]
    if origin is tuple and ... in members:
        items = GenericAlias(tuple, (_translate_hint(members[0]), ...))
        return Annotated[items, BeforeValidator(lambda v: (v,) if isinstance(v, Real) else v)]
    if origin in (Mapping, tuple):
        container = dict if origin is Mapping else tuple
        return GenericAlias(container, tuple(map(_translate_hint, members)))
    if origin is Literal or hint in (Any, NoneType, bool, Path):
        return hint
    if isinstance(hint, type):
        check = PlainValidator(lambda value: _check_instance(hint, value))
        return _CONVERTING_TYPES.get(hint, Annotated[Any, check])
    return Any
