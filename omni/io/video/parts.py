"""Encode the parts of a long preview on several cores, and join them without encoding again."""

import tempfile
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from pathlib import Path

import av
import numpy as np

from omni.errors import OmniError
from omni.io.video.writing import write_video
from omni.runtime.files import atomic_path
from omni.runtime.progress import progress_bar, with_progress
from omni.runtime.threads import count_cores, run_tasks

__all__ = ["write_in_parts"]


def write_in_parts(
    path: Path, draw: Callable[[range], Iterable[np.ndarray]], parts: Sequence[range], fps: float
) -> None:
    """Write an MP4 file quickly and atomically.

    Args:
        path: The file to create or replace.
        draw: Thread-safe function that gives the (h, w, 3) uint8 RGB frames of a part.
        parts: Consecutive ranges of frames, from 0.
        fps: Frames per second.

    Raises:
        OmniError: The file cannot be written.
    """
    with progress_bar(path.name, parts[-1].stop, unit="frames") as bar:

        def encode(file: Path, part: range) -> Path:
            write_video(file, with_progress(draw(part), bar.update), fps, fast=True)
            return file

        if len(parts) == 1:
            encode(path, parts[0])
            return
        with tempfile.TemporaryDirectory(prefix="omni-") as folder:
            items = [(Path(folder, f"{part.start}.mp4"), part) for part in parts]
            threads = count_cores()
            files = run_tasks(lambda item: encode(*item), items, threads, 2 * threads)
            try:
                with closing(files):
                    _join(path, files)
            except av.FFmpegError as error:
                problem = f"cannot write {path} ({error.strerror})"
                raise OmniError(f"{problem}: check the free disk space") from None


def _join(path: Path, files: Iterable[Path]) -> None:
    """Copy the packets of videos with the same settings into one, and delete each that is used."""
    options = {"movflags": "+faststart"}
    with (
        atomic_path(path) as temporary,
        av.open(str(temporary.absolute()), "w", "mp4", container_options=options) as output,
    ):
        stream = None
        offset = 0
        for file in files:
            with av.open(str(file)) as part:
                source = part.streams.video[0]
                stream = stream or output.add_stream_from_template(source)
                for packet in part.demux(source):
                    if packet.pts is not None and packet.dts is not None:
                        packet.pts += offset
                        packet.dts += offset
                        packet.stream = stream
                        output.mux(packet)
                offset += source.duration or 0
            file.unlink()
