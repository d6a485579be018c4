"""What is labelled in some frames, followed through all of them by SAM 2."""

import hashlib
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
import torch

from omni.editing.propagation import MaskPropagator
from omni.io.video.source import VideoSource
from omni.runtime.files import load_cached_arrays, read_json, save_cached_arrays
from omni.runtime.hashing import digest
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order
from omni.storage.layout import RunPaths

__all__ = ["can_track_masks", "propagate_labels", "track_masks"]

_CACHE_FILE = "followed.npz"


def can_track_masks(
    propagation: MaskPropagator, device: torch.device, run: Path | None = None
) -> bool:
    """Check whether `track_masks` can run with these arguments.

    Downloads the SAM 2 weights unless the run has a cached result; warns once if that fails.
    """
    from omni.pretrained.weights import optional_weights

    if run is not None and load_cached_arrays(
        run / _CACHE_FILE, _cache_key(propagation, device, run)
    ):
        return True
    return optional_weights("sam2") is not None


def propagate_labels(
    propagation: MaskPropagator,
    video: VideoSource,
    device: torch.device,
    unknown: int | None = None,
    run: Path | None = None,
) -> Iterator[np.ndarray]:
    """The labels (H, W) uint8 of every frame; 0 outside of the part that is processed.

    Args:
        propagation: with labels of that part.
        video: as it is legible.
        device: where to compute.
        unknown: what pixels get whose label is not sure; None: the likeliest label.
        run: as `track_masks`.
    """
    part = video.region(0)
    if can_track_masks(propagation, device, run):
        with progress_bar("following", len(video), unit="frames") as bar:
            for _ in track_masks(propagation, map(part.crop, video), len(video), device, run):
                bar.update()

    def labelled(frame: tuple[int, np.ndarray]) -> np.ndarray:
        t, plate = frame
        return part.paste(propagation.labels(t, part.crop(plate), unknown))

    return map_in_order(labelled, enumerate(video))


def track_masks(
    propagation: MaskPropagator,
    frames: Iterable[np.ndarray],
    count: int,
    device: torch.device,
    run: Path | None = None,
) -> Iterator[int]:
    """Fill in `propagation.followed`, and tell each frame that is found.

    Args:
        propagation: with what is labelled.
        frames: all (H, W, 3) uint8 RGB, of the size of the labels.
        count: number of frames.
        device: where to compute.
        run: folder of a run, which keeps what is found for the next command; None: nowhere.
    """
    from omni.pretrained.sam2 import propagate_object_masks
    from omni.pretrained.weights import find_weights

    things, followed = propagation.object_masks, propagation.sam_logits
    key = "" if run is None else _cache_key(propagation, device, run)
    kept = {} if run is None else load_cached_arrays(run / _CACHE_FILE, key)
    odds = kept.get("odds", np.empty(0))
    if odds.ndim == 4 and odds.shape[:2] == (count, len(propagation.values) - 1):
        followed.update(enumerate(odds))
        yield from followed
        return
    for t, found in propagate_object_masks(
        find_weights("sam2").path, device, frames, count, things
    ):
        followed[t] = found
        yield t
    if run is not None:
        odds = np.stack([followed[t] for t in range(count)])
        save_cached_arrays(run / _CACHE_FILE, key, {"odds": odds})


def _cache_key(propagation: MaskPropagator, device: torch.device, run: Path) -> str:
    """Hash the inputs of SAM 2: weights, device type, masks and video."""
    from omni.pretrained.weights import published_name

    masks = {
        t: hashlib.sha256(np.packbits(mask).data).hexdigest()
        for t, mask in propagation.object_masks.items()
    }
    video = read_json(RunPaths(run).manifest)["stages"].get("frames")
    return digest(published_name("sam2"), device.type, masks, video)
