"""The file `dense.npz`, which `omni optimize --dense` adds to the run folder."""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from omni.io.video.source import open_configured_video
from omni.pipeline.inputs import default_folder
from omni.pipeline.outputs.exports import export
from omni.pipeline.run import Run
from omni.storage.report import is_current_output, record_output
from omni.storage.settings import resolve_settings
from omni.storage.stage import DENSE
from omni.tracking.grid import check_every, check_label, check_stride

__all__ = ["DenseFile", "warn_if_outdated"]

DENSE_NAME = "dense.npz"

log = logging.getLogger(__name__)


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
    """Warn if a run has the file `DENSE_NAME`, and it is not up to date."""
    path = run.folder / DENSE_NAME
    if path.is_file() and not is_current_output(path, DENSE.key(run.store.keys, run.config)):
        log.warning(
            "%s is from an earlier state of the run, whose frames, inputs or fit have changed: "
            "write it again with `omni optimize --dense`",
            path,
        )
