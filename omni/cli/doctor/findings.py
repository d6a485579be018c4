"""The result of a check."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from omni.errors import OmniError

__all__ = ["Finding", "judge", "run_check"]


@dataclass(frozen=True)
class Finding:
    """Result of one diagnostic check.

    Attributes:
        status: `ok`, `note` (works but could be improved) or `problem` (will cause a failure).
        message: Description of the result.
        advice: Suggested remedy; empty if no action is needed.
    """

    status: Literal["ok", "note", "problem"]
    message: str
    advice: str = ""

    def __str__(self) -> str:
        line = f"{self.status:8} {self.message}"
        return f"{line}\n         -> {self.advice}" if self.advice else line


def judge(is_correct: bool, message: str, advice: str) -> Finding:
    """Return a finding that is `ok`, or else a `problem` with the advice."""
    return Finding("ok", message) if is_correct else Finding("problem", message, advice)


def run_check(message: str, check: Callable[[], object], advice: str = "") -> Finding:
    """Run a check and convert its outcome to a `Finding`.

    Args:
        message: Text to report if the check passes.
        check: Function that raises OSError, ImportError or OmniError on failure.
        advice: Remedy to report on failure. Defaults to the error text after its first colon.
    """
    try:
        check()
    except (OmniError, OSError, ImportError) as error:
        reason, _, remedy = str(error).partition(": ")
        if advice:
            return Finding("problem", f"{message}: check failed ({error})", advice)
        return Finding("problem", reason, remedy)
    return Finding("ok", message)
