"""Adapters that turn a loaded TAPIR or CoTracker3 model into a tracker for `omni.optimize`.

They follow the conventions in the authors' code, and are tested with stand-ins that assert those
conventions. They have run with that code, but never with the published weights.

Shapes: N queries, T frames.
"""

import hashlib
import inspect
from annotationlib import Format
from dataclasses import KW_ONLY, dataclass
from typing import Any

import numpy as np
import torch

from omni.errors import OmniError
from omni.geometry.coords import rescale, resize_frame
from omni.runtime.seeding import PrivateGenerator

__all__ = ["CoTrackerAdapter", "TapirAdapter"]


@dataclass(frozen=True)
class _Adapter:
    """A model, which runs on the device of its parameters."""

    model: Any

    @property
    def cache_key(self) -> str | None:
        """Hash of the model's classes, weights, buffers and plain attributes.

        It is None, so that no tracks are reused, if the model is not a module with parameters.
        """
        if not self._parameters:
            return None

        settings = {**vars(self), "model": None}
        checksum = hashlib.sha256(repr(settings).encode())
        for name, module in self.model.named_modules():
            plain = {key: value for key, value in vars(module).items() if _is_plain(value)}
            checksum.update(repr((name, type(module), sorted(plain.items()))).encode())
        for tensor in (*self._parameters, *self.model.buffers()):
            checksum.update(tensor.detach().cpu().double().numpy().tobytes())
        return checksum.hexdigest()

    @property
    def _parameters(self) -> list[torch.Tensor]:
        return list(self.model.parameters()) if isinstance(self.model, torch.nn.Module) else []

    def _to_batch(self, values: np.ndarray) -> torch.Tensor:
        """Convert an array to a float32 batch of one on the model's device."""
        device = next((parameter.device for parameter in self._parameters), "cpu")
        if values.dtype == np.float64:  # which an Apple GPU does not have
            values = values.astype(np.float32)
        return torch.tensor(values, device=device)[None].float()


@dataclass(frozen=True)
class TapirAdapter(_Adapter):
    """Calls the PyTorch version of TAPIR or BootsTAPIR.

    Args:
        model: A `tapnet.torch.tapir_model.TAPIR` with its weights, in evaluation mode.
        size: (H, W) to which the frames are resized for the model.

    Raises:
        OmniError: `size` is not a square whose side is a positive multiple of 8.
    """

    _: KW_ONLY
    size: tuple[int, int] = (256, 256)

    def __post_init__(self) -> None:
        if any(side < 8 or side % 8 for side in self.size):
            raise OmniError(f"the sides of size must be multiples of 8, not {self.size}")
        if self.size[0] != self.size[1]:
            raise OmniError(
                f"TAPIR's PyTorch model samples frames of size {self.size} at wrong positions: "
                "give a square size, such as (256, 256) or (512, 512)"
            )

    @torch.no_grad()
    def __call__(self, video: np.ndarray, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Track queries (N, 3) in a video (T, H, W, 3); return positions and visibility."""
        frames = np.stack([resize_frame(frame, self.size) for frame in video])
        points = queries.copy()
        original = video.shape[1:3]
        query_xy = queries[:, [2, 1]]  # of (t, y, x)
        points[:, [2, 1]] = rescale(query_xy, original, self.size)

        # TAPIR takes colors from -1 to 1, and returns logits of occlusion and of a large error.
        inputs = self._to_batch(frames) / 127.5 - 1, self._to_batch(points)
        with torch.device("cpu"), PrivateGenerator():  # it shuffles the queries
            output = self.model(*inputs)
        tracks = output["tracks"][0].float().cpu()
        occlusion = output["occlusion"][0].float().cpu()
        distance = output["expected_dist"][0].float().cpu()
        visible = (1 - occlusion.sigmoid()) * (1 - distance.sigmoid()) > 0.5
        return rescale(tracks.numpy(), self.size, original), visible.numpy()


@dataclass(frozen=True)
class CoTrackerAdapter(_Adapter):
    """Calls the offline predictor of CoTracker3, which resizes the frames itself.

    Args:
        model: The result of `torch.hub.load("facebookresearch/co-tracker", "cotracker3_offline")`.

    Raises:
        OmniError: The model is an online predictor.
    """

    def __post_init__(self) -> None:
        forward = getattr(self.model, "forward", self.model)
        try:
            parameters = inspect.signature(forward, annotation_format=Format.STRING).parameters
        except TypeError, ValueError:  # a compiled model may have no signature
            return
        if "is_first_step" in parameters:
            raise OmniError(
                "CoTracker's online predictor cannot track backward in time: load "
                'cotracker3_offline instead, or pass tracker="cotracker3"'
            )

    @torch.no_grad()
    def __call__(self, video: np.ndarray, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Track queries (N, 3) in a video (T, H, W, 3); return positions and visibility."""
        # CoTracker takes (t, x, y), and its pixel centers are at integers.
        points = self._to_batch(queries[:, [0, 2, 1]] - [0, 0.5, 0.5])
        frames = self._to_batch(video).permute(0, 1, 4, 2, 3).contiguous()
        tracks, visible = self.model(frames, queries=points, backward_tracking=True)
        xy = tracks[0].float().cpu().numpy().swapaxes(0, 1) + 0.5
        return xy, visible[0].cpu().numpy().T


def _is_plain(value: object) -> bool:
    """Return whether a value consists only of numbers, strings and None."""
    if isinstance(value, list | tuple):
        return all(map(_is_plain, value))
    return value is None or isinstance(value, str | int | float)
