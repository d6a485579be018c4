"""Collect the commands of the core and of the applications.

A command is a function; `omni.options` explains its parameters. Its docstring has a summary, an
optional description, `Args:`, and finally `Examples:` with one shell command per line. With
`omni.command.public_command`, the same function belongs to the Python API.

An application is a package `omni/apps/NAME/` whose `command.py` lists its commands under a heading
of `omni --help`, which may be a new one: `COMMANDS = {"Edit video": [paint]}`.
"""

import importlib
import inspect
from collections.abc import Callable
from pathlib import Path

from omni import apps
from omni.cli import batch, benchmark, evaluate, export, setup, track, view
from omni.cli.doctor.command import doctor
from omni.errors import OmniError

__all__ = ["find_command_groups", "find_commands"]

Command = Callable[..., object]

CORE_COMMANDS: dict[str, list[Command]] = {
    "Track": [track.optimize, track.track, track.preprocess, track.fit, batch.batch],
    "View and correct": [view.view, view.visualize, view.board, view.edit],
    "Export": [export.export, export.convert],
    "Edit video": [],
    "Measure": [],
    "Evaluate": [evaluate.evaluate, evaluate.baseline, benchmark.benchmark],
    "Set up": [setup.config, setup.weights, doctor],
}
"""Commands by heading, in the order of `omni --help`."""


def find_command_groups() -> dict[str, list[Command]]:
    """Return the commands of the core and of all applications by heading.

    Raises:
        OmniError: An application lacks a file or a valid `COMMANDS`, or uses a name that is taken.
    """
    groups = {heading: list(commands) for heading, commands in CORE_COMMANDS.items()}
    owners = {command.__name__: "omni.cli" for group in groups.values() for command in group}
    folders = {file.parent for root in apps.__path__ for file in Path(root).glob("[!.]*/*.py")}
    for folder in sorted(folder for folder in folders if folder.name != "shared"):
        for heading, commands in _load_application(folder).items():
            for name in (command.__name__ for command in commands):
                if name in owners:
                    raise OmniError(
                        f"{folder / 'command.py'} defines `omni {name}`, which {owners[name]} "
                        "already has: rename the function"
                    )
                owners[name] = f"omni.apps.{folder.name}"
            groups.setdefault(heading, []).extend(commands)
    return groups


def find_commands() -> dict[str, Command]:
    """Return the commands of `find_command_groups` by name."""
    groups = find_command_groups().values()
    return {command.__name__: command for group in groups for command in group}


def _load_application(folder: Path) -> dict[str, list[Command]]:
    """Import an application's `command.py` and return its `COMMANDS`."""
    for file in (folder / "__init__.py", folder / "command.py"):
        if not file.is_file():
            raise OmniError(f"{file} is missing: an application needs __init__.py and command.py")
    groups = getattr(importlib.import_module(f"omni.apps.{folder.name}.command"), "COMMANDS", None)
    is_valid = isinstance(groups, dict) and all(
        isinstance(commands, list | tuple) and all(map(inspect.isfunction, commands))
        for commands in groups.values()
    )
    if not groups or not is_valid:
        raise OmniError(
            f"{folder / 'command.py'} has no valid COMMANDS: list its functions under a heading of "
            '`omni --help`, as in COMMANDS = {"Edit video": [my_command]}'
        )
    return groups
