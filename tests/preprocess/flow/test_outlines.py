"""Regions of one color move with their outlines."""

import cv2
import numpy as np
import pytest
from footage import SIZE, pan

import omni
from omni.preprocess.flat_regions import find_flat_regions
from omni.preprocess.flow.outlines import OutlineMotion
from omni.preprocess.rest import RestTest

TEE = np.array([[-30, -24], [30, -24], [30, -6], [9, -6], [9, 30], [-9, 30], [-9, -6], [-30, -6]])
BOX = np.array([[-30, -24], [30, -24], [30, 24], [-30, 24]])
POINTS = np.array([[-20.5, -15.5], [0.5, -15.5], [20.5, -15.5], [0.5, 15.5]])
CENTER = np.array([55, 48])


def turn(angle):
    return np.array([[np.cos(angle), np.sin(angle)], [-np.sin(angle), np.cos(angle)]])


def draw(*polygons, color=(220, 40, 40), noise=0.0):
    """Draw antialiased polygons of one color on a static texture."""
    cover = np.zeros((8 * SIZE[0], 8 * SIZE[1]), np.float32)
    for polygon in polygons:
        cv2.fillPoly(cover, [np.rint(8 * polygon - 0.5).astype(np.int32)], 1)
    cover = cv2.resize(cover, SIZE[::-1], interpolation=cv2.INTER_AREA)[..., None]
    image = cover * color + (1 - cover) * pan(1)[0, ..., None]
    image += np.random.default_rng(int(polygons[0].sum())).normal(0, noise, image.shape)
    return np.rint(image).clip(0, 255).astype(np.uint8)


def advect(frames, xy, flow=None):
    """Move positions with the corrected flow, which is zero to begin with unless it is given."""
    flow = np.zeros((*SIZE, 2), np.float32) if flow is None else flow
    x, y = xy.astype(int).T
    return xy + OutlineMotion(RestTest(np.stack(frames))).fill_flat_regions(0, 1, flow, flow)[y, x]


@pytest.mark.parametrize(
    ("matrix", "shift", "noise"),
    [(turn(0), (4, 0), 0), (turn(0.15), (12, 3), 0), (turn(0.05), (2, 1), 3)]
    + [(np.diag([1.1, 1.05]), (4, 2), 0)],
)
def test_interior_moves_with_the_outline(matrix, shift, noise):
    frames = draw(TEE + CENTER, noise=noise), draw(TEE @ matrix + CENTER + shift, noise=noise)
    assert np.abs(advect(frames, POINTS + CENTER) - (POINTS @ matrix + CENTER + shift)).max() < 0.3


def test_arm_bends_at_its_joint():
    link, joint = np.array([[-4, -10], [50, -10], [50, 10], [-4, 10]]), np.array([60, 30])
    frames = [draw(link + (10, 30), link @ turn(angle) + joint) for angle in (0.8, 0.7)]
    along = np.array([[20, 0], [40, 0]])
    start, end = (np.r_[along + (10, 30), along @ turn(a) + joint] for a in (0.8, 0.7))
    assert np.abs(advect(frames, start) - end).max() < 0.6


def test_object_slides_behind_a_static_occluder():
    frames = [draw(BOX + CENTER + shift) for shift in ((0, 0), (4, 0))]
    for frame in frames:
        frame[:, 80:] = pan(1)[0, :, :48, None]
    assert np.abs(advect(frames, POINTS + CENTER) - (POINTS + CENTER + (4, 0))).max() < 0.3


def test_static_panel_does_not_follow_its_occluder():
    frames, flow = [draw(BOX + CENTER) for _ in range(2)], np.zeros((*SIZE, 2), np.float32)
    for t, frame in enumerate(frames):
        frame[:, 4 * t : 32 + 4 * t] = pan(1)[0, :, 60:92, None]
    flow[:, :32, 0] = 4
    assert np.abs(advect(frames, POINTS + CENTER, flow) - (POINTS + CENTER)).max() < 0.1


def test_texture_and_sky_are_not_flat_regions():
    frame = np.dstack([pan(1)[0].astype(np.uint8)] * 3)
    assert not find_flat_regions(frame)
    frame[:40] = 90, 150, 250
    assert not find_flat_regions(frame)


def test_points_do_not_stay_behind_where_the_color_is_the_same():
    poses = [(turn(0.04 * t), CENTER + (3 * t, t)) for t in range(4)]
    video = np.stack([draw(BOX @ matrix + center) for matrix, center in poses])
    truth = np.stack([POINTS / 2 @ matrix + center for matrix, center in poses], 1)
    queries = np.insert(truth[:, 0, ::-1], 0, 0, axis=1)
    settings = ["data.resolution=0", "threads=1", "flow.workers=1"]
    found = omni.track_points(video, queries, config="draft", overrides=settings, fit=False)
    assert np.abs(found.tracks - truth).max() < 1 and found.visible.all()


def test_a_tile_with_correct_flow_keeps_it_beside_an_identical_one():
    first = draw(*(BOX / 2 + (x, 48) for x in (25, 75)))
    frames = first, np.roll(first, 3, 1)
    flow = np.full((*SIZE, 2), (3.1, 0), np.float32)
    filled = OutlineMotion(RestTest(np.stack(frames))).fill_flat_regions(0, 1, flow, flow + (50, 0))
    np.testing.assert_array_equal(filled, flow)


def test_smooth_flow_that_misses_the_outline_by_less_than_a_pixel_is_corrected():
    frames = draw(BOX + CENTER), draw(BOX + CENTER + (0.625, 0))
    assert np.abs(advect(frames, POINTS + CENTER) - (POINTS + CENTER + (0.625, 0))).max() < 0.2
