"""Read the options of a command from its signature and docstring; see `omni.options`."""

import inspect
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, is_dataclass, replace
from types import NoneType
from typing import Annotated, Any, ForwardRef, Literal, Union, cast, get_args, get_origin

from omni.options import Arg

__all__ = ["Fields", "Option", "call_command", "list_options"]


@dataclass(frozen=True)
class Option:
    """One option or positional argument of a command.

    Attributes:
        parameter: The parameter of the command, or the field of a group of options.
        kind: Its type, without annotations and without None.
        flag: Long form, such as `--max-sigma`; empty for a positional argument.
        aliases: Short forms, such as `-o`.
        metavar: Placeholder for the value; empty for a switch.
        help: Description on one line; empty if there is none.
        repeatable: Whether each occurrence adds one value, as with `--set`.
        heading: Name of the group under which the help shows it, such as `cluster`; or empty.
    """

    parameter: inspect.Parameter
    kind: Any
    flag: str
    aliases: tuple[str, ...]
    metavar: str
    help: str
    repeatable: bool
    heading: str

    @property
    def is_required(self) -> bool:
        """Whether the option has no default."""
        return self.parameter.default is self.parameter.empty


@dataclass(frozen=True)
class Fields:
    """Annotates `**options`, which then receives those fields of a dataclass that are given.

    Attributes:
        owner: The dataclass. Its class variable `headings` lists the fields of each heading.
        names: The fields that are options of the command.
    """

    owner: Any
    names: tuple[str, ...]


def list_options(command: Callable[..., Any]) -> dict[str, Option]:
    """Return the options of a command by parameter name, with each group replaced by its fields."""
    return _list_options(inspect.unwrap(command), {})  # `public_command` hides the groups


def call_command(command: Callable[..., Any], values: Mapping[str, Any]) -> Any:
    """Call a command with values named as in `list_options`. Missing ones keep their defaults."""
    positional = []
    keywords = {}
    for name, parameter in inspect.signature(command, eval_str=True).parameters.items():
        if is_dataclass(parameter.annotation):
            keywords[name] = call_command(cast(type, parameter.annotation), values)
        elif parameter.kind is parameter.VAR_KEYWORD:
            for key, option in _list_fields(parameter, {}).items():
                if key in values and values[key] != option.parameter.default:
                    keywords[key] = values[key]
        elif name in values and parameter.kind is parameter.POSITIONAL_ONLY:
            positional.append(values[name])
        elif name in values:
            keywords[name] = values[name]
    return command(*positional, **keywords)


def _list_options(owner: Callable[..., Any], replaced: Mapping[str, str]) -> dict[str, Option]:
    """List the options of a command or group. The descriptions in `replaced` take precedence."""
    docstring = re.sub(r"\n {8,}", " ", inspect.getdoc(owner) or "")
    descriptions = {**dict(re.findall(r"^ {4}(\w+): (.*)", docstring, re.MULTILINE)), **replaced}
    options: dict[str, Option] = {}
    for name, parameter in inspect.signature(owner, eval_str=True).parameters.items():
        if is_dataclass(parameter.annotation):
            options |= _list_options(cast(type, parameter.annotation), descriptions)
        elif parameter.kind is parameter.VAR_KEYWORD:
            options |= _list_fields(parameter, descriptions)
        elif Arg(hidden=True) not in get_args(parameter.annotation):
            options[name] = _read_option(
                parameter, descriptions.get(name), getattr(owner, "heading", "")
            )
    return options


def _list_fields(parameter: inspect.Parameter, replaced: Mapping[str, str]) -> dict[str, Option]:
    """List the options of a parameter that is annotated with `Fields`."""
    _, fields = get_args(parameter.annotation)
    options = _list_options(fields.owner, replaced)
    for heading, names in fields.owner.headings.items():
        options |= {name: replace(options[name], heading=heading) for name in names}
    return {name: _make_reversible(options[name]) for name in fields.names}


def _make_reversible(option: Option) -> Option:
    """Give a switch both its forms, and no default, so that either can replace a saved value."""
    if option.kind is not bool:
        return option
    parameter = option.parameter.replace(default=None)
    return replace(option, parameter=parameter)


def _read_option(parameter: inspect.Parameter, description: str | None, heading: str) -> Option:
    if parameter.annotation is parameter.empty:
        has_type = parameter.default not in (parameter.empty, None)
        parameter = parameter.replace(annotation=type(parameter.default) if has_type else str)
    match get_args(parameter.annotation):
        case ForwardRef(), on_command_line:  # Python accepts more than text can express
            parameter = parameter.replace(annotation=on_command_line)
    hint = parameter.annotation
    kind, *metadata = get_args(hint) if get_origin(hint) is Annotated else (hint,)
    if get_origin(kind) is Union:
        kind = next(member for member in get_args(kind) if member is not NoneType)
    settings = {
        key: value
        for item in metadata
        if isinstance(item, Arg)
        for key, value in item._asdict().items()
        if value
    }
    flag = "--" + settings.get("name", parameter.name).replace("_", "-")
    return Option(
        parameter,
        kind,
        flag="" if parameter.kind is parameter.POSITIONAL_ONLY else flag,
        aliases=settings.get("aliases", ()),
        metavar=settings.get("metavar") or _name_value(kind),
        help=description or settings.get("help", ""),
        repeatable="repeatable" in settings,
        heading=heading,
    )


def _name_value(kind: Any) -> str:
    """Return a placeholder for a value of a type, such as `N`, `PATH` or `h264|hevc`."""
    if get_origin(kind) is Literal:
        return "|".join(map(str, get_args(kind)))
    if get_origin(kind) in (tuple, list):
        return " ".join("..." if item is ... else _name_value(item) for item in get_args(kind))
    return {int: "N", bool: ""}.get(kind, kind.__name__.upper())
