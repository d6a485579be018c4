"""Apply the per-frame operations of `omni.editing` to a whole video, in parallel and in order."""

import logging
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from tempfile import TemporaryFile

import numpy as np

from omni.editing.border_fill import render_stabilized_frame
from omni.editing.inpainting import InpaintedFrame, Inpainter
from omni.editing.motion_cues import find_static_pixels
from omni.editing.painting import Painter, composite_over
from omni.editing.transforms import Transforms
from omni.io.images.levels import white_level
from omni.io.video.source import VideoSource
from omni.runtime.threads import map_in_order
from omni.storage.store import Store
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.predictor import TrackPredictor

__all__ = ["render_inpainted", "render_painted", "render_stabilized"]

MIN_REPORTED_FLOW_FRACTION = 0.2
"""Fraction of a mask that must be filled by flow for its frame to be reported."""

MIN_REPORTED_UNSEEN_FRACTION = 0.2
"""Fraction of a mask that must be synthesized for its frame to be reported."""

log = logging.getLogger(__name__)


def render_painted(
    video: VideoSource, painter: Painter, keep_light: bool, paint_only: bool
) -> Iterator[np.ndarray]:
    """Warp paint to every frame and, unless `paint_only`, composite it; see `Run.paint`."""

    def render_frame(item: tuple[int, np.ndarray]) -> np.ndarray:
        t, frame = item
        paint = painter.render(t, frame, keep_light)
        return paint if paint_only else composite_over(paint, frame)

    if by_flow := painter.find_flow_frames():
        log.warning(
            "optical flow moves the parts of the paint that the field explains badly; "
            "check these frames: %s",
            _describe_frames(video, by_flow),
        )
    return map_in_order(render_frame, enumerate(video.native_frames()))


def render_inpainted(
    video: VideoSource,
    predictor: TrackPredictor,
    shots: np.ndarray,
    masks: Mapping[int, np.ndarray],
    indices: Iterable[int] | None,
) -> Iterator[InpaintedFrame]:
    """Inpaint the frames at `indices`, or all frames if it is None; see `Run.inpaint`."""
    all_indices = range(len(video))
    holes = [masks[t] > 0 if t in masks else np.zeros(video.size, bool) for t in all_indices]
    requested = all_indices if indices is None else list(indices)
    by_flow, unseen = {}, {}
    with _decode_to_memmap(video) as frames:
        inpainter = Inpainter(frames, holes, predictor, shots)
        for t, result in zip(requested, map_in_order(inpainter.inpaint, requested), strict=True):
            area = max(1, holes[t].sum())
            if (fraction := result.by_flow[holes[t]].sum() / area) > MIN_REPORTED_FLOW_FRACTION:
                by_flow[t] = fraction
            if (fraction := result.unseen[holes[t]].sum() / area) > MIN_REPORTED_UNSEEN_FRACTION:
                unseen[t] = fraction
            yield result
    if unseen:
        log.warning(
            "much of the mask is not visible in any frame and was synthesized; "
            "check these frames: %s",
            _describe_frames(video, unseen),
        )
    if by_flow and predictor.field is not None:
        log.warning(
            "optical flow filled the parts of the mask that the field explains badly; "
            "check these frames: %s",
            _describe_frames(video, by_flow),
        )


def render_stabilized(
    video: VideoSource, store: Store, transforms: Transforms, camera: Transforms | None, alpha: bool
) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Yield each stabilized frame and the (H, W) mask of its unfilled pixels.

    Args:
        video: Source video.
        store: Preprocessed data, whose flow keeps moving objects out of the filled borders.
        transforms: Stabilizing transforms.
        camera: Background motion with which borders are filled. None leaves them empty.
        alpha: Whether to append the video's alpha channel, if it has one.
    """
    flow_graph = FlowGraph(store)

    @cache
    def find_background(t: int) -> np.ndarray:
        return find_static_pixels(t, flow_graph, store.region, (camera or transforms).matrices)

    def render(source: VideoSource) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        with _decode_to_memmap(source) as frames:
            yield from map_in_order(
                lambda t: render_stabilized_frame(t, frames, transforms, camera, find_background),
                range(len(frames)),
            )

    if not (alpha and video.has_alpha):
        yield from render(video)
        return
    colors, mattes = map(render, video.split_alpha())
    for (image, unfilled), (matte, _) in zip(colors, mattes, strict=True):
        yield np.dstack([image, matte[..., 0].clip(0, white_level(matte.dtype))]), unfilled


@contextmanager
def _decode_to_memmap(video: VideoSource) -> Iterator[np.ndarray]:
    """Decode a video into a temporary (T, H, W, 3) file, for random access with little memory."""
    with TemporaryFile() as file:
        first = next(video.native_frames())
        frames = np.memmap(file, first.dtype, "w+", shape=(len(video), *first.shape))
        for t, frame in enumerate(video.native_frames()):
            frames[t] = frame
        yield frames


def _describe_frames(video: VideoSource, fractions: Mapping[int, float]) -> str:
    """List frames and name the worst one, given the affected fraction by frame index."""
    worst, format_frames = max(fractions, key=fractions.__getitem__), video.timeline.format_frames
    where = f"worst in frame {format_frames([worst])}: " if len(fractions) > 1 else ""
    return f"{format_frames(list(fractions))} ({where}{fractions[worst]:.0%})"
