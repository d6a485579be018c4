"""Segment on demand the objects that tracking has done without.

All objects are then segmented as at the full effort, and stored beside those that guide the
tracking, whose numbers they keep. So no track changes, and the video is not needed.
"""

import logging
import math

import numpy as np

from omni.config import Config
from omni.errors import OmniError
from omni.io.masks import is_partial
from omni.preprocess.objects.stage import make_segmenter, match_numbers, write_object_labels
from omni.preprocess.pretrained.weights import find_weights, optional_weights
from omni.runtime.files import require_disk_space
from omni.runtime.memory import release_pages
from omni.runtime.progress import progress_bar
from omni.runtime.threads import count_network_threads
from omni.storage.lock import lock_run, wait_for_turn
from omni.storage.partial import PartialStage
from omni.storage.report import record_stage
from omni.storage.stage import LABELS
from omni.storage.store import Store

__all__ = ["complete_objects", "lacks_objects", "write_all_labels"]

log = logging.getLogger(__name__)


def lacks_objects(store: Store) -> bool:
    """Return whether `store.objects` may miss some objects, or is None."""
    stages = store.manifest["stages"]
    is_selective = store.has_effort_map and "masks" not in stages
    return "labels" not in stages and (is_selective or "objects" not in stages)


def complete_objects(store: Store, config: Config, device: str, is_required: bool = False) -> None:
    """Make `store.objects` hold all moving objects, or else all given ones in every frame.

    Args:
        store: Store of a run with finished flow. It is updated.
        config: Settings of the run.
        device: Device of SAM 2.
        is_required: Whether the caller cannot do without them. Otherwise, they are left out if the
            settings switch them off, and with a warning if they cannot be computed.

    Raises:
        OmniError: They are required, but the weights are unavailable, or the run is in use or not
            writable.
    """
    if not lacks_objects(store):
        return
    if is_required:
        _write_labels(store, config, device)
    elif config.objects.provider != "none" and optional_weights("sam2"):
        try:
            _write_labels(store, config, device)
        except OmniError as error:
            log.warning("continuing without the objects that are not segmented yet: %s", str(error))


def _write_labels(store: Store, config: Config, device: str) -> None:
    with wait_for_turn(store.run), lock_run(store.run):
        current = Store(store.run)
        key = LABELS.key(store.keys, config)
        if key != LABELS.key(current.keys, config):
            raise OmniError(f"another command has changed {store.run}: run this one again")
        if not current.has(LABELS.name, key):
            _segment(current, config, device, key)
    store.manifest = current.manifest


def _segment(store: Store, config: Config, device: str, key: str) -> None:
    name = LABELS.name
    shape = store.num_frames, *store.size
    require_disk_space(store.folder, 2 * math.prod(shape), "the objects", "free some space")
    log.info("segmenting all objects, and storing them in %s", store.run)
    with (
        record_stage(store.run, name, key, section="preprocessing"),
        store.stage(name, key, {name: (shape, np.uint8)}, store.num_frames) as stage,
    ):
        write_all_labels(store, config, device, stage)


def write_all_labels(store: Store, config: Config, device: str, stage: PartialStage) -> None:
    """Fill the stage `labels` through a temporary file, since the numbers are known only last.

    Raises:
        OmniError: The weights are needed, and unavailable.
    """
    count = store.num_frames
    segmenter = None
    if store.masks is None or any(map(is_partial, store.masks)):
        threads = count_network_threads(device)
        segmenter = make_segmenter(store, find_weights("sam2"), device, threads)
    layout = {"found_labels": ((count, *store.size), np.uint8)}
    found = PartialStage(store.folder, stage.key, layout, count)
    try:
        with progress_bar("objects", count, int(found.done.sum()), "frames") as bar:
            write_object_labels(store, segmenter, config.objects, found, bar, True)
        _copy_renumbered(found.arrays["found_labels"], store.tracked_objects, stage)
    finally:
        found.release()
    found.discard()


def _copy_renumbered(labels: np.ndarray, tracked: np.ndarray | None, stage: PartialStage) -> None:
    numbers = np.arange(256) if tracked is None else match_numbers(labels, tracked)
    for t in range(len(labels)):
        stage.arrays[LABELS.name][t] = numbers[labels[t]]
        stage.mark_done(t)
        release_pages([labels, *stage.arrays.values()])
