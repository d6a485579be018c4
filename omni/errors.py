"""The one error type a user ever sees."""

import reprlib
from typing import Any

__all__ = ["BusyError", "DamagedError", "OmniError", "reject_options", "short_repr"]


class OmniError(ValueError):
    """Bad input or environment: one sentence saying what, where, and what to do.

    The command line prints the message and exits with code 2, without a traceback.
    """


class BusyError(OmniError):
    """Another process works in a run folder."""


class DamagedError(OmniError):
    """A file of a run folder is not as it was written; the stage that made it can make it again."""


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
    """Text of bounded length: YAML's aliases write a list of a billion entries in ten lines.

    >>> len(shorten(list(range(1000)))) < 40
    True
    """
    return reprlib.repr(value)
