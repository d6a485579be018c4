"""Build the text of `omni --help`, and read the docstring of a command."""

import inspect
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any

__all__ = ["format_overview", "list_examples", "read_description", "suggest_name"]

_NAME_WIDTH_COLUMNS = 11
"""Width of the names in the list of commands."""

_HEADER = """\
usage: omni COMMAND [OPTIONS]

Track any point through a video, then export the motion, edit with it or
measure it. Tracking creates a run folder, which the other commands read."""
"""Text above the list of commands."""

_FOOTER = """\
Get started:
  omni optimize clip.mp4
  omni view runs/clip

`omni COMMAND --help` shows options and examples.
`omni --version` shows the installed version."""
"""Text below the list of commands."""

_SECTION_START = re.compile(r"\n+(?:Args|Returns|Raises|Examples):\n")
"""The title line of a section in a Google-style docstring."""


def format_overview(groups: Mapping[str, Sequence[Callable[..., Any]]]) -> str:
    """Format `omni --help` from the commands of each titled group."""
    sections = []
    for title, commands in groups.items():
        lines = [f"{title}:"]
        for command in commands:
            summary, _, _ = read_description(command).partition("\n")
            lines.append(f"  {command.__name__:<{_NAME_WIDTH_COLUMNS}} {summary}")
        sections.append("\n".join(lines))
    return "\n\n".join([_HEADER, *sections, _FOOTER])


def read_description(command: Callable[..., Any]) -> str:
    """Return the summary and description of a command: its docstring up to the first section."""
    docstring = inspect.getdoc(command) or ""
    description, *_ = _SECTION_START.split(docstring)
    return description


def list_examples(command: Callable[..., Any]) -> list[str]:
    """List the shell commands in the final `Examples:` section of a command's docstring."""
    docstring = inspect.getdoc(command) or ""
    _, _, examples = docstring.partition("\nExamples:\n")
    return [line.strip() for line in examples.splitlines()]


def suggest_name(name: str, known: Iterable[str], prefix: str = "") -> str:
    """Ask whether a misspelled name means the most similar known one; empty if none is similar."""
    from difflib import get_close_matches

    similar = get_close_matches(name, list(known), n=1)
    return f"did you mean `{prefix}{similar[0]}`?" if similar else ""
