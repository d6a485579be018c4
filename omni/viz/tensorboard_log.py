"""Write TensorBoard event files.

Only built-in dashboards are used (Scalars, Images, Text, Mesh, HParams).
"""

import os
import socket
import sys
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from types import ModuleType
from typing import Any

import cv2
import imageio.v3 as iio
import numpy as np
import torch
from tensorboard.compat.proto.event_pb2 import Event, SessionLog
from tensorboard.compat.proto.summary_pb2 import Summary

from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.images.encoding import encode_image
from omni.runtime.files import make_write_error, remove_others

__all__ = ["TensorBoardWriter", "has_event_files", "remove_event_files"]

_MAX_POINTS = 20_000
"""Number of points beyond which a point cloud is subsampled."""

_MAX_IMAGE_SIDE_PX = 8192
"""Side beyond which an image is shrunk. Panels of wide frames can exceed the limit of JPEG."""

_JPEG_QUALITY = 90
"""Quality of the logged images, from 0 to 100."""

# TensorBoard imports TensorFlow where it is installed, as in hosted notebooks, unless it finds this
# marker module. The process can then abort when torch loads Triton, whose copy of LLVM clashes with
# TensorFlow's. A program that has imported TensorFlow itself needs it in TensorBoard too.
if "tensorflow" not in sys.modules:
    sys.modules.setdefault("tensorboard.compat.notf", ModuleType("notf"))


class TensorBoardWriter:
    """Event file writer that stores each event at once.

    torch's `SummaryWriter` writes in a thread, which prints a traceback if the disk is full.

    Args:
        folder: Log folder. It is created if necessary.
        purge_step: Step at which training resumes. Existing events from this step on are hidden, so
            that curves do not overlap. None appends to them.
        suffix: End of the name of the new event file.

    Raises:
        OmniError: The folder is not writable, or full. Every method can raise this.
    """

    def __init__(self, folder: Path | str, purge_step: int | None = None, suffix: str = ""):
        # TensorBoard's writers are imported only after the marker above.
        from tensorboard.summary.writer.record_writer import RecordWriter

        self._folder = Path(folder)
        with self._report_errors():
            self._folder.mkdir(parents=True, exist_ok=True)
            if purge_step is None and not has_event_files(self._folder):
                # TensorBoard ignores the first session start it reads, so the first session has
                # to mark one too, or the mark of the resumed one would be ignored.
                purge_step = 0
            self._records = RecordWriter(open(_choose_file(self._folder, suffix), "xb"))
        self._add_event(0, file_version="brain.Event:2")
        if purge_step is not None:
            self._add_event(purge_step, session_log=SessionLog(status=SessionLog.START))

    def add_scalars(self, values: Mapping[str, float], step: int) -> None:
        """Log scalars by name. The name `a/b` puts curve `b` into group `a`."""
        for name, value in values.items():
            self._add_value(step, tag=name, simple_value=float(value))

    def add_image(self, tag: str, image: np.ndarray, step: int) -> None:
        """Log an (h, w, 3) uint8 RGB image as JPEG."""
        if (scale := _MAX_IMAGE_SIDE_PX / max(image.shape)) < 1:
            height, width = (max(1, round(side * scale)) for side in image.shape[:2])
            image = cv2.resize(image, (width, height), interpolation=cv2.INTER_AREA)
        # TensorBoard computes checksums in pure Python, which takes seconds for a run's PNGs.
        data = encode_image(image, ".jpg", quality=_JPEG_QUALITY, subsampling="4:4:4")
        self.add_encoded_image(tag, data, step)

    def add_encoded_image(self, tag: str, data: bytes, step: int) -> None:
        """Log the contents of an image file, which may be animated."""
        height, width = iio.improps(data, plugin="pillow", index=0).shape[:2]
        image = Summary.Image(encoded_image_string=data, height=height, width=width, colorspace=3)
        self._add_value(step, tag=tag, image=image)

    def add_text(self, tag: str, markdown: str, step: int = 0) -> None:
        """Log Markdown text."""
        from torch.utils.tensorboard.summary import text

        self._add_event(step, summary=text(tag, markdown))

    def add_hparams(self, values: Mapping[str, bool | float | str], name: str) -> None:
        """Log settings to the HParams dashboard, which shows them beside the latest scalars."""
        from tensorboard.plugins.hparams.summary_v2 import hparams_pb

        self._add_event(0, summary=hparams_pb(values, trial_id=name))

    def add_point_cloud(
        self, tag: str, vertices: np.ndarray, colors: np.ndarray, step: int
    ) -> None:
        """Log a colored point cloud, subsampled to at most 20,000 points.

        Args:
            tag: Name of the summary.
            vertices: (N, 3) positions with x right, y down and z forward, in any unit. Non-finite
                points are skipped.
            colors: (N, 3) uint8 RGB colors.
            step: Training step or frame index.
        """
        from torch.utils.tensorboard.summary import mesh

        rows = np.flatnonzero(np.isfinite(vertices).all(1))
        if not len(rows):
            return
        rows = rows[evenly_spaced_indices(len(rows), _MAX_POINTS)]  # the same points at every step
        # In the mesh viewer, y points up and z points toward the camera.
        upright = np.asarray(vertices, np.float32)[rows] * np.array([1, -1, -1], np.float32)
        # Size the points by their spacing so that they form a closed surface.
        low, high = np.percentile(upright, (5, 95), axis=0)
        size = float(max((high - low).max(), 1e-6) / np.sqrt(len(rows)))
        cloud = mesh(
            tag,
            torch.from_numpy(upright)[None],
            torch.from_numpy(np.asarray(colors, np.uint8)[rows])[None],
            faces=None,
            config_dict={"material": {"cls": "PointsMaterial", "size": size}},
        )
        self._add_event(step, summary=cloud)

    def close(self) -> None:
        """Close the file."""
        with self._report_errors():
            self._records.close()

    def _add_value(self, step: int, **fields: Any) -> None:
        self._add_event(step, summary=Summary(value=[Summary.Value(**fields)]))

    def _add_event(self, step: int, **fields: Any) -> None:
        event = Event(wall_time=time.time(), step=int(step), **fields)
        with self._report_errors():
            try:
                self._records.write(event.SerializeToString())
                self._records.flush()
            except OSError:
                self._records.close()  # nothing can follow an incomplete record
                raise

    @contextmanager
    def _report_errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise make_write_error(self._folder, error) from None


def _choose_file(folder: Path, suffix: str) -> Path:
    """Return the path of a new event file, waiting until it would sort after the existing ones.

    TensorBoard reads the files in the order of their names, which hold the time in whole seconds.
    Within one second that order is arbitrary, and a resumed curve would lose its newest steps.
    """
    while True:
        prefix = f"events.out.tfevents.{int(time.time()):010d}"
        if not any(folder.glob(f"{prefix}.*")):
            return folder / f"{prefix}.{socket.gethostname()}.{os.getpid()}{suffix}"
        time.sleep(0.05)


def remove_event_files(folder: Path, suffix: str = "") -> None:
    """Remove the event files with a suffix, except any that a TensorBoard on Windows holds open."""
    with suppress(OSError):
        remove_others(folder, f"events.out.tfevents.*{suffix}", [])


def has_event_files(folder: Path) -> bool:
    """Search a folder for event files as TensorBoard does, also through symbolic links."""
    names = (name for _, _, files in os.walk(folder, followlinks=True) for name in files)
    return any(name.startswith("events.out.tfevents.") for name in names)
