"""Gather the evidence against the positions that optical flow and the masks have given.

Shapes: N points, T frames.
"""

import numpy as np
import torch

from omni.config import TrackingConfig
from omni.correspondences.contradiction import ColorCheck
from omni.correspondences.interface import FrameQueries, Selection
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.sources import Trait, has_trait
from omni.correspondences.verdict import Evidence, judge_selection

__all__ = ["CheckStep"]


class CheckStep:
    """Runs all checks of the long tracks, and passes their evidence to the verdict.

    Args:
        scene: The video in which the points are tracked.
        settings: Switches of the checks.
    """

    def __init__(self, scene: SceneAnalysis, settings: TrackingConfig):
        self._scene = scene
        self._checks_membership = settings.membership
        self._colors = ColorCheck(scene.store.frames)
        self._frames = np.arange(scene.store.num_frames)

    def refine(self, queries: FrameQueries, tracks: Selection) -> None:
        """Lower in place the visibility and the confidence of `tracks` where a check objects."""
        evidence = Evidence(
            is_off_object=self._check_membership(queries, tracks),
            is_contradicted=self._check_colors(queries, tracks),
            is_disconnected=~self._scene.are_connected(queries.frames, self._frames),
        )
        judge_selection(tracks, evidence)

    def _check_membership(self, queries: FrameQueries, tracks: Selection) -> np.ndarray:
        if not self._checks_membership:
            return np.zeros(tracks.source.shape, bool)
        return self._scene.find_off_object(queries, self._frames, tracks.xy, tracks.source)

    def _check_colors(self, queries: FrameQueries, tracks: Selection) -> np.ndarray:
        """Test the assumed positions. A source that measures has compared the colors itself."""
        is_assumed = has_trait(tracks.source, Trait.ASSUMED)
        tested = is_assumed & has_trait(tracks.source, Trait.REFUTABLE) & (tracks.visibility > 0)
        contradicted = self._colors.find_contradictions(
            query_frames=torch.tensor(queries.frames),
            query_xy=torch.tensor(queries.xy).float(),
            frames=self._frames,
            xy=torch.tensor(tracks.xy).float(),
            tested=torch.from_numpy(tested),
            is_assumed=torch.from_numpy(is_assumed),
        )
        return contradicted.numpy()
