"""Compute the GPU memory that each preset needs, by counting the bytes of its live tensors.

    python benchmarks/gpu_memory.py --frames 50 100 -o gpu_memory.json
    python benchmarks/gpu_memory.py --tracker bootstapir tapir cotracker3

No GPU is needed. omni's own code runs on the simulated CUDA device of the tests, with tensors that
have a size but no values. All activations count as float32, and attention as a fused kernel. The
CUDA context, the workspaces of libraries and the allocator's fragmentation are not counted.

The weights of DINOv2 and SAM 2 are downloaded if a preset uses them. With `--tracker`, the table
is that of one call of each trained tracker instead, whose code and weights are downloaded too.
"""

import argparse
import itertools
import math
import sys
import tempfile
import weakref
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import torch
from record import format_markdown, write_record
from torch import Tensor
from torch.fx.experimental import _config
from torch.utils._pytree import tree_leaves, tree_map_only
from torchvision.models import optical_flow

from omni.cli.doctor.workload import make_batch, make_field
from omni.config import Config, FlowConfig, load_config
from omni.correspondences.imported.named import NAMED_TRACKERS, NamedTracker
from omni.field.handover import BATCH_POSITIONS
from omni.field.reader import FieldReader, Seeds
from omni.field.training.objective import make_update, term_weights
from omni.geometry.coords import processing_size
from omni.preprocess.descriptors import load_feature_extractor
from omni.preprocess.flow.pairs import CACHED_FRAMES, schedule_pairs
from omni.preprocess.flow.raft import RaftFlow
from omni.preprocess.flow.raft_inference import RaftInference, choose_input_size
from omni.preprocess.flow.registry import wants_raft
from omni.preprocess.objects.segmenter import MAX_WINDOW_FRAMES
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import Weights, find_weights
from omni.storage.codec import PairMaps

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests" / "simulated"))
import devices

TRACKER_FRAME_SIZE = (480, 854)
TRACKER_CALLS = ((100, 512), (100, 128), (50, 128))
"""Numbers of frames and queries."""

PRESETS = ("draft", "cpu", "default", "omnimotion-cpu", "omnimotion")

DEVICE = torch.device("cuda", 0)

Size = tuple[int, int]


class Meter:
    """Runs the operations of the simulated device without values, and counts their live bytes."""

    def __init__(self) -> None:
        self.live = self.peak = 0
        self._storages: weakref.WeakSet[torch.UntypedStorage] = weakref.WeakSet()

    def execute(self, func: Any, args: tuple, kwargs: dict, index: int | None) -> Any:
        """Replace `devices.execute`. Values that are copied to the host are zero."""
        if index is None or func is torch.ops.aten._local_scalar_dense.default:
            return func(*tree_map_only(Tensor, self._to_host, args), **kwargs)
        args = tree_map_only(Tensor, lambda t: t.to("meta") if t.dim() else t, args)
        result = func(*args, **kwargs | ({"device": "meta"} if "device" in kwargs else {}))
        for tensor in tree_leaves(result):
            if isinstance(tensor, Tensor) and tensor.untyped_storage() not in self._storages:
                storage = tensor.untyped_storage()
                self._storages.add(storage)
                self._add(storage.nbytes())
                weakref.finalize(storage, self._add, -storage.nbytes())
        return result

    def _to_host(self, tensor: Tensor) -> Tensor:
        is_counted = tensor.is_meta and tensor.untyped_storage() in self._storages
        return torch.zeros(tensor.shape, dtype=tensor.dtype) if is_counted else tensor

    def _add(self, count: int) -> None:
        self.live += count
        self.peak = max(self.peak, self.live)


def _attend(query: Tensor, key: Tensor, value: Tensor, *args: Any, **kwargs: Any) -> Tensor:
    """Allocate only the result of attention, as CUDA's fused kernels do."""
    return query.new_empty(*query.shape[:-1], value.shape[-1])


@contextmanager
def count_bytes() -> Iterator[Meter]:
    """Count the tensors that are created on the simulated device inside the block."""
    meter = Meter()
    with (
        devices.simulated(),
        # Boolean masks have no values either, so they count as selecting everything.
        _config.patch(meta_nonzero_assume_all_nonzero=True),
        patch.object(devices, "execute", meter.execute),
        patch.object(torch.nn.functional, "scaled_dot_product_attention", _attend),
    ):
        yield meter


@cache
def measure_raft(variant: str, resolution: int, video_size: Size) -> tuple[int, int]:
    """Return the peak bytes of RAFT on a batch with an empty cache, and those of a cached frame."""
    size = choose_input_size(video_size, resolution)
    first, second, target = (np.full((*size, 3), value, np.uint8) for value in range(3))
    # More updates take no more memory.
    config, name = FlowConfig(updates=2, raft_resolution=resolution), f"raft-{variant}"
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "random.pth"
        torch.save(getattr(optical_flow, f"raft_{variant}")(weights=None).state_dict(), path)
        with count_bytes() as meter:
            network, live = RaftInference(Weights(path, name, "given"), str(DEVICE), config), []
            provider = RaftFlow(network)
            for source in (first, second):
                provider.estimate_batch([(source, target, None)] * provider.batch)
                live.append(meter.live)
    frame_bytes = live[1] - live[0]
    return meter.peak - 2 * frame_bytes, frame_bytes


@cache
def measure_dinov2(size: Size) -> int:
    """Return the peak bytes of DINOv2 on one batch of frames of `size` (H, W)."""
    with count_bytes() as meter:
        extractor = load_feature_extractor(find_weights("dinov2"), str(DEVICE))
        extractor.extract_batch([np.zeros((*size, 3), np.uint8)] * extractor.batch)
    return meter.peak


@cache
def measure_sam2(num_objects: int) -> int:
    """Return the peak bytes of SAM 2 with a full window of embeddings, for any frame size."""
    image, masks = np.zeros((8, 8, 3), np.uint8), np.ones((num_objects, 8, 8), bool)
    with count_bytes() as meter:
        network = Sam2(find_weights("sam2").path, DEVICE)
        levels = network.embed(image).levels
        window = [[level.clone() for level in levels] for _ in range(MAX_WINDOW_FRAMES)]
        embedding = network.embed(image)
        memories = [[network.memorize(embedding, mask)] for mask in masks]
        network.track(embedding, memories, memories)
        del window
    return meter.peak


def measure_fit(config: Config, num_frames: int, size: Size) -> int:
    """Return the peak bytes of fitting one window, without its training data."""
    with count_bytes() as meter:
        field = make_field(config, num_frames, size, DEVICE)
        field_bytes, batch = meter.live, make_batch(config, field)
        update = make_update(field, config.optim)
        update.compute_gradients(batch, term_weights(config.loss, 1.0))
    # The field has two Adam moments. All three are copied for rollbacks, and again for saving.
    return meter.peak + (3 * 3 - 1) * field_bytes


def measure_tracks(config: Config, num_frames: int, size: Size) -> int:
    """Return the peak bytes of reading one batch of tracks from the field of a window."""
    with count_bytes() as meter:
        reader = FieldReader(
            make_field(config, num_frames, size, DEVICE), np.zeros((1, *size, 3), "u1")
        )
        count = BATCH_POSITIONS[DEVICE.type] // num_frames
        xy, times = torch.zeros(count, 2, device=DEVICE), torch.arange(num_frames, device=DEVICE)
        seeds = Seeds(xy, times.new_zeros(count), xy[:, 0])
        reader.track(seeds, reader.observe_patch(xy, seeds.time), times)
    return meter.peak + 3 * (num_frames - 1) * math.prod(size)  # the other frames


def count_training_data(config: Config, num_frames: int, size: Size) -> int:
    """Return the bytes of one window's frames, pseudo-depths, flows and consistency maps."""
    pairs = schedule_pairs(num_frames, config.flow.pairs, config.flow.max_gap)
    vector_bytes = 4 + 1 + 4 * config.flow.chain  # flow, consistency and chained flow
    return (3 + 1) * num_frames * math.prod(size) + vector_bytes * PairMaps.layout(pairs, size)[-1]


def measure_preset(config: Config, num_frames: int, video_size: Size) -> dict[str, int]:
    """Return the peak bytes of each stage, or 0 if it does not use the GPU."""
    size = processing_size(video_size, config.data.resolution)
    window = min(num_frames, config.model.window), size
    flow, raft_bytes = config.flow, 0
    if wants_raft(flow, on_gpu=True):
        batch_bytes, frame_bytes = measure_raft(flow.raft, flow.raft_resolution, video_size)
        raft_bytes = batch_bytes + min(num_frames, CACHED_FRAMES) * frame_bytes
    networks = {
        "RAFT": raft_bytes,
        "DINOv2": measure_dinov2(video_size) if config.descriptors.provider != "none" else 0,
        "SAM 2": measure_sam2(config.objects.limit) if config.objects.provider != "none" else 0,
    }
    field = {
        "fit": measure_fit(config, *window),
        "training data": count_training_data(config, *window),
        "tracks": measure_tracks(config, *window),
    }
    # The networks stay loaded until preprocessing ends, and a fit renders its summaries.
    return networks | field | {"peak": max(sum(networks.values()), sum(field.values()))}


def measure_tracker(name: str, num_frames: int, num_queries: int) -> int:
    """Return the peak bytes of one call of a trained tracker, with its weights."""
    video = np.zeros((num_frames, *TRACKER_FRAME_SIZE, 3), np.uint8)
    with count_bytes() as meter:
        NamedTracker(name, DEVICE)(video, np.ones((num_queries, 3), np.float32))
    return meter.peak


def to_gigabytes(sizes: dict[str, int]) -> dict[str, float]:
    """Convert numbers of bytes for the table."""
    return {name: round(size / 1e9, 1) for name, size in sizes.items()}


def main() -> None:
    """Print the memory of each preset and stage, or of each tracker and size of a call, in GB."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--config", nargs="+", default=PRESETS, help="presets or YAML files")
    parser.add_argument("--frames", type=int, nargs="+", default=[100], help="lengths of the video")
    parser.add_argument("--size", type=int, nargs=2, default=(1080, 1920), metavar=("H", "W"))
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("--tracker", nargs="+", choices=NAMED_TRACKERS, help="trained trackers")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options, rows = parser.parse_args(), []
    if options.tracker:
        for count, queries in TRACKER_CALLS:
            sizes = {name: measure_tracker(name, count, queries) for name in options.tracker}
            rows.append({"frames": count, "queries": queries, **to_gigabytes(sizes)})
    else:
        for preset, count in itertools.product(options.config, options.frames):
            stages = measure_preset(load_config(preset, options.set), count, tuple(options.size))
            rows.append({"preset": preset, "frames": count, **to_gigabytes(stages)})
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.out:
        write_record(options.out, results=rows)


if __name__ == "__main__":
    main()
