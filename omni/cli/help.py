"""The text of `omni --help`, and of `omni COMMAND --help`, which tyro renders."""

import inspect
import re
import textwrap
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter
from typing import Annotated, Any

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


def format_overview(groups: Mapping[str, Sequence[Callable[..., Any]]]) -> str:
    """Format `omni --help` from the commands of each titled group."""
    sections = []
    for title, commands in groups.items():
        lines = [f"{title}:"]
        for command in commands:
            summary = read_description(command).partition("\n")[0]
            lines.append(f"  {command.__name__:<11} {summary}")
        sections.append("\n".join(lines))
    return "\n\n".join([_HEADER, *sections, _FOOTER])


def expose_command(command: Callable[..., Any]) -> Callable[..., None]:
    """Wrap a command in a function that tells tyro the options, their help and the description."""

    def call(values: dict[str, Any]) -> None:
        for heading in groups:
            values |= values.pop(heading)
        call_command(command, values)

    groups = defaultdict[str, list[Parameter]](list)
    for option in list_options(command).values():
        groups[option.heading].append(_expose_option(option))
    parameters = groups.pop("", [])
    for heading, members in groups.items():  # tyro gives each nested constructor a box
        group: Any = Annotated[dict, arg(constructor=_make_function(members, dict))]
        parameters.append(Parameter(heading, Parameter.KEYWORD_ONLY, annotation=group))
    wrapper = _make_function(parameters, call)
    wrapper.__doc__ = "\n\n".join(
        # Tyro removes line breaks unless the lines are indented.
        textwrap.fill(text, _TEXT_WIDTH_COLUMNS, subsequent_indent="  ", break_on_hyphens=False)
        for text in read_description(command).split("\n\n")
    )
    return wrapper


def _make_function(
    parameters: Sequence[Parameter], consume: Callable[[dict[str, Any]], Any]
) -> Callable[..., Any]:
    """Create a function with the given parameters that passes its arguments on by name."""

    def function(*args: object, **kwargs: object) -> Any:
        return consume(signature.bind(*args, **kwargs).arguments)

    vars(function)["__signature__"] = signature = inspect.Signature(parameters)
    function.__annotations__ = {parameter.name: parameter.annotation for parameter in parameters}
    return function


def _expose_option(option: Option) -> Parameter:
    """Annotate a parameter with its help, and keep empty defaults such as None out of the help."""
    parameter = option.parameter
    markers: list[object] = [arg(help=option.help, prefix_name=False)]
    if parameter.default is False:  # A switch that is off needs no --no- form.
        markers += [FlagCreatePairsOff, arg(help_behavior_hint="")]
    elif parameter.default in (None, "", ()) and not option.repeatable:
        markers.append(arg(metavar=option.metavar or None, help_behavior_hint=""))
    return parameter.replace(
        kind=parameter.KEYWORD_ONLY if option.flag else parameter.POSITIONAL_ONLY,
        annotation=Annotated[parameter.annotation, *markers],
    )


def read_description(command: Callable[..., Any]) -> str:
    """Return the summary and description of a command: its docstring up to the first section."""
    return re.split(r"\n+(?:Args|Returns|Raises|Examples):\n", inspect.getdoc(command) or "")[0]


def list_examples(command: Callable[..., Any]) -> list[str]:
    """List the shell commands in the final `Examples:` section of a command's docstring."""
    section = (inspect.getdoc(command) or "").partition("\nExamples:\n")[2]
    return [line.strip() for line in section.splitlines()]
