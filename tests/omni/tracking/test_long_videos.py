"""A clip is tracked as well inside a longer video as alone."""

import numpy as np
import pytest

from omni.config import load_config
from omni.evaluation.synthetic.clip import make_clip
from omni.geometry.coords import grid_queries, length
from omni.io.images.writing import write_image
from omni.preprocess.pipeline import prepare
from omni.tracking.predictor import TrackPredictor

pytestmark = pytest.mark.slow

SIZE, FRAMES, MORE = (64, 80), 20, 160
QUERIES = grid_queries(SIZE, 0, 8)


@pytest.fixture(scope="module")
def clip():
    return make_clip("bars", FRAMES, SIZE, 9001)


@pytest.fixture(scope="module")
def reader_of(tmp_path_factory):
    def make(*parts):
        folder = tmp_path_factory.mktemp("frames")
        for t, frame in enumerate(np.concatenate(parts)):
            write_image(folder / f"{t:03}.png", frame)
        run, config = tmp_path_factory.mktemp("run"), load_config("draft", [])
        return TrackPredictor(prepare(folder, run, config, progress=False), None, 4096)

    return make


@pytest.fixture(scope="module")
def alone(clip, reader_of):
    return reader_of(clip.video).tracks(QUERIES)


@pytest.fixture(scope="module")
def after_a_pan(clip, reader_of):
    """Another shot comes first, whose picture moves by a pixel a frame."""
    wide = make_clip("cloth", 2, (SIZE[0], SIZE[1] + MORE), 1).video[0]
    return reader_of([wide[:, t : t + SIZE[1]] for t in range(MORE)], clip.video)


def agreement(found, alone):
    """Share of the positions that are visible in the clip alone, and the same in `found`."""
    same = (length(found.tracks[:, MORE:] - alone.tracks) < 1) & found.visible[:, MORE:]
    return same[alone.visible].mean()


def test_a_pause_after_the_query_changes_little(clip, reader_of, alone):
    found = reader_of(clip.video[[0] * MORE], clip.video).tracks(QUERIES)
    assert agreement(found, alone) > 0.75


def test_another_shot_changes_little(after_a_pan, alone):
    assert agreement(after_a_pan.tracks(QUERIES + (MORE, 0, 0)), alone) > 0.8


def test_resting_points_of_all_sections_of_a_long_shot_move_with_the_camera(after_a_pan):
    frames = np.array([30, 80, 150])
    true = np.float32((40, 30)) - (np.arange(MORE + FRAMES) - frames[:, None])[..., None] * (1, 0)
    shown = (np.abs(true[..., 0] - 40) < 35) & (np.arange(MORE + FRAMES) < MORE)
    true = after_a_pan.region.to_processing(true)
    known = np.arange(MORE + FRAMES) == frames[:, None]
    structures = after_a_pan.structures
    paths = structures.static_hypotheses(true * known[..., None], known, np.ones(known.shape), frames)
    assert length(paths[:, :, 0] - true)[shown].max() < 1
    assert len(set(structures.of(frames).flat)) == 4, "the shot and three sections"
