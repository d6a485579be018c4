"""Log the training progress and results of a run to TensorBoard.

TensorBoard sorts by name, so the tags are chosen to put the animations and the losses first.
"""

from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch

from omni.config import Config, to_yaml
from omni.config.merging import flatten_settings
from omni.field.model.field import Field
from omni.field.model.volume import activate
from omni.field.motion import MotionField
from omni.field.training.trainer import Trainer
from omni.geometry.coords import normalize, pixel_centers, processing_size, rescale, resize_frame
from omni.io.video.previews import read_preview
from omni.runtime.hashing import digest
from omni.runtime.threads import map_on_device
from omni.storage.codec import decode_flow
from omni.storage.store import Store
from omni.viz.animation import encode_animation
from omni.viz.images import depth_to_image, error_to_image, flow_to_image, side_by_side
from omni.viz.tensorboard_log import TensorBoardWriter

__all__ = ["Summaries", "draw_depth_slice", "format_summary_table"]

RENDER_SIDE_PX = 256
"""Short side of the rendered color and depth."""

FLOW_SIDE_PX = 128
"""Short side of the rendered flow and of the 3D surface."""

SLICE_SIDE_PX = 512
"""Longest side of a slice of the volume."""

CHECKER_SIZE_PX = 8
"""Side of the squares that show through the transparent parts of a slice."""

DEPTH_EXTENT = 0.5
"""Length of the depth range in the 3D view, relative to the short side. Depth is not metric."""


class Summaries:
    """Context manager that writes the TensorBoard summaries of a run.

    Args:
        folder: The run's `tensorboard` folder.
        config: Run configuration, which is logged as text.
        step: Step at which training resumes. Existing events of later steps are discarded.
        suffix: End of the name of the new event file.
    """

    def __init__(self, folder: Path, config: Config, step: int | None = None, suffix: str = ""):
        self.writer = TensorBoardWriter(folder, step + 1 if step else step, suffix)
        self.config = config
        self._name = folder.resolve().parent.name

    def __enter__(self) -> Summaries:
        return self

    def __exit__(self, *_: object) -> None:
        self.writer.close()

    def log_scalars(self, step: int, values: dict[str, float]) -> None:
        """Log the scalar metrics of one training step."""
        self.writer.add_scalars(values, step)

    @torch.no_grad()
    def log_images(self, trainer: Trainer) -> None:
        """Log the middle frame's color, depth, flow and 3D surface, and slices of the volume.

        Images of an unfinished fit have half the side, and take a quarter of the time.
        """
        store = trainer.store
        step = trainer.step
        shrink = 1 if trainer.finished else 2

        field = MotionField.single(store, trainer.field)
        frame = store.num_frames // 2
        size = processing_size(store.size, min(RENDER_SIDE_PX // shrink, *store.size))
        color, depth_tensor = field.render(frame, size=size)
        depth = depth_tensor.cpu().numpy()

        observed = resize_frame(store.frames[frame], size)
        rendered = (255 * color.cpu().numpy()).round().astype(np.uint8)
        error = np.abs(observed.astype(np.float32) - rendered).mean(-1)
        panels = [observed, rendered, error_to_image(error, 64.0)]
        self.writer.add_image(
            "field/reconstruction", side_by_side(panels, ["frame", "rendered", "error"]), step
        )
        self.writer.add_image("field/depth", depth_to_image(depth), step)

        num_knots = len(trainer.field.bijection.bands)
        draw = partial(draw_depth_slice, trainer.field, max_side=SLICE_SIDE_PX // shrink)
        for knot, image in enumerate(
            map_on_device(draw, range(num_knots), trainer.field.gain.device)
        ):
            self.writer.add_image(f"volume/depth {knot:02d}", image, step)

        size = processing_size(size, min(FLOW_SIDE_PX // shrink, *size))
        depth = resize_frame(depth, size)
        rendered = resize_frame(rendered, size)
        self.writer.add_image("field/flow", _draw_flow_comparison(field, store, frame, size), step)
        pixels = pixel_centers(size) * (store.size[0] / size[0])
        vertices = np.dstack([pixels, depth / num_knots * DEPTH_EXTENT * min(store.size)])
        self.writer.add_point_cloud(
            "field/surface", vertices.reshape(-1, 3), rendered.reshape(-1, 3), step
        )

    def log_video(self, step: int, path: Path, store: Store) -> None:
        """Log one of the run's preview videos as an animation."""
        tag = f"animation/{path.stem}"
        fps = store.timeline.playback_fps
        animation = encode_animation(read_preview(path), store.num_frames, fps)
        self.writer.add_encoded_image(tag, animation, step)

    def log_results(self, step: int, report: dict[str, Any], quality: dict[str, Any]) -> None:
        """Log the settings and final scores of a run, and its quality record unless it is empty."""
        stages = report.get("stages", {})
        scores = {"result/seconds": sum(record["seconds"] for record in stages.values())}
        if windows := stages.get("fit", {}).get("held_out"):
            scores["result/held_out_median_px"] = max(errors["median"] for errors in windows)
            scores["result/held_out_within_1px"] = min(errors["within_1px"] for errors in windows)
        if quality:
            scores |= {f"result/{name}": share for name, share in quality["shares"].items()}
            scores["result/warnings"] = len(quality.get("warnings", ()))
            self._log_quality(step, quality)
        # The dashboard averages the runs of one name, which a copied or moved folder would share.
        settings = flatten_settings(self.config)
        self.writer.add_hparams(settings, f"{self._name} {digest(settings, scores):.6}")
        self.writer.add_scalars(scores, step)
        self.writer.add_text("run/config", f"```yaml\n{to_yaml(self.config)}```", step)
        self.writer.add_text("run/summary", format_summary_table(report), step)

    def _log_quality(self, step: int, quality: dict[str, Any]) -> None:
        """Log the summary and each frame's tracked share in a report's stage `quality`."""
        lines = [f"- {line}" for line in quality.get("summary", [])]
        self.writer.add_text("quality/summary", "\n".join(lines), step)
        rows = [f"| {frame} | {value:.0%} |" for frame, value in quality.get("frames", {}).items()]
        table = ["| frame | tracked |", "|---|---|", *rows]
        self.writer.add_text("quality/tracked by frame", "\n".join(table), step)
        self.writer.add_scalars({"quality/reliable": quality.get("reliable", 0)}, step)


def format_summary_table(report: dict[str, Any]) -> str:
    """Format a run report as a Markdown table of stages, followed by the held-out error."""
    lines = ["| stage | seconds | peak memory (MB) |", "|---|---|---|"]
    for stage, record in report.get("stages", {}).items():
        lines.append(f"| {stage} | {record['seconds']:.1f} | {record['peak_memory_mb']} |")
    if windows := report.get("stages", {}).get("fit", {}).get("held_out"):
        worst = max(windows, key=lambda errors: errors["median"])
        where = " of the worst window" if len(windows) > 1 else ""
        lines.append("")
        lines.append(
            f"Held-out tracks{where}: median {worst['median']:.2f} px, "
            f"{100 * worst['within_1px']:.0f} % within 1 px (processing resolution)."
        )
    return "\n".join(lines)


def _draw_flow_comparison(
    field: MotionField, store: Store, frame: int, size: tuple[int, int]
) -> np.ndarray:
    """Draw the stored and the rendered flow side by side, for the longest pair from `frame`."""
    pairs = store.pairs
    candidates = np.flatnonzero(pairs[:, 0] == frame)
    if len(candidates) == 0:
        candidates = np.arange(len(pairs))
    k = candidates[np.abs(pairs[candidates, 1] - pairs[candidates, 0]).argmax()]
    source, target = pairs[k]
    xy = rescale(pixel_centers(size), size, store.size)
    moved = field(store.region.to_original(xy), source, target).cpu().numpy()
    rendered = store.region.to_processing(moved) - xy
    measured = resize_frame(decode_flow(store.flow[k]), size)
    limit = float(np.percentile(np.linalg.norm(measured, axis=-1), 99)) + 1e-3
    panels = [flow_to_image(measured, limit), flow_to_image(rendered, limit)]
    first, second = store.timeline.numbers[pairs[k]]
    return side_by_side(panels, [f"measured {first:g} to {second:g}", "field"])


@torch.no_grad()
def draw_depth_slice(field: Field, knot: int, max_side: int) -> np.ndarray:
    """Draw the color and opacity at one depth knot over a checkerboard, as (h, w, 3) uint8."""
    extent = field.bijection.planes.boxes[knot, 2:].cpu().numpy()
    width, height = np.ceil(extent * min(1, max_side / extent.max())).astype(int).tolist()
    square = (normalize(pixel_centers((height, width)), (height, width)) + 1) / 2
    points = torch.from_numpy(np.insert(square, 2, knot, -1)).to(field.gain.device)
    density_tensor, color_tensor = activate(field.volume(points))
    density = density_tensor.cpu().numpy()
    color = color_tensor.cpu().numpy()
    is_last = knot == len(field.bijection.bands) - 1  # every ray ends there
    alpha = 1.0 if is_last else 1 - np.exp(-density[..., None])
    row, column = (np.arange(side) // CHECKER_SIZE_PX % 2 for side in (height, width))
    checker = 0.7 + 0.2 * (row[:, None] != column)[..., None]
    return np.rint(255 * (alpha * color.clip(0, 1) + (1 - alpha) * checker)).astype(np.uint8)
