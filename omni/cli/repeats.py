"""Handling of repeated options. On its own, the parser keeps only the last occurrence."""

import inspect
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from types import UnionType
from typing import Annotated, Union, get_args, get_origin

from tyro.conf import UseAppendAction

from omni.errors import OmniError

__all__ = ["merge_repeated_options"]


@dataclass(frozen=True)
class _Option:
    flag: str
    num_values: int | None  # None for a list


def merge_repeated_options(command: Callable[..., None], args: Sequence[str]) -> list[str]:
    """Rewrite the arguments of `command` so that each list option occurs once, with all its values.

    Raises:
        OmniError: A list option has no value, a switch is repeated, or another option is repeated
            with a different value.
    """
    options = _list_options(command)
    end = args.index("--") if "--" in args else len(args)
    groups: list[list[str]] = [[]]
    for word in args[:end]:
        if word.startswith("--") or word == "-h" or word.partition("=")[0] in options:
            groups.append([])
        groups[-1].append(word)
    merged, seen, lists = groups[0], dict[str, list[str]](), dict[str, list[str]]()
    for word, *rest in groups[1:]:
        flag, *inline = word.split("=", 1)
        option = options.get(flag.replace("_", "-"))
        if option is not None and option.num_values is None:
            if not inline and not rest:
                raise OmniError(f"{flag} has no value: give at least one, or leave it out")
            lists.setdefault(option.flag, []).extend(inline or rest)
            merged += rest if inline else []
            continue
        if option is not None:
            values = [*inline, *rest][: option.num_values]
            if option.flag in seen and (not values or seen[option.flag] != values):
                raise OmniError(f"{option.flag} cannot be repeated: give it once")
            seen[option.flag] = values
        merged += [word, *rest]
    for flag, values in lists.items():
        merged += [flag, *values]
    return [*merged, *args[end:]]


def _list_options(command: Callable[..., None]) -> dict[str, _Option]:
    """Map every spelling to its option, omitting those that the parser accumulates itself."""
    options: dict[str, _Option] = {}
    for name, parameter in inspect.signature(command).parameters.items():
        hint = parameter.annotation
        hint, *metadata = get_args(hint) if get_origin(hint) is Annotated else (hint,)
        if parameter.kind is parameter.POSITIONAL_ONLY or UseAppendAction in metadata:
            continue
        if get_origin(hint) in (Union, UnionType):
            hint = get_args(hint)[0]
        names = [name, *(item.name for item in metadata if getattr(item, "name", None))]
        flag = "--" + names[-1].replace("_", "-")
        aliases = [alias for item in metadata for alias in getattr(item, "aliases", None) or ()]
        if hint is bool:
            option = _Option(flag, 0)
            aliases.append(f"--no-{flag[2:]}")
        elif get_origin(hint) is list or ... in get_args(hint):
            option = _Option(flag, None)
        else:
            option = _Option(flag, len(get_args(hint)) if get_origin(hint) is tuple else 1)
        options |= dict.fromkeys([flag, *aliases], option)
    return options
