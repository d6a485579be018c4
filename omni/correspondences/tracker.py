"""Track points with optical flow alone: select among candidates, then refine step by step.

To add a step, write a class with the method `Step.refine`, and list it in `FlowTracker.steps`.

Shapes: N points, T frames. Positions are in processing pixels.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import cached_property

import numpy as np
import torch

from omni.config import TrackingConfig
from omni.correspondences.interface import FrameQueries, Selection, Step
from omni.correspondences.redetection import Redetector
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection.network import SelectionNetwork, load_default_network
from omni.correspondences.selection.selector import select_tracks
from omni.correspondences.smoothing import Trajectories, smooth_positions
from omni.correspondences.steps.cutouts import CutoutStep, ObjectTracker
from omni.correspondences.steps.imported import ImportedStep
from omni.io.tracks.api import Tracks
from omni.runtime.progress import Progress, no_progress
from omni.storage.store import Store

__all__ = ["FlowTracker"]


class FlowTracker:
    """Tracks points through a preprocessed video. Nothing is loaded or computed before its use.

    Args:
        store: Preprocessed frames and flows.
        settings: Tracking settings. Defaults to `TrackingConfig()`.
        matches: Another tracker's tracks in original pixels, if any.
        device: Device of the selection network. Defaults to the CPU.
        network: Selection network on that device. Defaults to the shipped one.

    Attributes:
        scene: Properties of the video that all queries share.
    """

    def __init__(
        self,
        store: Store,
        settings: TrackingConfig | None = None,
        matches: Tracks | None = None,
        device: torch.device | None = None,
        network: SelectionNetwork | None = None,
    ):
        self.store, self.settings, self.matches = store, settings or TrackingConfig(), matches
        self.device, self._network = device or torch.device("cpu"), network
        self.scene, self._video = SceneAnalysis(store, self.settings.reconstruction), store

    def for_window(self, window: Store) -> "FlowTracker":
        """Return the same tracker for a result of `select_window` on its store."""
        if window is self.store:
            return self
        tracker = FlowTracker(window, self.settings, self.matches, self.device, self._network)
        tracker._video = self._video
        return tracker

    @cached_property
    def steps(self) -> list[Step]:
        """The steps that refine the selected tracks, in order, without those that lack input."""
        steps = CutoutStep(self.objects) if self.objects else None, self.imported
        return [step for step in steps if step is not None]

    @cached_property
    def imported(self) -> ImportedStep | None:
        """The step that weighs another tracker's tracks against the flow, if there are any."""
        return None if self.matches is None else ImportedStep(self.matches, self.store)

    def track(self, queries: FrameQueries, progress: Progress = no_progress) -> Selection:
        """Estimate the position of each query in every frame, without smoothing.

        Args:
            queries: Points to track.
            progress: Called with the number of newly finished points, possibly from several
                threads.
        """
        tracks = select_tracks(self.scene, self.network, queries, progress)
        for step in self.steps:
            step.refine(queries, tracks)
        return tracks

    def redetect(
        self, entry: FrameQueries, tracks: Selection, track: Callable[[FrameQueries], Selection]
    ) -> np.ndarray:
        """Re-detect lost tracks in place, if the settings allow it; see `Redetector.link`."""
        if not self.settings.redetection:
            return np.zeros_like(tracks.sigma)
        return self._redetector.link(entry, tracks, track)

    @cached_property
    def _redetector(self) -> Redetector:
        return Redetector(self._video, np.array(self.store.span))

    def track_smoothly(self, queries: FrameQueries, progress: Progress = no_progress) -> Selection:
        """Apply `track` and then `smooth`."""
        return self.smooth(queries, self.track(queries, progress))

    def smooth(self, queries: FrameQueries, tracks: Selection) -> Selection:
        """Return `tracks` with the positions of `fit_trajectories`, and exact at the queries."""
        xy = self.fit_trajectories(queries, tracks).at(np.arange(self.store.num_frames))
        xy[np.arange(len(queries)), queries.frames] = queries.xy
        return replace(tracks, xy=xy)

    def fit_trajectories(self, queries: FrameQueries, tracks: Selection) -> Trajectories:
        """Fit a spline to each track, which removes jitter and is defined between frames."""
        return smooth_positions(
            tracks.xy,
            tracks.sigma,
            queries.frames,
            queries.xy,
            self.scene.camera,
            self.settings.smoothing,
            self.store.timeline.time_based_numbers,
        )

    @property
    def network(self) -> SelectionNetwork:
        """Network that selects among the candidates."""
        return load_default_network(self.device) if self._network is None else self._network

    @cached_property
    def objects(self) -> list[ObjectTracker]:
        """Trackers of the objects that have a cutout, which is tracked like a video of its own."""
        labels, objects = self.store.objects, []
        for cutout, store in self.store.open_cutouts():
            assert labels is not None
            own = FlowTracker(store, self.settings, device=self.device)
            objects.append(ObjectTracker(cutout, labels, own.scene.flow_graph, own.track_smoothly))
        return objects
