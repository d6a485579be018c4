"""Checks of arguments and settings against an existing run."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, replace

import numpy as np

from omni.config import Config
from omni.editing.transforms import Transforms
from omni.errors import OmniError
from omni.storage.store import Store

__all__ = [
    "check_frames",
    "check_label",
    "check_masks",
    "check_paint_images",
    "check_stride",
    "check_transforms",
    "keep_preprocessing_settings",
]


def check_frames(frames: Iterable[float], store: Store) -> None:
    """Raise `OmniError` if a zero-based frame index is outside the video."""
    last = store.num_frames - 1
    for frame in frames:
        if not 0 <= frame <= last:
            raise OmniError(f"there is no frame {frame:g}: the video has frames 0 to {last}")


def check_stride(stride: int | None) -> None:
    """Raise `OmniError` if a grid stride is given and is not positive."""
    if stride is not None and stride < 1:
        raise OmniError(f"the grid stride is {stride}: use a --grid of at least 1 pixel")


def check_label(name: str, value: int | None) -> None:
    """Raise `OmniError` if the argument `name` is given and does not fit in an 8-bit mask."""
    if value is not None and not 0 <= value <= 255:
        raise OmniError(f"{name} must be a label from 0 to 255, not {value}")


def check_masks(masks: Mapping[int, np.ndarray], store: Store, labels: bool = False) -> None:
    """Raise `OmniError` unless `masks` maps frames of the video to finite (H, W) arrays.

    With `labels`, the values must also be integers from 0 to 255.
    """
    _check_images("mask", masks, store, [store.video_size])
    for frame, mask in masks.items():
        if labels and not np.array_equal(mask, mask.astype(np.uint8)):
            raise OmniError(f"the mask of frame {frame} must hold integer labels from 0 to 255")


def check_paint_images(images: Mapping[int, np.ndarray], store: Store) -> None:
    """Raise `OmniError` unless `images` maps frames of the video to RGB or RGBA images."""
    _check_images("paint image", images, store, [(*store.video_size, count) for count in (3, 4)])
    for frame, image in images.items():
        if image.dtype.kind != "f" and image.dtype not in (np.uint8, np.uint16):
            raise OmniError(
                f"the paint image of frame {frame} is {image.dtype}: use uint8, uint16 or float32"
            )


def check_transforms(transforms: Transforms, store: Store) -> None:
    """Raise `OmniError` unless there is one transform per frame of the video."""
    if len(transforms.matrices) != store.num_frames:
        raise OmniError(
            f"the transforms cover {len(transforms.matrices)} frames, but the video has "
            f"{store.num_frames}: use the transforms of this run"
        )


def keep_preprocessing_settings(
    requested: Config, stored: Config, overrides: Sequence[str]
) -> Config:
    """Return the `requested` settings of a fit with the run's `stored` preprocessing settings.

    Raises:
        OmniError: An override or a non-default value asks for different preprocessing.
    """
    # The fit also reads cycle_threshold, and the number of workers does not affect the flow.
    flow = replace(
        stored.flow, cycle_threshold=requested.flow.cycle_threshold, workers=requested.flow.workers
    )
    merged = replace(
        requested,
        data=stored.data,
        flow=flow,
        descriptors=stored.descriptors,
        objects=stored.objects,
    )
    explicit = {text.partition("=")[0].strip() for text in overrides}
    wanted, actual, defaults = asdict(requested), asdict(merged), asdict(Config())
    for section in ("data", "flow", "descriptors", "objects"):
        for name, value in wanted[section].items():
            key, used = f"{section}.{name}", actual[section][name]
            if value != used and (key in explicit or value != defaults[section][name]):
                raise OmniError(
                    f"a fit cannot apply {key}={value} because the run was preprocessed with "
                    f"{used!r}: use `omni optimize VIDEO -o RUN` with these settings"
                )
    return merged


def _check_images(
    kind: str, images: Mapping[int, np.ndarray], store: Store, shapes: list[tuple[int, ...]]
) -> None:
    if not images:
        raise OmniError(f"no {kind} was given: give one for at least one frame")
    check_frames(images, store)
    for frame, image in images.items():
        if image.shape not in shapes:
            expected = " or ".join(map(str, shapes))
            raise OmniError(
                f"the {kind} of frame {frame} must have shape {expected}, not {image.shape}"
            )
        if image.dtype.kind == "f" and not np.isfinite(image).all():
            raise OmniError(f"the {kind} of frame {frame} contains NaN or infinity: replace them")
