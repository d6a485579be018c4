"""Find out from the files of a fit how far it has come, and load them.

The checkpoint holds the first window. Each of the others has a file of the same format in the
folder `RunPaths.windows`, so that they can be trained in any order. All of these files are
untrusted.
"""

import logging
from collections.abc import Iterator
from functools import partial
from itertools import islice, pairwise, takewhile
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch

from omni.config import Config
from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint, load_field, reject_inconsistent
from omni.field.filling import interpolate_field
from omni.field.model.field import Field
from omni.field.motion import MotionField
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = [
    "LoadedFit",
    "load_fit",
    "load_windows",
    "read_fit_progress",
    "read_window",
    "read_windows",
    "warm_start_path",
    "window_path",
]

log = logging.getLogger(__name__)


class LoadedFit(NamedTuple):
    """A fitted field, its number of training steps over all windows, and its key."""

    field: MotionField
    step: int
    key: str


def window_path(checkpoint: Path, index: int) -> Path:
    """Return the file of a window."""
    return RunPaths(checkpoint.parent).windows / f"{index:04d}.safetensors" if index else checkpoint


def warm_start_path(path: Path) -> Path:
    """Return the file that holds the warm start of a window until its own file `path` exists."""
    return path.with_suffix(".warm.safetensors")


def read_window(path: Path, key: str, index: int) -> dict[str, Any] | None:
    """Load a training state if it is intact, has the fit key `key`, and is of window `index`."""
    try:
        state = load_checkpoint(path) if path.is_file() else {}
    except DamagedError:
        return None
    return state if state and state["key"] == key and state["window"] == index else None


def read_windows(
    checkpoint: Path, key: str, first: dict[str, Any] | None = None
) -> Iterator[dict[str, Any] | None]:
    """Yield `read_window` of each window; without a usable first one, the others are unknown.

    `first` is the content of the checkpoint, if it has already been read.
    """
    first = first or read_window(checkpoint, key, 0)
    yield first
    for index in range(1, len(first["windows"]) if first else 0):
        yield read_window(window_path(checkpoint, index), key, index)


def read_fit_progress(checkpoint: Path, key: str) -> tuple[int, bool]:
    """Return the step of a fit, counted over all windows, and whether the fit is finished.

    The result is (0, False) if the checkpoint is missing, is damaged, or has another key.
    """
    step = 0
    finished = True
    for state in read_windows(checkpoint, key):
        step += state["step"] if state else 0
        finished = finished and state is not None and state["finished"]
    return step, finished


def load_fit(checkpoint: Path, key: str, store: Store, device: torch.device) -> LoadedFit | None:
    """Load a fit, with a warning unless it is finished and has the given key.

    Returns:
        The fit, or None if it is a fit of other frames.

    Raises:
        OmniError: The checkpoint is damaged or has an unsupported format.
    """
    state = load_checkpoint(checkpoint)
    fitted = None
    problem = "belongs to other frames and is not used"
    if state["frames_key"] == store.keys["frames"]:
        field, config, step, finished = load_windows(checkpoint, state, store, device)
        fitted = LoadedFit(field, step, state["key"])
        if finished and fitted.key == key:
            return fitted
        problem = "is out of date because its inputs or settings changed"
        if not finished:
            problem = f"is unfinished (step {step} of {config.optim.steps * len(state['windows'])})"
            if field.frames[-1] + 1 < state["windows"][-1][1]:
                last = store.timeline.numbers[field.frames[-1]]
                problem += f" and has no field after frame {last:g}"
    log.warning("the fit of %s %s: run `omni fit %s`", store.run, problem, store.run)
    return fitted


def load_windows(
    checkpoint: Path, state: dict[str, Any], store: Store, device: torch.device
) -> tuple[MotionField, Config, int, bool]:
    """Open the windows that have been saved so far, up to the first missing or damaged one.

    Args:
        checkpoint: Checkpoint file.
        state: Result of `load_checkpoint(checkpoint)`.
        store: Preprocessed video.
        device: Device of the field.

    Returns:
        The field, the settings it was trained with, the step counted over all windows, and whether
        all of them are finished.

    Raises:
        OmniError: The checkpoint is inconsistent, or does not match the video.
    """
    spans = [range(start, stop) for start, stop in state["windows"]]
    with reject_inconsistent(checkpoint):
        ordered = all(a.start < b.start for a, b in pairwise(spans))
        inside = all(span and span.stop <= store.num_frames for span in spans)
        if state["window"] or not (spans and ordered and inside):
            raise ValueError("the windows do not match the video")
    size = store.size
    key = state["key"]
    field, config, step = _load_filled(checkpoint, spans[0], size, device, state)
    later = takewhile(bool, islice(read_windows(checkpoint, key, state), 1, None))
    progress = [(step, state["finished"]), *((s["step"], s["finished"]) for s in later if s)]
    steps, finished = zip(*progress, strict=True)
    load = partial(_load_window, checkpoint.absolute(), key, spans, field, device)
    motion = MotionField(store, spans[: len(steps)], load, device)
    return motion, config, sum(steps), len(steps) == len(spans) and all(finished)


def _load_window(
    checkpoint: Path, key: str, spans: list[range], first: Field, device: torch.device, index: int
) -> Field:
    if index == 0:
        return first
    path = window_path(checkpoint, index)
    if saved := read_window(path, key, index):
        return _load_filled(path, spans[index], first.size, device, saved)[0]
    raise DamagedError(f"{path} is missing, damaged or from another fit: run `omni fit` again")


def _load_filled(
    path: Path, span: range, size: tuple[int, int], device: torch.device, state: dict[str, Any]
) -> tuple[Field, Config, int]:
    """Do `load_field`, and add the frames between its key frames."""
    keys = np.array(state.get("key_frames") or span) - span.start
    field, config, step = load_field(path, len(keys), size, device, state)
    if len(keys) != len(span):
        with reject_inconsistent(path):
            if keys[0] or keys[-1] != len(span) - 1 or np.diff(keys).min() < 1:
                raise ValueError("the key frames do not match the window")
            field = interpolate_field(field, keys)
            field.load_state_dict(state.get("filling", {}), strict=False)  # once it is finished
            field.validate()
    return field, config, step
