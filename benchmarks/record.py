"""Write benchmark results as JSON files and Markdown tables."""

import json
import subprocess
import sys
from collections.abc import Iterable, Sequence
from pathlib import Path

from omni import __version__
from omni.runtime.files import write_atomic
from omni.runtime.machine import describe_machine

__all__ = ["REPO", "code_revision", "format_markdown", "write_record"]

REPO = Path(__file__).resolve().parents[1]


def code_revision() -> str:
    """Return `git describe` of this checkout, or the release version without Git."""
    if not (REPO / ".git").exists():  # Git would search upward and find another repository
        return __version__
    command = ["git", "describe", "--always", "--dirty"]
    try:
        result = subprocess.run(
            command, cwd=REPO, capture_output=True, encoding="utf-8", check=True
        )
    except OSError, subprocess.CalledProcessError:
        return __version__
    return result.stdout.strip()


def write_record(path: Path, results: Sequence[object], **metadata: object) -> None:
    """Write results as JSON, one per line, with the commit, the command line and the machine.

    Records are published, so the command line omits the folders of this machine.

    Args:
        path: File to write atomically. Its folder is created if necessary.
        results: Rows of measurements. All numbers must be finite.
        **metadata: Additional entries, such as the settings.
    """
    command = [_drop_folders(argument) for argument in sys.argv[1:]]
    header = {"commit": code_revision(), "command": command, "machine": describe_machine()}
    entries = [f' "{key}": {json.dumps(value)}' for key, value in (header | metadata).items()]
    rows = ",\n".join(f"  {json.dumps(row, allow_nan=False)}" for row in results)
    text = ",\n".join([*entries, f' "results": [\n{rows}\n ]'])
    path.parent.mkdir(parents=True, exist_ok=True)
    write_atomic(path, f"{{\n{text}\n}}\n".encode())


def _drop_folders(argument: str) -> str:
    """Reduce a path that is absolute or leaves the working folder to its name, also after `=`."""
    option, equals, value = argument.rpartition("=")
    path = Path(value)
    return option + equals + path.name if path.anchor or ".." in path.parts else argument


def format_markdown(columns: Sequence[str], rows: Iterable[Sequence[object]]) -> str:
    """Format a Markdown table, showing None as `-`."""
    lines = [columns, ["---"] * len(columns)]
    lines += [["-" if cell is None else str(cell) for cell in row] for row in rows]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)
