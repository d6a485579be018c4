"""Parse the options of a command, and print its help.

`omni.cli.signatures` reads the options from the command's signature and docstring. argparse only
assigns the words to them; their values are converted here, so that each error names its remedy.
"""

import argparse
import textwrap
from collections.abc import Callable, Collection, Sequence
from typing import Any, Literal, NoReturn, get_args, get_origin

from omni.cli.help import list_examples, read_description, suggest_name
from omni.cli.signatures import Option, list_options
from omni.errors import OmniError, short_repr

__all__ = ["parse_options"]

_TEXT_WIDTH_COLUMNS = 80
"""Width at which the description of a command is wrapped."""

_TYPE_NAMES = {int: "an integer", float: "a number"}


class _Parser(argparse.ArgumentParser):
    """Raises `OmniError` instead of exiting."""

    def __init__(self, **settings: Any):
        super().__init__(allow_abbrev=False, formatter_class=_Formatter, **settings)

    def error(self, message: str) -> NoReturn:
        raise OmniError(f"{message}: see `{self.prog} --help`")


class _Formatter(argparse.RawDescriptionHelpFormatter):
    """Keeps the names of options on one line."""

    def _split_lines(self, text: str, width: int) -> list[str]:
        return textwrap.wrap(text, width, break_on_hyphens=False)


class _Collect(argparse.Action):
    """Lists the words of every occurrence of an option. Those of a switch are its spelling."""

    def __call__(self, parser: Any, namespace: Any, values: Any, flag: str | None = None) -> None:
        words = [flag] if self.nargs == 0 else [values] if isinstance(values, str) else values
        if words:
            vars(namespace).setdefault(self.dest, []).append(words)


def parse_options(command: Callable[..., Any], args: Sequence[str]) -> dict[str, Any]:
    """Return the values that `args` give for `call_command`, or else print the help and exit.

    The values of a repeated list option accumulate.

    Raises:
        OmniError: An option is unknown, missing or repeated, or a value has the wrong type.
    """
    options = list_options(command)
    parser = _build_parser(command, options.values())
    end = args.index("--") if "--" in args else len(args)
    words = [*map(_normalize_flag, args[:end]), *args[end:]]
    if {"-h", "--help"}.intersection(words[:end]):
        parser.print_help()
        parser.exit()

    flags = [flag for option in options.values() for flag in _list_flags(option)]
    for flag in (word.partition("=")[0] for word in words[:end]):
        if flag.startswith("--") and flag not in flags:
            hint = suggest_name(flag, flags) or f"see `{parser.prog} --help`"
            raise OmniError(f"unknown option {flag:.80}: {hint}")

    namespace, rest = parser.parse_known_args(words)
    given = vars(namespace)
    if rest:  # argparse ends a list of positional arguments at the first option
        lists = [name for name in given if not options[name].flag and _is_list(options[name])]
        if not lists or any(word.startswith("-") for word in rest):
            parser.error(f"unexpected argument {short_repr(rest[0])}")
        given[lists[0]].append(rest)
    return {name: _read_value(options[name], occurrences) for name, occurrences in given.items()}


def _normalize_flag(word: str) -> str:
    """Accept `--max_sigma` for `--max-sigma`."""
    flag, equals, value = word.partition("=")
    return flag.replace("_", "-") + equals + value if word.startswith("--") else word


def _build_parser(command: Callable[..., Any], options: Collection[Option]) -> _Parser:
    wrapper = textwrap.TextWrapper(_TEXT_WIDTH_COLUMNS, break_on_hyphens=False)
    paragraphs = read_description(command).replace("%(", "%%(").split("\n\n")
    usage = [_format_positional(option) for option in options if not option.flag]
    usage += [
        f"{_list_flags(option)[0]} {option.metavar}"
        for option in options
        if option.flag and option.is_required
    ]
    parser = _Parser(
        prog=f"omni {command.__name__}",
        usage=" ".join(["%(prog)s", *usage, "[OPTIONS]"]),
        description="\n\n".join(map(wrapper.fill, paragraphs)),
        epilog="\n  ".join(["Examples:", *list_examples(command)]),
        argument_default=argparse.SUPPRESS,
    )
    groups: dict[str, Any] = {"": parser}
    for option in sorted(options, key=lambda option: option.heading == "cluster"):  # few need it
        if option.heading not in groups:
            groups[option.heading] = parser.add_argument_group(f"{option.heading} options")
        settings = _describe_values(option) | {"action": _Collect, "help": _format_help(option)}
        if option.flag:
            settings |= {"dest": option.parameter.name, "required": option.is_required}
        names = _list_flags(option) or [option.parameter.name]
        groups[option.heading].add_argument(*names, **settings)
    return parser


def _format_positional(option: Option) -> str:
    return option.metavar if option.is_required else f"[{option.metavar.strip('[]')}]"


def _list_flags(option: Option) -> list[str]:
    """List the spellings of an option. A switch that is off needs no `--no-` form."""
    if option.kind is bool and option.parameter.default is not False:
        return [option.flag, f"--no-{option.flag[2:]}"]
    return [*option.aliases, option.flag] if option.flag else []


def _is_list(option: Option) -> bool:
    return get_origin(option.kind) is list or ... in get_args(option.kind)


def _describe_values(option: Option) -> dict[str, Any]:
    """Return the number of values of one occurrence, and their placeholders, for argparse."""
    if option.kind is bool:
        return {"nargs": 0}
    if not option.flag:
        required, optional = ("+", "*") if _is_list(option) else (None, "?")
        return {"nargs": required if option.is_required else optional, "metavar": option.metavar}
    if _is_list(option):
        metavar = option.metavar.removesuffix(" ...")
        return {"nargs": 1 if option.repeatable else "+", "metavar": metavar}
    count = len(get_args(option.kind)) if get_origin(option.kind) is tuple else 1
    names = tuple(option.metavar.split())
    return {"nargs": count, "metavar": names if len(names) == count else option.metavar}


def _format_help(option: Option) -> str:
    """Return the description of an option with its default, unless that means "not given"."""
    default = option.parameter.default
    if option.is_required:
        remark = " (required)"
    elif option.flag and _is_list(option) and not default:
        remark = " (repeatable)"
    elif default is False or default in (None, "", ()):
        remark = ""
    else:
        values = default if isinstance(default, tuple) else [default]
        remark = f" (default: {option.flag if default is True else ' '.join(map(str, values))})"
    return (option.help + remark).replace("%", "%%")


def _read_value(option: Option, occurrences: list[list[str]]) -> Any:
    """Convert the words of all occurrences of an option to its type."""
    name = option.flag or option.parameter.name.upper()
    words, *repeats = occurrences
    members = get_args(option.kind)
    if _is_list(option):
        values = [_convert(name, word, members[0]) for words in occurrences for word in words]
        return values if get_origin(option.kind) is list else tuple(values)
    if option.kind is bool and any(repeat != words for repeat in repeats):
        raise OmniError(f"{' and '.join(_list_flags(option))} cannot be combined: give one of them")
    if any(option.kind is bool or repeat != words for repeat in repeats):
        raise OmniError(f"{name} cannot be repeated: give it once")
    if option.kind is bool:
        return words == [option.flag]
    if get_origin(option.kind) is tuple:
        return tuple(_convert(name, *pair) for pair in zip(words, members, strict=True))
    return _convert(name, words[0], option.kind)


def _convert(name: str, word: str, kind: Any) -> Any:
    if get_origin(kind) is Literal:
        choices = {str(choice): choice for choice in get_args(kind)}
        if word not in choices:
            raise OmniError(f"invalid {name} {short_repr(word)}: choose from {', '.join(choices)}")
        return choices[word]
    try:
        return kind(word)
    except ValueError:
        expected = _TYPE_NAMES.get(kind, f"a valid {kind.__name__}")
        raise OmniError(f"invalid {name} {short_repr(word)}: give {expected}") from None
