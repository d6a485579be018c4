"""Filling the borders of stabilized frames from other frames."""

from dataclasses import astuple
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
from camera_motion import from_matrices, from_shifts, make_filler

from omni.apps.stabilize.border_fill import BorderFiller
from omni.apps.stabilize.static_pixels import UNLABELED, MotionDetector, find_near_scenery
from omni.errors import OmniError
from omni.geometry.region import Region

SIZE = (96, 128)
REGION = Region(SIZE, (0, 0), SIZE, SIZE)
PAN = from_shifts([(8 * t, 0) for t in range(10)])


def film_pan(scene):
    return np.stack([scene[:, 8 * t : 128 + 8 * t] for t in range(10)])


def make_scene():
    noise = cv2.GaussianBlur(np.random.default_rng(0).normal(size=(96, 200, 3)), (0, 0), 2)
    return (120 + 60 * noise).astype(np.float32)


def make_flow(velocity):
    """Stand in for a flow graph, given the velocity (N, 2) as a function of positions (N, 2)."""

    def move(value):
        return lambda t, s, xy: (xy + (s - t) * velocity(xy), np.full(len(xy), value))

    return SimpleNamespace(
        size=SIZE, num_frames=10, typical_gaps=[1, 2], follow=move(0.0), compose=move(1.0)
    )


def pan_velocity(xy):
    return np.full_like(xy, (-8, 0))


@pytest.mark.parametrize("width", [1, 5])
@pytest.mark.parametrize("side", [(1, 0), (0, 1), (-1, 0), (0, -1)])
def test_every_border_is_filled_from_a_distant_reference_frame(side, width):
    scene = np.random.default_rng(0).integers(1, 256, (60, 80, 3), np.uint8)
    shifts = np.outer(np.arange(200) != 3, side) * width
    frames = [scene[6 + y : 54 + y, 6 + x : 70 + x] for x, y in shifts]
    result = make_filler(frames, from_shifts(shifts)).render(150)
    assert result.copied.any() and not (result.unfilled | result.guessed).any()
    np.testing.assert_array_equal(result.image, frames[3])


def test_a_narrow_border_that_no_frame_covers_is_inpainted():
    shifted = from_shifts([(-3, 3)] * 2)
    result = make_filler(np.full((2, 96, 128, 3), 90, np.uint8), shifted).render(0)
    assert (result.image == 90).all() and not (result.unfilled | result.copied).any()
    assert result.guessed.sum() == 96 * 128 - 93 * 125


def test_borders_are_filled_or_cropped():
    wide = cv2.GaussianBlur(np.random.default_rng(3).normal(size=(300, 500, 3)), (0, 0), 3)
    wide = np.rint(255 * (wide - wide.min()) / np.ptp(wide)).astype(np.uint8)
    frames = np.stack([wide[50:250, 50 + 10 * t : 350 + 10 * t] for t in range(8)])
    matrices = np.tile(np.eye(3), (8, 1, 1))
    matrices[:, 0, 2] = 10 * np.arange(8)
    transforms = from_matrices(matrices)
    black, _, _, missing = astuple(BorderFiller(frames, transforms).render(5))
    assert missing[:, :50].all() and not missing[:, 51:].any() and not black[:, :50].any()
    filled, _, _, missing = astuple(make_filler(frames, transforms).render(5))
    assert not missing.any()
    assert np.abs(filled.astype(int) - frames[0]).max() <= 3
    cropped = transforms.crop((200, 300))
    for t in range(8):
        assert cropped.warp_frame(t, frames[t])[1].all()
    with pytest.raises(OmniError, match="--crop"):
        from_matrices(matrices * [[1, 1, 9], [1, 1, 1], [1, 1, 1]]).crop((200, 300))


def test_labeled_objects_fill_borders_only_if_they_stay_in_place():
    labels, camera = np.zeros((5, 40, 60), np.uint8), np.tile(np.eye(3), (5, 1, 1))
    for t in range(5):
        camera[t, 0, 2] = 3 * t
        labels[t, 2:14, 30 - 3 * t : 42 - 3 * t], labels[t, 24:36, 30:42] = 1, 2
    region = Region((40, 60), (0, 0), (40, 60), (40, 60))
    store = SimpleNamespace(frames=np.zeros((5, 40, 60, 3)), labels=labels, shots=np.zeros(5))
    store.size, store.region = (40, 60), region
    moving = MotionDetector(store, SimpleNamespace(size=(40, 60)), camera).find_objects(2)
    assert moving[labels[2] == 2].all() and not moving[:20].any()


@pytest.mark.parametrize("scale", [1, 1e-3])
def test_the_border_has_the_exposure_and_white_balance_of_its_frame(scale):
    scene, gains = scale * make_scene(), np.float32([1.03, 1, 0.97]) ** np.arange(10)[:, None]
    frames = film_pan(scene) * gains[:, None, None].astype(np.float32)
    result = make_filler(frames, PAN).render(9)
    np.testing.assert_allclose(result.image, scene[:, :128] * gains[9], rtol=0.01)


def test_vignetting_and_a_red_post_at_the_seam_leave_no_step_or_tint():
    frames = np.full((10, *SIZE, 3), 150, np.float32)
    frames *= 1 - 0.2 * np.linspace(-1, 1, 128, dtype=np.float32)[:, None] ** 2
    frames[9, :, :10] = 200, 0, 0
    border = make_filler(frames, PAN).render(9).image[2:-2, :72]
    assert np.ptp(border, axis=2).max() < 1.5 and np.ptp(border) < 12


def test_what_only_a_passing_object_covers_is_guessed_from_the_background():
    frames = np.full((10, *SIZE, 3), 90, np.uint8)
    frames[0, 30:50, :40] = frames[9, 60:80, :20] = 255
    result = make_filler(frames, PAN, frames[..., 0] > 90).render(9)
    assert np.abs(result.image[:, :70] - 90.0).max() < 2
    assert result.guessed[30:50, :8].all() and result.guessed.sum() < 24 * 10


def test_scenery_that_only_seems_to_move_is_copied_instead():
    frames = np.full((10, *SIZE, 3), 90, np.uint8)
    frames[0, 30:50, :40] = 255
    marks = (frames[..., 0] > 90) * np.uint8(UNLABELED)
    result = make_filler(frames, PAN, marks).render(9)
    assert (result.image[30:50, :8] == 255).all() and result.guessed[30:50, :8].all()


def test_a_slow_car_that_hides_its_background_in_all_frames_is_taken_whole_from_one():
    scene = make_scene()
    scenes, cars = np.stack([scene] * 10), np.zeros((10, 96, 200), bool)
    for t in range(10):
        cars[t, 40:60, 20 + t : 50 + t] = True
        scenes[t, 40:60, 20 + t : 50 + t] = 2 * scene[:20, :30]
    frames, moving = (
        np.stack([x[t, :, 8 * t : 128 + 8 * t] for t in range(10)]) for x in (scenes, cars)
    )
    result = make_filler(frames, PAN, moving).render(9)
    np.testing.assert_allclose(result.image[35:65, 15:60], frames[0, 35:65, 15:60], atol=1)
    assert result.guessed[cars[0, :, :128]].all()


def test_frames_that_look_the_other_way_are_not_used():
    lens = np.array([[100, 0, 64], [0, 100, 48], [0, 0, 1.0]])
    turned = lens @ np.diag([-1, 1, -1]) @ np.linalg.inv(lens)
    camera = from_matrices(np.stack([np.eye(3), turned / turned[2, 2]]))
    frames = np.full((2, *SIZE, 3), [[[[50]]], [[[200]]]], np.uint8)
    result = make_filler(frames, camera).render(1)
    assert result.copied.all() and np.ptp(result.image) == 0


@pytest.mark.parametrize("drift", [0, 1])
def test_a_near_post_that_leaves_the_frame_stays_straight(drift):
    """The camera tilts by 2 px per frame, while the whole scene drifts sideways."""
    tilt, frames = from_shifts([(0, 2 * t) for t in range(10)]), np.zeros((10, *SIZE, 3), np.uint8)
    for t in range(10):
        frames[t, :, 50 + drift * t : 60 + drift * t] = 200
    flow = make_flow(lambda xy: np.full_like(xy, (drift, -2)))
    image = make_filler(frames, tilt, flow=flow).render(9).image[..., 0]
    centers = image @ np.arange(128.0) / image.sum(1)
    assert np.ptp(centers[10:]) <= 1.5 * drift + 0.01  # 6 px without the parallax


@pytest.mark.parametrize("depth", [0, 0.4])
def test_a_shadow_that_the_flow_misses_is_not_background(depth):
    frames = film_pan(make_scene())
    frames[:, 60:70, 50:70] *= 1 - depth
    frames *= np.linspace(0.8, 1.2, 10, dtype=np.float32)[:, None, None, None]
    store = SimpleNamespace(frames=frames.astype(np.uint8), region=REGION, size=SIZE)
    store.shots, store.labels, store.objects = np.zeros(10), None, None
    moving = MotionDetector(store, make_flow(pan_velocity), PAN.matrices).find_moving(4)
    assert moving[60:70, 50:70].mean() == (depth > 0) and not moving[:50].any()


@pytest.mark.parametrize(("width", "is_scenery"), [(30, True), (2, False)])
def test_parallax_excuses_large_scenery_but_no_small_object(width, is_scenery):
    suspects = np.zeros(SIZE, bool)
    suspects[24:48, 2 : 2 + width] = True

    def velocity(xy):
        x, y = xy.astype(int).T
        return pan_velocity(xy) * np.where(suspects[y, x], -0.5, 0.2)[:, None]

    scenery = find_near_scenery(4, make_flow(velocity), suspects, ~suspects)
    np.testing.assert_array_equal(scenery, suspects & is_scenery)
