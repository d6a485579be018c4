"""The interpolation of long tracks, without a field."""

import numpy as np
from fits import make_predictor
from sliding_square import compute_truth, is_on_square, make_video

from omni.config import load_config


def test_visibility_follows_an_outline_that_lies_between_the_long_tracks(write_store, tmp_path):
    store, times = write_store(tmp_path, *make_video(6)), np.arange(6)
    predictor = make_predictor(store, config=load_config("cpu", ["sampling.num_tracks=300"]))
    queries = store.region.grid_queries(0, 2)
    queries = queries[(np.abs(queries[:, 1] - 68) < 16) & (np.abs(queries[:, 2] - 95) < 20)]
    xy, visible = compute_truth(queries, times)
    at_outline = is_on_square(xy - (2, 0), times) != is_on_square(xy + (2, 0), times)
    # So close to it, the confidence of these few tracks is little better than a guess.
    assert (predictor.tracks(queries).visible == visible)[at_outline].mean() > 0.63
