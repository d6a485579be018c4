"""Export tracks in omni's native `.npz` format."""

from collections.abc import Sequence
from pathlib import Path

from omni.core.tracks import TrackData

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the tracks as NumPy arrays. The format does not store track names."""
    path.write_bytes(tracks.to_bytes())
