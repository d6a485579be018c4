"""Track points through one span of frames with optical flow: select a path, then refine it.

To add a step, write a class with the method `Step.refine`, and list it in `FlowTracker.steps`.
If it proposes positions, it comes before `CheckStep`, and declares a source in `sources`.

Shapes: N points, T frames. Positions are in processing pixels.
"""

from collections.abc import Sequence
from functools import partial

import numpy as np
import torch

from omni.config import Config, TrackingConfig
from omni.correspondences.checks import CheckStep
from omni.correspondences.cutouts import CutoutStep, ObjectTracker
from omni.correspondences.flow.chain_tracks import track_chains
from omni.correspondences.imported.step import ImportedStep
from omni.correspondences.interface import FrameQueries, Selection, Step
from omni.correspondences.rigid import RigidStep
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection import select_tracks
from omni.correspondences.smoothing import smooth_positions
from omni.geometry.coords import inside
from omni.io.tracks.api import Tracks
from omni.runtime.threads import run_in_slices
from omni.storage.store import Store

__all__ = ["FlowTracker"]

MAX_BATCH_POSITIONS = 2**18
"""Number of points times frames that a thread tracks at once."""

BYTES_PER_POSITION = 600
"""Peak memory per point and frame of a batch."""


class FlowTracker:
    """Runs `sampling.tracker` on a preprocessed video, all frames of which it holds in memory.

    Args:
        store: Preprocessed frames and flows; see `select_window`.
        config: Settings of the run.
        matches: Another tracker's tracks in original pixels, if any.
        device: Device of the appearance filter of plain chains, and of re-detection.
        is_cutout: Whether the video shows one moving object, and thus no static scene.

    Attributes:
        scene: Properties of the video that all points share.
        imported: The step that weighs the matches against the flow, if there are any.
        steps: The steps that refine the selected tracks, in order.
    """

    def __init__(
        self,
        store: Store,
        config: Config,
        matches: Tracks | None = None,
        device: torch.device | str = "cpu",
        is_cutout: bool = False,
    ):
        self.store = store
        self.config = config
        self.device = device
        self._is_cutout = is_cutout
        settings = config.tracking
        self.scene = SceneAnalysis(store, settings.reconstruction)
        self.imported = None if matches is None else ImportedStep(matches, store)

        self.steps: list[Step] = []
        if config.sampling.tracker == "full":
            self.steps = self._list_object_steps()
            if not is_cutout:  # there, the mask vouches for the object where the flow fails
                self.steps.append(CheckStep(self.scene, settings))
        if self.imported is not None:
            self.steps.append(self.imported)

    def track(self, queries: FrameQueries) -> Selection:
        """Estimate the position of each point in every frame."""
        if not len(queries):
            return Selection.lost(np.empty((0, self.store.num_frames, 2), np.float32))
        if self.config.sampling.tracker == "chains":
            threshold = self.config.flow.appearance_threshold
            tracks = track_chains(self.store, queries, threshold, self.device)
            return _refine(self.steps, queries, tracks)

        parts = run_in_slices(
            lambda rows: self._track_batch(queries.subset(rows)),
            len(queries),
            MAX_BATCH_POSITIONS // self.store.num_frames,
            MAX_BATCH_POSITIONS * BYTES_PER_POSITION,
        )
        return Selection.concatenate(parts)

    def _track_batch(self, queries: FrameQueries) -> Selection:
        """Select, refine and smooth the tracks of one batch of queries."""
        scene = self.scene
        store = self.store
        settings = self.config.tracking
        may_be_static = not self._is_cutout
        tracks = _select_and_refine(scene, settings, self.steps, queries, may_be_static)
        tracks.xy = smooth_positions(
            tracks.xy,
            tracks.sigma,
            queries.frames,
            queries.xy,
            scene.camera,
            settings.smoothing,
            store.timeline.time_based_numbers,
        )

        tracks.confidence *= inside(tracks.xy, store.size)
        return tracks

    def _list_object_steps(self) -> list[Step]:
        """Return the steps that propose positions for the points on objects."""
        labels = self.store.tracked_objects
        if labels is None:
            return []

        objects = []
        for cutout, store in self.store.open_cutouts():  # a cutout is a video of its own
            tracker = FlowTracker(store, self.config, is_cutout=True)
            objects.append(ObjectTracker(cutout, labels, store.size, tracker.track))
        steps: list[Step] = [CutoutStep(objects)] if objects else []

        settings = self.config.tracking
        if settings.rigid_objects:
            track_so_far = partial(_select_and_refine, self.scene, settings, tuple(steps))
            steps.append(RigidStep(self.scene, labels, track_so_far))
        return steps


def _select_and_refine(
    scene: SceneAnalysis,
    settings: TrackingConfig,
    steps: Sequence[Step],
    queries: FrameQueries,
    may_be_static: bool = True,
) -> Selection:
    return _refine(steps, queries, select_tracks(scene, queries, settings, may_be_static))


def _refine(steps: Sequence[Step], queries: FrameQueries, tracks: Selection) -> Selection:
    for step in steps:
        step.refine(queries, tracks)
    return tracks
