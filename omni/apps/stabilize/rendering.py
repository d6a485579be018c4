"""Render the stabilized frames of a run."""

from collections.abc import Iterable, Iterator
from dataclasses import replace

import numpy as np

from omni.apps.shared.camera.shots import estimate_alignment
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.tracks import FlowTracks
from omni.apps.stabilize.border_fill import BorderFiller, StabilizedFrame
from omni.apps.stabilize.estimation import estimate_transforms
from omni.apps.stabilize.static_pixels import MotionDetector
from omni.apps.stabilize.transforms import Transforms
from omni.errors import OmniError
from omni.geometry.coords import inside
from omni.io.images.levels import white_level
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.pipeline import Run
from omni.runtime.arguments import validate_arguments
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import locked_cache, map_in_order

__all__ = ["render_frames", "stabilize_frames", "stabilize_preview"]


@validate_arguments
def stabilize_frames(
    run: Run, transforms: Transforms, *, fill: bool = True, alpha: bool = False
) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Render the stabilized video.

    Args:
        run: Open run whose source video is available.
        transforms: Result of `estimate_transforms`, optionally smoothed, cropped or expanded.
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
    return ((frame.image, frame.unfilled) for frame in render_frames(run, transforms, fill, alpha))


def render_frames(
    run: Run, transforms: Transforms, fill: bool, alpha: bool
) -> Iterator[StabilizedFrame]:
    """Do `stabilize_frames`, and keep the origin of every pixel."""
    video = run.video
    if fill:
        flow_graph = run.scene.flow_graph
        camera = estimate_alignment(run).matrices
        detector = MotionDetector(run.store, flow_graph, camera)
        find_moving = locked_cache(detector.find_moving, 16)  # the colors and the alpha both ask

    def render(source: VideoSource) -> Iterator[StabilizedFrame]:
        with spool_frames(source.native_frames(), len(source)) as frames:
            aligner = None
            if fill:
                footage = Footage(frames, find_moving, run.store.shots, margin_px=0)
                aligner = Aligner(FlowTracks(footage, flow_graph, run.store.region), camera)
            filler = BorderFiller(frames, transforms, aligner)
            yield from map_in_order(filler.render, range(len(frames)))

    def add_alpha(frame: StabilizedFrame, matte: StabilizedFrame) -> StabilizedFrame:
        opacity = matte.image[..., 0].clip(0, white_level(matte.image.dtype))
        return replace(frame, image=np.dstack([frame.image, opacity]))

    if not (alpha and video.has_alpha):
        return render(video)
    return map(add_alpha, *map(render, video.split_alpha()), strict=True)


@validate_arguments
def stabilize_preview(
    run: Run,
    tracks: Tracks,
    frames: "Iterable[np.ndarray]",  # noqa: UP037 - quoted, so that it stays lazy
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
