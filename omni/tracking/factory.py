"""Build predictors from the results of a run. No other module chooses the parts of a query."""

import logging
from collections.abc import Callable, Sequence
from functools import cache, partial
from pathlib import Path

import torch

from omni.config import Config
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.field.motion import MotionField
from omni.field.windows import Windows
from omni.io.video.stored_raster import find_raster
from omni.runtime.threads import locked_cache
from omni.tracking.ambiguity import AmbiguityCheck
from omni.tracking.dense.lattice import Lattice, choose_cell_side
from omni.tracking.dense.runner import DenseRunner
from omni.tracking.errors.rivals import Rivals
from omni.tracking.extrapolation import TextureSupport
from omni.tracking.interface import WindowTracker
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.predictor import TrackPredictor
from omni.tracking.refinement.refiner import Refiner
from omni.tracking.small_objects.tracker import SmallObjectTracker
from omni.tracking.sparse import SparseRunner
from omni.tracking.steps import QuerySteps
from omni.tracking.strays import StrayReturn
from omni.tracking.trackers.field_alone import FieldAloneTracker
from omni.tracking.trackers.fused import FusedTracker
from omni.tracking.visibility.rules import VisibilityRules

__all__ = ["PredictorFactory", "needs_original_frames"]

log = logging.getLogger(__name__)


class PredictorFactory:
    """Builds the predictors of one run, which share the windows that they load.

    `Run.get_predictor_factory` returns that of a run.

    Args:
        scene: Properties of the preprocessed video.
        spans: Frames of each window.
        read_long_tracks: Returns the long tracks in a range of frames.
        original_frames: The video at its own resolution.
        rules: Decides the visibility.
        device: Device to compute on.
        output_guard: Check that the predicted tracks apply to a path before saving to it.
    """

    def __init__(
        self,
        *,
        scene: SceneAnalysis,
        spans: Sequence[range],
        read_long_tracks: Callable[[range], LongTracks],
        original_frames: OriginalFrames,
        rules: VisibilityRules,
        device: torch.device,
        output_guard: Callable[[Path], None] | None = None,
    ):
        self._scene = scene
        self._get_texture_support = cache(partial(TextureSupport, scene))
        self._windows = Windows(spans, scene.store.shots[[span.start for span in spans]].tolist())
        # A query also reads the long tracks of its own window, which it may have left.
        self._read_long_tracks = locked_cache(read_long_tracks, self._windows.count_cached() + 1)
        self._rivals = Rivals(scene, self._windows, self._read_long_tracks)
        self._original_frames = original_frames
        self._rules = rules
        self._strays = None if scene.store.tracked_labels is None else StrayReturn(scene.store)
        self._device = device
        self._output_guard = output_guard
        self._raster = find_raster(scene.store)
        self._fused_trackers: dict[MotionField | None, FusedTracker] = {}

    def build(
        self, config: Config, field: MotionField | None, grid_stride: int | None = None
    ) -> TrackPredictor:
        """Build a predictor. If the video is needed but missing, warn and leave out refinement.

        Args:
            config: Settings, of which the sections `tracking` and `output` apply.
            field: The fitted field, or None to track by the long tracks alone.
            grid_stride: Spacing in original pixels, if all queries will be points of
                `Region.grid_queries`. Fine grids are then interpolated, which is much faster.
        """
        steps = self.build_steps(config, field)
        sparse = SparseRunner(steps, config.output.chunk)

        region = self._scene.store.region
        if grid_stride is None or (side_px := choose_cell_side(region, grid_stride)) is None:
            return TrackPredictor(sparse, self._output_guard, self._raster)
        lattice = Lattice(region, grid_stride, side_px, steps.tracker.device)
        return TrackPredictor(DenseRunner(sparse, lattice), self._output_guard, self._raster)

    def build_steps(self, config: Config, field: MotionField | None) -> QuerySteps:
        """Choose the parts of a query; see `build` for the arguments."""
        refiner = self.load_refiner(config, field)
        small_objects = None
        if refiner is not None and config.tracking.small_objects:
            small_objects = SmallObjectTracker(self._original_frames)
        texture_support = self._get_texture_support(config.tracking.extrapolation)
        return QuerySteps(
            store=self._scene.store,
            settings=config.tracking,
            tracker=self.get_tracker(config, field),
            texture_support=texture_support,
            ambiguity=AmbiguityCheck(
                self._scene.store, texture_support, self._windows, self._read_long_tracks
            ),
            rivals=self._rivals,
            refiner=refiner,
            small_objects=small_objects,
            rules=self._rules,
            strays=self._strays if config.tracking.membership else None,
        )

    def load_refiner(self, config: Config, field: MotionField | None) -> Refiner | None:
        """Open the video and return its refiner, or None if it is not needed or is missing."""
        if needs_original_frames(config, field is not None) and self._original_frames.load():
            return Refiner(self._original_frames, self._device)
        return None

    def get_tracker(self, config: Config, field: MotionField | None) -> WindowTracker:
        """Return the tracker that the setting `output.source` selects."""
        if field is not None and config.output.source == "field":
            return FieldAloneTracker(field.window_fields, self._scene.store.size)
        if field not in self._fused_trackers:
            self._fused_trackers[field] = self._make_fused_tracker(field)
        return self._fused_trackers[field]

    def _make_fused_tracker(self, field: MotionField | None) -> FusedTracker:
        fields = None if field is None else field.window_fields
        if fields is not None and list(fields.windows.spans) != list(self._windows.spans):
            folder = self._scene.store.run
            log.warning("the fit of %s lacks some windows, so tracks do without it", folder)
            fields = None
        return FusedTracker(
            self._scene, self._windows, self._read_long_tracks, self._device, fields
        )


def needs_original_frames(config: Config, has_field: bool) -> bool:
    """Return whether the settings ask for refinement, which never applies to the field alone."""
    is_field_alone = has_field and config.output.source == "field"
    return config.tracking.refinement and not is_field_alone
