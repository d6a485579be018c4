"""Render the stabilized frames of a run."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from functools import lru_cache

import numpy as np

from omni.apps.shared.camera.alignment import Alignment
from omni.apps.shared.camera.shots import estimate_alignment
from omni.apps.stabilize.border_fill import render_stabilized_frame
from omni.apps.stabilize.estimation import estimate_transforms
from omni.apps.stabilize.static_pixels import find_moving_objects, find_static_pixels
from omni.apps.stabilize.transforms import Transforms
from omni.correspondences import FlowGraph
from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.geometry.labels import resize_nearest
from omni.io.images.levels import white_level
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import map_in_order
from omni.storage.store import Store

__all__ = ["stabilize_frames", "stabilize_preview"]

CACHED_BACKGROUNDS = 128
"""Number of frames whose static pixels are kept. It covers the sources of a frame's borders."""


@validate_arguments
def stabilize_frames(
    run: Run, transforms: Transforms, *, fill: bool = True, alpha: bool = False
) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Render the stabilized video.

    Args:
        run: Open run whose source video is available.
        transforms: Result of `estimate_transforms`, optionally smoothed or cropped.
        fill: Whether to fill the borders from other frames of the same shot.
        alpha: Whether to add the video's alpha, if it has any, as a fourth channel.

    Returns:
        An iterator over each frame (H, W, 3) in the video's native dtype, with an (H, W) bool mask
        of the pixels that remain black because no frame covers them.

    Raises:
        OmniError: The transforms are those of another video, or the video cannot be read.

    Examples:
        >>> transforms = estimate_transforms(run).smooth(24, run.video.size)  # doctest: +SKIP
        >>> frames = [frame for frame, _ in stabilize_frames(run, transforms)]  # doctest: +SKIP
    """
    if len(transforms.matrices) != run.store.num_frames:
        raise OmniError(
            f"the transforms cover {len(transforms.matrices)} frames, but the video has "
            f"{run.store.num_frames}: use the transforms of this run"
        )
    video = run.video
    camera = estimate_alignment(run) if fill else None
    background = None if camera is None else _make_background_finder(run.store, camera)

    def render(source: VideoSource) -> Iterator[tuple[np.ndarray, np.ndarray]]:
        with spool_frames(source.native_frames(), len(source)) as frames:
            yield from map_in_order(
                lambda t: render_stabilized_frame(t, frames, transforms, camera, background),
                range(len(frames)),
            )

    if not (alpha and video.has_alpha):
        return render(video)
    colors, mattes = map(render, video.split_alpha())
    return (
        (np.dstack([image, matte[..., 0].clip(0, white_level(matte.dtype))]), unfilled)
        for (image, unfilled), (matte, _) in zip(colors, mattes, strict=True)
    )


@validate_arguments
def stabilize_preview(
    run: Run,
    tracks: Tracks,
    frames: "Iterable[np.ndarray]",  # quoted, so that it stays lazy
) -> tuple[Tracks, Iterator[np.ndarray]]:
    """Align tracks and (H, W, 3) frames to the background of the middle frame, for drawing.

    Borders stay black, and positions outside the source frame become NaN.
    """
    size = run.store.video_size
    transforms = estimate_transforms(run, frame=run.store.num_frames // 2)
    warped = (transforms.warp_frame(t, frame)[0] for t, frame in enumerate(frames))
    stabilized_xy = transforms.apply(tracks.tracks.astype(np.float64)).astype(np.float32)
    in_frame = inside(tracks.tracks, size)[..., None]
    return replace(tracks, tracks=np.where(in_frame, stabilized_xy, np.float32(np.nan))), warped


def _make_background_finder(store: Store, camera: Alignment) -> Callable[[int], np.ndarray]:
    """Return a cached function from a frame index to the (H, W) bool mask of its static pixels."""
    flow_graph = FlowGraph(store)
    region = store.region

    @lru_cache(CACHED_BACKGROUNDS)
    def find_background(t: int) -> np.ndarray:
        static = find_static_pixels(t, flow_graph, region, camera.matrices)
        if store.labels is None:
            return static
        moving = find_moving_objects(t, store.labels, store.shots, region, camera.matrices)
        return static & ~region.paste(resize_nearest(moving, region.extent) > 0)

    return find_background
