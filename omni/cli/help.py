"""Help text that tyro does not generate: the grouped command list and the examples."""

import functools
import inspect
import re
import textwrap
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated

from tyro.conf import FlagCreatePairsOff, arg

__all__ = ["format_overview", "list_examples", "reflow_help"]

_TEXT_WIDTH_COLUMNS = 80

_Switch = Annotated[bool, FlagCreatePairsOff, arg(help_behavior_hint="")]
"""An option that is off by default, and so needs neither a --no- form nor a stated default."""

_HEADER = """\
usage: omni COMMAND [OPTIONS]

Track any point through a video, then export the motion, edit with it or
measure it. Tracking creates a run folder, which the other commands read."""

_FOOTER = """\
Get started:
  omni optimize clip.mp4
  omni view runs/clip

`omni COMMAND --help` shows options and examples.
`omni --version` shows the installed version."""


def format_overview(groups: Mapping[str, Sequence[Callable[..., None]]]) -> str:
    """Format `omni --help` from the commands of each titled group."""
    sections = []
    for title, commands in groups.items():
        lines = [f"{title}:"]
        for command in commands:
            summary = (inspect.getdoc(command) or "").partition("\n")[0]
            lines.append(f"  {command.__name__:<12}{summary}")
        sections.append("\n".join(lines))
    return "\n\n".join([_HEADER, *sections, _FOOTER])


def reflow_help(command: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command in a function whose docstring tyro renders with even line lengths.

    Tyro keeps the line breaks of argument descriptions, which are therefore joined. It removes
    those of the main description unless the lines are indented.
    """

    @functools.wraps(command)
    def wrapper(*args: object, **kwargs: object) -> None:
        command(*args, **kwargs)

    del wrapper.__wrapped__  # Tyro would follow it to the original docstring.
    vars(wrapper)["__signature__"] = signature = inspect.signature(command)
    wrapper.__annotations__ = {
        name: _Switch if parameter.default is False else parameter.annotation
        for name, parameter in signature.parameters.items()
    }
    description, _, sections = (inspect.getdoc(command) or "").partition("\n\nArgs:")
    paragraphs = [
        textwrap.fill(text, _TEXT_WIDTH_COLUMNS, subsequent_indent="  ", break_on_hyphens=False)
        for text in description.split("\n\n")
    ]
    wrapper.__doc__ = "\n\n".join([*paragraphs, "Args:" + re.sub(r"\n {8}", " ", sections)])
    return wrapper


def list_examples(command: Callable[..., None]) -> list[str]:
    """List the shell commands in the final `Examples:` section of a command's docstring."""
    section = (inspect.getdoc(command) or "").partition("\nExamples:\n")[2]
    return [line.strip() for line in section.splitlines()]
