"""The seam stage: the flow between the key frames on both sides of a span's first frame.

It carries the points that are hidden there. Each pair starts from the shorter flows that it spans.
"""

import os
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import islice
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from omni.pipeline.arrays import SKIPPED, StoreArray
from omni.pipeline.job import Job
from omni.pipeline.spans.job import SpanJob
from omni.pipeline.stages.consistency import write_chained, write_consistency
from omni.pipeline.stages.flow import write_flow
from omni.pipeline.task import Keys, Task
from omni.preprocess.flow.pairs import schedule_pairs
from omni.preprocess.shots import assign_shot_ids
from omni.runtime.files import describe_file
from omni.runtime.progress import progress_bar
from omni.storage.codec import PairMaps
from omni.storage.packing import PAIR_STAGES, write_items
from omni.storage.recipe import Stage
from omni.storage.stage import SEAM
from omni.storage.store import Store, assign_shots

__all__ = ["plan_seam", "write_pairs", "write_seam"]


class _Seam(StoreArray):
    """A packed file for each of `PAIR_STAGES`, in place of an array."""

    def fill(self, job: Job, stage: Stage, key: str, write: Callable[..., None]) -> None:
        write(key)


def plan_seam(job: Job, keys: Keys) -> Task:
    """Plan the seam of any span but the first."""
    if not isinstance(job, SpanJob) or not job.index:
        return SKIPPED
    earlier = job.recording.open_span(job.index - 1).keys
    key = SEAM.key(keys, job.config, earlier["evidence"], earlier["chained"])

    def write(key: str) -> None:
        job.store.drop_stage(SEAM.name)
        meta, paths = write_seam(job, key)
        files = {path.name: describe_file(path) for path in paths}
        job.store.record_stage(SEAM.name, key, files, meta, shape=[])
        job.store.remove_replaced()

    return Task(_Seam(), write, key)


def write_seam(job: SpanJob, key: str) -> tuple[dict, list[Path]]:
    """Write the files of a seam, and return its metadata and their paths."""
    own = job.store
    earlier = job.recording.open_span(job.index - 1)
    shared = earlier.num_frames - 1
    continued, shots = _match_shots(earlier, own)
    keys = np.union1d(earlier.key_frames, shared + own.key_frames)
    flow = job.config.flow
    pairs = keys[schedule_pairs(len(keys), flow.pairs, flow.max_gap, shots[keys])]
    pairs = pairs[(pairs.min(1) < shared) & (pairs.max(1) > shared)]
    meta = own.meta("evidence") | {"pairs": (pairs - shared).tolist(), "shots": continued}
    if not len(pairs):
        return meta, []

    first, stop = int(pairs.min()), int(pairs.max()) + 1
    known = [
        (store, k, [t + offset - first for t in pair])
        for store, offset in ((earlier, 0), (own, shared))
        for k, pair in enumerate(store.pairs.tolist())
        if all(first <= t + offset < stop and t + offset in keys for t in pair)
    ]
    arrays = {
        name: np.concatenate(
            [earlier.read_array(name)[first:], own.read_array(name)[1 : stop - shared]]
        )
        for name in ("frames", "masks", *["descriptors"] * bool(flow.appearance_threshold))
        if own.keys[name]
    }
    shots = shots[first:stop]
    cuts = (np.flatnonzero(np.diff(shots)) + 1).tolist()
    frames_meta = {"cuts": cuts, "shots": shots[[0, *cuts]].tolist()}
    start = job.frames.start - shared
    video = job.recording.video.excerpt(range(start + first, start + stop))
    keys = keys[(keys >= first) & (keys < stop)] - first
    names = filter(own.keys.get, PAIR_STAGES)
    paths = {name: own.packed.locate(f"{SEAM.name}.{name}", key) for name in names}
    job = replace(job, video=video)
    meta |= write_pairs(job, paths, arrays, frames_meta, keys, pairs - first, known)
    return meta, sorted(paths.values())


def _match_shots(earlier: Store, own: Store) -> tuple[list[list[int]], np.ndarray]:
    """Pair the shots of a span with the earlier ones that they continue, and label both spans.

    Returns:
        The IDs of both shots of each pair, and a shot ID (T,) for each frame of both spans.
    """
    shared = earlier.num_frames - 1
    before, after = earlier.shots, own.shots
    continued = {int(after[0]): int(before[-1])}
    cuts = [*earlier.meta("frames")["cuts"], *(shared + t for t in own.meta("frames")["cuts"])]
    if own.meta("frames")["cuts"]:
        frames = np.concatenate([earlier.frames[:shared], own.frames[:]])
        joint = assign_shots(cuts, assign_shot_ids(frames, cuts), len(frames))
        for t in own.meta("frames")["cuts"]:
            if len(same := np.flatnonzero(joint[: shared + 1] == joint[shared + t])):
                continued.setdefault(int(after[t]), int(before[same[-1]]))
    # Two shots of a span have no flow between them, so only one may continue a shot.
    continued = {
        shot: other for other, shot in {v: k for k, v in reversed(continued.items())}.items()
    }
    renamed = [continued.get(shot, before.max() + 1 + shot) for shot in after[1:].tolist()]
    return sorted(map(list, continued.items())), np.r_[before, renamed]


def write_pairs(
    job: Job,
    paths: dict[str, Path],
    arrays: dict[str, np.ndarray],
    frames_meta: dict,
    key_frames: np.ndarray,
    pairs: np.ndarray,
    known: list[tuple[Store, int, list[int]]],
) -> dict:
    """Compute and pack the `PAIR_STAGES` of pairs (K, 2), and return the metadata of the evidence.

    Args:
        job: A job whose source has the frames.
        paths: The file of each of these stages.
        arrays: The frames, and any masks and descriptors, by the name of their stage.
        frames_meta: Metadata of the frames.
        key_frames: Indices of the key frames.
        pairs: Frame pairs to compute.
        known: Each shorter pair that they build on: its store, its index there, its frames here.
    """
    pairs = np.array([*(pair for *_, pair in known), *pairs.tolist()])
    counted = key_frames.searchsorted(pairs)
    offsets = PairMaps.layout(counted, job.size)
    with TemporaryDirectory(
        f".{os.getpid()}.tmp", ".pairs.", job.store.folder, ignore_cleanup_errors=True
    ) as folder:
        store = Store.from_arrays(Path(folder), arrays, frames_meta)
        job = replace(job, store=store)
        flow = partial(write_flow, job, key_frames, pairs, num_known=len(known))
        stages = [
            ("flow", flow, (2,), np.int16),
            ("evidence", partial(write_consistency, job), (), np.uint8),
        ]
        stages += [("chained", partial(write_chained, job), (2,), np.int16)] * job.config.flow.chain
        for name, write, channels, dtype in stages:
            with (
                store.stage(
                    name, name, {name: ((offsets[-1], *channels), dtype)}, offsets
                ) as stage,
                progress_bar(name, len(pairs), len(known), "pairs", show=job.progress) as bar,
            ):
                maps = PairMaps(stage.arrays[name], counted, job.size)
                for row, (origin, k, _) in enumerate(known):
                    maps[row][:] = origin.read_pair_maps(name)[k]
                    stage.mark_done(row)
                del maps  # Windows cannot rename a mapped file
                write(stage, bar)
        for name, path in paths.items():
            write_items(path, list(islice(store.read_pair_maps(name), len(known), None)))
        store.adopt(store.manifest)  # unmaps the files, for the same reason
        return store.meta("evidence")
