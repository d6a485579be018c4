"""User-facing exceptions and helpers for their messages."""

import reprlib
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

__all__ = [
    "BusyError",
    "DamagedError",
    "OmniError",
    "reject_options",
    "short_reason",
    "short_repr",
    "wrap_errors",
]


class OmniError(ValueError):
    """Invalid input or environment. The message states the problem and the remedy.

    The command line prints the message and exits with code 2, without a traceback.
    """


class BusyError(OmniError):
    """The run folder is locked by another process or thread."""


class DamagedError(OmniError):
    """A file in a run folder is corrupt; repeating the stage that wrote it repairs it."""


def reject_options(reason: str, /, **options: object) -> None:
    """Raise an `OmniError` if any of `options` is given, because it would have no effect.

    Args:
        reason: Why the options do not apply.
        options: Values by option name. None, False, and empty strings, lists and tuples mean "not
            given"; 0 is a value. An option that can be rejected must default to one of these.

    >>> reject_options("maps have no tracks", names=(), max_sigma=0)
    Traceback (most recent call last):
    omni.errors.OmniError: maps have no tracks: leave out --max-sigma
    """
    given = [
        "--" + name.replace("_", "-")
        for name, value in options.items()
        if (value if isinstance(value, bool | str | list | tuple) else value is not None)
    ]
    if given:
        raise OmniError(f"{reason}: leave out {', '.join(given)}")


def short_repr(value: Any) -> str:
    """Return a `repr` of bounded length, for quoting an untrusted value in a message.

    A full `repr` is unsafe: ten lines of YAML aliases can describe a list of a billion items.

    >>> len(short_repr(list(range(1000)))) < 40
    True
    """
    return reprlib.repr(value)


def short_reason(error: Exception) -> str:
    """Return the text of a library's exception as one line of bounded length, or else its type.

    >>> short_reason(ValueError("bad   header")), short_reason(EOFError())
    ('bad header', 'EOFError')
    """
    return " ".join(str(error).split())[:200] or type(error).__name__


@contextmanager
def wrap_errors(problem: str, remedy: str) -> Iterator[None]:
    """Report any failure of the block, since a damaged file can raise anything in its decoder.

    Raises:
        OmniError: The block raised one, or another exception: `problem (reason): remedy`.
    """
    try:
        yield
    except OmniError:
        raise
    except Exception as error:
        raise OmniError(f"{problem} ({short_reason(error)}): {remedy}") from None
