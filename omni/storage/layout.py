"""Paths of the files in a run folder, and the groups of the options that it saves."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from os.path import isfile
from pathlib import Path

__all__ = [
    "DENSE_OPTIONS",
    "FILE_OPTIONS",
    "IMPORT_OPTIONS",
    "LAYOUT_OPTIONS",
    "RESULT_ENTRIES",
    "RUN_ENTRIES",
    "RunPaths",
    "see_work_in_progress",
]

_is_writer = ContextVar("is_writer", default=False)


@contextmanager
def see_work_in_progress() -> Iterator[None]:
    """Let `RunPaths` name the results that a command is writing, instead of the finished ones."""
    token = _is_writer.set(True)
    try:
        yield
    finally:
        _is_writer.reset(token)


class RunPaths:
    """Locations of the files of a run. The folder need not exist.

    While a command is replacing finished results, and after it was interrupted, the
    `RESULT_ENTRIES` are those in `previous`, except within `see_work_in_progress`.

    Attributes:
        folder: The run folder.
        previous: Folder of those finished results; see `omni.storage.previous`.
        config: Resolved settings.
        manifest: Source video and preprocessing stages; see `omni.storage.manifest`.
        store: Folder of the frames, flows and consistency maps.
        spans: Folder that has one such manifest and store for each span of a long video.
        matches: Tracks imported from another tracker.
        unfitted_tracks: Tracks without the fit.
        long_tracks: Folder of the long tracks, with one file per window and pass.
        checkpoint: State of the fit's first window.
        warm_start: State of that window's warm start, until the checkpoint exists.
        windows: Folder of the states of the other windows.
        tracks: Tracks exported after the fit.
        dense: Tracks of every pixel.
        plate: Copy of the video for the viewer.
        request: The options of the run, as they were given.
        report: Timings and statistics of the stages.
        lock: Lock held by the process that writes the run.
        lock_owner: Identity of that process.
        soft_lock: Replaces `lock` on a file system without locks.
        queue_lock: Lock at which readers take turns to compute a missing result.
        tensorboard: Folder of the TensorBoard event files.
        edit_log: History of the manual corrections.
        edit_images: Folder of the paint layers and masks drawn in the viewer.
        track_cache: Folder of what has been computed for the edited tracks.
        selections: Folder of the frames that SAM 2 has encoded, and of its masks.
        clicked_masks: Cached masks of the objects that the run was given as clicks.
        selection: Image of the objects that the latest command selected.
        overlay: Video with the tracks drawn on it.
        field_video: Video of the frames beside the color and depth that the field renders.
        dense_video: Video of the dense tracks.
        outcome: Result of the run's batch job.
        log: Log of the run's batch job.
        predictions: Folder of the tracks predicted for a benchmark.
    """

    def __init__(self, folder: Path):
        self.folder = folder
        self.previous = folder / ".previous"
        results = self.previous if not _is_writer.get() and self.has_previous else folder
        self.config = results / "config.yaml"
        self.manifest = results / "manifest.json"
        self.store = results / "store"
        self.spans = results / "spans"
        self.matches = results / "matches.npz"
        self.unfitted_tracks = folder / "chains.npz"
        self.long_tracks = results / "long_tracks"
        self.checkpoint = results / "checkpoint.safetensors"
        self.warm_start = folder / "checkpoint.warm.safetensors"
        self.windows = results / "windows"
        self.tracks = folder / "tracks.npz"
        self.dense = folder / "dense.npz"
        self.plate = results / "plate.mp4"
        self.request = folder / "request.json"
        self.report = folder / "report.json"
        self.lock = folder / "lock"
        self.lock_owner = folder / "lock.owner"
        self.soft_lock = folder / "lock.soft"
        self.queue_lock = folder / "lock.queue"
        self.tensorboard = folder / "tensorboard"
        self.edit_log = folder / "edits.json"
        self.edit_images = folder / "edits"
        self.track_cache = folder / "track_cache"
        self.selections = folder / "sam2_cache"
        self.clicked_masks = folder / "clicks.npz"
        self.selection = folder / "selection.jpg"
        self.overlay = folder / "overlay.mp4"
        self.field_video = folder / "field.mp4"
        self.dense_video = folder / "dense.mp4"
        self.outcome = folder / "outcome.json"
        self.log = folder / "log.txt"
        self.predictions = folder / "predictions"

    @property
    def has_previous(self) -> bool:
        """Whether a command has begun to replace finished results, and has not completed."""
        return isfile(self.previous / "manifest.json")

    @property
    def is_run(self) -> bool:
        """Whether the folder holds a run, finished or not."""
        # A folder of frames may have an unrelated manifest.json.
        has_record = self.manifest.is_file() or self.request.is_file()
        return has_record and (self.config.is_file() or self.store.is_dir())


RUN_ENTRIES = tuple(path.name for key, path in vars(RunPaths(Path())).items() if key != "folder")
"""Names of the files and folders of a run that omni may replace or delete."""

RESULT_ENTRIES = (
    *("config.yaml", "manifest.json", "store", "spans", "matches.npz", "long_tracks"),
    *("checkpoint.safetensors", "windows", "plate.mp4"),
)
"""Names of those that an open run reads, and that must match each other."""

FILE_OPTIONS = "config", "masks", "queries", "matches"
"""Options in `request.json` that can name an input, by its path relative to the run."""

DENSE_OPTIONS = "frame", "every", "grid", "label", "all_arrays", "compress"
"""Options that only qualify `dense`."""

LAYOUT_OPTIONS = "matches_size", "matches_order", "matches_frames"
"""Options that only qualify `matches`."""

IMPORT_OPTIONS = "tracker", "matches", *LAYOUT_OPTIONS
"""Options that select the imported tracks."""
