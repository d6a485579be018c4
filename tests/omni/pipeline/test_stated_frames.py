"""Readers of tracks respect the source frame numbers and the frame size that a file states."""

import shutil
from dataclasses import replace

import numpy as np
import pytest

import omni
from omni.cli.view import visualize
from omni.evaluation.metrics import evaluate
from omni.evaluation.truth import load_truth
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.tracks.queries import read_valid_queries

SIZE = (48, 64)
REGION = Region(SIZE, (0, 0), SIZE, SIZE)


def video(*frames):
    return Timeline.uniform(20).select_range(range(*frames))


def sequence(first, *frames):
    numbers = range(first, first + 20)
    return Timeline.from_files(numbers, [f"{n}.png" for n in numbers]).select_range(range(*frames))


def make_tracks(timeline, size=SIZE):
    """One static track, queried in the third frame."""
    ones = np.ones((1, len(timeline.times)), np.float32)
    xy, query = ones[..., None] * np.float32([20, 10]), np.float32([[2, 10, 20]])
    return omni.Tracks(xy, ones > 0, ones, ones, ones, query, size, timeline)


@pytest.mark.parametrize(
    ("suffix", "stated", "processed", "expected"),
    [
        (".npz", video(2, 7), video(8), 4),
        (".csv", video(2, 7), video(8), 4),
        (".npz", video(2, 7), video(0, 8, 2), 2),
        (".npz", video(2, 7), sequence(1, 8), 4),
        (".npz", sequence(1001, 2, 7), video(8), 4),
        (".npz", sequence(3, 5), sequence(0, 8), 5),
        (".npz", video(2, 7), video(1, 8, 2), None),
        (".npz", video(2, 7), video(4), None),
    ],
)
def test_queries_keep_their_source_frame_and_place(tmp_path, suffix, stated, processed, expected):
    make_tracks(stated, (24, 128)).save(path := tmp_path / f"q{suffix}")
    if expected is None:
        with pytest.raises(omni.OmniError, match="such as 4"):
            read_valid_queries(path, processed, REGION)
    else:
        points = read_valid_queries(path, processed, REGION)[0]
        assert points[2 if suffix == ".csv" else 0].tolist() == [expected, 20, 10]


def test_run_converts_queries_and_refuses_to_draw_other_frames(small_store, tmp_path):
    run = omni.load(shutil.copytree(small_store.run, tmp_path / "run"), device="cpu")
    make_tracks(video(2, 8)).save(path := tmp_path / "q.npz")
    omni.export(run, tmp_path / "t.npz", queries=path)
    assert omni.Tracks.load(tmp_path / "t.npz").query_points.tolist() == [[4, 10, 20]]
    assert run.queries(path).tolist() == [[4, 10, 20]]
    with pytest.raises(omni.OmniError, match="2 to 7"):
        visualize(run.folder, tmp_path / "v.mp4", tracks=path)


def test_evaluation_refuses_only_frames_that_are_known_to_differ(tmp_path):
    make_tracks(video(5)).save(tmp_path / "truth.npz")
    make_tracks(video(5)).save(tmp_path / "plain.npz", format="cotracker")
    truth, shifted = load_truth(tmp_path / "truth.npz"), make_tracks(video(2, 7))
    with pytest.raises(omni.OmniError, match="2 to 6"):
        evaluate(shifted, truth, "given")
    for prediction, reference in (
        (make_tracks(sequence(1, 5)), truth),
        (shifted, load_truth(tmp_path / "plain.npz")),
        (omni.Tracks.load(tmp_path / "plain.npz"), replace(truth, timeline=shifted.timeline)),
    ):
        assert evaluate(prediction, reference, "given")["AJ"] == 1


def test_skipped_frame_is_explained_by_the_stride():
    with pytest.raises(omni.OmniError, match="1003 to 1007 in steps of 2"):
        sequence(1001, 2, 7, 2).index(1004)
