"""Track the queries of a clip, and pair the features of each position with its true error.

Shapes: N queries, T frames, C features. Errors are in pixels at a 256 px short side.
"""

from dataclasses import dataclass, replace

import numpy as np
import torch
from torch import Tensor

from omni.field.windows import UNREACHED
from omni.geometry.coords import inside, tolerance_scale
from omni.geometry.records import ArrayRecord
from omni.pipeline.run import Run
from omni.runtime.progress import no_progress
from omni.tracking.errors.evidence import list_features
from omni.tracking.points import Points
from omni.tracking.schedule import Scheduler
from omni.tracking.sparse import SparseRunner
from omni.tracking.steps import QuerySteps

__all__ = ["VARIANTS", "Examples", "collect_examples"]

VARIANTS = {"default": 1.0, "unfitted": 0.35, "unrefined": 0.1, "field": 0.1}
"""The ways in which a run answers queries, each with the part of the queries that it gets."""


@dataclass
class Examples(ArrayRecord):
    """Positions with their features.

    Attributes:
        features: (N, T, C) features, in the order of their names.
        error: (N, T) distance from the truth. It is NaN at the query, and where either is unknown.
        is_visible: (N, T) true visibility.
        is_inside: (N, T) mask of the true positions within the frame.
    """

    features: Tensor
    error: Tensor
    is_visible: Tensor
    is_inside: Tensor


@dataclass
class _Described(ArrayRecord):
    """Positions (N, F, 2) in processing pixels, and their features (N, F, C)."""

    xy: Tensor
    features: Tensor


class _DescribingSteps(QuerySteps):
    """The steps of a query up to the error model, whose features they return with their `names`."""

    names: list[str]

    def track(self, points: Points, window: int, times: np.ndarray, check_appearance: bool):
        frames = times.astype(int)
        evidence = self.gather_evidence(points, window, frames, check_appearance)
        features = list_features(evidence, self.store.size)
        self.names = list(features)
        columns = torch.broadcast_tensors(*(values.float() for values in features.values()))
        return _Described(evidence.tracks.xy, torch.stack(columns, -1))


def collect_examples(
    run: Run, variant: str, queries: np.ndarray, tracks: np.ndarray, visible: np.ndarray
) -> tuple[list[str], Examples]:
    """Return the names of the features, and the examples of some queries.

    Args:
        run: A fitted run.
        variant: Key of `VARIANTS`.
        queries: (N, 3) queries (t, y, x) in whole frames, sorted by time.
        tracks: (N, T, 2) true positions in original pixels.
        visible: (N, T) true visibility.
    """
    config = run.config
    config = replace(
        config,
        tracking=replace(config.tracking, refinement=variant != "unrefined"),
        output=replace(config.output, source="field") if variant == "field" else config.output,
    )
    field = None if variant == "unfitted" else run.field
    steps = _DescribingSteps(**vars(run.get_predictor_factory().build_steps(config, field)))
    scheduler = Scheduler(SparseRunner(steps, config.output.chunk))
    times = np.arange(float(run.store.num_frames))
    blocks = [block for block in scheduler.plan(queries, times) if block.window != UNREACHED]
    parts = dict(scheduler.compute(queries, times, blocks, no_progress, check_appearance=True))

    xy = torch.full(tracks.shape, torch.nan)
    features = torch.zeros(*visible.shape, len(steps.names))
    for index, part in parts.items():
        cells = blocks[index].rows, blocks[index].columns
        xy[cells], features[cells] = vars(part).values()

    size = run.store.size
    truth = torch.from_numpy(run.store.region.to_processing(tracks)).float()
    error = (xy - truth).norm(dim=-1) / tolerance_scale(size)
    error[times == queries[:, :1]] = torch.nan
    return steps.names, Examples(features, error, torch.from_numpy(visible), inside(truth, size))
