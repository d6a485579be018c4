"""The measures of the accuracy check, on hand-made tracks."""

import numpy as np
import pytest

from benchmarks.accuracy.clips import AnnotatedVideo, FullLengthClip, StoredClip
from benchmarks.accuracy.measures import (
    FAULTS,
    Prediction,
    pool,
    score_keypoints,
    score_last_frame,
    score_tracks,
)
from omni.evaluation.truth import load_truth
from omni.io.tracks.api import Tracks
from omni.io.video.writing import write_video

CLIP = StoredClip("clip", "dataset")


def make_tracks(truth, error, visible=True, sigma=0.1):
    """Return the true tracks, moved to the right. The arguments broadcast to (N, T)."""
    shape = truth.visible.shape
    xy = np.nan_to_num(truth.tracks) + np.broadcast_to(error, shape)[..., None] * [1, 0]
    arrays = {
        "tracks": np.float32(xy),
        "visible": np.broadcast_to(visible, shape),
        "sigma": np.float32(np.broadcast_to(sigma, shape)),
        "query_points": truth.query_points,
        "size": np.array(truth.size),
    }
    return Tracks.from_arrays("tracks", arrays)


def write_truth(folder, visible, size=(512, 512), **arrays):
    """Write points that rest at (100, 100), given their visibility (N, T)."""
    folder.mkdir(parents=True, exist_ok=True)
    xy = np.full((*np.shape(visible), 2), 100, np.float32)
    np.savez(folder / "truth.npz", tracks=xy, visible=np.array(visible, bool), size=size, **arrays)
    return load_truth(folder / "truth.npz")


def read_values(scores, *names):
    return [scores[name].value for name in names]


def test_confidently_wrong_is_visible_and_beyond_both_tolerances(tmp_path):
    """With 512 rows, the tolerance is 4 px."""
    points = [  # error, reported visibility, sigma
        (5, True, 1.2),  # confidently wrong
        (5, True, 1.3),
        (5, False, 0.1),
        (3.9, True, 0.1),
        (0, True, 3),
    ]
    truth = write_truth(tmp_path, np.ones((5, 2)))
    tracks = make_tracks(truth, *(np.c_[list(column)] for column in zip(*points, strict=True)))
    scores = score_tracks(Prediction(tracks, CLIP, tmp_path, "given"))["clip"]
    found = read_values(scores, "confidently wrong", "median sigma")
    assert found == pytest.approx([20, 0.6], 0.004)


def test_the_ends_of_full_length_clips_are_pooled(tmp_path):
    """Of three points in the last frame, one is exact, one 3 px off, and one reported occluded."""
    ends = {"a": [(0, True), (3, True), (50, True)], "b": [(0, False)]}
    scores = []
    for name, points in ends.items():
        head = tmp_path / "davis" / name
        rest = tmp_path / "rest" / name
        write_truth(head, np.ones((len(points), 2)))
        for path in (head / "frames/0.jpg", head / "frames/1.jpg", rest / "2.jpg", rest / "3.jpg"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch()
        known = np.arange(len(points)) < 2
        last_xy = np.full((len(points), 2), 100)
        np.savez(rest / "last.npz", last_xy=last_xy, last_visible=known, last_known=known)

        clip = FullLengthClip(name, "rest")
        dataset = clip.prepare(tmp_path, tmp_path / "clips")
        error, seen = (np.c_[list(column)] for column in zip(*points, strict=True))
        tracks = make_tracks(load_truth(dataset / "truth.npz"), 2 * error, seen)
        scores.append(score_last_frame(Prediction(tracks, clip, dataset, "first"))[name])

    pooled = {name: pool([own[name] for own in scores]) for name in scores[0]}
    assert read_values(pooled, "AJ", "delta_avg", "OA", "hidden ends") == pytest.approx(
        [100 * (2 * 1 / 4 + 3 * 2 / 3) / 5, 100 * (2 * 2 / 3 + 3) / 5, 100 * 2 / 3, 100 / 3]
    )


def test_keypoints_are_scored_by_part(tmp_path):
    points = [  # error, reported visibility, sigma
        (9, True, 1),  # followed
        (9, False, 1),  # within
        (11, True, 3),  # astray
        (11, True, 2),  # confidently wrong too
        (11, False, 1),
        (0, True, 1),  # another part
    ]
    truth = write_truth(tmp_path, [[1, 1, 0]] * 6)
    tracks = make_tracks(truth, *(np.c_[list(column)] for column in zip(*points, strict=True)))
    clip = StoredClip("road", "", tolerance_px=10, parts={"a": range(5), "b": range(5, 6)})
    scores = score_keypoints(Prediction(tracks, clip, tmp_path, "given"))
    names = "within", "followed", "astray", "confidently wrong"
    assert read_values(scores["road a"], *names) == [40, 20, 40, 20]
    assert read_values(scores["road b"], *names) == [100, 100, 0, 0]


@pytest.mark.parametrize(
    ("arrays", "tolerance"),
    [pytest.param({}, 40, id="DyCheck"), pytest.param({"mask_area": [1, 2500]}, 10, id="BADJA")],
)
def test_the_default_tolerance_of_keypoints_is_that_of_their_benchmark(tmp_path, arrays, tolerance):
    truth = write_truth(tmp_path, np.ones((2, 2)), (400, 800), **arrays)
    tracks = make_tracks(truth, [[tolerance - 0.1], [tolerance + 0.1]])
    assert (
        score_keypoints(Prediction(tracks, CLIP, tmp_path, "given"))["clip"]["within"].value == 50
    )


@pytest.mark.parametrize(("all_pairs", "frames"), [(False, [0, 1]), (True, [0, 2, 1, 2])])
def test_an_annotated_video_is_queried_at_its_annotations(tmp_path, all_pairs, frames):
    source = tmp_path / "dataset" / "clip"
    write_truth(source, [[1, 1, 0, 1], [0, 0, 1, 1]], (128, 128))
    write_video(source / "video.mp4", np.zeros((4, 128, 128, 3), np.uint8), 30)
    dataset = AnnotatedVideo("clip", "dataset", range(1, 4), all_pairs).prepare(
        tmp_path, tmp_path / "clips"
    )
    assert len(list(dataset.glob("frames/*"))) == 3
    assert load_truth(dataset / "truth.npz").query_points.tolist() == [
        [t, 100, 100] for t in frames
    ]


def test_a_shift_is_stated_at_256_rows_and_spares_the_queries(tmp_path):
    tracks = make_tracks(write_truth(tmp_path, [[0, 1, 1]]), 0)
    assert FAULTS["shift by 4 px"](tracks).tracks[0].tolist() == [
        [108, 100],
        [100, 100],
        [108, 100],
    ]


def test_the_fault_of_sigma_is_a_doubling(tmp_path):
    tracks = make_tracks(write_truth(tmp_path, [[1, 1]]), 0, sigma=1.5)
    assert FAULTS["doubled sigma"](tracks).sigma.tolist() == [[3, 3]]
