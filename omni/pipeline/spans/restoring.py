"""Keep a long video's run within its disk budget, and compute again what that has deleted."""

import atexit
import logging
import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path

import numpy as np

from omni.errors import OmniError
from omni.io.images.tone_curve import ToneCurve
from omni.pipeline.saved_request import read_request
from omni.pipeline.spans.job import Recording, SpanJob
from omni.pipeline.spans.seams import write_pairs, write_seam
from omni.pipeline.stages.cutouts import compute_cutouts
from omni.pipeline.videos import open_selected_video
from omni.runtime.files import atomic_path, remove
from omni.runtime.files import replace as rename
from omni.runtime.threads import as_task
from omni.storage.layout import RunPaths
from omni.storage.lock import is_locked, wait_for_turn
from omni.storage.packing import EVICTABLE, PAIR_STAGES, write_items
from omni.storage.publishing import pack_store
from omni.storage.settings import inference_device, resolve_settings
from omni.storage.spans import parse_span, plan_spans
from omni.storage.store import Store

__all__ = ["evict", "measure_folder", "restore"]

log = logging.getLogger(__name__)

SPANS_IN_USE = 3
"""Number of the newest files of each stage that stay while work is under way."""


def measure_folder(folder: Path) -> int:
    """Add up the sizes of the files in a folder, which may be changing, or of one file."""
    total = folder.stat().st_size if folder.is_file() else 0
    for parent, _, names in os.walk(folder):
        for name in names:
            with suppress(OSError):
                total += os.lstat(os.path.join(parent, name)).st_size
    return total


def evict(folder: Path, budget_gb: float, in_use: int = SPANS_IN_USE) -> int:
    """Delete `EVICTABLE` files, the oldest first, and return the bytes that remain over budget."""
    spans = RunPaths(folder).spans
    if not budget_gb or spans.is_symlink():
        return 0
    excess = measure_folder(folder) - round(1e9 * budget_gb)
    for stages in EVICTABLE:
        found = []
        for store in spans.glob("*/store") if excess > 0 else ():
            with suppress(OSError):  # another process is doing the same
                if paths := _list_packed(store, stages):
                    found.append((paths[0].stat().st_mtime, paths))
        for _, paths in sorted(found, reverse=True)[in_use:][::-1]:
            for path in paths if excess > 0 else ():
                with suppress(OSError):
                    size = measure_folder(path)
                    rename(path, doomed := path.with_name(f".{path.name}.evicted"))
                    remove(doomed)  # a part of a folder would pass for damaged
                    excess -= size
    return max(0, excess)


def _list_packed(store: Path, stages: tuple[str, ...]) -> list[Path]:
    """List the files of some stages in the store of a span, unless that is still being written."""
    if store.resolve() != store.parents[1].resolve() / store.parent.name / store.name:
        return []  # a link may lead to files that are not the run's
    if any(store.glob("*.npy")):
        return []
    return [path for name in stages for path in (*store.glob(f"{name}.*.pack"), *store.glob(name))]


def restore(span: Path, folder: Path, stage: str, is_restored: Callable[[], bool]) -> None:
    """Write a stage's files in the `span` of a run `folder` again. Its manifest stays as it is.

    Raises:
        OmniError: The video is missing, or the run is not writable.
    """
    store = Store(span, owner=folder)
    if stage not in store.manifest["stages"]:
        raise OmniError(f"another command has changed {folder}: open it again")
    # Each of them may wait for a turn at an earlier one.
    rank = next(k for k, stages in enumerate(EVICTABLE) if stage in stages)
    with wait_for_turn(store.folder / f"restoring-{rank}"), as_task():
        if is_restored():
            return
        frames = parse_span(store.run.name)
        log.info("restoring the %s of the span %d-%d", stage, frames[0], frames[-1])
        job = _make_job(store, folder, frames, stage)
        if stage == "frames":
            images = [job.crop_and_resize(image, job.size) for image in job.enhanced_source]
            write_items(store.packed.locate(stage, store.keys[stage]), images)
        elif stage == "seam":
            write_seam(job, store.keys[stage])
        elif stage == "cutouts":
            with atomic_path(store.file(stage)) as temporary:
                compute_cutouts(job, store.list_cutouts(), temporary)
                for path in temporary.iterdir():
                    pack_store(Store(path))
        else:
            names = filter(store.keys.get, ("frames", "masks", "descriptors"))
            arrays = {name: np.asarray(store.read_array(name)) for name in names}
            meta = store.meta("frames")
            stages = filter(store.keys.get, PAIR_STAGES)
            paths = {name: store.packed.locate(name, store.keys[name]) for name in stages}
            write_pairs(job, paths, arrays, meta, store.key_frames, store.pairs, [])
    evict(folder, job.config.disk_gb)
    _evict_at_exit(folder.absolute(), job.config.disk_gb)


@cache
def _evict_at_exit(folder: Path, budget_gb: float) -> None:
    """Delete the files that this process has kept in use, unless a command is going to."""
    atexit.register(lambda: is_locked(folder) or evict(folder, budget_gb, in_use=0))


def _make_job(store: Store, folder: Path, frames: range, stage: str) -> SpanJob:
    """Return the job that has computed a span, as far as its frames and its flow need it."""
    config = resolve_settings(folder)
    config = replace(config, device=inference_device(config))
    remedy = f"its {stage} were deleted to save disk space, so put the video back"
    meta = store.meta("frames")
    curve = meta.get("curve") and ToneCurve.from_record(meta["curve"])
    video = replace(open_selected_video(folder, remedy=remedy), curve=curve)
    spans = plan_spans(len(video), config.data.span)
    if frames not in spans:
        raise OmniError(f"another command has changed the frames of {folder}: open it again")
    saved = read_request(folder)
    options = {"flow_provider": saved.flow_provider if saved else ""}
    recording = Recording(
        folder, video, config, spans, removes_layer=meta["fixed_layer"], options=options
    )
    return replace(recording.make_job(spans.index(frames), (), None, None), store=store)
