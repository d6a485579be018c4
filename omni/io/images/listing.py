"""Find the images of a sequence among the files of a folder or pattern."""

import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from itertools import islice
from pathlib import Path

from omni.errors import OmniError
from omni.io.images.numbering import (
    frame_stem,
    infer_pattern,
    list_sequence_files,
    natural_key,
    parse_frame_numbers,
    split_by_labels,
)
from omni.io.images.opening import open_image
from omni.io.images.ordering import order_by_time
from omni.io.images.tiff_pages import is_tiff

__all__ = [
    "IMAGE_SUFFIXES",
    "find_images",
    "is_still",
    "is_video",
    "list_files",
    "refuse_sequences",
    "require_single_sequence",
    "select_by_content",
    "select_images",
]

IMAGE_SUFFIXES = {
    *(".jpg", ".jpeg", ".png", ".webp", ".bmp", ".avif", ".tif", ".tiff"),
    *(".exr", ".dpx", ".cin", ".hdr", ".tga", ".jp2", ".ppm", ".pgm"),
}
"""The usual extensions of frames, in lower case. Images are read under any other name too."""


def list_files(path: Path) -> list[Path]:
    """List the files of a folder or pattern in natural order (2 before 10), without hidden ones.

    Raises:
        OmniError: The folder is unreadable.
    """
    try:
        # Only regular files: opening a pipe would wait forever.
        files = filter(Path.is_file, path.iterdir()) if path.is_dir() else list_sequence_files(path)
        shows_hidden = not path.is_dir() and path.name.startswith(".")
        return sorted((f for f in files if shows_hidden or f.name[0] != "."), key=natural_key)
    except OSError as error:
        raise OmniError(
            f"folder {path} cannot be read ({error.strerror}): check the path and its permissions"
        ) from None


def find_images(path: Path) -> list[Path]:
    """List the images of a folder or pattern in natural order, or by the times in their names.

    Raises:
        OmniError: The folder is unreadable or has no images, or their order is ambiguous.
    """
    files = list_files(path)
    if images := select_images(files):
        return order_by_time(images, path)
    remedy = "give a folder of frames (jpg, png, exr, ...)"
    if subfolders := [f.parent for f in path.glob("*/*") if f.suffix.lower() in IMAGE_SUFFIXES]:
        remedy = f"give a folder of frames, such as {min(subfolders)}"
    elif videos := select_by_content(files, is_video):
        remedy = f"give one of its videos, such as {videos[0]}"
    elif files:
        kind = max(_group_alike(files), key=len)
        remedy = f"omni cannot read {kind[0].name} as one; convert the frames to PNG or TIFF"
    raise OmniError(f"{'folder ' * path.is_dir()}{path} holds no images: {remedy}")


def select_images(files: list[Path]) -> list[Path]:
    """Select the files that are frames, in the given order.

    A usual extension is trusted, so that a damaged frame is named and not skipped. For other files,
    the libraries decide. Those count if they outnumber the former or fill gaps in their sequence,
    and are else taken for their companions, such as raw files or a folder's icon.
    """
    usual = [file for file in files if file.suffix.lower() in IMAGE_SUFFIXES]
    stems = set(map(frame_stem, usual))
    names = {*stems, *(file.name for file in usual)}
    others = [file for file in files if frame_stem(file) not in names]
    others = select_by_content(others, is_still)
    if len(others) <= len(usual):
        texts = set(map(_list_texts, usual)) if others else set()
        others = [file for file in others if _list_texts(file) in texts]
    elif len(groups := _group_alike(others)) > 1:
        others = [file for group in groups if len(group) > 1 for file in group] or others
    selected = {*usual, *others}
    return [file for file in files if file in selected]


def select_by_content(files: list[Path], accepts: Callable[[Path], bool]) -> list[Path]:
    """Select the files of a kind, opening only the first and last of those that are named alike."""
    groups = _group_alike(files)
    return [file for group in groups if accepts(group[0]) or accepts(group[-1]) for file in group]


def is_still(path: Path) -> bool:
    """Return whether a file is a TIFF file, or another image that is not the start of a video."""
    try:
        if is_tiff(path):
            return True
        with open_image(path):
            return not is_video(path)
    except OmniError, OSError:
        return False


def is_video(path: Path) -> bool:
    """Return whether FFmpeg finds several frames in a file."""
    import av

    from omni.io.containers import open_container

    try:
        with open_container(path) as container:
            # FFmpeg would render a plain text file as a video of a terminal.
            if container.format.name == "tty" or not container.streams.video:
                return False
            packets = (packet for packet in container.demux(container.streams.video) if packet.size)
            return len(list(islice(packets, 2))) == 2
    except OmniError, av.FFmpegError:
        return False


def require_single_sequence(files: list[Path], path: Path) -> list[Path]:
    """Check that files form a single sequence, and return them.

    The names must either differ only in their numbers or all be unrelated.

    Args:
        files: Image files in natural order.
        path: Folder or pattern that they came from, for the error message.

    Raises:
        OmniError: The files mix several sequences, such as frames and masks.
    """
    patterns: dict[object, Path] = {}
    for file in files:
        patterns.setdefault(_list_texts(file), file)
    by_stem: dict[str, Path] = {}
    for file in files:
        first_with_stem = by_stem.setdefault(f"{natural_key(file)[0]}", file)
        if first_with_stem.suffix != file.suffix:
            patterns = {first_with_stem.suffix: first_with_stem, file.suffix: file}
            break
    if 1 < len(patterns) < len(files) or len(patterns) == 2 == len(files) and len(by_stem) == 1:
        counts = Counter(map(_list_texts, files))
        raise refuse_sequences(
            path, {infer_pattern(file): counts[_list_texts(file)] for file in patterns.values()}
        )
    # A labeled number may also count the frames, as in `z001.tif`, or change beside their number.
    if len(patterns) == 1 and 1 < len(labeled := split_by_labels(files)) < len(files):
        numbers = parse_frame_numbers(list(map(frame_stem, files))) or []
        if len(set(numbers)) < len(files):
            raise refuse_sequences(path, labeled)
    return files


def refuse_sequences(path: Path, counts: Mapping[str, int]) -> OmniError:
    """Return the error for a folder or pattern of several sequences, given their lengths."""
    longest = sorted(counts, key=lambda name: (-counts[name], name))[:4]
    return OmniError(
        f"{path} holds several sequences ({', '.join(sorted(longest))}): give one of them, such as "
        f"{(path if path.is_dir() else path.parent) / longest[0]}"
    )


def _list_texts(file: Path) -> tuple[str, ...]:
    """Return the parts of a name between its numbers, without its extension."""
    return tuple(natural_key(file)[0][::2])


def _group_alike(files: Iterable[Path]) -> list[list[Path]]:
    """Group files whose names differ only in their numbers, and the rest by their extension."""
    patterns = {file: re.sub(r"\d+", "#", file.name.lower()) for file in files}
    counts = Counter(patterns.values())
    groups: dict[str, list[Path]] = {}
    for file, pattern in patterns.items():
        key = pattern if counts[pattern] > 1 else f"*{Path(pattern).suffix}"
        groups.setdefault(key, []).append(file)
    return list(groups.values())
