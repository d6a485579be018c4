"""The choice between a point's flow chain, the static scene and a fixed place in the image."""

import numpy as np
import pytest
from footage import SIZE, pan

from omni.config import TrackingConfig
from omni.correspondences.interface import FrameQueries
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.correspondences.selection import select_tracks
from omni.correspondences.sources import CAMERA, OWN, STATIC
from omni.geometry.coords import length, pixel_centers

TIMES, GROUND = np.arange(12), pan(1)[0] - 1
SPRITE, SPRITE_TOP = 255 - GROUND[:32, :32].T, 32
OFFSETS = pixel_centers((12, 12), 4).reshape(-1, 2) - 6


@pytest.fixture
def select(write_store, tmp_path):
    def select(x, ground, left, sprite=SPRITE, flow=None, gain=1, may_be_static=True, **switches):
        """Track points around (x, 48) of frame 0, given only the flow between adjacent frames.

        The ground is shifted by `ground`, (T,) or per row (T, h). A sprite starts in the columns
        `left` (T,), or `flow` (T,) according to the flow. Returns the tracks and their motion.
        """
        count, flow = len(left), left if flow is None else flow
        shift = np.broadcast_to(ground.reshape(count, -1, 1), (count, *SIZE))
        frames = np.take_along_axis(GROUND[None], (np.arange(SIZE[1]) - shift) % SIZE[1], 2)
        flows = {}
        for i, column in enumerate(left):
            box = np.s_[SPRITE_TOP : SPRITE_TOP + len(sprite), column : column + len(sprite)]
            frames[i][box] = sprite
            for j in sorted({i - 1, i + 1} - {-1, count}):
                flows[i, j] = np.float32((shift[j] - shift[i])[..., None] * (1, 0))
                flows[i, j][box] = flow[j] - flow[i], 0
        frames += np.random.default_rng(0).uniform(0, 1, frames.shape)
        frames = np.uint8(frames * np.reshape(gain, (-1, 1, 1)))[..., None].repeat(3, -1)
        scene = SceneAnalysis(write_store(tmp_path, frames, [*flows], flows), ground.ndim > 1)
        queries = FrameQueries(np.zeros(len(OFFSETS), int), np.float32(OFFSETS + (x, 48)))
        tracks = select_tracks(scene, queries, TrackingConfig(**switches), may_be_static)
        return tracks, tracks.xy - queries.xy[:, None]

    return select


def measure_error(motion, shift):
    return length(motion - shift[:, None] * (1, 0)).max()


@pytest.mark.parametrize("case", ["plain", "parallax", "exposure"])
def test_a_static_point_is_followed_through_an_occlusion(select, case):
    """The sprite covers all points in the frames 5 and 6, and drags their chains along."""
    speed = 1 + np.arange(SIZE[0]) // 32 if case == "parallax" else 2
    gain = 1 - 0.05 * TIMES * (case == "exposure")
    tracks, motion = select(72, -np.multiply.outer(TIMES, speed), 8 * TIMES, 0 * SPRITE, gain=gain)
    assert (tracks.source == CAMERA).all() and measure_error(motion, -2 * TIMES) < 0.5
    assert tracks.confidence[:, 5:7].max() < 0.5 and tracks.confidence[:, 9:].min() > 0.8


@pytest.mark.parametrize("option", ["may_be_static", "static_scene"])
def test_the_static_scene_is_left_out_in_a_cutout_and_on_request(select, option):
    tracks, _ = select(72, -2 * TIMES, 8 * TIMES, **{option: False})
    assert (tracks.source == OWN).all() and tracks.confidence[:, 5:].max() < 0.5


def test_a_logo_stays_in_place_although_the_flow_misses_it(select):
    tracks, motion = select(64, -2 * TIMES, 48 + 0 * TIMES, flow=-2 * TIMES)
    assert (tracks.source == STATIC).all() and not motion.any() and tracks.confidence.min() > 0.6


@pytest.mark.parametrize("pan_px, pause", [(0, 0), (2, 0), (0, 80)])
def test_a_moving_point_keeps_its_chain_even_after_a_long_pause(select, pan_px, pause):
    """The flow is slightly off at first, so that a static path is better during the pause."""
    times = np.r_[np.zeros(pause, int), TIMES[:6]]
    bias = 0.25 * (np.arange(len(times)) > 0)
    tracks, motion = select(36, -pan_px * times, 20 + 3 * times, flow=3 * times + bias)
    assert (tracks.source == OWN).all() and measure_error(motion, 3 * times) < 0.3
    assert tracks.confidence.min() > 0.8


@pytest.mark.parametrize("speed", [1, 0])
def test_a_flat_region_follows_its_flow_although_all_paths_keep_their_color(select, speed):
    shift = speed * TIMES[:8]
    tracks, motion = select(64, 0 * shift, 44 + shift, 0 * SPRITE + 10.5)
    assert ((tracks.source == OWN) == (speed > 0)).all() and measure_error(motion, shift) < 0.1


def test_small_motion_of_the_flow_alone_moves_nothing(select):
    tracks, motion = select(64, 0 * TIMES, 48 + 0 * TIMES, flow=0.06 * TIMES)
    assert (tracks.source != OWN).all() and length(motion).max() < 0.15
