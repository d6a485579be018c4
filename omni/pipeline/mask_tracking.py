"""Propagate object masks through a video with SAM 2, and cache its output in the run."""

import hashlib
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path

import numpy as np
import torch

from omni.editing.propagation import MaskPropagator
from omni.errors import OmniError
from omni.io.video.source import VideoSource
from omni.runtime.files import load_cached_arrays, read_json, save_cached_arrays
from omni.runtime.hashing import digest
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.predictor import TrackPredictor

__all__ = ["can_track_masks", "make_propagator", "propagate_labels", "track_masks"]


def make_propagator(
    masks: Mapping[int, np.ndarray], store: Store, predictor: TrackPredictor
) -> MaskPropagator:
    """Build a propagator from full-frame (H, W) labels, guided by flow and by manual pins."""
    cropped = {t: store.region.crop(np.asarray(labels, np.uint8)) for t, labels in masks.items()}
    return MaskPropagator(cropped, FlowGraph(store), predictor.control_points())


def can_track_masks(
    propagator: MaskPropagator, device: torch.device, run: Path | None = None
) -> bool:
    """Check whether `track_masks` can run with these arguments.

    Downloads the SAM 2 weights unless the run has a cached result; warns once if that fails.
    """
    from omni.pretrained.weights import optional_weights

    if run is not None and load_cached_arrays(
        RunPaths(run).mask_logits, _hash_inputs(propagator, device, run)
    ):
        return True
    return optional_weights("sam2") is not None


def propagate_labels(
    propagator: MaskPropagator,
    video: VideoSource,
    device: torch.device,
    unknown: int | None = None,
    run: Path | None = None,
) -> Iterator[np.ndarray]:
    """Label every frame, using SAM 2 if it is available and optical flow otherwise.

    Args:
        propagator: Propagator with the annotated masks, cropped to the processed region.
        video: Contrast-enhanced source video.
        device: Device on which SAM 2 runs.
        unknown: Value for pixels whose label is uncertain. Defaults to the most likely label.
        run: Run folder that caches the output of SAM 2. None disables the cache.

    Returns:
        An iterator over (H, W) uint8 labels, which are 0 outside the processed region.

    Raises:
        OmniError: The masks show no object.
    """
    if len(propagator.values) < 2:
        raise OmniError("the masks are empty: mark an object inside the processed region")
    region = video.region(0)
    if can_track_masks(propagator, device, run):
        total = len(video) * len(propagator.group_objects())
        with progress_bar("tracking masks", total, unit="frames") as bar:
            for _ in track_masks(
                propagator, lambda: map(region.crop, video), len(video), device, run
            ):
                bar.update()

    def label_frame(item: tuple[int, np.ndarray]) -> np.ndarray:
        t, frame = item
        return region.paste(propagator.labels(t, region.crop(frame), unknown))

    return map_in_order(label_frame, enumerate(video))


def track_masks(
    propagator: MaskPropagator,
    read_frames: Callable[[], Iterable[np.ndarray]],
    num_frames: int,
    device: torch.device,
    run: Path | None = None,
) -> Iterator[int]:
    """Run SAM 2 on the annotated objects and store its output in `propagator.sam_logits`.

    Args:
        propagator: Propagator with the annotated masks.
        read_frames: Returns all (H, W, 3) uint8 RGB frames, at the size of the masks.
        num_frames: Number of frames.
        device: Device on which SAM 2 runs.
        run: Run folder that caches the output. None disables the cache.

    Yields:
        The index of each frame as it is processed. Objects that are annotated in different frames
        take separate passes, so that each is tracked outward from its own masks.
    """
    from omni.pretrained.sam2 import propagate_object_masks
    from omni.pretrained.weights import find_weights

    masks, logits_by_frame = propagator.object_masks, propagator.sam_logits
    key = "" if run is None else _hash_inputs(propagator, device, run)
    cached = {} if run is None else load_cached_arrays(RunPaths(run).mask_logits, key)
    logits = cached.get("odds", np.empty(0))
    if logits.ndim == 4 and logits.shape[:2] == (num_frames, len(propagator.values) - 1):
        logits_by_frame.update(enumerate(logits))
        yield from logits_by_frame
        return
    by_object: list[dict[int, np.ndarray]] = [{} for _ in range(num_frames)]
    for times, objects in propagator.group_objects().items():
        prompts = {t: masks[t][objects] for t in times}
        for t, group_logits in propagate_object_masks(
            find_weights("sam2").path, device, read_frames(), num_frames, prompts
        ):
            by_object[t].update(zip(objects, group_logits, strict=True))
            if len(by_object[t]) == len(propagator.values) - 1:
                logits_by_frame[t] = np.stack([by_object[t].pop(k) for k in sorted(by_object[t])])
            yield t
    if run is not None:
        logits = np.stack([logits_by_frame[t] for t in range(num_frames)])
        save_cached_arrays(RunPaths(run).mask_logits, key, {"odds": logits})


def _hash_inputs(propagator: MaskPropagator, device: torch.device, run: Path) -> str:
    """Hash the inputs of SAM 2: weights, device type, masks and video."""
    from omni.pretrained.weights import published_name

    masks = {
        t: hashlib.sha256(np.packbits(mask).data).hexdigest()
        for t, mask in propagator.object_masks.items()
    }
    video = read_json(RunPaths(run).manifest)["stages"].get("frames")
    return digest(
        published_name("sam2"), device.type, masks, list(propagator.group_objects()), video
    )
