"""Pydantic building blocks for the settings schema, and one-line validation errors."""

import functools
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import field
from numbers import Real
from typing import Annotated, Any, dataclass_transform

from pydantic import BeforeValidator, ConfigDict, ValidationError
from pydantic.dataclasses import dataclass

from omni.errors import OmniError
from omni.runtime.arguments import describe_problems

__all__ = ["Float", "Int", "explain_error", "settings_section"]


def _parse_number(value: Any) -> Any:
    """Accept a finite number or a text such as `30000/1001` or `3e-5`, which PyYAML leaves one."""
    with suppress(ValueError, ZeroDivisionError):
        number = value
        if isinstance(value, str):
            numerator, slash, denominator = value.partition("/")
            number = float(numerator) / float(denominator if slash else 1)
        is_number = isinstance(number, Real) and type(value) is not bool
        if is_number and abs(number) <= sys.float_info.max:
            return number
    raise ValueError("must be a finite number")


Int = Annotated[int, BeforeValidator(_parse_number)]
Float = Annotated[float, BeforeValidator(_parse_number)]


def explain_error(error: ValidationError) -> tuple[str, str]:
    """Return the dotted key of the first invalid setting and a description of the problem."""
    details = error.errors()[0]
    key = ".".join(part for part in details["loc"] if isinstance(part, str))
    return key, describe_problems([details])


@dataclass_transform(frozen_default=True, field_specifiers=(field,))
def settings_section[T](prefix: str = "") -> Callable[[type[T]], type[T]]:
    """Return a decorator that turns a class into a frozen pydantic dataclass.

    Attribute docstrings become the field descriptions. The constructor and `dataclasses.replace`
    raise `OmniError` for an invalid value.

    Args:
        prefix: Prefix of the section's keys in error messages, such as `flow.`.
    """
    options = ConfigDict(extra="forbid", use_attribute_docstrings=True)

    def decorate(cls: type[T]) -> type[T]:
        section: Any = dataclass(cls, frozen=True, config=options)
        pydantic_init = section.__init__

        @functools.wraps(pydantic_init)
        def init(self: T, *args: Any, **kwargs: Any) -> None:
            try:
                pydantic_init(self, *args, **kwargs)
            except ValidationError as error:
                key, problem = explain_error(error)
                name = prefix + key if key else f"an argument of {cls.__name__}"
                raise OmniError(f"{name} {problem}") from None

        section.__init__ = init
        return section

    return decorate
