"""Paths of the files in a run folder."""

from pathlib import Path

__all__ = ["RunPaths"]


class RunPaths:
    """Locations of the files of a run. The folder need not exist.

    Attributes:
        folder: The run folder.
        config: Resolved settings.
        manifest: Source video and preprocessing stages; see `omni.storage.store`.
        store: Folder of the frames, flows and consistency maps.
        matches: Tracks imported from another tracker.
        chains: Tracks from optical flow alone.
        checkpoint: State of the fit.
        refit: Folder of a second fit, which is also supervised by manual pins.
        tracks: Tracks exported after the fit.
        anchors: Folder of the cached tracks that dense tracking starts from.
        plate: Copy of the video for the viewer.
    """

    def __init__(self, folder: Path):
        self.folder = folder
        self.config = folder / "config.yaml"
        self.manifest = folder / "manifest.json"
        self.store = folder / "store"
        self.matches = folder / "matches.npz"
        self.chains = folder / "chains.npz"
        self.checkpoint = folder / "checkpoint.pt"
        self.refit = folder / "refit"
        self.tracks = folder / "tracks.npz"
        self.anchors = folder / "anchors"
        self.plate = folder / "plate.mp4"

    @property
    def is_run(self) -> bool:
        """Whether the folder holds a run, finished or not."""
        # A folder of frames may have an unrelated manifest.json.
        return self.manifest.is_file() and (self.config.is_file() or self.store.is_dir())
