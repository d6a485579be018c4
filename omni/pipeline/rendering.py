"""Apply the per-frame operations of `omni.editing` to a whole video, in parallel and in order."""

import logging
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache

import cv2
import numpy as np

from omni.core.labels import PackedLabels
from omni.editing.border_fill import render_stabilized_frame
from omni.editing.inpainting import InpaintedFrame, Inpainter
from omni.editing.motion_cues import find_moving_objects, find_static_pixels
from omni.editing.painting import Painter, composite_over
from omni.editing.transforms import Transforms
from omni.io.images.levels import white_level
from omni.io.video.source import VideoSource
from omni.pipeline.shadows import keep_other_objects
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.predictor import TrackPredictor

__all__ = ["render_inpainted", "render_painted", "render_stabilized"]

MIN_REPORTED_FLOW_FRACTION = 0.2
"""Fraction of a mask that must be filled by flow for its frame to be reported."""

MIN_REPORTED_UNSEEN_FRACTION = 0.2
"""Fraction of a mask that must be synthesized for its frame to be reported."""

CACHED_BACKGROUNDS = 128
"""Number of frames whose static pixels are kept. It covers the sources of a frame's borders."""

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
    store: Store,
    masks: Mapping[int, np.ndarray],
    others: Mapping[int, np.ndarray],
    indices: Iterable[int] | None,
) -> Iterator[InpaintedFrame]:
    """Inpaint the frames at `indices`, or all frames if it is None; see `Run.inpaint`."""
    all_indices, empty, region = range(len(video)), np.zeros(video.size, np.uint8), store.region
    holes = PackedLabels((t, masks.get(t, empty)) for t in all_indices)
    requested = all_indices if indices is None else list(indices)

    def read_given_objects(t: int) -> np.ndarray:
        labels = others.get(t, empty)
        return labels * (labels != UNKNOWN_LABEL)

    def read_run_objects(t: int) -> np.ndarray:
        assert store.labels is not None
        masked = _resize_nearest(region.crop(holes[t]), store.size) > 0
        labels = keep_other_objects(store.labels[t], masked)
        return region.paste(_resize_nearest(labels, region.extent))

    objects = [read_given_objects] * bool(others) + [read_run_objects] * (store.labels is not None)
    by_flow, unseen = {}, {}
    with spool_frames(video.native_frames(), len(video)) as frames:
        inpainter = Inpainter(frames, holes, predictor, store.shots, objects)
        for t, result in zip(requested, map_in_order(inpainter.inpaint, requested), strict=True):
            hole = holes[t] > 0
            area = max(1, hole.sum())
            if (fraction := result.by_flow[hole].sum() / area) > MIN_REPORTED_FLOW_FRACTION:
                by_flow[t] = fraction
            if (fraction := result.unseen[hole].sum() / area) > MIN_REPORTED_UNSEEN_FRACTION:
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
        store: Preprocessed data, whose flow and labels keep moving objects out of the borders.
        transforms: Stabilizing transforms.
        camera: Background motion with which borders are filled. None leaves them empty.
        alpha: Whether to append the video's alpha channel, if it has one.
    """
    flow_graph, region, matrices = FlowGraph(store), store.region, (camera or transforms).matrices

    @lru_cache(CACHED_BACKGROUNDS)
    def find_background(t: int) -> np.ndarray:
        static = find_static_pixels(t, flow_graph, region, matrices)
        if store.labels is None:
            return static
        moving = find_moving_objects(t, store.labels, store.shots, region, matrices)
        return static & ~region.paste(_resize_nearest(moving, region.extent) > 0)

    def render(source: VideoSource) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        with spool_frames(source.native_frames(), len(source)) as frames:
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


def _resize_nearest(labels: np.ndarray, size: tuple[int, int]) -> np.ndarray:
    return cv2.resize(labels.astype(np.uint8), size[::-1], interpolation=cv2.INTER_NEAREST_EXACT)


def _describe_frames(video: VideoSource, fractions: Mapping[int, float]) -> str:
    """List frames and name the worst one, given the affected fraction by frame index."""
    worst, format_frames = max(fractions, key=fractions.__getitem__), video.timeline.format_frames
    where = f"worst in frame {format_frames([worst])}: " if len(fractions) > 1 else ""
    return f"{format_frames(list(fractions))} ({where}{fractions[worst]:.0%})"
