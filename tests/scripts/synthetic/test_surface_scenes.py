"""The ground truth of the tabletop scenes and of the scenes with subtle motion."""

from dataclasses import replace
from functools import cache

import cv2
import numpy as np
import pytest

from omni.geometry.coords import grid_queries
from scripts.synthetic.clip import SCENES, SyntheticClip, render
from scripts.synthetic.surfaces import Cone, Motion
from scripts.synthetic.tabletop import ARM, CUPS, GRIP_FRAME, RELEASE_FRAME, TABLE

SIZE = (48, 64)
CENTER = (32, 24)


@cache
def make_geometry(name):
    """Return a clip whose frames are not rendered."""
    length = RELEASE_FRAME + 1 if name == "tabletop" else 8
    scene = SCENES[name](SIZE, np.random.default_rng(0))
    return SyntheticClip(name, 0, scene, np.zeros((length, *SIZE, 3), np.uint8))


def track_label(name, label):
    clip = make_geometry(name)
    return clip.track(grid_queries(SIZE, 0, 1)[clip.segmentation[0].ravel() == label])


@pytest.mark.parametrize("origin", [(0, 0, -3), (0.1, -3, 0), (0.1, 3, 0), (2, -2, 1)])
def test_a_ray_hits_the_surface_of_a_cone_before_any_point_inside(origin):
    cone = Cone(None, half_length=0.5, end_radii=(0.2, 0.4))
    directions = np.random.default_rng(0).uniform(-0.5, 0.5, (100, 3)) - origin
    steps = np.arange(0.5, 1.5, 0.0005)
    x, y, z = (origin + steps[:, None, None] * directions).T
    is_inside = (np.abs(y) < 0.5) & (np.hypot(x, z) < 0.3 + 0.2 * y)
    first_inside = np.where(is_inside, steps, np.inf).min(axis=1)
    depth, material = cone.intersect(np.array(origin), directions, 0)
    assert (depth <= first_inside).all()

    x, y, z = material[np.isfinite(depth)].T
    outside_by = np.maximum(np.abs(y) - 0.5, np.hypot(x, z) - 0.3 - 0.2 * y)
    np.testing.assert_allclose(outside_by, 0, atol=1e-9)


def test_a_limb_joins_its_two_points():
    limb = Cone.between(None, Motion((1, 2, 3)), Motion((0, 1, 5)), (0.1, 0.1))
    np.testing.assert_allclose(limb.locate_ends(0), [(1, 2, 3), (0, 1, 5)], atol=1e-9)


def test_the_table_rests_and_is_hidden_exactly_where_another_label_covers_it():
    labels = make_geometry("tabletop").segmentation
    tracks, visible = track_label("tabletop", TABLE)
    assert set(np.unique(labels)) == {0, TABLE, *CUPS, ARM}
    assert np.ptp(tracks, axis=1).max() < 1e-9
    assert not visible.all()
    np.testing.assert_array_equal(visible.T, labels[:, labels[0] == TABLE] == TABLE)


def test_the_cups_rest_and_then_change_places_one_behind_the_other():
    labels = make_geometry("tabletop").segmentation
    left, right = CUPS
    np.testing.assert_array_equal(labels[GRIP_FRAME] == left, labels[RELEASE_FRAME] == right)
    np.testing.assert_array_equal(labels[GRIP_FRAME] == right, labels[RELEASE_FRAME] == left)
    tracks, visible = track_label("tabletop", right)
    assert np.ptp(tracks[:, : GRIP_FRAME + 1], axis=1).max() < 1e-9
    assert visible.mean(axis=0).min() < 0.5
    assert visible[:, RELEASE_FRAME].mean() > 0.8


def test_shadows_move_over_the_table():
    clip = make_geometry("tabletop")
    video = render(replace(clip.scene, noise=0), 4).video
    always_table = (clip.segmentation == TABLE).all(axis=0)
    assert (np.ptp(video, axis=0)[always_table] > 10).mean() > 0.05


def test_the_moving_camera_sees_the_room_with_parallax_against_the_table():
    table, _ = track_label("tabletop_moving", TABLE)
    room, _ = track_label("tabletop_moving", 0)
    homography, _ = cv2.findHomography(table[:, 0], table[:, -1], cv2.LMEDS)

    def measure_residual(tracks):
        warped = cv2.perspectiveTransform(tracks[:, :1], homography)
        return np.median(np.linalg.norm(warped - tracks[:, -1:], axis=-1))

    assert measure_residual(table) < 1e-3
    assert measure_residual(room) > 0.3


@pytest.mark.parametrize(("name", "step"), [("belt", 0.4), ("sheet", 0.4), ("creep", 0.05)])
def test_sliding_parts_have_their_stated_speed(name, step):
    tracks, _ = track_label(name, 1)
    np.testing.assert_allclose(np.linalg.norm(np.diff(tracks, axis=1), axis=-1), step)


def test_the_turntable_turns_around_the_center():
    tracks, visible = track_label("turntable", 1)
    spokes = (tracks - CENTER) @ (1, 1j)
    np.testing.assert_allclose(spokes[:, 1:] / spokes[:, :-1], np.exp(0.03j))
    assert visible.all()


@pytest.mark.parametrize("name", ["belt", "turntable"])
def test_the_outline_is_fixed(name):
    labels = make_geometry(name).segmentation
    assert (labels == labels[0]).all()


def test_the_tail_swings_and_is_removed_as_a_whole():
    tracks, _ = track_label("tail", 1)
    assert np.ptp(tracks, axis=1).max() > 4
    assert set(np.unique(make_geometry("tail").without(1).segmentation)) == {0, 2, 3}
