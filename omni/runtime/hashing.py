"""Stable hashes for cache keys."""

import hashlib
import json
from pathlib import Path
from typing import Any

__all__ = ["digest", "digest_files"]


def digest(*parts: Any) -> str:
    """Short stable hash of JSON-safe values: the key under which a stage's output is cached.

    >>> digest("flow", 3) == digest("flow", 3)
    True
    """
    text = json.dumps(parts, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def digest_files(*paths: Path) -> list[str]:
    """The SHA-256 of each file, as a part for `digest`; a missing one counts as empty."""
    contents = (path.read_bytes() if path.is_file() else b"" for path in paths)
    return [hashlib.sha256(data).hexdigest() for data in contents]
