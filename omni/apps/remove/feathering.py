"""Let the fill of a removed object fade into the frame around it."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

import numpy as np

from omni.apps.shared.inpainting.inpainter import InpaintedFrame
from omni.apps.shared.masks.outline import reshape_matte
from omni.io.images.levels import saturate_cast
from omni.io.video.source import VideoSource

__all__ = ["feather_fills"]


def feather_fills(
    results: Iterable[InpaintedFrame],
    source: VideoSource,
    indices: Sequence[int],
    masks: Mapping[int, np.ndarray],
    width: int,
) -> Iterator[InpaintedFrame]:
    """Blend inpainted frames into the originals, within `width` pixels around the masks.

    `results` are the frames at the consecutive `indices` of `source`, with the masks and that
    border filled. Inside the (H, W) `masks`, given by frame index, the fill stays opaque.
    """
    originals = replace(source, frames=source.frames[indices[0] : indices[-1] + 1]).native_frames()
    for result, t, original in zip(results, indices, originals, strict=True):
        if t in masks:
            weight = reshape_matte((masks[t] > 0).astype(np.float32), 0, width)
            image = np.where(weight[..., None] > 0, result.image, original)
            border = (weight > 0) & (weight < 1)
            change = image[border].astype(np.float32) - original[border]
            blended = original[border] + weight[border, None] * change
            image[border] = saturate_cast(blended, image.dtype)
            result = replace(result, image=image, unseen=result.unseen & (weight > 0))
        yield result
