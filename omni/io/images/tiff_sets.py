"""Join the TIFF stacks of a folder or pattern into one recording."""

import logging
import math
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

from omni.errors import OmniError
from omni.io.images.numbering import frame_stem, natural_key, parse_frame_numbers
from omni.io.images.tiff_pages import is_tiff
from omni.io.images.tiff_stacks import TiffStack, end_at_defect, open_stack
from omni.io.images.tiff_times import Timing

__all__ = ["open_stacks"]

_log = logging.getLogger(__name__)


def open_stacks(path: Path, files: list[Path]) -> tuple[TiffStack, list[Path]]:
    """List the frames of stacks in the order of their metadata, or else of their numbers.

    Args:
        path: The folder or pattern, for messages.
        files: Its images in natural order.

    Returns:
        The recording, and its files.

    Raises:
        OmniError: A stack is unreadable, or they are not the consecutive parts of one recording.
    """
    if other := next((file for file in files if not is_tiff(file)), None):
        raise OmniError(
            f"{path} holds stacks, and {other.name}, which is no TIFF file: give one stack, or a "
            "pattern that leaves that file out"
        )
    parts: dict[Path, TiffStack] = {}
    covered: set[Path] = set()
    for file in files:
        if file.resolve() not in covered:
            parts[file] = open_stack(file)
            covered |= parts[file].files
    if len(parts) == 1:
        return parts[files[0]], files
    _check_names(path, list(parts))
    if any(part.is_volume for part in parts.values()):
        raise OmniError(
            f"{path} holds stacks of z-slices: save a time series of a single slice. If the pages "
            "are time points, label them as frames, or join the stacks in one file"
        )

    joined = TiffStack([], timing=_join_timings(list(parts.values())))
    for file, part in parts.items():
        joined.planes.extend(part.planes)
        for doubt in part.doubts:
            if not any(known.endswith(doubt) for known in joined.doubts):
                joined.doubts.append(f"holds {file.name}, which {doubt}")
        if part.defect:
            joined = replace(joined, defect=f"holds {file.name}, which {part.defect}")
            break
    _log.info("%s: joining %d stacks to %d frames", path, len(parts), len(joined.planes))
    return end_at_defect(joined), files


def _check_names(path: Path, files: list[Path]) -> None:
    """Raise `OmniError` unless the names differ in a single number, which leaves out no part."""
    tokens = [natural_key(file)[0] for file in files]
    numbers = parse_frame_numbers([frame_stem(file) for file in files])
    varying = sum(len(set(column)) > 1 for column in zip(*tokens, strict=False))
    if numbers is None or varying != 1 or len(set(numbers)) < len(files):
        raise OmniError(
            f"{path} holds stacks that are not numbered as the parts of one recording, such as "
            f"{files[0].name} and {files[1].name}: give one of them, or a pattern such as "
            "part_###.tif"
        )
    if len({after - before for before, after in pairwise(numbers)}) > 1:
        _log.warning(
            "the stacks in %s are numbered unevenly, so one may be missing: treating them as "
            "consecutive",
            path,
        )


def _join_timings(parts: list[TiffStack]) -> Timing:
    """Return the rate of the stacks that state one. Some programs write it only in the first."""
    if problem := next((part.timing.problem for part in parts if part.timing.problem), ""):
        return Timing(problem=problem)
    if any(part.timing.seconds is not None for part in parts):
        return Timing(problem="holds stacks with uneven times, each by its own clock")
    rates = [part.timing.fps for part in parts if not math.isnan(part.timing.fps)]
    if not all(math.isclose(rate, rates[0], rel_tol=0.01) for rate in rates):
        return Timing(problem="holds stacks of different frame rates")
    return Timing(rates[0]) if rates else Timing()
