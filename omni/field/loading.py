"""Load the files of a fit, and read its progress from them.

A fit has one field for each window, a range of frames. The checkpoint holds the first window. Each
of the others has a file of the same format in the folder `RunPaths.windows`, so that they can be
trained in any order. All of these files are untrusted.

The content of a file is a training state. Its `key` is the hash of the fit's inputs and settings,
`window` is its own index, and `windows` lists the (start, stop) frames of all planned windows.
In a long video, both end with the window's span, and `follows` is the key of the previous span.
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
    state = _read_state(path, index)
    return state if state and state["key"] == key else None


def _read_state(path: Path, index: int) -> dict[str, Any] | None:
    if not path.is_file():
        return None
    try:
        state = load_checkpoint(path)
    except DamagedError:
        return None
    return state if state["window"] == index else None


def read_windows(
    checkpoint: Path, first: dict[str, Any] | None = None
) -> Iterator[dict[str, Any] | None]:
    """Yield the training state of each window, and end with None at one that is not usable.

    Args:
        checkpoint: Checkpoint file.
        first: Content of the checkpoint, if it has already been read.
    """
    state = first or _read_state(checkpoint, 0)
    yield state
    while state:
        index = state["window"] + 1
        following = _read_state(window_path(checkpoint, index), index)
        if index < len(state["windows"]):
            state = following if following and following["key"] == state["key"] else None
        elif following and following.get("follows") == state["key"]:
            state = following
        else:
            return
        yield state


def is_fit_finished(checkpoint: Path, key: str) -> bool:
    """Return whether all windows up to the last with the key `key` are intact and fully trained."""
    for state in read_windows(checkpoint):
        if not (state and state["finished"]):
            return False
        if state["key"] == key and state["window"] == len(state["windows"]) - 1:
            return True
    return False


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

    if state["frames_key"] != store.hash_up_to(0)["frames"]:
        warn("belongs to other frames and is not used")
        return None

    fit = load_windows(checkpoint, state, store, device)
    if not fit.finished:
        total_steps = fit.config.optim.steps * len(state["windows"])
        problem = "is unfinished" + ("" if store.spans else f" (step {fit.step} of {total_steps})")
        planned_stop = store.num_frames if store.spans else state["windows"][-1][1]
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
    spans = _list_windows(checkpoint, state, store, 0)
    first_field = _load_filled(checkpoint, spans[0], store.size, device, state)
    config = parse_config(state["config"], str(checkpoint))

    keys: list[str] = []
    step = 0
    finished = True
    for saved in read_windows(checkpoint, state):
        if saved and saved["key"] != (keys or [state["key"]])[-1]:  # the next span, or a former one
            last = min(saved["windows"][-1][1], store.num_frames) - 1
            if saved["frames_key"] != store.hash_up_to(last)["frames"]:
                break
            spans = _list_windows(checkpoint, saved, store, len(keys))
        finished = finished and bool(saved and saved["finished"])
        if saved:
            keys.append(saved["key"])
            step += saved["step"]
    # A last shot of one frame has no window.
    finished = finished and not (store.spans and spans[-1].stop < store.num_frames - 1)

    # Later windows are loaded on demand, when the working directory may have changed.
    load = partial(
        _load_window, checkpoint.absolute(), keys, spans, store.size, device, {0: first_field}
    )
    field = MotionField(store, spans[: len(keys)], load, device)
    return LoadedFit(field, step, keys[-1], config, finished)


def _list_windows(checkpoint: Path, state: dict[str, Any], store: Store, index: int) -> list[range]:
    spans = [range(start, stop) for start, stop in state["windows"]]
    with reject_inconsistent(checkpoint):
        ordered = all(earlier.start < later.start for earlier, later in pairwise(spans))
        inside = all(span and span.stop <= store.num_frames for span in spans)
        if state["window"] != index or not (len(spans) > index and ordered and inside):
            raise ValueError("the windows do not match the video")
    return spans


def _load_window(
    checkpoint: Path,
    keys: list[str],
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
    if saved := read_window(path, keys[index], index):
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
