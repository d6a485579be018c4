"""Label every frame of a video from annotated ones, and cache SAM 2's output in the run."""

import hashlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path

import numpy as np
import torch

from omni.apps.shared.masks.motion_cues import FLOW_TOLERANCE_PX
from omni.apps.shared.masks.propagation import MaskPropagator
from omni.correspondences import FlowGraph
from omni.errors import OmniError
from omni.geometry.coords import pixel_centers, remap_image, rescale, resize_frame
from omni.io.masks import is_partial
from omni.io.video.source import VideoSource
from omni.pipeline import Run, is_preprocessed, open_run
from omni.preprocess import (
    CachingSam2,
    Sam2,
    Segmenter,
    SelectionCache,
    optional_weights,
    published_name,
)
from omni.runtime.device import choose_device
from omni.runtime.progress import progress_bar
from omni.runtime.spooling import spool_frames
from omni.runtime.threads import map_in_order
from omni.storage.recipe import Recipe
from omni.storage.settings import inference_device, resolve_settings
from omni.storage.stage import FLOW, FRAMES
from omni.storage.store import Store

__all__ = ["compute_logits", "load_logits", "make_flow_propagator", "propagate_labels"]

RECENT_FRAMES = 15
"""Length of SAM 2's memory, as in its training. Preprocessing uses a shorter and faster one."""

CPU_RECENT_FRAMES = 2
"""Its length on a CPU, where attending to the memory takes most of the time."""


def propagate_labels(
    run: Run | Path,
    video: VideoSource,
    masks: Mapping[int, np.ndarray],
    unknown: int | None = None,
    device: str | None = None,
) -> Iterator[np.ndarray]:
    """Label every frame, using SAM 2 if it is available and optical flow otherwise.

    Takes the contrast-enhanced `video` and (H, W) uint8 `masks` by frame index, and returns such
    labels, which are 0 outside the processed region. Uncertain pixels get the label `unknown`, or
    else the most likely one. If `run` is a folder, the video is preprocessed into it only if flow
    is needed, and `device` overrides the run's setting.

    Raises:
        OmniError: The masks show no object.
    """
    region = video.region(0)
    propagator = MaskPropagator({t: region.crop(labels) for t, labels in masks.items()})
    if not (num_objects := len(propagator.values) - 1):
        raise OmniError("the masks are empty: mark an object inside the processed region")
    if all(t in masks and not is_partial(masks[t]) for t in range(len(video))):
        return (region.paste(propagator.annotated[t]) for t in range(len(video)))
    folder = run.folder if isinstance(run, Run) else run
    cache: Path | None
    if isinstance(run, Run):
        cache = folder
        sam_device = run.device
    else:
        cache = run if is_preprocessed(run, video) else None
        sam_device = choose_device(inference_device(resolve_settings(run), device))
    if cache is None or not load_logits(propagator, len(video), sam_device, cache):
        if weights := optional_weights("sam2"):
            network = CachingSam2(weights, sam_device, folder)
            frames = map(region.crop, video)
            with progress_bar("tracking masks", len(video) * num_objects, unit="masks") as bar:
                for _ in compute_logits(propagator, network, frames, len(video), cache):
                    bar.update()
        else:
            if not isinstance(run, Run):
                run = open_run(run, video, FLOW, device)
            propagator = make_flow_propagator(run, masks)

    def label_frame(item: tuple[int, np.ndarray]) -> np.ndarray:
        t, frame = item
        return region.paste(propagator.labels(t, region.crop(frame), unknown))

    return map_in_order(label_frame, enumerate(video))


def make_flow_propagator(run: Run, masks: Mapping[int, np.ndarray]) -> MaskPropagator:
    """Build a propagator of (H, W) uint8 labels that can do without SAM 2, by flow and pins."""
    cropped = {t: run.store.region.crop(labels) for t, labels in masks.items()}
    return MaskPropagator(cropped, run.scene.flow_graph, run.control_points())


def load_logits(
    propagator: MaskPropagator, num_frames: int, device: torch.device, run: Path
) -> bool:
    """Fill `propagator.sam_logits` from the cache of a run folder; return whether it had them."""
    cached = SelectionCache(run, "masks").load(_make_key(propagator, device, run))
    logits = cached.get("logits", np.empty(0))
    if logits.ndim != 4 or logits.shape[:2] != (num_frames, len(propagator.values) - 1):
        return False
    propagator.sam_logits.update(enumerate(logits))
    return True


def compute_logits(
    propagator: MaskPropagator,
    network: Sam2,
    frames: Iterable[np.ndarray],
    num_frames: int,
    run: Path | None,
) -> Iterator[None]:
    """Fill `propagator.sam_logits` with SAM 2, yielding once for each object in each frame.

    `frames` are all (H, W, 3) uint8 RGB frames of the processed region. A preprocessed `run` folder
    caches the result and, on a CPU, its flow replaces SAM 2 in the frames where it can.

    Raises:
        OmniError: The temporary folder has no room for the frames.
    """
    objects = propagator.list_object_masks()
    size = (network.side, network.side)
    on_cpu = network.device.type == "cpu"
    recent_frames = CPU_RECENT_FRAMES if on_cpu else RECENT_FRAMES
    carry = partial(_carry, FlowGraph(Store(run))) if run and on_cpu else None
    key = _make_key(propagator, network.device, run) if run else ""
    incomplete: defaultdict[int, dict[int, np.ndarray]] = defaultdict(dict)
    with spool_frames((resize_frame(frame, size) for frame in frames), num_frames) as resized:
        segmenter = Segmenter(resized, lambda: network, recent_frames=recent_frames)
        for index, t, logits in segmenter.propagate(objects, carry):
            incomplete[t][index] = logits.astype(np.float16)
            if len(incomplete[t]) == len(objects):
                found = incomplete.pop(t)
                propagator.sam_logits[t] = np.stack([found[k] for k in sorted(found)])
            yield
    if run is not None:
        stacked = np.stack([propagator.sam_logits[t] for t in range(num_frames)])
        SelectionCache(run, "masks").save(key, {"logits": stacked})


def _carry(
    graph: FlowGraph, logits: np.ndarray, source: int, target: int
) -> tuple[np.ndarray, np.ndarray]:
    """Warp mask logits (s, s) to another frame, and return where (s, s) the flow is reliable."""
    size = len(logits), len(logits)
    points = rescale(pixel_centers(size), size, graph.size).reshape(-1, 2)
    xy, error = graph.follow(target, source, points)
    warped = remap_image(logits, rescale(xy, graph.size, size).reshape(*size, 2))
    return warped, error.reshape(size) < FLOW_TOLERANCE_PX


def _make_key(propagator: MaskPropagator, device: torch.device, run: Path) -> str:
    """Return the key of SAM 2's output for the current weights, device type, masks and video."""
    objects = [
        {t: hashlib.sha256(np.packbits(mask).data).hexdigest() for t, mask in masks.items()}
        for masks in propagator.list_object_masks()
    ]
    stage = Recipe("mask_logits", (FRAMES,))
    keys = Store(run).keys
    return stage.key(keys, None, keys[FLOW.name], published_name("sam2"), device.type, objects)
