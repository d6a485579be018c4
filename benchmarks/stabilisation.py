"""How still the largest moving object holds, against exact truth, by every model.

    python benchmarks/stabilisation.py --config cpu -o stabilisation.json

Points of the object are put through the transforms of every frame in which they are truly visible.
*Median* is their median distance in pixels from where they are in the frame that is kept, *tracks*
that of the read-out's own positions from the truth.
"""

import argparse
from collections.abc import Iterator
from typing import get_args

import numpy as np
from painting import SCENES
from runner import Row, compare, fitted

from omni.config import Config
from omni.editing.stabilization import Model, hold_still
from omni.evaluation.datasets import Clip
from omni.geometry.coords import length
from omni.pipeline.queries import object_queries
from omni.runtime.files import read_arrays


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """A row for each model."""
    run, known = fitted(clip, options.runs, config), read_arrays(clip.source, ("segmentation",))
    labels, queries = known["segmentation"], known["dense_query"]
    column, row = queries[:, :0:-1].astype(int).T
    own = labels[0, row, column]
    largest = int(np.bincount(own[own > 0]).argmax())
    truth, visible = (known[name][own == largest] for name in ("dense_tracks", "dense_visible"))
    visible &= np.isfinite(truth).all(-1)
    tracks = run.tracks(queries[own == largest])
    off = float(np.median(length(tracks.tracks - truth)[visible]))
    given = run.tracks(object_queries(run, dict(enumerate(labels)), largest, 0))
    for model in get_args(Model):
        held = hold_still(given.tracks, given.visible, given.sigma, 0, model)
        still = held.apply(np.nan_to_num(truth.astype(np.float64)))
        away = length(still - truth[:, :1])[visible]
        yield {"model": model, "median": float(np.median(away)), "tracks": off}


if __name__ == "__main__":
    columns = ("median", "tracks")
    compare(__doc__, score, ("model",), columns, config="cpu", scenes=SCENES)
