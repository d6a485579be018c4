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
        """Write a file for `omni` or for another program, by its extension; never half of one.

        Args:
            path: `.npz`, `.csv`, `.nk`, ...: see docs/formats.md.
            options: `format`, `names`, `first_frame`, `fps`, `images`, `max_sigma`,
                `visible_only`, as `omni.io.tracks.registry.save_tracks` takes them.

        Raises:
            OmniError: The format is unknown or lacks its library, the file cannot be written, or
                it is an input or internal file of the run that the tracks came from.
        """
        save_tracks(self, path, **options)

    def to_pandas(self) -> Any:
        """One row for each track and frame, with the columns of a `.csv`, as a pandas DataFrame."""
        import pandas as pd

        parts = [
            pd.DataFrame(columns) for columns in iter_table_chunks(self, default_track_names(self))
        ]
        return pd.concat(parts, ignore_index=True) if parts else pd.DataFrame()

    def to_xarray(self) -> Any:
        """Arrays with named dimensions `track`, `time` and `xy`, as an xarray Dataset."""
        import xarray as xr

        facts = {"size": list(self.size), "fps": self.fps}
        found = xr.Dataset(self.to_labeled_arrays(), {"xy": ["x", "y"]}, facts)
        return found.set_coords(["frame", "seconds"]).rename(query_points="query")
