"""Handling of repeated options. On its own, the parser keeps only the last occurrence."""

from collections.abc import Callable, Sequence
from typing import get_args, get_origin

from omni.cli.signatures import Option, list_options
from omni.errors import OmniError

__all__ = ["merge_repeated_options"]


def merge_repeated_options(command: Callable[..., object], args: Sequence[str]) -> list[str]:
    """Rewrite the arguments of `command` so that each list option occurs once, with all its values.

    Raises:
        OmniError: A list option has no value, a switch is repeated, or another option is repeated
            with a different value.
    """
    options = _map_spellings(command)
    end = args.index("--") if "--" in args else len(args)
    groups: list[list[str]] = [[]]
    for word in args[:end]:
        if word.startswith("--") or word == "-h" or word.partition("=")[0] in options:
            groups.append([])
        groups[-1].append(word)

    merged = groups[0]
    seen: dict[str, list[str]] = {}
    lists: dict[str, list[str]] = {}
    for word, *rest in groups[1:]:
        flag, *inline = word.split("=", 1)
        option = options.get(flag.replace("_", "-"))
        if option is not None and _count_values(option) is None:
            if not inline and not rest:
                raise OmniError(f"{flag} has no value: give at least one, or leave it out")
            lists.setdefault(option.flag, []).extend(inline or rest)
            merged += rest if inline else []
            continue
        if option is not None:
            values = [*inline, *rest][: _count_values(option)]
            if option.flag in seen and (not values or seen[option.flag] != values):
                raise OmniError(f"{option.flag} cannot be repeated: give it once")
            seen[option.flag] = values
        merged += [word, *rest]
    for flag, values in lists.items():
        merged += [flag, *values]
    return [*merged, *args[end:]]


def _map_spellings(command: Callable[..., object]) -> dict[str, Option]:
    """Map every spelling to its option, omitting those that the parser accumulates itself."""
    spellings: dict[str, Option] = {}
    for option in list_options(command).values():
        if option.flag and not option.repeatable:
            spellings |= dict.fromkeys([option.flag, *option.aliases], option)
            if option.kind is bool:
                spellings[f"--no-{option.flag[2:]}"] = option
    return spellings


def _count_values(option: Option) -> int | None:
    """Return the number of values that an option takes, or None for any number."""
    container = get_origin(option.kind)
    members = get_args(option.kind)
    if container is list or ... in members:
        return None
    return len(members) if container is tuple else int(option.kind is not bool)
