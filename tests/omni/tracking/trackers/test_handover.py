"""A query outlasts the long tracks that it has started with."""

import numpy as np
import pytest
import torch
from fits import make_query_config, track_samples
from sliding_square import compute_truth, make_video

from omni.config import load_config
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import length
from omni.tracking.factory import PredictorFactory
from omni.tracking.visibility.rules import VisibilityRules

WINDOWS = range(6), range(4, 12), range(10, 16)
TIMES = np.arange(16)


@pytest.fixture(scope="module")
def predictor(write_store, tmp_path_factory):
    """A predictor whose long tracks all end within the video."""
    store = write_store(tmp_path_factory.mktemp("square"), *make_video(16))
    tracks = track_samples(store, load_config("cpu", ["sampling.num_tracks=3000"]))
    lives = range(9), range(1, 15), range(7, 16)

    def read(span):
        parts = []
        for group, life in enumerate(lives):
            if len(frames := np.intersect1d(life, span)):
                own = tracks.subset(tracks.ids % len(lives) == group)
                parts.append((own.select_frames(frames), frames - span.start))
        return LongTracks.assemble(parts, len(span))

    scene, device = SceneAnalysis(store), torch.device("cpu")
    factory = PredictorFactory(
        scene=scene,
        spans=WINDOWS,
        read_long_tracks=read,
        original_frames=None,
        rules=VisibilityRules(scene, None, device),
        device=device,
    )
    return factory.build(make_query_config(), None)


@pytest.mark.parametrize("frame", [0, 15])
def test_a_query_takes_new_neighbors_when_all_of_its_own_end(predictor, frame):
    queries = predictor.store.region.grid_queries(frame, 6)
    tracks = predictor.tracks(queries)
    truth, visible = compute_truth(queries, TIMES)
    right = (length(tracks.tracks / 2 - truth) < 1) & tracks.visible
    far = slice(0, 4) if frame else slice(12, 16)
    assert right[:, far][visible[:, far]].mean() > 0.9

    # A point that the square covers at a boundary does not go on with it.
    is_covered = visible[:, far].all(1) & ~visible[:, [5, 10]].all(1)
    assert is_covered.sum() > 20 and right[is_covered, far].mean() > 0.7


def test_new_neighbors_depend_neither_on_the_other_queries_nor_on_the_times(predictor):
    queries = predictor.store.region.grid_queries(15, 16)
    whole, part = predictor.tracks(queries), predictor.tracks(queries[::3], np.array([1]))
    np.testing.assert_allclose(part.tracks, whole.tracks[::3, 1:2], atol=1e-3)
