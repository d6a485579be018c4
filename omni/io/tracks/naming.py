"""Name tracks for other programs: give defaults to unnamed ones, and keep changed names apart."""

from collections.abc import Callable, Sequence

from omni.errors import OmniError
from omni.io.tracks.data import TrackData

__all__ = ["adapt_names", "check_name_count", "list_track_names"]


def list_track_names(tracks: TrackData) -> list[str]:
    """Return a name for each track. Unnamed ones get `track_0`, `track_1`, ..., zero-padded."""
    digits = len(str(max(0, len(tracks.tracks) - 1)))
    defaults = [f"track_{index:0{digits}d}" for index in range(len(tracks.tracks))]
    if tracks.point_names is None:
        return defaults
    names: list[str] = tracks.point_names.tolist()
    given = list({name for name in names if name})
    defaults = adapt_names([*given, *defaults])[len(given) :]  # a point may be called `track_1`
    return [name or default for name, default in zip(names, defaults, strict=True)]


def adapt_names(
    names: Sequence[str], sanitize: Callable[[str], str] = str, max_bytes: int | None = None
) -> list[str]:
    """Return distinct names that a program accepts, by appending `_2`, `_3`, ... where needed.

    The first track with a name that the program accepts as it is keeps that name.

    Args:
        names: Names of the tracks.
        sanitize: Replaces what the program does not accept in a name.
        max_bytes: Greatest length of a name in UTF-8.

    Examples:
        >>> adapt_names(["a b", "a_b", "a_b"], lambda name: name.replace(" ", "_"))
        ['a_b_2', 'a_b', 'a_b_3']
    """
    adapted = [_shorten(sanitize(name), "", max_bytes) for name in names]
    owners = {
        name: index for index, name in reversed(list(enumerate(names))) if name == adapted[index]
    }
    taken = set(owners)
    last_numbers: dict[str, int] = {}  # or thousands of equal names would take quadratic time
    for index, name in enumerate(adapted):
        if owners.get(name) != index:
            while adapted[index] in taken:
                last_numbers[name] = last_numbers.get(name, 1) + 1
                adapted[index] = _shorten(name, f"_{last_numbers[name]}", max_bytes)
            taken.add(adapted[index])
    return adapted


def _shorten(name: str, suffix: str, max_bytes: int | None) -> str:
    """Append an ASCII suffix to as many whole characters of a name as leave room for it."""
    if max_bytes is not None:
        name = name.encode()[: max_bytes - len(suffix)].decode(errors="ignore")
    return name + suffix


def check_name_count(names: Sequence[str], num_tracks: int) -> None:
    """Raise `OmniError` unless there are no names, or one for each track."""
    if names and len(names) != num_tracks:
        raise OmniError(f"there are {len(names)} names for {num_tracks} tracks: give one each")
