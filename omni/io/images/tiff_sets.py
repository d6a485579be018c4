"""Join the TIFF stacks of a folder or pattern into one recording."""

import logging
import math
import re
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.images.listing import refuse_sequences
from omni.io.images.numbering import frame_stem, natural_key, parse_frame_numbers, split_by_labels
from omni.io.images.tiff_pages import is_tiff
from omni.io.images.tiff_stacks import TiffStack, end_at_defect, open_stack
from omni.io.images.tiff_times import Timing, fit_timing

__all__ = ["open_stacks"]

_PART_NUMBER = re.compile(r"[-_@ ](\d+)(?=(?:\.[A-Za-z]+)+$)", re.ASCII)
"""A number between a name and its extensions."""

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
    numbers = _number_parts(path, list(parts))
    parts = {file: parts[file] for file in numbers}
    if any(part.is_volume for part in parts.values()):
        raise OmniError(
            f"{path} holds stacks of z-slices: save a time series of a single slice. If the pages "
            "are time points, label them as frames, or join the stacks in one file"
        )

    gap = _describe_gap(parts, numbers)
    joined = TiffStack(
        [], doubts=[f"{gap}: their frames are numbered without a gap"] if gap else []
    )
    for file, part in parts.items():
        joined.planes.extend(part.planes)
        for doubt in part.doubts:
            if not any(known.endswith(doubt) for known in joined.doubts):
                joined.doubts.append(f"holds {file.name}, which {doubt}")
        if part.defect:
            joined = replace(joined, defect=f"holds {file.name}, which {part.defect}")
            break
    _log.info("%s: joining %d stacks to %d frames", path, len(parts), len(joined.planes))
    joined = end_at_defect(joined)
    return replace(joined, timing=_join_timings([*parts.values()], len(joined.planes), gap)), files


def _number_parts(path: Path, files: list[Path]) -> dict[Path, int]:
    """Return the number of each stack, in their order.

    Raises:
        OmniError: The names do not differ in a single number, or that counts something else.
    """
    # A camera that splits a recording numbers only the later parts: rec.tif, rec_1.tif.
    first = min(files, key=lambda file: len(file.name))
    later = [file for file in files if file != first]
    if all(_PART_NUMBER.sub("", file.name) == first.name for file in later):
        return {first: 0} | {file: int(_PART_NUMBER.findall(file.name)[0]) for file in later}
    if len(labeled := split_by_labels(files)) > 1:
        raise refuse_sequences(path, labeled)
    numbers = _parse_part_numbers(files)
    if numbers is None:
        raise OmniError(
            f"{path} holds stacks that are not numbered as the parts of one recording, such as "
            f"{files[0].name} and {files[1].name}: give one of them, or a pattern such as "
            "part_###.tif"
        )
    return dict(zip(files, numbers, strict=True))


def _parse_part_numbers(files: list[Path]) -> list[int] | None:
    tokens = [natural_key(file)[0] for file in files]
    numbers = parse_frame_numbers([frame_stem(file) for file in files])
    varying = sum(len(set(column)) > 1 for column in zip(*tokens, strict=False))
    return numbers if numbers and varying <= 1 and len(set(numbers)) == len(files) else None


def _describe_gap(parts: dict[Path, TiffStack], numbers: dict[Path, int]) -> str:
    """Say where a stack may be missing, unless their numbers count either stacks or frames."""
    steps = {(a, b): numbers[b] - numbers[a] for a, b in pairwise(parts)}
    if len(steps) > 1 and all(step == len(parts[a].planes) for (a, _), step in steps.items()):
        return ""
    gaps = (f"{a.name} and {b.name}" for (a, b), step in steps.items() if step != 1)
    return next((f"may lack a stack between {names}" for names in gaps), "")


def _join_timings(parts: list[TiffStack], count: int, gap: str) -> Timing:
    """Return the times of the first `count` frames, given the result of `_describe_gap`."""
    timings = [part.timing for part in parts]
    if problem := next((timing.problem for timing in timings if timing.problem), ""):
        return Timing(problem=problem)
    # Some programs write the rate only in the first stack.
    rates = [timing.fps for timing in timings if not math.isnan(timing.fps)]
    interval = 1 / rates[0] if rates else 0.0
    stamps = [timing.stamps for timing in timings if timing.stamps is not None]
    if len(stamps) == len(parts) and (timing := fit_timing(np.hstack(stamps)[:count], interval)):
        return timing
    if any(times[0] - stamps[0][0] and abs(times[0]) > interval for times in stamps):
        return Timing(problem="holds stacks whose stated times do not follow each other")
    if any(timing.seconds is not None for timing in timings):
        return Timing(problem="holds stacks with uneven times, each by its own clock")
    if not all(math.isclose(rate, rates[0], rel_tol=0.01) for rate in rates):
        return Timing(problem="holds stacks of different frame rates")
    if not rates:
        return Timing()
    return Timing(problem=gap) if gap else Timing(rates[0])
