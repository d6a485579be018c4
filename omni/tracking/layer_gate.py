"""Decide where the tracks of the layered volume replace those from optical flow.

The volume is right about rigid and planar surfaces, also behind occluders, and wrong about spinning
and articulated ones, which it renders badly. The gate is therefore its rendering error, relative to
the video's noise and contrast. A well-rendered track is used unless confident flow contradicts it,
and a badly rendered one never is. A small network decides the cases in between, and predicts the
visibility, confidence and sigma of the result. It is trained on generated clips by
`scripts/train_layer_gate.py`.

A low rendering error is not sufficient on segmented objects, where layers can reproduce the colors
of limbs and reflections without following the surface. There, the network and the mask decide.

Shapes: N points, T frames. Positions are in processing pixels.
"""

from collections.abc import Sequence
from functools import cache
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from safetensors.torch import load_file
from scipy.ndimage import gaussian_filter1d, uniform_filter1d
from torch import Tensor, nn

from omni.geometry.coords import inside, length, tolerance_scale
from omni.tracking.bilinear import sample_colors
from omni.tracking.layer_predictor import (
    PATCH_OFFSETS,
    WELL_RENDERED_ERROR,
    LayerEstimate,
    LayerPredictor,
)
from omni.tracking.objects import AGREEMENT_RADIUS_PX, ObjectTracker, assign_objects
from omni.tracking.selection.candidates import LAYER
from omni.tracking.selection.network import Selection

__all__ = [
    "GATE_WEIGHTS_PATH",
    "MAX_TRACK_ERROR",
    "LayerGate",
    "blend_positions",
    "compute_gate_features",
    "fuse_layer_tracks",
    "load_gate",
]

GATE_WEIGHTS_PATH = Path(__file__).with_name("layer_gate.safetensors")

MAX_TRACK_ERROR = 1.5
"""`LayerEstimate.error` above which the volume is rejected, however unreliable the flow is."""

VOLUME_SIGMA_PX = 0.5
"""Typical standard deviation of a well-rendered track, at a 256 px short side."""

MIN_PREFERENCE = 0.6
"""Preference of the network above which the volume replaces flow that it disagrees with."""

CHOICE_SIGMA_FRAMES = 2.0
"""Gaussian smoothing of the preference, so that a track does not alternate between the two."""

WINDOW_FRAMES = 65
"""Length of the moving averages of the features."""

NUM_FEATURES = 49
HIDDEN_WIDTH = 48


class GateOutput(NamedTuple):
    """Predictions (...) of the gate: three logits, and the log of sigma at a 256 px short side."""

    preference: Tensor
    visibility: Tensor
    confidence: Tensor
    log_sigma: Tensor


class LayerGate(nn.Module):
    """MLP that compares the volume's position with that from flow, and rates the former."""

    def __init__(self) -> None:
        super().__init__()
        self.network = nn.Sequential(
            nn.BatchNorm1d(NUM_FEATURES, momentum=None, affine=False),
            *(nn.Linear(NUM_FEATURES, HIDDEN_WIDTH), nn.SiLU()),
            *(nn.Linear(HIDDEN_WIDTH, HIDDEN_WIDTH), nn.SiLU()),
            nn.Linear(HIDDEN_WIDTH, len(GateOutput._fields)),
        )

    def forward(self, features: Tensor) -> GateOutput:
        """Evaluate the features (..., F) of `compute_gate_features`."""
        output = self.network(features.flatten(0, -2)).unflatten(0, features.shape[:-1])
        return GateOutput(*output.unbind(-1))


@cache
def load_gate(device: torch.device) -> LayerGate:
    """Load the gate that ships with the package, once per device."""
    gate = LayerGate()
    gate.load_state_dict(load_file(GATE_WEIGHTS_PATH))
    return gate.to(device).eval().requires_grad_(False)


def compute_gate_features(
    flow: Selection, volume: LayerEstimate, frames: np.ndarray, layers: LayerPredictor
) -> Tensor:
    """Describe two estimates of the same tracks, giving (N, T, F) features.

    Args:
        flow: Tracks from optical flow.
        volume: Tracks from the volume, in every frame.
        frames: (N,) query frames.
        layers: Predictor of `volume`, which provides the video.
    """
    scale, query = tolerance_scale(layers.size), (np.arange(len(frames)), frames, None)
    gap = np.abs(np.arange(layers.num_frames) - frames[:, None])
    paths = np.stack([volume.xy, flow.xy], 2)
    offsets = (scale * PATCH_OFFSETS)[None, None]
    patches = [sample_colors(image, paths[:, t], offsets) for t, image in enumerate(layers.frames)]
    colors = np.stack(patches, 1).astype(np.int16)
    template = colors[query][:, :, :1]
    change = np.abs(colors - template).mean((3, 4), np.float32).transpose(2, 0, 1)
    texture = np.abs(template - template[..., :1, :]).mean((2, 3, 4), np.float32)
    distance, sigma = length(volume.xy - flow.xy) / scale, flow.sigma / scale

    def compress(values: np.ndarray, limit: float) -> np.ndarray:
        return np.log(np.fmin(values, limit) + 0.1)

    series = np.array(
        [
            *(volume.visibility, flow.visibility, flow.confidence),
            *(compress(distance, 32), compress(sigma, 16), compress(distance / (sigma + 0.3), 16)),
            *(compress(volume.residual, 8), *compress(change / layers.error_scale, 8)),
        ],
        np.float32,
    )

    def average(weight: np.ndarray, window: int) -> np.ndarray:
        weight = (weight * (gap > 0) + 1e-3).astype(np.float32)
        total = uniform_filter1d(series * weight, window, mode="constant")
        return total / uniform_filter1d(weight, window, mode="constant")

    in_frame = inside(volume.xy, layers.size)
    features = [
        *series,
        *average(in_frame, 5),
        *average(volume.visibility, WINDOW_FRAMES),
        *average(flow.confidence, WINDOW_FRAMES),
        *average(in_frame, 7)[:, *query],
        compress(volume.error, MAX_TRACK_ERROR),
        compress(texture / layers.error_scale[frames, None], 8),
        np.log1p(gap.clip(max=20)),
        in_frame,
    ]
    return torch.from_numpy(np.array(np.broadcast_arrays(*features), np.float32)).movedim(0, -1)


def fuse_layer_tracks(
    flow: Selection,
    volume: LayerEstimate,
    frames: np.ndarray,
    layers: LayerPredictor,
    objects: Sequence[ObjectTracker],
) -> None:
    """Overwrite `flow` with the volume's positions and visibility wherever the gate accepts them.

    `objects` provide the masks. See `compute_gate_features` for the other arguments.
    """
    scale = tolerance_scale(layers.size)
    features = compute_gate_features(flow, volume, frames, layers)
    output = torch.stack(load_gate(layers.device)(features.to(layers.device))).cpu()
    preference, visibility, confidence = output[:3].sigmoid().numpy()
    preference = gaussian_filter1d(preference, CHOICE_SIGMA_FRAMES)
    agree = length(volume.xy - flow.xy) < AGREEMENT_RADIUS_PX * scale
    well_rendered = volume.error + _measure_contradiction(flow, volume, scale) < WELL_RENDERED_ERROR
    on_object, leaves_mask = _compare_with_masks(flow, volume, frames, objects)
    trusted = well_rendered & ~on_object
    both_occluded = np.maximum(volume.visibility, flow.visibility) < 0.5
    preferred = trusted | both_occluded | (preference > MIN_PREFERENCE)
    accepted = (agree | (preferred & ~leaves_mask)) & (volume.error < MAX_TRACK_ERROR)
    # Where both networks rate the same position, their mean is better than either.
    confidence = np.where(agree, (confidence + flow.confidence) / 2, confidence)
    visibility = np.where(agree, (visibility + flow.visibility) / 2, visibility)
    # The layers of one object overlap, so their opacity must not hide a point that flow confirms.
    floor = flow.confidence * (on_object & agree)
    fused = Selection(
        xy=blend_positions(flow, volume, scale, np.where(trusted, 1, preference)),
        confidence=np.maximum(np.minimum(confidence, visibility), floor),
        visibility=np.maximum(visibility, floor),
        sigma=scale * output[3].exp().numpy(),
        source=np.dstack([np.full_like(flow.source[..., 0], LAYER), flow.source[..., 0]]),
    )
    flow.update(np.arange(len(frames)), accepted, fused)


def blend_positions(
    flow: Selection, volume: LayerEstimate, scale: float, max_weight: np.ndarray | float = 1.0
) -> np.ndarray:
    """Return the volume's positions (N, T, 2), averaged by variance with flow that agrees.

    `scale` is the `tolerance_scale` of the frames. `max_weight` (N, T) limits the volume's share
    of the average.
    """
    offset = flow.xy - volume.xy
    agree = length(offset) < AGREEMENT_RADIUS_PX * scale
    by_variance = 1 / (1 + (flow.sigma / (VOLUME_SIGMA_PX * scale)) ** 2)
    flow_weight = agree * np.maximum(by_variance, 1 - max_weight)
    return volume.xy + flow_weight[..., None] * offset


def _compare_with_masks(
    flow: Selection, volume: LayerEstimate, frames: np.ndarray, objects: Sequence[ObjectTracker]
) -> tuple[np.ndarray, np.ndarray]:
    """Mark the queries (N, 1) on an object, and where (N, T) only the volume leaves its mask."""
    count, num_frames = flow.sigma.shape
    on_object, leaves_mask = np.zeros((count, 1), bool), np.zeros((count, num_frames), bool)
    for tracker, rows in assign_objects(objects, frames, volume.xy[np.arange(count), frames]):
        paths = np.stack([flow.xy[rows], volume.xy[rows]])
        flow_on_mask, volume_on_mask = tracker.measure_coverage(np.arange(num_frames), paths) > 0
        on_object[rows], leaves_mask[rows] = True, flow_on_mask & ~volume_on_mask
    return on_object, leaves_mask


def _measure_contradiction(flow: Selection, volume: LayerEstimate, scale: float) -> np.ndarray:
    """Return the fraction (N, 1) of each flow track that is confident and over three sigma away."""
    distant = length(volume.xy - flow.xy) > 3 * np.hypot(flow.sigma, VOLUME_SIGMA_PX * scale)
    weight = flow.confidence + 1e-6
    return np.average(distant * flow.confidence**4, axis=1, weights=weight, keepdims=True)
