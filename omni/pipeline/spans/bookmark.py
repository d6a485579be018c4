"""Track points span by span through a run that grows, each time from where they were left."""

import io
import pickle
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np
import torch

from omni.pipeline.run import Run
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.predictor import TrackPredictor

__all__ = ["Bookmark"]


class Bookmark:
    """The states of some queries, from which any process of the same command can go on.

    Attributes:
        start: The next frame.
    """

    def __init__(self) -> None:
        self.start = 0
        self._states = pickle.dumps({})

    @contextmanager
    def advance(self, run: Run, stop: int) -> Iterator[tuple[TrackPredictor, np.ndarray]]:
        """Yield a predictor that knows the states, and the times (M,) from `start` to `stop`."""
        states = _Unpickler(self._states, run).load()
        yield run.predictor.uncorrected.resume(states), np.arange(self.start, stop, dtype=float)
        for _, points in states.values():
            if points.pursuits is not None:
                points.pursuits.forget(stop)
        _Pickler(file := io.BytesIO()).dump(states)
        self.start, self._states = stop, file.getvalue()


class _Pickler(pickle.Pickler):
    """Leaves out the frames of small objects, which end with the present run, and the GPU."""

    def persistent_id(self, obj: object) -> str | np.ndarray | None:
        if isinstance(obj, torch.Tensor) and obj.device.type != "cpu":
            return obj.cpu().numpy()
        return "frames" if isinstance(obj, OriginalFrames) else None


class _Unpickler(pickle.Unpickler):
    def __init__(self, data: bytes, run: Run):
        super().__init__(io.BytesIO(data))
        self._run = run

    def persistent_load(self, pid: object) -> OriginalFrames | torch.Tensor:
        if isinstance(pid, np.ndarray):
            return torch.from_numpy(pid).to(self._run.device)
        return self._run.original_frames
