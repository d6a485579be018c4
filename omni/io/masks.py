"""Read object masks for the frames of a video as labels, and write labels."""

import logging
from collections.abc import Iterable
from pathlib import Path

import cv2
import numpy as np
from PIL import Image

from omni.errors import OmniError
from omni.geometry.labels import resize_labels
from omni.io.color_masks import PALETTE, convert_colors
from omni.io.frame_matching import select_mask_files
from omni.io.images.levels import reduce_to_8bit
from omni.io.images.listing import IMAGE_SUFFIXES, find_images, is_still, require_single_sequence
from omni.io.images.numbering import frame_stem
from omni.io.images.opening import is_lossy
from omni.io.images.reading import (
    extract_mask,
    read_image_shape,
    read_mask,
    require_no_blocks,
    require_still,
)
from omni.io.images.tiff_pages import is_tiff
from omni.io.images.tiff_stacks import open_stack
from omni.io.video.media import open_media
from omni.io.video.source import VideoSource, select_frames
from omni.runtime.files import atomic_path
from omni.runtime.memory import require_memory
from omni.storage.store import UNKNOWN_LABEL

__all__ = [
    "check_mask_size",
    "is_binary",
    "is_partial",
    "list_mask_names",
    "load_masks",
    "write_labels",
]

_MAX_OBJECTS = 254
"""Label 0 is reserved for the background and 255 for unknown pixels."""
_MIN_BINARY_FOREGROUND_LEVEL = 128
"""Gray masks whose maximum is below this level hold object labels, not a binary mask."""
_ASPECT_TOLERANCE_RANGE = 0.01, 0.05
"""Bounds on the relative difference of aspect ratios that is attributed to rounding."""
_COMPRESSION_ERROR_FRACTION = 0.1
"""Error that lossy compression causes in uniform areas, as a fraction of the maximum value."""

_log = logging.getLogger(__name__)


def load_masks(path: Path | str, source: VideoSource) -> dict[int, np.ndarray]:
    """Load object masks for some or all frames of a video.

    Masks are matched to frames by file name, then by frame number. If that fails and there are as
    many masks as frames, they are matched in order. A single mask without a number belongs to the
    first selected frame.

    Palette images hold labels, with 255 for unknown. So do gray images, unless they have only one
    foreground value apart from soft edges and compression artifacts; that object gets label 1.
    In color images, each color is an object; see `convert_colors`. Masks of another
    resolution are resized, and those in the video's stored pixels are converted as its frames are.

    Args:
        path: A folder of masks, a single mask, or a video or stack with one mask per frame.
        source: Video that the masks annotate.

    Returns:
        (H, W) uint8 labels, 0 for the background, keyed by index among the selected frames.

    Raises:
        OmniError: The path is missing or unreadable, the aspect ratio or length differs from the
            video's, two masks match the same frame, or no mask matches a selected frame.
    """
    path = Path(path)
    if not (path.is_dir() or path.is_file()):
        raise OmniError(f"{path} does not exist: give a mask or a folder of masks")
    images = find_images(path) if path.is_dir() else [path]
    if _has_multiple_frames(images[0]) or _is_cut_off(path):
        mask_video = _open_mask_video(path, source)
        raw = _read_mask_video(mask_video, source)
        is_array = path.suffix.lower() in (".npy", ".npz")
        lossy = mask_video.media.info is not None or (not is_array and is_lossy(images[0]))
    else:
        images = require_no_blocks(require_single_sequence(images, path), path)
        files = select_mask_files(path, images, source)
        raw = {}
        for index, file in files.items():
            require_still(file)
            raw[index] = read_mask(file)
            if not _is_stored_size(raw[index][0].shape[:2], source):
                check_mask_size(f"mask {file}", raw[index][0].shape[:2], source.size)
            if len(raw) == 1:
                _require_mask_memory(path, len(files), raw[index][0].shape, source)
        lossy = any(map(is_lossy, files.values()))
    masks = _convert_to_labels(path, raw, _COMPRESSION_ERROR_FRACTION if lossy else 0.0)
    if (raster := source.raster) and raster.stored_size != source.size:
        for index, labels in masks.items():
            masks[index] = raster.crop(labels) if labels.shape == raster.stored_size else labels
    for height, width in sorted({labels.shape for labels in masks.values()} - {source.size}):
        _log.info("resizing the %dx%d masks in %s to the video's size", width, height, path)
    return {index: resize_labels(labels, source.size) for index, labels in masks.items()}


def _is_stored_size(shape: tuple[int, ...], source: VideoSource) -> bool:
    """Return whether a mask was drawn on the stored pixels of a video, as compositors do."""
    raster = source.raster
    return raster is not None and shape in (raster.stored_size, raster.aperture_size)


def check_mask_size(description: str, shape: tuple[int, ...], size: tuple[int, int]) -> None:
    """Check that a mask of `shape` can be resized to a video of `size` (H, W).

    Raises:
        OmniError: It is not two-dimensional, or has another aspect ratio. The message starts with
            `description`.
    """
    if len(shape) != 2 or 0 in shape:
        raise OmniError(f"{description} must have shape (H, W), not {shape}")
    tolerance = np.clip(1 / min(*shape, *size), *_ASPECT_TOLERANCE_RANGE)
    if abs(shape[1] * size[0] / (shape[0] * size[1]) - 1) > tolerance:
        raise OmniError(
            f"{description} is {shape[1]}x{shape[0]} pixels, but the video is {size[1]}x{size[0]}: "
            "use masks with the video's aspect ratio"
        )


def is_partial(labels: np.ndarray) -> bool:
    """Return whether (H, W) labels have unknown pixels in place of a background.

    Such a mask outlines the objects that it contains and says nothing about the others.
    """
    return bool(labels.all() and UNKNOWN_LABEL in labels)


def list_mask_names(source: VideoSource) -> list[str]:
    """Return a file stem for each selected frame, which `load_masks` matches to that frame."""
    timeline = source.timeline
    return [
        frame_stem(Path(name)) if name else f"{position:05.0f}"
        for name, position in zip(timeline.names.tolist(), timeline.positions, strict=True)
    ]


def write_labels(path: Path, labels: np.ndarray) -> None:
    """Write (H, W) uint8 labels as an indexed PNG with the palette of PASCAL VOC and DAVIS.

    Raises:
        OmniError: The file cannot be written.
    """
    image = Image.fromarray(labels)
    image.putpalette(PALETTE.tobytes())
    with atomic_path(path) as temporary:
        image.save(temporary, "PNG")


def _require_mask_memory(
    path: Path, count: int, shape: tuple[int, ...], source: VideoSource
) -> None:
    """Raise `OmniError` if `count` masks of `shape` cannot be decoded and resized in memory."""
    # Each pixel takes up to 3 bytes decoded, and 1 as a label.
    required_bytes = 4 * count * max(shape[0] * shape[1], source.size[0] * source.size[1])
    require_memory(required_bytes, f"reading the masks in {path}", "give masks of fewer frames")


def _has_multiple_frames(path: Path) -> bool:
    """Return whether a file is a video, an animation or a stack rather than a single image."""
    is_image = path.suffix.lower() in IMAGE_SUFFIXES or is_still(path)
    return not is_image or read_image_shape(path)[0] > 1


def _is_cut_off(path: Path) -> bool:
    """Return whether a TIFF file that seems to be a single image is the start of a stack."""
    return path.is_file() and is_tiff(path) and bool(open_stack(path).defect)


def _open_mask_video(path: Path, source: VideoSource) -> VideoSource:
    """Select the masks of the selected frames, in a video of only these or of all frames."""
    masks = open_media(path, 0, count_needed=lambda _: source.frames[-1] + 1)
    if masks.is_partial or (
        len(masks) != len(source) and len(masks) != len(source.with_all_frames().media)
    ):
        # Packets may hold no decodable frame, so only decoding can prove that the lengths differ.
        masks = open_media(path, 0)
        if len(masks) != len(source):
            num_frames = len(open_media(source.path, 0))
            if len(masks) != num_frames:
                raise OmniError(
                    f"{path} holds {len(masks)} masks, but {source.path} has {num_frames} frames, "
                    f"of which {len(source)} are selected: give one mask per frame"
                )
    return select_frames(masks, range(len(masks)) if len(masks) == len(source) else source.frames)


def _read_mask_video(
    mask_video: VideoSource, source: VideoSource
) -> dict[int, tuple[np.ndarray, bool]]:
    """Read the alpha or gray values of a mask video by selected index, as `read_mask` does."""
    path = mask_video.path
    if not _is_stored_size(mask_video.size, source):
        check_mask_size(f"{path}: a mask", mask_video.size, source.size)
    _require_mask_memory(path, len(source), mask_video.size, source)
    if mask_video.media.read_masks:
        frames = mask_video.media.read_masks(mask_video.frames)
    else:
        frames = (
            mask_video.native_rgba_frames() if mask_video.has_alpha else mask_video.native_frames()
        )
    if mask_video.levels is None:  # 10-bit mattes share the scale of binarized alpha
        frames = map(reduce_to_8bit, frames)
    masks = {}
    for index, frame in zip(range(len(source)), frames, strict=True):
        values = extract_mask(frame)
        if values.dtype == np.float32:  # arrays of other integer types
            values = np.rint(values.clip(0, 65535)).astype(np.uint16)
        masks[index] = values, False
    return masks


def _convert_to_labels(
    path: Path, masks: dict[int, tuple[np.ndarray, bool]], tolerance: float
) -> dict[int, np.ndarray]:
    """Convert masks to uint8 labels, interpreting them jointly because some may be empty.

    Args:
        path: Source of the masks, for messages.
        masks: (H, W) values or (H, W, 3) colors, and whether they are palette indices, by frame.
        tolerance: Expected compression error, as a fraction of the maximum value.
    """
    if any(mask.ndim == 3 for mask, _ in masks.values()):  # an empty one among them is gray
        colors = {
            index: PALETTE[mask]
            if indexed
            else reduce_to_8bit(np.dstack([mask] * 3))
            if mask.ndim == 2
            else mask
            for index, (mask, indexed) in masks.items()
        }
        return convert_colors(path, colors, 2 * 255 * tolerance)
    gray = [mask for mask, indexed in masks.values() if not indexed]
    if (
        gray
        and (max_value := max(int(mask.max()) for mask in gray))
        and is_binary(gray, max_value, tolerance)
    ):
        threshold = max_value / 2
        return {
            index: mask if indexed else (mask > threshold).astype(np.uint8)
            for index, (mask, indexed) in masks.items()
        }
    values = sorted(set().union(*(np.unique(mask).tolist() for mask, _ in masks.values())) | {0})
    if values[-1] <= 255:
        return {index: mask.astype(np.uint8) for index, (mask, _) in masks.items()}
    if len(values) > _MAX_OBJECTS + 1:
        raise OmniError(f"{path} holds {len(values) - 1} labels: give at most {_MAX_OBJECTS}")
    _log.info(
        "renumbering the labels of %s to fit 8 bits: %s become 1 to %d",
        path,
        values[1:],
        len(values) - 1,
    )
    table = np.zeros(values[-1] + 1, np.uint8)
    table[values] = range(len(values))
    return {index: table[mask] for index, (mask, _) in masks.items()}


def is_binary(masks: Iterable[np.ndarray], max_value: int, tolerance: float = 0) -> bool:
    """Return whether all uniform areas of gray masks are close to either 0 or `max_value`.

    Considering only uniform areas ignores soft edges and compression artifacts.
    """
    if max_value < _MIN_BINARY_FOREGROUND_LEVEL:
        return False
    low = tolerance * max_value
    high = (1 - tolerance) * max_value
    kernel = np.ones((5, 5), np.uint8)
    for mask in masks:
        uniform = cv2.dilate(mask, kernel) == cv2.erode(mask, kernel)
        if (uniform & (mask > low) & (mask < high)).any():
            return False
    return True
