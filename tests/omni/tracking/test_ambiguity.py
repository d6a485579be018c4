"""Sigma covers the motions of a plain area that the images cannot tell apart, and no others."""

import numpy as np
import pytest
import torch
from footage import SIZE, pan

import omni
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.field.windows import Windows
from omni.geometry.coords import pixel_centers
from omni.tracking.ambiguity import AmbiguityCheck
from omni.tracking.extrapolation import Extrapolation, TextureSupport
from omni.tracking.interface import Origins, TrackEstimate
from scripts.synthetic.clip import make_clip

QUERY = torch.tensor([(64.0, 48)])
MARKS = torch.from_numpy(pixel_centers(SIZE, 4).reshape(-1, 2))
RIGHT = torch.tensor([1.0, 0])


@pytest.fixture(scope="module")
def check(write_store, tmp_path_factory):
    """Return a function of the marks' later positions and of the last position of a plain query."""
    frames = pan(3, 0, 0)[..., None].repeat(3, -1).astype(np.uint8)
    flows = dict.fromkeys([(0, 1), (1, 0), (1, 2), (2, 1)], np.zeros((*SIZE, 2), np.float32))
    store = write_store(tmp_path_factory.mktemp("marks"), frames, [*flows], flows)
    support = TextureSupport(SceneAnalysis(store))

    def check(first, second, third, xy):
        ones = torch.ones(len(first), 3)
        paths = torch.stack([first, second, third], 1)
        tracks = LongTracks(
            paths, ones, ones, 0 * ones.byte(), 0 * ones, ones, torch.arange(len(first))
        )
        ambiguity = AmbiguityCheck(store, support, Windows([range(3)]), lambda span: tracks)
        zero = torch.zeros(1)
        return ambiguity.measure(
            Origins(zero.long(), QUERY),
            Extrapolation(zero, zero + 1, zero.byte(), zero, zero, zero.bool(), zero),
            span=range(3),
            frames=np.array([2]),
            tracks=TrackEstimate.from_positions(xy[:, None], ones[:1, :1], ones[:1, :1]),
        ).item()

    return check


@pytest.fixture(scope="module")
def measure(check):
    """Return a function of the shifts along x of the marks left and right, and of a plain query."""

    def measure(left, right, shift):
        motion = torch.where(MARKS[:, :1] < QUERY[0, 0], left, right) * RIGHT
        return check(MARKS, MARKS + motion / 2, MARKS + motion, QUERY + shift * RIGHT)

    return measure


@pytest.mark.parametrize(
    ("marks", "shift", "expected"),
    [(0, 0, 0), (0, 8, 4), (10, 10, 0), (10, 0, 10)],
    ids=["rest", "following a shadow", "moving with a pan", "resting in a pan"],
)
def test_a_plain_point_is_certain_only_if_it_moves_like_the_marks(measure, marks, shift, expected):
    assert measure(marks, marks, shift) == pytest.approx(expected, abs=0.01)


def test_a_plain_point_between_two_depths_is_uncertain_whichever_it_follows(measure):
    assert min(measure(2, 12, shift) for shift in (2, 7, 12)) > 3


def test_a_person_who_sways_is_not_a_road_before_a_resting_skyline(check):
    step = ((MARKS - QUERY).norm(dim=1, keepdim=True) < 25) * RIGHT
    assert check(MARKS, MARKS + 12 * step, MARKS + 6 * step, QUERY) == 0
    assert check(MARKS, MARKS + 3 * step, MARKS + 6 * step, QUERY) > 5


def test_a_person_with_most_of_the_marks_sways_if_resting_ones_surround_them(check):
    def sway(moves):
        step = moves[:, None] * RIGHT
        return check(MARKS, MARKS + 12 * step, MARKS + 6 * step, QUERY)

    distance = (MARKS - QUERY).norm(dim=1)
    assert (distance < 55).float().mean() > 0.6
    assert sway(distance < 55) == 0
    assert sway(MARKS[:, 1] < 70) > 5, "the camera shakes with a dashboard at the bottom"
    assert sway(distance < distance.max()) > 5, "the camera shakes, and the corners are stuck"


def test_a_wall_may_be_nearer_than_all_marks_even_if_it_expands_like_them(check):
    focus = QUERY - 48 * RIGHT
    far_end = MARKS[(MARKS - focus).norm(dim=1) < 16]
    second, third = (focus + zoom * (far_end - focus) for zoom in (1.1, 1.2))
    # At three times the distance from the focus, a wall has a third of the depth.
    on_wall = 48 / (1 - 3 * (1 - 1 / 1.2))
    error = on_wall - 48 * 1.2
    assert error / 4 < check(far_end, second, third, focus + 48 * 1.2 * RIGHT) < error


def test_a_plain_box_that_flow_leaves_at_the_edge_of_a_shadow_is_uncertain(tmp_path):
    x, y = pixel_centers(SIZE).transpose(2, 0, 1)
    masks = np.stack([(abs(x - 100 + 3 * t) < 20) & (abs(y - 48) < 20) for t in range(14)])
    video = np.where(masks[..., None], (200, 120, 60), pan(14, 0, 0)[..., None])
    video = np.uint8(video * np.interp(x, (74, 77), (0.5, 1))[..., None])
    settings = ["data.resolution=0", "sampling.num_tracks=800"]
    run = omni.track(
        video, tmp_path, config="draft", overrides=settings, masks=masks, previews=False
    )
    queries = np.float32([(0, y, x) for y in (40, 48, 56) for x in range(86, 115, 4)])
    tracks = run.tracks(queries)
    error = np.linalg.norm(tracks.tracks[:, -1] - queries[:, :0:-1] + (39, 0), axis=-1)
    assert (tracks.visible[:, -1] & (error > np.maximum(2, 2 * tracks.sigma[:, -1]))).mean() < 0.1
    assert np.median(tracks.sigma[:, 1]) < 1.5, "before the shadow, it moves like its mask"


def test_a_corridor_is_not_confidently_at_rest_and_the_summary_says_so(tmp_path):
    clip = make_clip("corridor", 12, SIZE)
    settings = ["data.resolution=0", "sampling.num_tracks=800"]
    run = omni.track(clip.video, tmp_path, config="draft", overrides=settings, previews=False)
    tracks = omni.Tracks.load(run.paths.unfitted_tracks)
    truth, _ = clip.track(tracks.query_points)
    error = np.linalg.norm(tracks.tracks - truth, axis=-1)[:, -1]
    assert (error > 2).mean() > 0.2, "the clip must defeat the flow"
    assert (error > np.maximum(2, 4 * tracks.sigma[:, -1])).mean() < 0.05
    assert "a plain area" in str(run.report["stages"]["quality"]["warnings"])
