"""The paths of the points within the mask of a static surface."""

from functools import partial

import cv2
import numpy as np
import pytest
import torch
from footage import SIZE, pan
from plain_table import (
    NUM_FRAMES,
    Table,
    label_as_static,
    label_objects,
    preprocess_table,
    render_table,
)

from omni.config import TrackingConfig
from omni.correspondences.interface import FrameQueries
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection import select_tracks
from omni.correspondences.sources import SURFACE
from omni.tracking.trackers.neighbors import NeighborSearch
from omni.tracking.trackers.table import TrackTable

IN_SHADOW = np.array([(34, 62), (48, 62), (44, 70)], np.float32)


def track(store, xy, frame=0):
    queries = FrameQueries(np.full(len(xy), frame), np.float32(xy))
    return select_tracks(SceneAnalysis(store), queries, TrackingConfig(), may_be_static=True)


@pytest.mark.parametrize("camera", [0, 1])
def test_the_mask_holds_points_that_would_follow_a_shadow(tmp_path, camera):
    table = render_table(camera=camera)
    store = preprocess_table(tmp_path, table)
    truth = IN_SHADOW[:, None] + np.outer(range(NUM_FRAMES), (camera, 0))
    assert np.abs(track(store, IN_SHADOW).xy - truth).max() > 10

    label_as_static(store, table.masks)
    tracks = track(store, IN_SHADOW)
    assert np.abs(tracks.xy - truth).max() < 0.3
    assert tracks.confidence.min() > 0.5


@pytest.mark.parametrize("speed", [0.05, 1])
def test_motion_that_texture_shows_wins_over_the_mask(tmp_path, speed):
    table = render_table(grain=speed)
    store = preprocess_table(tmp_path, table)
    label_as_static(store, table.masks)
    x = track(store, [(84, 40), (86, 50), (82, 34)]).xy[..., 0]
    assert (x[:, -1] - x[:, 0]).mean() == pytest.approx(speed * (NUM_FRAMES - 1), rel=0.25)


def add_noise(frames):
    noise = np.random.default_rng(0).normal(0, 0.7, frames.shape)
    return np.rint(frames + noise).clip(0, 255).astype(np.uint8)


@pytest.mark.parametrize("speed", [0, 2])
def test_a_faint_grain_that_flows_past_a_fixed_outline_is_no_static_surface(tmp_path, speed):
    grain = cv2.GaussianBlur(np.random.default_rng(1).normal(size=SIZE), (0, 0), 0.7)
    frames = pan(NUM_FRAMES, 0, 0)[..., None].repeat(3, -1)
    masks = np.zeros(frames.shape[:3], bool)
    masks[:, 16:80, 12:116] = True
    for t, mask in enumerate(masks):
        frames[t, mask] = 120 + 2.5 * np.roll(grain, speed * t, 1)[mask, None]
    store = preprocess_table(tmp_path, Table(add_noise(frames), masks))
    label_as_static(store, masks)
    tracks = track(store, [(30, 40), (40, 56)])
    surface = SceneAnalysis(store).static_surfaces.look_up(np.array(0), np.array([30, 40]))
    assert bool(surface) == (speed == 0)
    travel = tracks.xy[:, 4, 0] - tracks.xy[:, 0, 0]
    assert travel == pytest.approx(4 * speed, abs=1)


@pytest.mark.parametrize("camera", [0, 2])
def test_a_surface_moves_with_the_camera_along_its_straight_edge(tmp_path, camera):
    frames = pan(NUM_FRAMES, -camera, 0)[..., None].repeat(3, -1)
    masks = np.zeros(frames.shape[:3], bool)
    masks[:, 48:] = True
    frames[masks] = 200, 180, 150
    store = preprocess_table(tmp_path, Table(add_noise(frames), masks))
    label_as_static(store, masks)
    x = track(store, [(30, 60), (70, 85)]).xy[..., 0]
    assert x[:, -1] - x[:, 0] == pytest.approx(camera * (NUM_FRAMES - 1), abs=0.5)


@pytest.mark.parametrize("is_shadow", [False, True])
def test_a_pale_disk_moves_over_its_surface_unless_an_object_casts_it(tmp_path, is_shadow):
    y, x = np.indices(SIZE) + 0.5
    frames = pan(NUM_FRAMES, 0, 0)[..., None].repeat(3, -1)
    table = (abs(x - 64) < 52) & (abs(y - 52) < 36)
    frames[:, table] = 200
    objects = np.zeros(frames.shape[:3], np.uint8)
    for t in range(NUM_FRAMES):
        frames[t] -= 30 * (9.5 - np.hypot(x - 40 - 2 * t, y - 60)).clip(0, 1)[..., None]
        objects[t] = is_shadow & (abs(x - 40 - 2 * t) < 8) & (abs(y - 46) < 8)
    frames[objects > 0] = 20, 40, 200
    store = preprocess_table(tmp_path, Table(add_noise(frames), table & (objects == 0)))
    label_as_static(store, table & (objects == 0))
    label_objects(store, objects)
    path = track(store, [(40, 62)]).xy[0, :, 0]
    assert path[-1] - path[0] == pytest.approx(0 if is_shadow else 2 * (NUM_FRAMES - 1), abs=1)


def test_a_surface_is_not_held_still_before_its_first_label(tmp_path):
    table = render_table()
    store = preprocess_table(tmp_path, table)
    table.masks[:4] = False
    label_as_static(store, table.masks)
    source = track(store, [(60, 62)], frame=8).source[0]
    assert np.flatnonzero(source == SURFACE).tolist() == [4, 5, 6, 7, 8]


@pytest.mark.parametrize("speed", [0, 0.05, 0.1])
def test_a_plain_sheet_creeps_with_its_outline(tmp_path, speed):
    table = render_table(slide=speed)
    store = preprocess_table(tmp_path, table)
    label_as_static(store, table.masks)
    x = track(store, IN_SHADOW).xy[..., 0]
    assert x[:, -1] - x[:, 0] == pytest.approx(speed * (NUM_FRAMES - 1), rel=0.1, abs=1e-4)


def test_a_surface_that_fills_the_frame_does_not_follow_its_occluder(tmp_path):
    table = Table(*(values[:, 22:82, 16:100] for values in render_table()))
    store = preprocess_table(tmp_path, table)
    label_as_static(store, table.masks)
    tracks = track(store, [(24, 40), (70, 50)])
    has_moved = np.abs(tracks.xy - tracks.xy[:, :1]).max(-1) > 1
    assert not (has_moved & (tracks.source == SURFACE)).any()


def find_leader(video, paths, confidence, static):
    """Return which of two long tracks (2, 3, 2) a query at (21, 16) in frame 0 follows most."""
    ones = torch.ones(2, 3)
    tracks = LongTracks(
        torch.tensor(paths), ones, confidence, ones.byte(), 0 * ones, ones, torch.arange(2)
    )
    jacobians = torch.eye(2).view(4, 1, 1) * ones
    table = TrackTable(tracks, jacobians, range(3), video, ones[0], None, static)
    neighbors = NeighborSearch().find(table, torch.tensor([0]), torch.tensor([[21.0, 16]]))
    return neighbors.index[0, neighbors.weight.argmax()]


@pytest.fixture
def passing_object():
    video = torch.full((3, 32, 64, 3), 200, dtype=torch.uint8)
    for t in range(3):
        video[t, :, 12 * t : 12 * t + 16] = 30
    return video


def test_a_query_that_is_about_to_be_covered_does_not_flee_with_the_object(passing_object):
    on_table = [(22.0, 16)] * 3
    on_object = [(14 + 12 * t, 16) for t in range(3)]
    find = partial(find_leader, passing_object, [on_table, on_object], torch.ones(2, 3))
    assert find(static=None) == 1
    assert find(static=(passing_object[..., 0] == 200).byte().numpy()) == 0


@pytest.mark.parametrize(("far_label", "leader"), [(2, 0), (1, 1)])
def test_a_query_does_not_follow_a_track_of_another_surface(passing_object, far_label, leader):
    on_table = [(22.0, 16)] * 3
    dragged = [(20 + 12 * t, 16) for t in range(3)]  # from the far side, by the object
    confidence = torch.tensor([[1.0, 1, 1], [0.9, 0.9, 1]])
    static = (passing_object[..., 0] == 200).byte().numpy()
    static[..., 40:] *= far_label
    assert find_leader(passing_object, [on_table, dragged], confidence, static) == leader
