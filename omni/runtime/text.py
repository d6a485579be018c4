"""Read text files as editors and spreadsheets save them."""

import math
from pathlib import Path

import charset_normalizer

from omni.errors import OmniError

__all__ = ["read_text"]

_ENCODINGS = ["utf_32", "utf_16", "utf_8", "cp1252"]
"""Accepted encodings, by precedence. The first two need a byte-order mark. With more candidates,
or ranked by their letter statistics, a short table with `tête` comes out as Chinese."""


def read_text(path: Path, max_bytes: int) -> str:
    """Read an untrusted text file, with its own line ends and without a byte-order mark.

    Raises:
        OmniError: The file is unreadable, is not text, or is larger than `max_bytes`.
    """
    try:
        with open(path, "rb") as file:
            content = file.read(max_bytes + 1)
    except OSError as error:
        raise OmniError(f"cannot read {path} ({error.strerror}): give a readable file") from None
    if len(content) > max_bytes:
        raise OmniError(f"{path} exceeds the limit of {max_bytes:,} bytes: give a smaller file")
    matches = charset_normalizer.from_bytes(
        content, cp_isolation=_ENCODINGS, threshold=math.inf, preemptive_behaviour=False
    )
    if not matches:
        raise OmniError(f"{path} is not text in UTF-8, UTF-16 or Windows-1252: save it as UTF-8")
    return str(min(matches, key=lambda match: _ENCODINGS.index(match.encoding)))
