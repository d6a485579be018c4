"""Our own file (docs/data_format.md)."""

from collections.abc import Sequence
from pathlib import Path

from omni.core.tracks import TrackData

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Plain numpy arrays; tracks have no names in it."""
    path.write_bytes(tracks.to_bytes())
