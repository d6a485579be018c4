"""Stable hashes for the keys of stored results."""

import hashlib
import json
from pathlib import Path
from typing import Any

__all__ = ["digest", "digest_files"]


def digest(*parts: Any) -> str:
    """Hash JSON-serializable values to 16 hexadecimal digits that are stable across processes.

    >>> digest("flow", 3) == digest("flow", 3)
    True
    """
    text = json.dumps(parts, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def digest_files(*paths: Path) -> list[str]:
    """Return the SHA-256 of each file, treating a missing file as empty."""
    contents = (path.read_bytes() if path.is_file() else b"" for path in paths)
    return [hashlib.sha256(data).hexdigest() for data in contents]
