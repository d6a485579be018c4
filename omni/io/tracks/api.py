"""The public `Tracks` class, which adds files and conversions to `TrackData`."""

from pathlib import Path
from typing import TYPE_CHECKING, Any, Self

import numpy as np

from omni.errors import OmniError
from omni.io.tracks.cotracker import to_cotracker
from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import iter_table_chunks
from omni.io.tracks.naming import list_track_names
from omni.io.tracks.reading import first_visible_queries, read_track_arrays
from omni.io.tracks.saving import save_tracks
from omni.runtime.archives import require_arrays
from omni.runtime.arguments import validate_arguments

if TYPE_CHECKING:
    import torch

__all__ = ["TrackBatch", "Tracks"]


class Tracks(TrackData):
    """Point trajectories with visibility and uncertainty; see `TrackData` for the attributes."""

    @classmethod
    @validate_arguments
    def load(cls, path: Path | str, *, size: tuple[int, int] | None = None) -> Self:
        """Load sparse or dense tracks from an `.npz` file of omni, CoTracker, TAPIR or MoSca.

        CoTracker's arrays are `pred_tracks` (T, N, 2), `pred_visibility` (T, N) and `queries`
        (N, 3) as (t, x, y). Its pixel centers are at integers, so 0.5 is added. Other files hold
        `tracks` (N, T, 2), one of `visible`, `visibles` and `occluded` (N, T), and `query_points`
        (N, 3) as (t, y, x). All may have a batch axis of length 1. `sigma` defaults to NaN, and the
        queries to the first visible positions. A file whose only flags are a Boolean `visibility`
        is MoSca's, with `tracks` (T, N, 2) and `visibility` (T, N).

        A file that would fill more than a quarter of the available memory is memory-mapped, and its
        arrays are read-only.

        Args:
            path: File to read.
            size: Frame size (H, W), used if the file has no `size` array.

        Raises:
            OmniError: The file is unreadable or has another format version, its arrays are missing
                or malformed, or the size is unknown.
        """
        data = read_track_arrays(path)
        require_arrays(path, data, ("tracks", "visible"))
        if size is not None:
            data.setdefault("size", np.asarray(size))
        if "size" not in data:
            raise OmniError(f"{path} does not contain the frame size: pass --size HEIGHT WIDTH")
        if "query_points" not in data:
            data["query_points"] = first_visible_queries(data["tracks"], data["visible"])
        return cls.from_arrays(path, data)

    def save(self, path: Path | str, **options: Any) -> None:
        """Export the tracks atomically, in the format given by the file extension.

        Args:
            path: Output file, such as `tracks.npz`, `tracks.csv` or `tracks.nk`.
            **options: Any of `format`, `names`, `first_frame`, `fps`, `images`, `max_sigma`,
                `min_confidence`, `visible_only` and `compress`; see
                `omni.io.tracks.saving.save_tracks`.

        Raises:
            OmniError: The format is unknown or lacks its library, the file cannot be written, or
                it is an input or internal file of the run that the tracks came from.
        """
        save_tracks(self, path, **options)

    def to_torch(self, device: "torch.device | str" = "cpu") -> "tuple[torch.Tensor, torch.Tensor]":
        """Return the tracks in the layout of CoTracker, and in displayed pixels.

        Returns:
            Positions (1, T, N, 2) as float32 (x, y), and bool visibility (1, T, N). Pixel centers
            are at integers, so the positions are 0.5 less than in `tracks`, and a query given with
            `order="txy"` comes back unchanged in its frame. `sigma.T[None]` and
            `confidence.T[None]` have the layout of the visibility.
        """
        import torch

        positions, visible = to_cotracker(self)
        return torch.as_tensor(positions, device=device), torch.as_tensor(visible, device=device)

    def to_pandas(self) -> Any:
        """Return a pandas DataFrame with one row per track and frame, as in the CSV export."""
        import pandas as pd

        chunks = [
            pd.DataFrame(columns) for columns in iter_table_chunks(self, list_track_names(self))
        ]
        return pd.concat(chunks, ignore_index=True) if chunks else pd.DataFrame()

    def to_xarray(self) -> Any:
        """Return an xarray Dataset with the dimensions `track`, `time` and `xy`.

        If any point has a name, the coordinate `name` holds those of the tracks.
        """
        import xarray as xr

        attributes = {"size": list(self.size), "fps": self.fps}
        dataset = xr.Dataset(self.to_labeled_arrays(), {"xy": ["x", "y"]}, attributes)
        if self.point_names is not None:
            dataset = dataset.assign_coords(name=("track", list_track_names(self)))
        return dataset.set_coords(["frame", "seconds"]).rename(query_points="query")


class TrackBatch(list[Tracks]):
    """A list with the `Tracks` of each video of a batch; see `omni.track_points`."""

    def to_torch(self, device: "torch.device | str" = "cpu") -> "tuple[torch.Tensor, torch.Tensor]":
        """Return positions (B, T, N, 2) and visibility (B, T, N); see `Tracks.to_torch`.

        Raises:
            OmniError: The videos differ in their numbers of frames or queries.
        """
        import torch

        shapes = {tracks.visible.shape for tracks in self}
        if len(shapes) != 1:
            raise OmniError(
                f"the videos differ in their numbers of queries and frames, {sorted(shapes)}: call "
                "`to_torch` on each item of the batch"
            )
        positions, visible = zip(*(tracks.to_torch(device) for tracks in self), strict=True)
        return torch.cat(positions), torch.cat(visible)
