"""What every record of measurements holds beside them: the code and the machine."""

import json
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

__all__ = ["markdown", "write_record"]


def write_record(path: Path, **content: object) -> None:
    """Write measurements as JSON, atomically, with commit, command line and machine before them.

    Args:
        path: file to write; its folder is made where missing.
        content: what was measured, by name; no infinite numbers.
    """
    from omni.runtime.files import write_atomic
    from omni.runtime.provenance import code_revision, describe_machine

    record = {
        "commit": code_revision(),
        "command": sys.argv[1:],
        "machine": describe_machine(),
        **content,
    }
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomic(path, json.dumps(record, indent=1, allow_nan=False).encode())


def markdown(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """A Markdown table; None shows as `-`."""
    lines = [columns, ["---"] * len(columns)]
    lines += [["-" if cell is None else str(cell) for cell in row] for row in rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
