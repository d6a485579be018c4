"""Export tracks as a DeepLabCut prediction table in HDF5."""

import warnings
from collections.abc import Sequence
from pathlib import Path

import pandas as pd
from tables import PickleSecurityWarning

from omni.io.tracks.data import TrackData
from omni.io.tracks.deeplabcut import SCORER, build_prediction_table
from omni.io.tracks.naming import adapt_names

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the table under the key that DeepLabCut expects, using track names as body parts."""
    levels = [[SCORER], adapt_names(names), ["x", "y", "likelihood"]]
    columns = pd.MultiIndex.from_product(levels, names=["scorer", "bodyparts", "coords"])
    table = pd.DataFrame(build_prediction_table(tracks), columns=columns)
    # Built in memory, because HDF5 reports a full disk without its cause.
    with pd.HDFStore(path, "w", driver="H5FD_CORE", driver_core_backing_store=0) as store:
        # The format of pandas, which DeepLabCut reads, has pickled attributes.
        with warnings.catch_warnings(action="ignore", category=PickleSecurityWarning):
            store.put("df_with_missing", table, track_times=False)
        store.flush()
        path.write_bytes(store.root._v_file.get_file_image())
