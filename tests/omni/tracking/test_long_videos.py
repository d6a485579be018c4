"""Embedding a clip in a longer video must not degrade its tracks."""

import numpy as np
import pytest

from omni.config import load_config
from omni.geometry.coords import grid_queries, length
from omni.io.images.writing import write_image
from omni.pipeline.preprocessing import prepare
from omni.pipeline.run import Run
from scripts.synthetic.clip import make_clip

pytestmark = pytest.mark.slow

SIZE = (64, 80)
FRAMES = 20
EXTRA_FRAMES = 160
QUERIES = grid_queries(SIZE, 0, 8)


@pytest.fixture(scope="module")
def clip():
    return make_clip("bars", FRAMES, SIZE, 9001)


@pytest.fixture(scope="module")
def preprocess_parts(tmp_path_factory):
    def make(*parts, settings=("flow.key_frame_motion=0",)):  # like the short reference
        folder = tmp_path_factory.mktemp("frames")
        for t, frame in enumerate(np.concatenate(parts)):
            write_image(folder / f"{t:03}.png", frame)
        run, config = tmp_path_factory.mktemp("run"), load_config("draft", list(settings))
        return Run(prepare(folder, run, config, progress=False).run, config).unrefined()

    return make


@pytest.fixture(scope="module")
def reference(clip, preprocess_parts):
    return preprocess_parts(clip.video).tracks(QUERIES)


@pytest.fixture(scope="module")
def two_shots(clip, preprocess_parts):
    """Return a run of the clip preceded by a shot that pans one pixel per frame."""
    wide = make_clip("cloth", 2, (SIZE[0], SIZE[1] + EXTRA_FRAMES), 1).video[0]
    return preprocess_parts([wide[:, t : t + SIZE[1]] for t in range(EXTRA_FRAMES)], clip.video)


def measure_agreement(tracks, reference):
    """Return the fraction of visible reference positions that `tracks` reproduces within 1 px."""
    same = (length(tracks.tracks[:, EXTRA_FRAMES:] - reference.tracks) < 1) & tracks.visible[
        :, EXTRA_FRAMES:
    ]
    return same[reference.visible].mean()


def test_a_pause_after_the_query_changes_little(clip, preprocess_parts, reference):
    tracks = preprocess_parts(clip.video[[0] * EXTRA_FRAMES], clip.video).tracks(QUERIES)
    assert measure_agreement(tracks, reference) > 0.75


def test_the_key_frames_that_a_pause_brings_are_about_as_accurate(
    clip, preprocess_parts, reference
):
    paused = preprocess_parts(clip.video[[0] * FRAMES], clip.video, settings=())
    truth, visible = clip.track(QUERIES)
    found, expected = (
        ((length(t.tracks[:, -FRAMES:] - truth) < 1) & t.visible[:, -FRAMES:])[visible].mean()
        for t in (paused.tracks(QUERIES), reference)
    )
    assert len(paused.store.key_frames) < FRAMES and found > 0.9 * expected


def test_another_shot_changes_little(two_shots, reference):
    assert measure_agreement(two_shots.tracks(QUERIES + (EXTRA_FRAMES, 0, 0)), reference) > 0.8


def test_static_points_move_with_the_camera_in_every_window(two_shots):
    frames = np.array([30, 80, 150])
    expected = np.float32((40, 30)) - (np.arange(EXTRA_FRAMES + FRAMES) - frames[:, None])[
        ..., None
    ] * (1, 0)
    visible = (np.abs(expected[..., 0] - 40) < 35) & (
        np.arange(EXTRA_FRAMES + FRAMES) < EXTRA_FRAMES
    )
    tracks = two_shots.tracks([(t, 30, 40) for t in frames])
    assert two_shots.store.region.scale * length(tracks.tracks - expected)[visible].max() < 1
