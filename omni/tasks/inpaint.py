"""Commands that carry pictures and masks through a video by the motion of a run, or undo it."""

import logging
from collections.abc import Iterator
from functools import reduce
from pathlib import Path

import numpy as np

from omni.editing.logos import covers_static_logo
from omni.errors import OmniError
from omni.io.masks import load_masks
from omni.io.video.output import EditOutput, check_output_format
from omni.io.video.source import VideoSource
from omni.pipeline.loading import protect_inputs
from omni.pipeline.opening import locate_run, open_run
from omni.pipeline.queries import select_object_masks
from omni.runtime.arguments import validate_arguments
from omni.runtime.progress import progress_bar, with_progress
from omni.tasks.annotations import propagate_annotations, read_viewer_masks

__all__ = ["inpaint_video"]

MAX_MASKED_FRACTION = 0.9
"""Share of all pixels from which masks cannot mean one thing among others."""

log = logging.getLogger(__name__)


@validate_arguments
def inpaint_video(
    run: Path | str,
    out: Path | str,
    masks: Path | str | None = None,
    label: int | None = None,
    holes: bool = False,
    plate: int | None = None,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    static_mask: bool | None = None,
    device: str | None = None,
) -> float:
    """Write a video in which masked things are replaced by what other frames show behind them.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: a video file or `NAME.####.EXT`; see `omni.io.video.output.EditOutput`.
        masks: one mask, which is carried to all frames, or a folder or video of masks for each
            frame in which the thing is; no input of the run; default those of the page, too.
        label: of the thing in the masks; default everything that is masked.
        holes: write alpha, which is 0 where no frame shows what is behind.
        plate: the number of a frame, as the footage counts, which alone is written, to `NAME.EXT`.
        video: what the run was made from, where that has been moved.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`; the default follows source and extension.
        crf: constant rate factor of `h264`, `hevc` and `vp9`; 0 is lossless, the default is 16.
        static_mask: True applies the mask (the union of several) to every frame without tracking
            it; False tracks it. By default, a single mask over a fixed logo is recognized.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Returns:
        the share of all that is masked that no frame shows: OpenCV continues its surroundings.

    Raises:
        OmniError: no such masks or frame, nothing in them or everything; or as `omni.run.video_of`.
    """
    protect_inputs(out, run, masks, video)
    out = Path(out)
    check_output_format(out, holes, plate is not None, codec, crf)
    folder, source = locate_run(run, video)
    wanted = range(len(source)) if plate is None else [source.timeline.index(plate)]
    still = None if plate is None else wanted[0]
    output = EditOutput(out, source, "holes" if holes else "edited", codec, crf, still=still)
    found = read_viewer_masks(folder) if masks is None else load_masks(masks, source)
    things = select_object_masks(found, label)
    share = float(np.mean([thing.mean() for thing in things.values()]))
    if not 0 < share < MAX_MASKED_FRACTION:
        what = "cover nearly everything" if share else "are empty"
        raise OmniError(f"the masks in {masks or folder} {what}: mask the thing to remove")
    if static_mask or (static_mask is None and _is_logo_mask(things, source)):
        things = dict.fromkeys(range(len(source)), reduce(np.logical_or, things.values()))
    elif static_mask is False or masks is None or len(found) == 1:
        things = select_object_masks(
            dict(
                enumerate(
                    propagate_annotations(folder, source.contrast_enhanced(), found, device=device)
                )
            ),
            label,
        )
    if plate is None and len(things) < len(source):
        left = len(source) - len(things)
        log.warning("%d of %d frames have no mask and stay as they are", left, len(source))
    opened, unseen = open_run(run, source, device=device), 0

    def frames() -> Iterator[np.ndarray]:
        nonlocal unseen
        for t, result in zip(wanted, opened.inpaint(things, wanted), strict=True):
            if t in things:  # the filled region is dilated; count only the mask itself
                unseen += int(result.unseen[things[t] > 0].sum())
            yield np.dstack([result.image, ~result.unseen]) if holes else result.image

    with progress_bar("inpainting", len(wanted), unit="frames") as bar:
        output.write(with_progress(frames(), bar.update))
    masked = sum(int(things[t].sum()) for t in wanted if t in things)
    return unseen / max(1, masked)


def _is_logo_mask(masks: dict[int, np.ndarray], source: VideoSource) -> bool:
    """Test whether there is a single mask (H, W) and it covers a logo fixed to the screen."""
    if len(masks) != 1:
        return False
    sampled = set(np.linspace(0, len(source) - 1, 12).astype(int).tolist())
    frames = (frame for t, frame in enumerate(source) if t in sampled)
    is_logo = covers_static_logo(next(iter(masks.values())), frames)
    if is_logo:
        log.info("the mask covers a static logo and stays in place (--track-mask tracks it)")
    return is_logo
