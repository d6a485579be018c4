"""Load the files of a fit, and read its progress from them.

A fit has one field for each window, a range of frames. The checkpoint holds the first window. Each
of the others has a file of the same format in the folder `RunPaths.windows`, so that they can be
trained in any order. All of these files are untrusted.

The content of a file is a training state. Its `key` is the hash of the fit's inputs and settings,
`window` is its own index, and `windows` lists the (start, stop) frames of all planned windows.
"""

import logging
from collections.abc import Iterator
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import torch

from omni.config import Config, parse_config
from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint, load_field, reject_inconsistent
from omni.field.filling import interpolate_field
from omni.field.model.field import Field
from omni.field.motion import MotionField
from omni.storage.layout import RunPaths
from omni.storage.store import Store

__all__ = [
    "LoadedFit",
    "is_fit_finished",
    "load_fit",
    "load_windows",
    "read_window",
    "read_windows",
    "warm_start_path",
    "window_path",
]

log = logging.getLogger(__name__)


class LoadedFit(NamedTuple):
    """A fit as it is stored.

    Attributes:
        field: Field of the windows that have been saved so far.
        step: Number of training steps, summed over the windows.
        key: Key that it was stored with.
        config: Settings that it was trained with.
        finished: Whether all windows of the video are saved and fully trained.
    """

    field: MotionField
    step: int
    key: str
    config: Config
    finished: bool


def window_path(checkpoint: Path, index: int) -> Path:
    """Return the file of a window. The file of the first window is the checkpoint itself."""
    if index == 0:
        return checkpoint
    return RunPaths(checkpoint.parent).windows / f"{index:04d}.safetensors"


def warm_start_path(path: Path) -> Path:
    """Return the file that holds the warm start of a window until its own file `path` exists.

    The warm start is the first phase of training, which fits the motion to the long tracks alone.
    """
    return path.with_suffix(".warm.safetensors")


def read_window(path: Path, key: str, index: int) -> dict[str, Any] | None:
    """Load a training state if it is intact, has the fit key `key`, and is of window `index`."""
    if not path.is_file():
        return None
    try:
        state = load_checkpoint(path)
    except DamagedError:
        return None
    return state if state["key"] == key and state["window"] == index else None


def read_windows(
    checkpoint: Path, key: str, first: dict[str, Any] | None = None
) -> Iterator[dict[str, Any] | None]:
    """Yield the training state of each window, or None where `read_window` finds no usable one.

    The first state lists the windows, so nothing follows if it is None.

    Args:
        checkpoint: Checkpoint file.
        key: Fit key that the states must have.
        first: Content of the checkpoint, if it has already been read.
    """
    first = first or read_window(checkpoint, key, 0)
    yield first
    if first is None:
        return
    for index in range(1, len(first["windows"])):
        yield read_window(window_path(checkpoint, index), key, index)


def is_fit_finished(checkpoint: Path, key: str) -> bool:
    """Return whether every window of a fit is intact, has the key `key`, and is fully trained."""
    return all(state and state["finished"] for state in read_windows(checkpoint, key))


def load_fit(checkpoint: Path, store: Store, device: torch.device) -> LoadedFit | None:
    """Load a fit, with a warning unless it is finished.

    Returns:
        The fit, or None if it is a fit of other frames.

    Raises:
        OmniError: The checkpoint is damaged or has an unsupported format.
    """
    state = load_checkpoint(checkpoint)

    def warn(problem: str) -> None:
        log.warning("the fit of %s %s: run `omni fit %s`", store.run, problem, store.run)

    if state["frames_key"] != store.keys["frames"]:
        warn("belongs to other frames and is not used")
        return None

    fit = load_windows(checkpoint, state, store, device)
    if not fit.finished:
        total_steps = fit.config.optim.steps * len(state["windows"])
        problem = f"is unfinished (step {fit.step} of {total_steps})"
        _, planned_stop = state["windows"][-1]
        if fit.field.frames.stop < planned_stop:
            last_number = store.timeline.numbers[fit.field.frames[-1]]
            problem += f" and has no field after frame {last_number:g}"
        warn(problem)
    return fit


def load_windows(
    checkpoint: Path, state: dict[str, Any], store: Store, device: torch.device
) -> LoadedFit:
    """Open the windows that have been saved so far, up to the first missing or damaged one.

    Args:
        checkpoint: Checkpoint file.
        state: Result of `load_checkpoint(checkpoint)`.
        store: Preprocessed video.
        device: Device of the field.

    Raises:
        OmniError: The checkpoint is inconsistent, or does not match the video.
    """
    spans = [range(start, stop) for start, stop in state["windows"]]
    with reject_inconsistent(checkpoint):
        ordered = all(earlier.start < later.start for earlier, later in pairwise(spans))
        inside = all(span and span.stop <= store.num_frames for span in spans)
        if state["window"] != 0 or not (spans and ordered and inside):
            raise ValueError("the windows do not match the video")

    first_field = _load_filled(checkpoint, spans[0], store.size, device, state)
    config = parse_config(state["config"], str(checkpoint))

    key = state["key"]
    step = 0
    finished = True
    num_saved = 0
    for saved in read_windows(checkpoint, key, state):
        if saved is None:
            finished = False
            break
        num_saved += 1
        step += saved["step"]
        finished = finished and saved["finished"]

    # Later windows are loaded on demand, when the working directory may have changed.
    load = partial(
        _load_window, checkpoint.absolute(), key, spans, store.size, device, {0: first_field}
    )
    field = MotionField(store, spans[:num_saved], load, device)
    return LoadedFit(field, step, key, config, finished)


def _load_window(
    checkpoint: Path,
    key: str,
    spans: list[range],
    size: tuple[int, int],
    device: torch.device,
    preloaded: dict[int, Field],
    index: int,
) -> Field:
    """Load the field of a window, or take it out of `preloaded`, so that it can be freed later."""
    if index in preloaded:
        return preloaded.pop(index)
    path = window_path(checkpoint, index)
    if saved := read_window(path, key, index):
        return _load_filled(path, spans[index], size, device, saved)
    raise DamagedError(f"{path} is missing, damaged or from another fit: run `omni fit` again")


def _load_filled(
    path: Path, span: range, size: tuple[int, int], device: torch.device, state: dict[str, Any]
) -> Field:
    """Load the field of a window, and add the frames between its key frames."""
    # Only the key frames are trained. If the state lists none, every frame is one.
    key_frames = np.array(state.get("key_frames") or span) - span.start
    field = load_field(path, len(key_frames), size, device, state)
    if len(key_frames) == len(span):
        return field

    with reject_inconsistent(path):
        if key_frames[0] != 0 or key_frames[-1] != len(span) - 1 or np.diff(key_frames).min() < 1:
            raise ValueError("the key frames do not match the window")
        field = interpolate_field(field, key_frames)
        # Only a finished window holds the corrections of `fill_field` to this interpolation.
        field.load_state_dict(state.get("filling", {}), strict=False)
        field.validate()
    return field
