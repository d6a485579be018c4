"""The text of `omni --help`, and of `omni COMMAND --help`, which tyro renders."""

import inspect
import re
import textwrap
from collections.abc import Callable, Mapping, Sequence
from typing import Annotated

from tyro.conf import FlagCreatePairsOff, arg

from omni.cli.signatures import Option, call_command, list_options

__all__ = ["expose_command", "format_overview", "list_examples", "read_description"]

_TEXT_WIDTH_COLUMNS = 80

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
            summary = read_description(command).partition("\n")[0]
            lines.append(f"  {command.__name__:<11} {summary}")
        sections.append("\n".join(lines))
    return "\n\n".join([_HEADER, *sections, _FOOTER])


def expose_command(command: Callable[..., None]) -> Callable[..., None]:
    """Wrap a command in a function that tells tyro the options, their help and the description."""

    def wrapper(*args: object, **kwargs: object) -> None:
        call_command(command, signature.bind(*args, **kwargs).arguments)

    parameters = list(map(_expose_option, list_options(command).values()))
    vars(wrapper)["__signature__"] = signature = inspect.Signature(parameters)
    wrapper.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    wrapper.__doc__ = "\n\n".join(
        # Tyro removes line breaks unless the lines are indented.
        textwrap.fill(text, _TEXT_WIDTH_COLUMNS, subsequent_indent="  ", break_on_hyphens=False)
        for text in read_description(command).split("\n\n")
    )
    return wrapper


def _expose_option(option: Option) -> inspect.Parameter:
    """Annotate a parameter with its help, and keep empty defaults such as None out of the help."""
    parameter = option.parameter
    markers: list[object] = [arg(help=option.help)]
    if parameter.default is False:  # A switch that is off needs no --no- form.
        markers += [FlagCreatePairsOff, arg(help_behavior_hint="")]
    elif parameter.default in (None, "", ()) and not option.repeatable:
        markers.append(arg(metavar=option.metavar or None, help_behavior_hint=""))
    return parameter.replace(
        kind=parameter.KEYWORD_ONLY if option.flag else parameter.POSITIONAL_ONLY,
        annotation=Annotated[parameter.annotation, *markers],
    )


def read_description(command: Callable[..., None]) -> str:
    """Return the summary and description of a command: its docstring up to the first section."""
    return re.split(r"\n+(?:Args|Examples):\n", inspect.getdoc(command) or "")[0]


def list_examples(command: Callable[..., None]) -> list[str]:
    """List the shell commands in the final `Examples:` section of a command's docstring."""
    section = (inspect.getdoc(command) or "").partition("\nExamples:\n")[2]
    return [line.strip() for line in section.splitlines()]
