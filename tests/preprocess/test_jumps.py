"""Light, jumps and freezes within a scene are no cuts, and the flow crosses them."""

from functools import cache

import cv2
import numpy as np
import pytest

from omni.config import Config, DataConfig, FlowConfig
from omni.pipeline.preprocessing import prepare
from omni.preprocess.flow.alignment import find_alignment, motion_to_flow
from omni.preprocess.flow.jumps import Jumps
from omni.preprocess.flow.warp import pixel_grid
from omni.preprocess.shots import find_discontinuities
from omni.storage.codec import decode_flow

SIZE = 96, 160
Y, X = np.indices(SIZE)


@cache
def make_ground(seed):
    noise = np.random.default_rng(seed).normal(size=(300, 500, 3)).astype(np.float32)
    detail = sum(sigma * cv2.GaussianBlur(noise, (0, 0), sigma) for sigma in (1.5, 4))
    return (128 + 35 * detail / detail.std()).clip(0, 255).astype(np.uint8)


def place_camera(x=0, y=0, degrees=0, zoom=1):
    """Return the (3, 3) transform from the ground to the frame."""
    matrix = cv2.getRotationMatrix2D((180 + x, 148 + y), degrees, zoom)
    matrix[:, 2] -= 100 + x, 100 + y
    return np.r_[matrix, [(0, 0, 1)]]


def film(xs, seed=0, **pose):
    cameras = (place_camera(x, **pose)[:2] for x in xs)
    return np.stack([cv2.warpAffine(make_ground(seed), camera, SIZE[::-1]) for camera in cameras])


def shade(frames, edge):
    cover = ((edge - X - 0.4 * Y) / 4).clip(0, 1)[..., None]
    return np.uint8(frames * (1 - cover * (0.75, 0.7, 0.6)))


def film_blurred_bump():
    smear = film(range(15, 41)).mean(0, keepdims=True).astype(np.uint8)
    return np.r_[film(range(5)), smear, film(range(50, 55))]


@pytest.mark.parametrize("earlier_edge", [-10, 50])
def test_a_sudden_shadow_is_neither_a_cut_nor_a_jump(earlier_edge):
    frames = np.r_[shade(film(range(5)), earlier_edge), shade(film(range(5, 10)), 120)]
    assert find_discontinuities(frames) == ([], [])


@pytest.mark.parametrize("pose", [{}, {"y": -12, "degrees": 5}, {"y": 10, "degrees": -8}])
def test_a_jump_is_located_within_a_pixel_also_under_a_shadow(pose):
    frames = np.r_[film(range(-4, 1)), shade(film(range(45, 50), **pose), 70)]
    assert find_discontinuities(frames) == ([], [[4, 5]])
    truth = place_camera(45, **pose) @ np.linalg.inv(place_camera())
    expected = cv2.transform(pixel_grid(SIZE), truth[:2] - np.eye(2, 3))
    flow = motion_to_flow(find_alignment(frames[4], frames[5]), SIZE)
    assert np.linalg.norm(flow - expected, axis=-1).mean() < 1


@pytest.mark.parametrize(
    ("xs", "jumps"),
    [
        ([0, 3, 6, 6, 6, 6, 54, 57, 60], [[5, 6]]),
        ([0, 0, 0, 0, 45, 0, 0, 0, 0], [[3, 4], [4, 5]]),
        ([0, 0, 0, 0, 0, 45], [[4, 5]]),
        ([0, 1, 2, 2, 2, 2, 10, 11, 12], []),
        (range(0, 180, 30), []),
    ],
    ids=["freeze", "knock", "last frame", "within reach", "steady pan"],
)
def test_only_a_sudden_motion_beyond_the_reach_of_flow_is_a_jump(xs, jumps):
    assert find_discontinuities(film(xs)) == ([], jumps)


def test_a_jump_spans_the_frame_that_it_blurs():
    assert find_discontinuities(film_blurred_bump()) == ([], [[4, 6]])


@pytest.mark.parametrize("view", [{"seed": 1}, {"zoom": 1.5}, {"degrees": 40}, {"y": 70}])
def test_another_view_is_a_cut(view):
    assert find_discontinuities(np.r_[film(range(5)), film(range(5, 10), **view)]) == ([5], [])


def test_another_subject_before_the_same_backdrop_is_a_cut():
    frames = film([0] * 10)
    frames[:, 10:, 35:125] = np.r_[film(range(5), seed=1), film(range(5), seed=2)][:, 10:, 35:125]
    assert find_discontinuities(frames) == ([5], [])


def test_a_subject_elsewhere_before_the_same_faint_backdrop_is_a_cut():
    frames = film([0] * 10) // 6
    frames[:5, 20:44, 15:45] = frames[5:, 55:79, 110:140] = 255 * (make_ground(1)[:24, :30] > 128)
    assert find_discontinuities(frames) == ([5], [])


@pytest.mark.parametrize(
    "views",
    [
        [np.where(Y < row, 200, 60) for row in (30, 60)],
        [np.where((X + x) // 40 % 2, 200, 60) for x in (0, 40)],
        [np.full(SIZE, level) for level in (0, 128)],
    ],
    ids=["horizon", "stripes", "blank"],
)
def test_no_jump_is_guessed_where_many_shifts_fit(views):
    assert find_alignment(*np.uint8(views)[..., None].repeat(3, -1)) is None


def test_only_pairs_that_cannot_compose_their_flow_start_from_the_alignment():
    def list_aligned(frames, spans):
        pairs = (3, 4), (4, 5), (5, 4), (5, 6), (0, 4), (3, 7), (7, 3)
        return [p for p in pairs if Jumps(frames, spans).estimate_flow(*p, SIZE) is not None]

    frames = film([0] * 5 + [45] * 5)
    assert list_aligned(frames, []) == []
    assert list_aligned(frames, [[4, 5]]) == [(4, 5), (5, 4)]
    assert list_aligned(film_blurred_bump(), [[4, 6]]) == [(3, 7), (7, 3)]


@pytest.mark.parametrize(("flow_rows", "aligns"), [(48, True), (96, True), (48, False)])
def test_flow_crosses_a_jump_between_key_frames_only_by_the_alignment(tmp_path, flow_rows, aligns):
    xs = np.arange(24) / 8 + 60 * (np.arange(24) > 12)
    np.save(tmp_path / "clip.npy", film(xs))
    flow = FlowConfig("search", resolution=flow_rows, max_gap=4, workers=1, align_jumps=aligns)
    config = Config(data=DataConfig(resolution=48), flow=flow)
    store = prepare(tmp_path / "clip.npy", tmp_path / "run", config, progress=False)
    assert store.meta("frames")["cuts"] == []
    assert {12, 13} <= set(store.key_frames) and len(store.key_frames) < 12
    errors = [
        np.median(decode_flow(store.flow[k]), (0, 1)) - ((xs[source] - xs[target]) / 2, 0)
        for k, (source, target) in enumerate(store.pairs)
    ]
    assert (np.abs(errors).max() < 0.5) == aligns
