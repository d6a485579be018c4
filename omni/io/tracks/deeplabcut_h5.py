"""Export tracks as a DeepLabCut prediction table in HDF5."""

from collections.abc import Sequence
from pathlib import Path

import pandas as pd
import tables  # noqa: F401 - fail early if the HDF5 backend of pandas is missing

from omni.io.tracks.data import TrackData
from omni.io.tracks.deeplabcut import SCORER, build_prediction_table
from omni.io.tracks.metadata import require_integer_frames

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table under the key that DeepLabCut expects, using track names as body parts."""
    levels = [[SCORER], list(names), ["x", "y", "likelihood"]]
    columns = pd.MultiIndex.from_product(levels, names=["scorer", "bodyparts", "coords"])
    table = pd.DataFrame(
        build_prediction_table(tracks), index=require_integer_frames(tracks), columns=columns
    )
    table.to_hdf(path, key="df_with_missing", mode="w")
