"""Object masks of a video: which file belongs to which frame, and what its values mean."""

import io
import logging
from pathlib import Path

import cv2
import numpy as np
from PIL import Image

from omni.errors import OmniError
from omni.io.images.levels import reduce_to_8bit
from omni.io.images.numbering import parse_frame_numbers
from omni.io.images.reading import (
    IMAGE_SUFFIXES,
    count_frames,
    extract_mask,
    list_images,
    read_mask,
)
from omni.io.images.stacks import read_animation, tiff_shape
from omni.io.video.source import VideoSource, check_size, open_video
from omni.runtime.files import make_write_error, write_atomic
from omni.runtime.memory import require_memory

__all__ = ["match_files_to_frames", "load_masks", "write_labels"]

_MOST = 254
"""Most objects: 0 is the background, 255 unknown."""
_SOFT = 128
"""Least largest value of a mask with soft edges: labels are small numbers."""
_LOSSY, _RIPPLE = {".jpg", ".jpeg", ".webp", ".avif"}, 0.1
"""Formats that change even areas, and by which share of the largest value."""
_ANIMATED = {".avif", ".png", ".webp"}
_LOSSLESS_STACKS = {".npy", ".npz", ".png", ".tif", ".tiff"}

_log = logging.getLogger(__name__)


def load_masks(path: Path | str, source: VideoSource) -> dict[int, np.ndarray]:
    """Object masks of some or all frames.

    A mask belongs to the frame of the same file name, else of the same number; of a video file see
    `_counted`. Where that leaves some out although there are as many masks as frames (which count
    by letters), they belong to the frames in order; a single mask without a number belongs to the
    first selected one.

    Indexed images are labels, 255 unknown; grey ones are labels, too, unless they hold one value
    beside 0 apart from soft edges and the traces of compression.

    Args:
        path: folder of masks, one mask, or a video or stack of them with one for each frame.
        source: the video they belong to.

    Returns:
        selected index to (H, W) uint8 labels, 0 background, at the size of the video.

    Raises:
        OmniError: no such path, unreadable, another size than the video, two masks of one frame, no
            frame fits, or a video of masks is shorter or longer.
    """
    path = Path(path)
    if path.is_dir():
        files = list_images(path)
    elif not path.is_file():
        raise OmniError(f"{path} does not exist: give a mask or a folder of masks")
    elif _is_film(path):
        lossy = path.suffix.lower() not in _LOSSLESS_STACKS
        return _as_labels(path, _filmed(path, source), _RIPPLE * lossy)
    else:
        files = [path]
    chosen = _chosen(path, files, source)
    height, width = source.size
    needed = 3 * len(chosen) * height * width  # as read, and as labels
    require_memory(needed, f"reading the masks in {path}", "give masks of fewer frames")
    raw = {}
    for index, file in chosen.items():
        raw[index] = read_mask(file)
        check_size(f"mask {file}", raw[index][0].shape, source.size)
    lossy = any(file.suffix.lower() in _LOSSY for file in chosen.values())
    return _as_labels(path, raw, _RIPPLE * lossy)


def write_labels(path: Path, labels: np.ndarray) -> None:
    """Write labels (H, W) uint8 as an indexed PNG with the colours of PASCAL VOC and DAVIS.

    Raises:
        OmniError: it cannot be written.
    """
    index = np.arange(256)[:, None]
    bits = sum(((index >> (3 * k + np.arange(3))) & 1) << (7 - k) for k in range(8))
    image, buffer = Image.fromarray(labels), io.BytesIO()
    image.putpalette(np.asarray(bits, np.uint8).tobytes())
    image.save(buffer, "PNG")
    try:
        write_atomic(path, buffer.getvalue())
    except OSError as error:
        raise make_write_error(path, error) from None


def _is_film(path: Path) -> bool:
    """Whether a file holds masks of many frames."""
    suffix = path.suffix.lower()
    if suffix in _ANIMATED:
        return count_frames(path) > 1
    return suffix not in IMAGE_SUFFIXES or (suffix in (".tif", ".tiff") and tiff_shape(path)[0] > 1)


def _filmed(path: Path, source: VideoSource) -> dict[int, tuple[np.ndarray, bool]]:
    """Read the alpha or gray values of a mask video by selected index, as `read_mask` does."""
    film, source = open_video(path), source.with_all_frames()
    positions = range(len(source.media))
    if len(film) != len(positions):
        positions = source.frames
    if len(film) != len(positions):
        raise OmniError(
            f"{path} holds {len(film)} masks, {source.path} has {len(positions)} frames: give one "
            "for each frame"
        )
    check_size(f"{path}: a mask", film.size, source.size)
    if path.suffix.lower() in _ANIMATED:
        frames = read_animation(path, film.frames, alpha=True)
    else:
        frames = film.native_rgba_frames() if film.has_alpha else film.native_frames()
    if film.levels is None:  # 10-bit mattes share the scale of binarized alpha
        frames = map(reduce_to_8bit, frames)
    found = {}
    for position, frame in zip(positions, frames, strict=True):
        if position in source.frames:
            values = extract_mask(frame, path)
            if values.dtype == np.float32:  # arrays of other integer types
                values = np.rint(values.clip(0, 65535)).astype(np.uint16)
            found[source.frames.index(position)] = values, False
    return found


def _chosen(path: Path, files: list[Path], source: VideoSource) -> dict[int, Path]:
    """The mask of each selected frame that has one."""
    chosen: dict[int, Path] = {}
    for file, position in zip(files, _positions(files, source), strict=True):
        if position not in source.frames:
            continue
        index = source.frames.index(position)
        if index in chosen:
            raise OmniError(
                f"masks {chosen[index].name} and {file.name} in {path} both belong to frame "
                f"{source.timeline.numbers[index]:g}: give one label image for each frame"
            )
        chosen[index] = file
    if not chosen:
        raise OmniError(
            f"no mask in {path} belongs to a selected frame of {source.path}: name each mask like "
            "its frame (or by its frame number)"
        )
    return chosen


def match_files_to_frames(files: list[Path], source: VideoSource) -> list[int]:
    """Selected index of the frame that each picture belongs to, as `load_masks` finds it.

    Raises:
        OmniError: the name of one tells no selected frame.
    """
    found = _positions(files, source)
    for file, position in zip(files, found, strict=True):
        if position not in source.frames:
            raise OmniError(
                f"{file.name} names no frame of {source.path} that is read: call it as its frame"
            )
    return [source.frames.index(position) for position in found]


def _positions(files: list[Path], source: VideoSource) -> list[int]:
    """Position in the footage that each mask belongs to, -1 where there is none."""
    footage, stems = source.media, [file.stem for file in files]
    frame_stems = [file.stem for file in footage.files] if footage.is_sequence else []
    by_name = {stem: position for position, stem in enumerate(frame_stems)}
    numbers = parse_frame_numbers(stems)
    found = [by_name.get(stem, -1) for stem in stems]
    if numbers is not None and -1 in found:
        counted = _counted(files, numbers, source)
        by_number = {number: position for position, number in enumerate(counted.tolist())}
        pairs = zip(found, numbers, strict=True)
        found = [by_number.get(number, -1) if at < 0 else at for at, number in pairs]
    if -1 in found and len(files) >= len(footage):
        if footage.is_cut:  # only the whole file tells whether there are as many masks as frames
            return _positions(files, source.with_all_frames())
        if len(files) == len(footage) and not by_name.keys() & set(stems):
            return list(range(len(files)))
    if found == [-1] and numbers is None:
        return [source.frames[0]]
    return found


def _counted(files: list[Path], numbers: list[int], source: VideoSource) -> np.ndarray:
    """The numbers (T,) by which pictures call the frames of the footage.

    The frames of a video file have no names. OpenCV counts from 0 those that it decodes; FFmpeg
    from 1, and repeats one where the recording has lost another. It is FFmpeg's count where no
    picture is 0, and one is the first or the last. Where that is a guess, it is told.
    """
    footage, timeline = source.media, source.media.timeline
    if footage.is_sequence:
        return timeline.numbers
    last = set() if footage.is_cut else {len(footage), timeline.numbers[-1] + 1}
    first = int(0 not in numbers and not ({1} | last).isdisjoint(numbers))
    if 0 not in numbers:
        program = "FFmpeg" if first else "OpenCV"
        given = files[0].name, numbers[0], source.path.name, first, program
        _log.info("%s is taken for frame %d of %s counted from %d, as %s does", *given)
    is_decoded = max(numbers) < len(footage) + first
    return (timeline.positions if is_decoded else timeline.numbers) + first


def _as_labels(
    path: Path, masks: dict[int, tuple[np.ndarray, bool]], ripple: float
) -> dict[int, np.ndarray]:
    """Masks as labels, decided over all of them: one of them may lack the object."""
    grey = [mask for mask, indexed in masks.values() if not indexed]
    if grey and (top := max(int(mask.max()) for mask in grey)) and _is_binary(grey, top, ripple):
        half = top / 2
        return {
            index: mask if indexed else (mask > half).astype(np.uint8)
            for index, (mask, indexed) in masks.items()
        }
    values = sorted(set().union(*(np.unique(mask).tolist() for mask, _ in masks.values())) | {0})
    if values[-1] <= 255:
        return {index: mask.astype(np.uint8) for index, (mask, _) in masks.items()}
    if len(values) > _MOST + 1:
        raise OmniError(f"{path} holds {len(values) - 1} labels: give at most {_MOST}")
    _log.info(
        "labels of %s are numbered anew: %s become 1 to %d", path, values[1:], len(values) - 1
    )
    table = np.zeros(values[-1] + 1, np.uint8)
    table[values] = range(len(values))
    return {index: table[mask] for index, (mask, _) in masks.items()}


def _is_binary(masks: list[np.ndarray], top: int, ripple: float) -> bool:
    """Whether grey masks show one object, by the values of their even areas.

    The pixels of a soft edge, and those that compression has changed, differ from their neighbours.
    """
    if top < _SOFT:
        return False
    low, high, box = ripple * top, (1 - ripple) * top, np.ones((5, 5), np.uint8)
    for mask in masks:
        even = cv2.dilate(mask, box) == cv2.erode(mask, box)
        if (even & (mask > low) & (mask < high)).any():
            return False
    return True
