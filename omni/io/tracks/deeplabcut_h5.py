"""The same table of DeepLabCut as HDF5, under the key that its own programs look for."""

from collections.abc import Sequence
from pathlib import Path

import pandas as pd
import tables  # noqa: F401 - pandas needs it, and would say so only while it writes

from omni.core.tracks import TrackData
from omni.io.tracks.deeplabcut import SCORER, table
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """`--names` are the body parts."""
    levels = [[SCORER], list(names), ["x", "y", "likelihood"]]
    columns = pd.MultiIndex.from_product(levels, names=["scorer", "bodyparts", "coords"])
    frame = pd.DataFrame(table(tracks), index=require_integer_frames(tracks), columns=columns)
    frame.to_hdf(path, key="df_with_missing", mode="w")
