"""The public `Tracks` class, which adds file export and conversions to `TrackData`."""

from pathlib import Path
from typing import Any

from omni.core.tracks import TrackData
from omni.io.tracks.metadata import iter_table_chunks
from omni.io.tracks.registry import default_track_names, save_tracks

__all__ = ["Tracks"]


class Tracks(TrackData):
    """Point trajectories with visibility and uncertainty; see `TrackData` for the attributes."""

    def save(self, path: Path | str, **options: Any) -> None:
        """Export the tracks atomically, in the format given by the file extension.

        Args:
            path: Output file, such as `tracks.npz`, `tracks.csv` or `tracks.nk`.
            **options: Any of `format`, `names`, `first_frame`, `fps`, `images`, `max_sigma` and
                `visible_only`; see `omni.io.tracks.registry.save_tracks`.

        Raises:
            OmniError: The format is unknown or lacks its library, the file cannot be written, or
                it is an input or internal file of the run that the tracks came from.
        """
        save_tracks(self, path, **options)

    def to_pandas(self) -> Any:
        """Return a pandas DataFrame with one row per track and frame, as in the CSV export."""
        import pandas as pd

        chunks = [
            pd.DataFrame(columns) for columns in iter_table_chunks(self, default_track_names(self))
        ]
        return pd.concat(chunks, ignore_index=True) if chunks else pd.DataFrame()

    def to_xarray(self) -> Any:
        """Return an xarray Dataset with the dimensions `track`, `time` and `xy`."""
        import xarray as xr

        attributes = {"size": list(self.size), "fps": self.fps}
        dataset = xr.Dataset(self.to_labeled_arrays(), {"xy": ["x", "y"]}, attributes)
        return dataset.set_coords(["frame", "seconds"]).rename(query_points="query")
