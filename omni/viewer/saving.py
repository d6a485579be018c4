"""Write the paint, the masks or the clean video of a run in another process.

As a program, this module runs an `omni` command, and then prints its warnings as a line of JSON.
"""

import json
import runpy
import subprocess
import sys
import threading
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

from omni.viewer.messages import collect_warnings

__all__ = ["SaveJob"]

_COMMANDS = {
    "paint": ("paint", "painted.mp4"),
    "inpaint": ("inpaint", "clean.mp4"),
    "mask": ("propagate", "masks"),
}
"""CLI command and output name for each kind of output that the viewer can save."""


class SaveJob:
    """A command that writes one output in the background.

    Args:
        folder: Run folder.
        kind: `paint`, `mask` or `inpaint`.
        revision: State of the run that the output is to show.
        previous: An earlier job for the same output, which must end first.

    Attributes:
        revision: As given.
        status: Whether the job is `done` or has `failed`, a `text` that says so, and its
            `warnings`.
    """

    def __init__(self, folder: Path, kind: str, revision: str, previous: SaveJob | None):
        self._command, name = _COMMANDS[kind]
        self._output = folder / name
        self.revision = revision
        self.status: dict[str, Any] = {"done": False, "text": f"Writing {name}…"}
        self._thread = threading.Thread(target=self._write, args=(previous,), daemon=True)
        self._thread.start()

    def _write(self, previous: SaveJob | None) -> None:
        if previous is not None:
            previous._thread.join()
        folder, name = self._output.parent, self._output.name
        command = [sys.executable, "-m", __name__, self._command, folder, "-o", self._output]
        status = {"done": True, "failed": True, "text": f"Could not write {name}"}
        try:
            result = subprocess.run(
                list(map(str, command)), capture_output=True, text=True, errors="replace"
            )
            if not result.returncode:
                status |= {"failed": False, "text": f"Saved {folder.name}/{name}"}
            elif reason := result.stderr.strip().rpartition("\n")[2]:
                status["text"] = f"{status['text']}: {reason.removeprefix('omni: ')}"
            # A killed process prints nothing.
            status["warnings"] = json.loads(result.stdout.rstrip().rpartition("\n")[2] or "[]")
        finally:  # the page waits for this
            self.status = status


def _run_command() -> None:
    warnings: list[str] = []
    try:
        with collect_warnings(warnings), redirect_stdout(sys.stderr):
            runpy.run_module("omni.cli")
    finally:
        print(json.dumps(warnings))


if __name__ == "__main__":
    _run_command()
