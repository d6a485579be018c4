"""Stable hashes for the keys of stored results."""

import hashlib
import json
import os
from pathlib import Path
from typing import Any

__all__ = ["digest", "digest_file", "digest_files", "digest_path"]


def digest(*parts: Any) -> str:
    """Hash JSON-serializable values to 16 hexadecimal digits that are stable across processes.

    >>> digest("flow", 3) == digest("flow", 3)
    True
    """
    text = json.dumps(parts, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(text.encode()).hexdigest()[:16]


def digest_path(path: Path) -> str:
    """Hash a resolved path, which identifies a file without revealing its location."""
    return hashlib.sha256(os.fsencode(os.path.realpath(path))).hexdigest()[:16]


def digest_file(path: Path) -> str:
    """Return the hexadecimal SHA-256 of a file of any size, or raise `OSError`."""
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def digest_files(*paths: Path) -> list[str]:
    """Return the SHA-256 of each file, treating a missing file as empty."""
    return [digest_file(path) if path.is_file() else hashlib.sha256().hexdigest() for path in paths]
