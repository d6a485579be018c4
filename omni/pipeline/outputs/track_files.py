"""The files `tracks.npz` and `dense.npz`, which `omni optimize` writes into the run folder."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from omni.io.tracks.queries import Queries
from omni.io.video.source import open_configured_video
from omni.pipeline.inputs import default_folder
from omni.pipeline.outputs.exports import export
from omni.pipeline.run import Run
from omni.runtime.files import remove
from omni.storage.report import read_output_key, record_output
from omni.storage.settings import resolve_settings
from omni.storage.stage import DENSE, TRACKS
from omni.tracking.grid import check_every, check_label, check_stride

__all__ = ["DenseFile", "warn_if_outdated", "write_tracks"]

DENSE_NAME = "dense.npz"

log = logging.getLogger(__name__)


def write_tracks(run: Run, queries: Queries) -> None:
    """Write `tracks.npz`, without manual corrections, in place of the preliminary tracks."""
    export(run, None, queries, edits=False)
    record_output(run.paths.tracks, TRACKS.key(run.store.keys, run.config))
    remove(run.paths.preliminary)


@dataclass(frozen=True)
class DenseFile:
    """The pixels and arrays that the file holds; see `export` for the other attributes.

    Attributes:
        numbers: Source frame numbers of the pixels; empty for the default frame.
    """

    numbers: Sequence[int] = ()
    every: int | None = None
    grid: int | None = None
    label: int | None = None
    all_arrays: bool = False

    def check(
        self, video: Path, folder: Path | None, config: str | None, overrides: Sequence[str]
    ) -> None:
        """Raise `OmniError` for an invalid selection, before `optimize` gets these arguments."""
        check_every(self.every, len(self.numbers))
        check_stride(self.grid)
        check_label("--label", self.label)
        if self.numbers:
            settings = resolve_settings(default_folder(video, folder), config, overrides)
            timeline = open_configured_video(video, settings.data).timeline
            for number in self.numbers:
                timeline.index(number)

    def write(self, run: Run) -> Path:
        """Write the tracks, without manual corrections, and return the path of the file."""
        path = run.folder / DENSE_NAME
        export(
            run,
            path,
            dense=True,
            frame=[run.store.timeline.index(number) for number in self.numbers] or None,
            every=self.every,
            grid=self.grid,
            label=self.label,
            all_arrays=self.all_arrays,
            edits=False,
        )
        record_output(path, DENSE.key(run.store.keys, run.config))
        return path


def warn_if_outdated(run: Run) -> None:
    """Warn about each of the two files whose inputs or settings have changed since."""
    files = (run.paths.tracks, TRACKS, ""), (run.folder / DENSE_NAME, DENSE, " --dense")
    for path, stage, option in files:
        if (key := read_output_key(path)) and key != stage.key(run.store.keys, run.config):
            log.warning(
                "%s is from an earlier state of the run, whose frames, inputs or settings have "
                "changed: write it again with `omni optimize%s`",
                *(path, option),
            )
