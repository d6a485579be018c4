"""TensorBoard: what a run writes while it works, and the server that shows it.

Event files live in RUN/tensorboard. Only built-in tabs are used (Scalars, Images, Text, Mesh), so
that any TensorBoard can show them, also a shared one.
"""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import imageio.v3 as iio
import numpy as np
import torch
from tensorboard.compat.proto.summary_pb2 import Summary
from torch.utils.tensorboard import SummaryWriter

from omni.core.subsampling import evenly_spaced_indices
from omni.errors import OmniError
from omni.io.images.encoding import encode_image
from omni.viz.animation import encode_animation

__all__ = ["TensorBoardWriter", "format_yaml_block", "has_event_files", "table_markdown"]

_MAX_POINTS = 20_000


class TensorBoardWriter:
    """Writes summaries into one folder; they reach the disk within ten seconds.

    Args:
        folder: where the event file goes, RUN/tensorboard; made where missing.
        purge_step: on resume, the first step written again: whatever an earlier session wrote
            from there on is no longer shown, so that no curve is drawn twice. None adds to it.

    Raises:
        OmniError: the folder cannot be written.
    """

    def __init__(self, folder: Path | str, purge_step: int | None = None):
        try:
            Path(folder).mkdir(parents=True, exist_ok=True)
            if purge_step is None and not has_event_files(Path(folder)):
                # TensorBoard ignores the first session start it reads, so the first session has
                # to mark one too, or the mark of the resumed one would be ignored.
                purge_step = 0
            self._writer = SummaryWriter(str(folder), purge_step=purge_step, flush_secs=10)
        except OSError as error:
            raise OmniError(
                f"cannot write TensorBoard files to {folder} ({error.strerror}): "
                "choose another run folder with -o"
            ) from None

    def __enter__(self) -> "TensorBoardWriter":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def scalars(self, values: Mapping[str, float], step: int) -> None:
        """One point on the curve of each name; `a/b` puts curve b into group a."""
        for name, value in values.items():
            self._writer.add_scalar(name, float(value), step)

    def image(self, tag: str, image: np.ndarray, step: int) -> None:
        """Show a picture, (h, w, 3) uint8 RGB."""
        self._encoded(tag, encode_image(image, ".png"), step)

    def animation(
        self, tag: str, frames: Iterable[np.ndarray], count: int, step: int, fps: float = 12.0
    ) -> None:
        """Show `count` moving frames, (h, w, 3) uint8 RGB, as an animated picture under Images.

        `SummaryWriter.add_video` needs a package that no longer works with it; browsers play the
        PNG or GIF of `encode_animation`, at most 2 MB, just as well.
        """
        self._encoded(tag, encode_animation(frames, count, fps), step)

    def _encoded(self, tag: str, data: bytes, step: int) -> None:
        height, width = iio.improps(data, plugin="pillow", index=0).shape[:2]
        image = Summary.Image(encoded_image_string=data, height=height, width=width, colorspace=3)
        writer: Any = self._writer.file_writer  # declared as None, its value after closing
        writer.add_summary(Summary(value=[Summary.Value(tag=tag, image=image)]), step)

    def text(self, tag: str, markdown: str, step: int = 0) -> None:
        """Show Markdown text; see `format_yaml_block` and `table_markdown`."""
        self._writer.add_text(tag, markdown, step)

    def points(self, tag: str, vertices: np.ndarray, colors: np.ndarray, step: int) -> None:
        """Show a coloured point cloud that can be turned, at most 20,000 points of it.

        Args:
            tag: name; the steps of one tag become a slider.
            vertices: (N, 3) x right, y down, z away from the viewer, any unit; points that are
                not finite are left out.
            colors: (N, 3) uint8 RGB.
            step: training step, or video frame.
        """
        rows = np.flatnonzero(np.isfinite(vertices).all(1))
        if not len(rows):
            return
        rows = rows[evenly_spaced_indices(len(rows), _MAX_POINTS)]  # the same points at every step
        # The viewer's y points up and its z towards the eye.
        upright = np.asarray(vertices, np.float32)[rows] * np.array([1, -1, -1], np.float32)
        # Its default points are specks; as large as their spacing they close to a surface.
        low, high = np.percentile(upright, (5, 95), axis=0)
        size = float(max((high - low).max(), 1e-6) / np.sqrt(len(rows)))
        self._writer.add_mesh(
            tag,
            torch.from_numpy(upright)[None],
            torch.from_numpy(np.asarray(colors, np.uint8)[rows])[None],
            config_dict={"material": {"cls": "PointsMaterial", "size": size}},
            global_step=step,
        )

    def close(self) -> None:
        """Write out what is waiting and close the file."""
        self._writer.close()


def format_yaml_block(text: str) -> str:
    """YAML `text` as a Markdown code block."""
    return f"```yaml\n{text.rstrip()}\n```"


def table_markdown(rows: Mapping[str, Any], header: tuple[str, str] = ("quantity", "value")) -> str:
    """Names and values as a two-column Markdown table; floats with four significant digits."""
    lines = [header, ("---", "---"), *rows.items()]
    return "\n".join(f"| {_cell(name)} | {_cell(value)} |" for name, value in lines)


def _cell(value: Any) -> str:
    text = f"{value:.4g}" if isinstance(value, float) else str(value)
    return " ".join(text.replace("|", "\\|").split())


def has_event_files(folder: Path) -> bool:
    return next(folder.rglob("events.out.tfevents.*"), None) is not None
