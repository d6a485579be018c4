"""Compute and cache anchors: the coarse grid of tracks from which dense tracking starts."""

import logging
from collections.abc import Iterable
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np

from omni.config import Config
from omni.errors import OmniError
from omni.runtime.files import make_folder
from omni.runtime.hashing import digest, digest_files
from omni.runtime.progress import progress_bar
from omni.storage.layout import RunPaths
from omni.storage.store import Store
from omni.tracking.dense import open_anchor_stage, track_anchors
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import SELECTOR_WEIGHTS_PATH
from omni.tracking.selection.nodes import make_node_grid

__all__ = ["attach_anchors", "count_anchors", "hash_anchor_inputs", "select_anchor_frames"]

log = logging.getLogger(__name__)

ANCHOR_BUDGET_FRAMES = 600
"""Limit on the number of anchor grids of a warper times the length of the video."""


def count_anchors(store: Store) -> int:
    """Count the anchors of one frame."""
    return make_node_grid(store.size)[0][..., 0].size


def select_anchor_frames(frames: Iterable[int], num_frames: int) -> list[int]:
    """Subsample frames evenly to fit the budget, because each grid is tracked through the video."""
    groups = np.array_split(sorted(set(frames)), max(1, ANCHOR_BUDGET_FRAMES // num_frames))
    return [int(group[len(group) // 2]) for group in groups if len(group)]


def hash_anchor_inputs(store: Store, config: Config, checkpoint: Path | None) -> str:
    """Hash everything that anchors depend on. `checkpoint` is None if the fit is not used."""
    stages = {name: stage["key"] for name, stage in store.manifest["stages"].items()}
    checkpoints = [] if checkpoint is None else [checkpoint]
    files = digest_files(*checkpoints, RunPaths(store.run).matches, SELECTOR_WEIGHTS_PATH)
    return digest(stages, vars(config.tracking), files)


def attach_anchors(predictor: TrackPredictor, store: Store, frame: int, key: str) -> TrackPredictor:
    """Return a copy of a predictor that starts from the anchors of one frame.

    Anchors are cached in the run folder, and an interrupted computation resumes. A read-only run
    uses a temporary folder instead.

    Args:
        predictor: Predictor that tracks the anchors.
        store: Preprocessed data of the run.
        frame: Index of the frame in which the anchors start.
        key: Result of `hash_anchor_inputs`.

    Raises:
        OmniError: Neither the run folder nor a temporary folder is writable.
    """
    cache = RunPaths(store.run).anchors / str(frame)
    with TemporaryDirectory() as temporary:
        try:
            make_folder(cache)
            stage = open_anchor_stage(cache, key, store.size, store.num_frames)
        except (OSError, OmniError) as error:
            log.warning("continuing without caching the anchors of dense tracking: %s", str(error))
            stage = open_anchor_stage(Path(temporary), key, store.size, store.num_frames)
        with progress_bar("anchors", count_anchors(store), unit="tracks") as bar:
            anchors = track_anchors(predictor, frame, stage, bar.update)
    return predictor.with_anchors(anchors)
