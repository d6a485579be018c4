"""Match image files, such as masks, to the frames of a video by their names and numbers."""

import logging
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.images.numbering import frame_stem, parse_frame_numbers
from omni.io.video.source import VideoSource

__all__ = ["match_files_to_frames", "select_mask_files"]

_log = logging.getLogger(__name__)


def select_mask_files(path: Path, files: list[Path], source: VideoSource) -> dict[int, Path]:
    """Map the index of each selected frame that has a mask to its mask file."""
    files_by_index: dict[int, Path] = {}
    for file, position in zip(files, _match_positions(files, source), strict=True):
        if position not in source.frames:
            continue
        index = source.frames.index(position)
        if index in files_by_index:
            raise OmniError(
                f"masks {files_by_index[index].name} and {file.name} in {path} both belong to "
                f"frame {source.timeline.numbers[index]:g}: give one label image per frame"
            )
        files_by_index[index] = file
    if not files_by_index:
        raise OmniError(
            f"no mask in {path} belongs to a selected frame of {source.path}: name each mask like "
            "its frame (or by its frame number)"
        )
    return files_by_index


def match_files_to_frames(files: list[Path], source: VideoSource) -> list[int]:
    """Return each image's index among the selected frames, by the rules of `load_masks`.

    Raises:
        OmniError: A file name does not match any selected frame.
    """
    positions = _match_positions(files, source)
    for file, position in zip(files, positions, strict=True):
        if position not in source.frames:
            raise OmniError(
                f"{file.name} does not match any selected frame of {source.path}: rename it to "
                "the file name or number of its frame"
            )
    return [source.frames.index(position) for position in positions]


def _match_positions(files: list[Path], source: VideoSource) -> list[int]:
    """Return the zero-based position of each file's frame in the whole video, or -1 if none."""
    media = source.media
    stems = [frame_stem(file) for file in files]
    frame_stems = [frame_stem(file) for file in media.files] if media.is_sequence else []
    by_name = {stem: position for position, stem in enumerate(frame_stems)}
    numbers = parse_frame_numbers(stems)
    positions = [by_name.get(stem, -1) for stem in stems]
    if numbers is not None and -1 in positions:
        frame_numbers = _infer_frame_numbering(files, numbers, source)
        if media.is_sequence and len(files) < len(media):
            unnamed = positions.index(-1)
            _announce_doubtful_number(files[unnamed], numbers[unnamed], source)
        by_number = {number: position for position, number in enumerate(frame_numbers.tolist())}
        pairs = zip(positions, numbers, strict=True)
        positions = [
            by_number.get(number, -1) if position < 0 else position for position, number in pairs
        ]
    if -1 in positions and len(files) >= len(media):
        if media.is_partial:  # comparing the counts requires the full length
            return _match_positions(files, source.with_all_frames())
        if len(files) == len(media) and not by_name.keys() & set(stems):
            _log.warning(
                "the names of %s to %s match no frames of %s: assuming one per frame, in order",
                files[0].name,
                files[-1].name,
                source.path.name,
            )
            return list(range(len(files)))
    if positions == [-1] and numbers is None:
        return [source.frames[0]]
    return positions


def _announce_doubtful_number(file: Path, number: int, source: VideoSource) -> None:
    """Warn about a number in a name such as `object_2.png`, which need not count frames."""
    if not file.stem.isdecimal() and number in source.media.timeline.numbers:
        _log.warning(
            "assuming %s is frame %d of %s. If not, name it like the file of its frame",
            file.name,
            number,
            source.path.name,
        )


def _infer_frame_numbering(
    files: list[Path], numbers: list[int], source: VideoSource
) -> np.ndarray:
    """Infer the (T,) numbers by which the image files refer to the frames of the video.

    For a video file, these depend on the program that extracted the frames. OpenCV counts decoded
    frames from 0. FFmpeg counts from 1 and fills in dropped frames. FFmpeg's numbering is assumed
    if no image is numbered 0 and one has FFmpeg's first or last number. Guesses are logged.
    """
    media = source.media
    timeline = media.timeline
    if media.is_sequence:
        return timeline.numbers
    last_numbers = set() if media.is_partial else {len(media), timeline.numbers[-1] + 1}
    first = int(0 not in numbers and not ({1} | last_numbers).isdisjoint(numbers))
    if 0 not in numbers:
        program = "FFmpeg" if first else "OpenCV"
        _log.warning(
            "assuming %s is frame %d of %s, counted from %d, as %s does",
            files[0].name,
            numbers[0],
            source.path.name,
            first,
            program,
        )
    counts_decoded_frames = max(numbers) < len(media) + first
    return (timeline.positions if counts_decoded_frames else timeline.numbers) + first
