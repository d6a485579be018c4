"""Masked things, followed through a video by SAM 2.

The network remembers how a thing looked in the frames before. So it tells it from others of its
kind, and finds it again behind what has covered it.

Source: N. Ravi et al., "SAM 2: Segment Anything in Images and Videos", 2024, in transformers.

Letters: L things, T frames, S the side of the square as which the network sees a frame.
"""

import json
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryFile

import cv2
import numpy as np
import torch

from omni.geometry.coords import resize_frame
from omni.pretrained.weights import read_weights, wrap_load_errors

__all__ = ["propagate_object_masks"]

SIDE, SIDE_OF_GPU = 512, 1024
"""S. The network was trained with the second, which takes six times as long."""

REMEMBERED = 16
"""Frames from which on the network does not ask for what it has found."""

MEAN, STD = (0.485, 0.456, 0.406), (0.229, 0.224, 0.225)
"""Of the colours that the network was trained with, shares of white."""


@dataclass(frozen=True)
class _Frames:
    """Frames (T, S, S, 3) uint8, each as the network takes it once it is asked for."""

    squares: np.ndarray

    def __len__(self) -> int:
        return len(self.squares)

    def __getitem__(self, t: int) -> torch.Tensor:
        colors = torch.from_numpy(np.array(self.squares[t])) / 255
        return ((colors - torch.tensor(MEAN)) / torch.tensor(STD)).permute(2, 0, 1)


def propagate_object_masks(
    weights: Path,
    device: torch.device,
    frames: Iterable[np.ndarray],
    count: int,
    masks: Mapping[int, np.ndarray],
) -> Iterator[tuple[int, np.ndarray]]:
    """Find masked things in all frames.

    Args:
        weights: the file, beside its `config.json`.
        device: where to compute.
        frames: T pictures (H, W, 3) uint8 RGB.
        count: T.
        masks: (L, H, W) bool of some frames, counted from 0.

    Yields:
        each frame and the log-odds (L, S / 4, S / 4) float16 that its pixels show each thing: from
        the first masked frame on to the last, and then back to the first.

    Raises:
        OmniError: the weights are of another network.
    """
    from transformers.models.sam2_video.modeling_sam2_video import Sam2VideoInferenceSession

    side = SIDE if device.type == "cpu" else SIDE_OF_GPU
    network = _load(weights, side).to(device)
    with TemporaryFile() as file:
        squares = np.memmap(file, np.uint8, "w+", shape=(count, side, side, 3))
        for t, frame in enumerate(frames):
            squares[t] = resize_frame(frame, (side, side))
        session = Sam2VideoInferenceSession(
            inference_device=device, inference_state_device=device, dtype=torch.float32
        )
        session.processed_frames = _Frames(squares)  # type: ignore[assignment] # read when needed
        for t, things in masks.items():
            for k, thing in enumerate(things.astype(np.float32)):
                square = cv2.resize(thing, (side, side), interpolation=cv2.INTER_AREA) >= 0.5
                number = session.obj_id_to_idx(k)
                session.add_mask_inputs(number, t, torch.from_numpy(square)[None, None])
            session.obj_with_new_inputs = list(range(len(things)))
            _found(network, session, t, False)
        first = min(masks)
        for step, times in (1, range(first, count)), (-1, range(first - 1, -1, -1)):
            for t in times:
                yield t, _found(network, session, t, step < 0)
                for outputs in session.output_dict_per_obj.values():
                    outputs["non_cond_frame_outputs"].pop(t - step * REMEMBERED, None)


@torch.inference_mode()
def _found(network: torch.nn.Module, session: object, t: int, reverse: bool) -> np.ndarray:
    """Log-odds (L, S / 4, S / 4) of a frame."""
    found = network(session, frame_idx=t, reverse=reverse).pred_masks[:, 0]
    odds: np.ndarray = found.half().cpu().numpy()
    return odds


def _load(weights: Path, side: int) -> torch.nn.Module:
    """The network for frames of side x side pixels."""
    from transformers import Sam2VideoConfig, Sam2VideoModel

    with wrap_load_errors(weights, "SAM 2", "delete the file and run `omni weights get sam2`"):
        values = json.loads((weights.parent / "config.json").read_text())
        del values["memory_attention_rope_theta"]  # the default, of whose name transformers warns
        values["image_size"] = values["prompt_encoder_config"]["image_size"] = side
        values["vision_config"]["backbone_config"]["image_size"] = [side, side]
        values["vision_config"]["backbone_feature_sizes"] = [[side // k] * 2 for k in (4, 8, 16)]
        values["memory_attention_rope_feat_sizes"] = [side // 16] * 2
        config = Sam2VideoConfig.from_dict(values)
        network: torch.nn.Module = Sam2VideoModel(config)
        network.load_state_dict(read_weights(weights))
    return network.eval()
