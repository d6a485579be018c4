"""Compute the flow of all scheduled frame pairs, each after the shorter ones that it spans."""

from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from itertools import chain, pairwise

import numpy as np
import torch
from torch import Tensor
from tqdm import tqdm

from omni.preprocess.flow import tensors
from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.foreground import estimate_around_changes
from omni.preprocess.flow.jumps import Jumps
from omni.preprocess.flow.lighting import MovingLight, match_lighting
from omni.preprocess.flow.outlines import OutlineMotion
from omni.preprocess.flow.pairs import CACHED_FRAMES, composition_path, order_pairs
from omni.preprocess.flow.pooling import NoisyFrames
from omni.preprocess.flow.provider import FlowProvider, ImagePair
from omni.preprocess.flow.raft import RaftFlow, RaftFrame
from omni.preprocess.flow.remote import RemoteFlow
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.flow.tensors import compose, download, upload
from omni.preprocess.flow.warp import resize_flow
from omni.preprocess.parallel import run_items
from omni.runtime.memory import release_pages
from omni.runtime.threads import chunk_slices, locked_cache
from omni.storage.codec import FLOW_SCALE, PairMaps, encode_flow
from omni.storage.partial import PartialStage

__all__ = ["FlowWriter"]


class FlowWriter:
    """Computes the flow of frame pairs, and writes it to `stage.arrays["flow"]`.

    Flow between frames that are not adjacent is initialized by composing shorter flows. These are
    read back in their stored, quantized form, so that a resumed run produces the same bytes as an
    uninterrupted one.

    Args:
        stage: Stage that receives the flow and records progress.
        bar: Progress bar, advanced once per pair.
        pairs: `(K, 2)` source and target frame indices, starting with the pairs of key frames.
        size: Processing size (h, w), to which the flow is downsampled.
        key_frames: Ascending indices of the key frames.
        shots: `(T,)` shot ID of each frame.
        jumps: Jumps of the camera, across which the flow starts from an alignment.
        background: Static pixels, whose flow is set to zero.
        light: If given, it tells which pairs need the same light.
        noise: If given, it pools the flow of noisy frames.
        num_known: Number of leading pairs that the stage holds already.

    Attributes:
        filling_levels: Indices of the pairs that are not of two key frames, which must be written
            first; see `run_items`.
    """

    def __init__(
        self,
        stage: PartialStage,
        bar: tqdm,
        pairs: np.ndarray,
        size: tuple[int, int],
        key_frames: np.ndarray,
        shots: np.ndarray,
        jumps: Jumps,
        background: StaticBackground,
        light: MovingLight | None,
        noise: NoisyFrames | None,
        num_known: int = 0,
    ):
        self._stage = stage
        self._bar = bar
        self._pairs = pairs
        self._size = size
        self._jumps = jumps
        self._background = background
        self._light = light
        self._noise = noise
        counted = key_frames.searchsorted(pairs)
        self._flow = PairMaps(stage.arrays["flow"], counted, size)
        self._index = {(int(i), int(j)): k for k, (i, j) in enumerate(pairs)}
        self._key_shots = np.where(np.isin(np.arange(len(shots)), key_frames), shots, -1)
        count = int(np.isin(pairs, key_frames).all(1).sum())
        self._num_known = num_known
        self._key_pairs = counted[num_known:count]
        self.filling_levels = [list(range(count, len(pairs)))]

    def order_key_pairs(self, width: int) -> list[list[int]]:
        """Return the indices of the other pairs that are not known; see `order_pairs`."""
        levels = order_pairs(self._key_pairs, width)
        return [[self._num_known + k for k in level] for level in levels]

    def write(
        self,
        levels: Sequence[Sequence[int]],
        frames: np.ndarray,
        provider: FlowProvider,
        outlines: OutlineMotion | None = None,
        originals: np.ndarray | None = None,
        remote: RemoteFlow | None = None,
    ) -> None:
        """Write the unfinished pairs of `filling_levels` or `order_key_pairs`.

        Args:
            levels: One of these.
            frames: `(T, H, W, 3)` uint8 RGB frames at the resolution for flow estimation.
            provider: Flow method.
            outlines: If given, regions of one color get the motion of their outlines.
            originals: The frames at a higher resolution, for the network of a `RaftFlow`.
            remote: Copies of the provider on a cluster, which are used instead of it.
        """
        pairs = self._pairs
        flow = self._flow
        device = provider.network.device if isinstance(provider, RaftFlow) else torch.device("cpu")

        def load_frame(t: int) -> RaftFrame:
            image = np.asarray(frames[t])
            original = image if originals is None else np.asarray(originals[t])
            return RaftFrame(image, original, device)

        get_frame = locked_cache(load_frame, CACHED_FRAMES)

        def read_pair(video: np.ndarray, k: int, initial: Tensor | None) -> ImagePair:
            source, target = pairs[k].tolist()
            first = np.asarray(video[source])
            second = np.asarray(video[target])
            flow_init = None if initial is None else download(initial[None])[0]
            if self._needs_same_light(source, target):
                second = match_lighting(first, second, flow_init)
            return first, second, flow_init

        def share_pair(k: int, initial: Tensor | None) -> list[RaftFrame]:
            source, target = pairs[k].tolist()
            if not self._needs_same_light(source, target):
                return [get_frame(source), get_frame(target)]
            image = read_pair(frames, k, initial)[1]
            original = image if originals is None else read_pair(originals, k, initial)[1]
            return [get_frame(source), RaftFrame(image, original, device)]

        def prepare_pair(k: int, initial: Tensor | None) -> ImagePair:
            first, second, flow_init = read_pair(frames, k, initial)
            if getattr(provider, "handles_exposure", False):
                return first, second, flow_init
            return first, match_exposure(first, second, flow_init), flow_init

        def estimate(group: Sequence[int], initial: list[Tensor | None]) -> list[np.ndarray]:
            if remote is None and isinstance(provider, RaftFlow):
                return provider.estimate_frames(
                    list(map(share_pair, group, initial, strict=True)), initial
                )
            prepared = list(map(prepare_pair, group, initial, strict=True))
            static = [self._background.has_static_camera(*pairs[k].tolist()) for k in group]
            coarse = [bool(flow.spacing[k] > 1) for k in group]
            if remote is None:
                return _estimate(provider, prepared, [], static, coarse)
            images = []
            if originals is not None:
                read = partial(read_pair, originals)
                images = [np.array(pair[:2]) for pair in map(read, group, initial, strict=True)]
            batches = [
                (prepared[k], images[k], static[k], coarse[k])
                for k in chunk_slices(len(group), provider.batch)
            ]
            return list(chain.from_iterable(remote.map(_estimate, batches)))

        def compose_initial(group: Sequence[int]) -> list[Tensor | None]:
            work = partial(self._compose_shorter_flows, size=frames.shape[1:3], device=device)
            if isinstance(provider, RaftFlow) and not provider.refines_on_host:
                return provider.map_batches(work, group)
            return work(group)

        def compute_group(group: Sequence[int]) -> None:
            initial = compose_initial(group)
            estimated = estimate(group, initial)
            for k, composed, values in zip(group, initial, estimated, strict=True):
                source, target = pairs[k].tolist()
                stored = resize_flow(values, self._size)
                if self._noise is not None:
                    stored = self._noise.pool(source, target, stored)
                stored = self._background.zero_static_flow(source, target, stored)
                if outlines is not None and outlines.has_regions(source):
                    guess = stored
                    if composed is not None:
                        guess = resize_flow(download(composed[None])[0], self._size)
                    stored = outlines.fill_flat_regions(source, target, stored, guess)
                flow[k][:] = encode_flow(stored[:: flow.spacing[k], :: flow.spacing[k]])
            release_pages(video for video in (frames, originals) if video is not None)

        if remote is None and isinstance(provider, RaftFlow):
            provider.fit_batch(frames.shape[1:3])
        source = remote or provider
        run_items(self._stage, levels, compute_group, source.workers, self._bar, source.batch)

    def _needs_same_light(self, source: int, target: int) -> bool:
        return self._light is not None and self._light.misleads(source, target)

    def _compose_shorter_flows(
        self, group: Sequence[int], size: tuple[int, int], device: torch.device
    ) -> list[Tensor | None]:
        """Compose the initial flow of each pair on a device.

        Returns:
            The `(2, h, w)` flows at `size`, on the host, with None for adjacent frames that no
                jump separates.
        """
        batches: defaultdict[tuple, dict[int, list[int]]] = defaultdict(dict)
        composed: dict[int, Tensor] = {}
        for k in group:
            source, target = self._pairs[k].tolist()
            if (aligned := self._jumps.estimate_flow(source, target, size)) is not None:
                composed[k] = upload([aligned], torch.device("cpu"))[0]
            elif len(links := self._list_links(source, target)) > 1:
                batches[tuple(self._flow.spacing[links].tolist())][k] = links

        for spacings, paths in batches.items():
            total = torch.zeros(len(paths), 2, *self._size, device=device)
            for step, spacing in enumerate(spacings):
                stored = [self._flow[path[step]] for path in paths.values()]
                link = upload(stored, device) / FLOW_SCALE
                total = compose(total, link, (1, spacing))
            composed.update(zip(paths, tensors.resize_flow(total, size).cpu(), strict=True))
        return [composed.get(k) for k in group]

    def _list_links(self, source: int, target: int) -> list[int]:
        """List the pairs that lead from one frame to another."""
        step = 1 if target > source else -1
        path = list(range(source, target + step, step))
        if (self._key_shots[path[1:-1]] >= 0).any():
            path = composition_path(source, target, self._index, self._key_shots)
        return [self._index[pair] for pair in pairwise(path)]


def _estimate(
    provider: FlowProvider,
    pairs: Sequence[ImagePair],
    originals: Sequence[np.ndarray],
    has_static_camera: Sequence[bool],
    is_coarse: Sequence[bool],
) -> list[np.ndarray]:
    """Estimate the flows of one batch, with the further inputs that the provider can use."""
    if isinstance(provider, RaftFlow):
        return provider.estimate_batch(pairs, originals)
    if isinstance(provider, DisFlow):
        methods = [provider.make_coarse() if coarse else provider for coarse in is_coarse]
        return [
            estimate_around_changes(method, pair) if is_static else method.estimate(*pair)
            for method, pair, is_static in zip(methods, pairs, has_static_camera, strict=True)
        ]
    return provider.estimate_batch(pairs)
