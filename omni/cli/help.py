"""Build the text of `omni --help`, and describe each command to tyro.

Tyro derives a parser, and `omni COMMAND --help`, from the signature and docstring of a function.
A command's own signature is written for Python callers, and differs from its command line: see
`omni.cli.signatures`. So tyro is given a stand-in, which `expose_command` builds. For a command
with the options RUN and `--out`, and `--engine` under the heading "cluster", it amounts to:

    def cluster_box(*, engine):
        return {"engine": engine}

    def stand_in(run, /, *, out, cluster: Annotated[dict, arg(constructor=cluster_box)]):
        call_command(command, {"run": run, "out": out, **cluster})
"""

import inspect
import re
import textwrap
from collections.abc import Callable, Mapping, Sequence
from inspect import Parameter, Signature
from typing import Annotated, Any

from tyro.conf import FlagCreatePairsOff, arg

from omni.cli.signatures import Option, call_command, list_options

__all__ = ["expose_command", "format_overview", "list_examples", "read_description"]

_TEXT_WIDTH_COLUMNS = 80
"""Width at which the description of a command is wrapped."""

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

_EMPTY_DEFAULTS = (None, "", ())
"""Defaults that only mean that an option was not given, and which the help omits."""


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


def expose_command(command: Callable[..., Any]) -> Callable[..., None]:
    """Build the stand-in for a command that `tyro.cli` takes.

    Returns:
        A function that runs the command. It has one parameter for each option without a heading,
        and one for each heading, which takes the values of that heading's options as a dictionary.
    """
    parameters = []
    boxes: dict[str, list[Option]] = {}
    for option in list_options(command).values():
        if option.heading:
            boxes.setdefault(option.heading, []).append(option)
        else:
            parameters.append(_make_option_parameter(option))
    for heading in sorted(boxes, key=lambda heading: heading == "cluster"):  # few users need that
        parameters.append(_make_box_parameter(heading, boxes[heading]))
    signature = Signature(parameters)

    def stand_in(*args: object, **kwargs: object) -> None:
        values = signature.bind(*args, **kwargs).arguments
        for heading in boxes:
            box_values = values.pop(heading)
            values.update(box_values)
        call_command(command, values)

    _declare_signature(stand_in, signature)
    stand_in.__doc__ = _wrap_paragraphs(read_description(command))
    return stand_in


def _make_option_parameter(option: Option) -> Parameter:
    """Return the parameter that tyro turns into one option or positional argument."""
    parameter = option.parameter
    hide_default = arg(help_behavior_hint="")

    # With a prefix, `--engine` under the heading "cluster" would become `--cluster.engine`.
    markers: list[object] = [arg(help=option.help, prefix_name=False)]
    if parameter.default is False:  # A switch that is off needs no --no- form.
        markers += [FlagCreatePairsOff, hide_default]
    elif parameter.default in _EMPTY_DEFAULTS and not option.repeatable:
        markers += [arg(metavar=option.metavar or None), hide_default]

    return parameter.replace(
        kind=Parameter.KEYWORD_ONLY if option.flag else Parameter.POSITIONAL_ONLY,
        annotation=Annotated[parameter.annotation, *markers],
    )


def _make_box_parameter(heading: str, options: Sequence[Option]) -> Parameter:
    """Return a parameter that makes tyro show some options in a box of their own.

    Tyro draws a box for each parameter that has a constructor, and lists the constructor's
    parameters in it.
    """
    signature = Signature([_make_option_parameter(option) for option in options])

    def collect_values(*args: object, **kwargs: object) -> dict[str, Any]:
        return signature.bind(*args, **kwargs).arguments

    _declare_signature(collect_values, signature)
    annotation: Any = Annotated[dict, arg(constructor=collect_values)]
    return Parameter(heading, Parameter.KEYWORD_ONLY, annotation=annotation)


def _declare_signature(function: Any, signature: Signature) -> None:
    """Make a function of `*args` and `**kwargs` appear to have another signature.

    Tyro takes names and defaults from the signature, but types from the annotations.
    """
    function.__signature__ = signature
    function.__annotations__ = {
        name: parameter.annotation for name, parameter in signature.parameters.items()
    }


def _wrap_paragraphs(text: str) -> str:
    """Wrap each paragraph with a hanging indent, without which tyro removes the line breaks."""
    wrapper = textwrap.TextWrapper(
        _TEXT_WIDTH_COLUMNS, subsequent_indent="  ", break_on_hyphens=False
    )
    return "\n\n".join(wrapper.fill(paragraph) for paragraph in text.split("\n\n"))
