"""Segment prompted objects and propagate their masks through a video with SAM 2.

The network keeps a memory of each object's appearance, which lets it distinguish similar objects
and recover from occlusions.

Source: Ravi et al., SAM 2: Segment Anything in Images and Videos, 2024, as implemented in
transformers.

Shapes: L objects, T frames, S x S network input size.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import cv2
import numpy as np
import torch

from omni.geometry.coords import resize_frame
from omni.pretrained.common import IMAGENET_MEAN, IMAGENET_STD
from omni.pretrained.weights import read_weights, wrap_load_errors

__all__ = ["Embedding", "Memory", "Sam2", "propagate_object_masks"]

GPU_INPUT_SIDE_PX = 1024
"""Input size on a GPU; the network was trained at this size."""

CPU_INPUT_SIDE_PX = 512
"""Input size on a CPU, where the training size would take six times as long."""

MEMORY_FRAMES = 16
"""Number of past frames that the network attends to. Older outputs are freed."""

_CORNER_LABELS = (2, 3)
"""Point labels that stand for the top-left and bottom-right corners of a box."""


Memory = dict[str, torch.Tensor]
"""SAM 2's encoded memory of one object in one frame."""


@dataclass(frozen=True)
class Embedding:
    """Encoded image, which serves any number of prompts and objects.

    Attributes:
        levels: (N, 1, C) float16 features of the N pixels at strides 4, 8 and 16.
        size: (H, W) of the image.
    """

    levels: tuple[torch.Tensor, ...]
    size: tuple[int, int]


class Sam2:
    """SAM 2, loaded onto a device.

    Args:
        weights: Weights file. Its folder must also contain `config.json`.
        device: Device to run the network on.
        side: Input size S in pixels, a multiple of 32. The default depends on the device.

    Raises:
        OmniError: The weights are corrupt or belong to another network.
    """

    def __init__(self, weights: Path, device: torch.device, side: int | None = None):
        self.device = device
        self.side = side or (CPU_INPUT_SIDE_PX if device.type == "cpu" else GPU_INPUT_SIDE_PX)
        self._network: Any = _load_network(weights, self.side).to(device)
        self._positions: torch.Tensor | None = None

    @torch.inference_mode()
    def embed(self, image: np.ndarray) -> Embedding:
        """Encode an (H, W, 3) uint8 RGB image. This takes far longer than a prompt."""
        pixels = _normalize(resize_frame(image, (self.side, self.side)))[None].to(self.device)
        output = self._network.get_image_features(pixels, return_dict=True)
        self._positions = output.fpn_position_encoding[-1]  # the same for all images
        return Embedding(tuple(level.half() for level in output.fpn_hidden_states), image.shape[:2])

    def segment(
        self,
        embedding: Embedding,
        points: Sequence[Sequence[float]] = (),
        positive: Sequence[bool] | None = None,
        box: Sequence[float] | None = None,
    ) -> np.ndarray:
        """Return the best (H, W) bool mask for a prompt; see `propose` for the arguments."""
        logits, quality = self.propose(embedding, points, positive, box)
        return cv2.resize(logits[quality.argmax()], embedding.size[::-1]) > 0

    @torch.inference_mode()
    def propose(
        self,
        embedding: Embedding,
        points: Sequence[Sequence[float]] = (),
        positive: Sequence[bool] | None = None,
        box: Sequence[float] | None = None,
    ) -> tuple[np.ndarray, np.ndarray]:
        """Predict candidate masks of one object from points, a box, or both.

        Args:
            embedding: The encoded image.
            points: (x, y) positions in image pixels.
            positive: Whether each point is on the object or off it. By default, all are on it.
            box: (x0, y0, x1, y1) around the object, in image pixels.

        Returns:
            (M, S / 4, S / 4) float32 mask logits and their predicted IoU (M,). A single point or a
            box alone is ambiguous and yields M = 3 masks; other prompts yield one.
        """
        network = self._network
        corners = [] if box is None else [box[:2], box[2:]]
        kinds = [1] * len(points) if positive is None else list(map(int, positive))
        xy = np.array([*corners, *points]) * self.side / embedding.size[::-1] - 0.5
        sparse, dense = network.get_prompt_embeddings(
            torch.from_numpy(xy).float()[None, None].to(self.device),
            torch.tensor([[[*_CORNER_LABELS[: len(corners)], *kinds]]], device=self.device),
        )
        levels = [level.float() for level in embedding.levels]
        levels[-1] = levels[-1] + network.no_memory_embedding
        *fine, coarse = (
            level.permute(1, 2, 0).unflatten(2, size)
            for level, size in zip(levels, network.backbone_feature_sizes, strict=True)
        )
        logits, quality, *_ = network.mask_decoder(
            image_embeddings=coarse,
            image_positional_embeddings=network.get_image_wide_positional_embeddings(),
            sparse_prompt_embeddings=sparse,
            dense_prompt_embeddings=dense,
            multimask_output=len(points) + (box is not None) == 1,
            high_resolution_features=fine,
        )
        return logits[0, 0].cpu().numpy(), quality[0, 0].cpu().numpy()

    @torch.inference_mode()
    def memorize(self, embedding: Embedding, mask: np.ndarray) -> Memory:
        """Encode an object's bool mask of any size, so that `track` can find the object again."""
        session = self._open_session(embedding, 0)
        resized = resize_frame(mask.astype(np.float32), (self.side, self.side)) >= 0.5
        session.add_mask_inputs(0, 0, torch.from_numpy(resized)[None, None])
        session.obj_with_new_inputs = [0]
        self._network(session, frame_idx=0)
        return session.output_dict_per_obj[0]["cond_frame_outputs"][0]

    @torch.inference_mode()
    def track(
        self,
        embedding: Embedding,
        anchors: Sequence[Memory],
        recent: Sequence[Memory] = (),
        remember: bool = True,
    ) -> tuple[np.ndarray, Memory]:
        """Find an object in an image. The time grows with the number of memories.

        Args:
            embedding: The encoded image.
            anchors: At least one memory of a trusted mask.
            recent: Memories of the frames that lead up to this one, nearest last.
            remember: Whether to encode the memory. If not, the returned one is unusable.

        Returns:
            (S / 4, S / 4) float32 mask logits, negative everywhere if the object is hidden, and
            the memory of this frame.
        """
        t = len(anchors) + len(recent)
        session = self._open_session(embedding, t)
        outputs = session.output_dict_per_obj[0]
        outputs["cond_frame_outputs"].update(enumerate(anchors))
        outputs["non_cond_frame_outputs"].update(enumerate(recent, len(anchors)))
        logits = self._network(session, frame_idx=t, run_mem_encoder=remember).pred_masks[0, 0]
        return logits.cpu().numpy(), outputs["non_cond_frame_outputs"][t]

    def _open_session(self, embedding: Embedding, t: int) -> Any:
        """Create an inference session of one object in which frame `t` is already encoded."""
        session = _create_session(self.device)
        session.processed_frames = range(MEMORY_FRAMES)  # only the length is used
        session.obj_id_to_idx(0)
        levels = [level.float() for level in embedding.levels]
        features = {"vision_feats": levels, "vision_pos_embeds": [self._positions]}
        session.cache.cache_vision_features(t, features)
        return session


def _create_session(device: torch.device) -> Any:
    from transformers.models.sam2_video.modeling_sam2_video import Sam2VideoInferenceSession

    return Sam2VideoInferenceSession(
        inference_device=device, inference_state_device=device, dtype=torch.float32
    )


def _normalize(image: np.ndarray) -> torch.Tensor:
    """Convert an (S, S, 3) uint8 image to the network's (3, S, S) input."""
    colors = torch.from_numpy(np.array(image)) / 255
    return ((colors - torch.tensor(IMAGENET_MEAN)) / torch.tensor(IMAGENET_STD)).permute(2, 0, 1)


@dataclass(frozen=True)
class _LazyFrames:
    """Sequence that converts (T, S, S, 3) uint8 frames to normalized tensors on access."""

    resized: np.ndarray

    def __len__(self) -> int:
        return len(self.resized)

    def __getitem__(self, t: int) -> torch.Tensor:
        return _normalize(self.resized[t])


def propagate_object_masks(
    weights: Path,
    device: torch.device,
    frames: Iterable[np.ndarray],
    count: int,
    masks: Mapping[int, np.ndarray],
) -> Iterator[tuple[int, np.ndarray]]:
    """Segment objects in every frame, given their masks in some frames.

    Args:
        weights: Weights file. Its folder must also contain `config.json`.
        device: Device to run the network on.
        frames: The video's frames, each (H, W, 3) uint8 RGB.
        count: Number of frames.
        masks: (L, H, W) bool object masks by zero-based frame index.

    Yields:
        The frame index and (L, S / 4, S / 4) float16 mask logits. Frames run forward from the first
        masked frame to the end of the video, then backward from it to the start.

    Raises:
        OmniError: The weights are corrupt or belong to another network.
    """
    side = CPU_INPUT_SIDE_PX if device.type == "cpu" else GPU_INPUT_SIDE_PX
    network = _load_network(weights, side).to(device)
    with TemporaryFile() as file:
        resized = np.memmap(file, np.uint8, "w+", shape=(count, side, side, 3))
        for t, frame in enumerate(frames):
            resized[t] = resize_frame(frame, (side, side))
        session = _create_session(device)
        session.processed_frames = _LazyFrames(resized)
        for t, object_masks in masks.items():
            for k, mask in enumerate(object_masks.astype(np.float32)):
                resized_mask = cv2.resize(mask, (side, side), interpolation=cv2.INTER_AREA) >= 0.5
                object_index = session.obj_id_to_idx(k)
                session.add_mask_inputs(object_index, t, torch.from_numpy(resized_mask)[None, None])
            session.obj_with_new_inputs = list(range(len(object_masks)))
            _predict_logits(network, session, t, False)
        first = min(masks)
        for step, times in (1, range(first, count)), (-1, range(first - 1, -1, -1)):
            for t in times:
                yield t, _predict_logits(network, session, t, step < 0)
                for outputs in session.output_dict_per_obj.values():
                    outputs["non_cond_frame_outputs"].pop(t - step * MEMORY_FRAMES, None)


@torch.inference_mode()
def _predict_logits(network: torch.nn.Module, session: object, t: int, reverse: bool) -> np.ndarray:
    """Predict the mask logits (L, S / 4, S / 4) of frame `t`."""
    prediction = network(session, frame_idx=t, reverse=reverse).pred_masks[:, 0]
    logits: np.ndarray = prediction.half().cpu().numpy()
    return logits


def _load_network(weights: Path, side: int) -> torch.nn.Module:
    """Load SAM 2, configured for square inputs of `side` pixels."""
    from transformers import Sam2VideoConfig, Sam2VideoModel

    with wrap_load_errors(weights, "SAM 2", "delete the file and run `omni weights get sam2`"):
        settings = json.loads((weights.parent / "config.json").read_text())
        del settings["memory_attention_rope_theta"]  # deprecated key that holds the default
        settings["image_size"] = settings["prompt_encoder_config"]["image_size"] = side
        settings["vision_config"]["backbone_config"]["image_size"] = [side, side]
        settings["vision_config"]["backbone_feature_sizes"] = [[side // k] * 2 for k in (4, 8, 16)]
        settings["memory_attention_rope_feat_sizes"] = [side // 16] * 2
        config = Sam2VideoConfig.from_dict(settings)
        network: torch.nn.Module = Sam2VideoModel(config)
        network.load_state_dict(read_weights(weights))
    return network.eval()
