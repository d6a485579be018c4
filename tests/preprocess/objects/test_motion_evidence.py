"""Test the detection of independent motion on scenes whose flow is known exactly."""

import cv2
import numpy as np
import pytest
from footage import SIZE, pan

from omni.preprocess.objects.motion import MotionDetector

Y, X = np.indices(SIZE, np.float32)
FLAT = np.zeros(SIZE, np.float32)
WALL_AND_FLOOR = np.maximum(0, Y - 56) ** 1.5 / 60


def square(offset):
    return (abs(X - 60 - offset[0]) < 14) & (abs(Y - 28 - offset[1]) < 14)


@pytest.mark.parametrize(
    ("parallax", "velocity"),
    [(FLAT, None), (WALL_AND_FLOOR, None), (FLAT, (-2, 0)), (WALL_AND_FLOOR, (1, 2))],
    ids=["pan", "parallax", "object along the pan", "object slower than the parallax"],
)
def test_only_independent_motion_is_detected(write_store, tmp_path, parallax, velocity):
    texture, frames, flows = pan(1)[0], [], {}
    noise = np.random.default_rng(0).normal(0, 0.02, (3, *SIZE, 2))
    for t in range(3):
        motion = np.dstack([1 + parallax, FLAT])
        if velocity:
            motion[square(t * np.array(velocity))] = velocity
        source = np.dstack([X, Y]) - t * motion
        gray = cv2.remap(texture, source, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REFLECT)
        frames.append(np.dstack([gray] * 3).astype(np.uint8))
        flows |= {(t, u): (u - t) * motion + noise[u] for u in (t - 1, t + 1) if 0 <= u < 3}
    store = write_store(tmp_path, np.stack(frames), list(flows), flows)
    moving = MotionDetector(store).measure(1).moving
    truth = square(velocity) if velocity else FLAT > 0
    assert (moving ^ truth).sum() <= 0.1 * truth.sum()


@pytest.mark.parametrize("speed", [0, 2])
def test_both_ends_of_a_plain_object_are_decisive_with_a_static_camera(
    write_store, tmp_path, speed
):
    frames = pan(3, 0, 0)[..., None].repeat(3, -1).astype(np.uint8)
    flows = {}
    for t in range(3):
        mask = square((speed * t, speed * t))
        frames[t, mask] = 0
        motion = np.dstack([speed * mask] * 2).astype(np.float32)
        flows |= {(t, u): (u - t) * motion for u in (t - 1, t + 1) if 0 <= u < 3}
    decisive = MotionDetector(write_store(tmp_path, frames, list(flows), flows)).measure(1).decisive
    assert decisive[30, 50] == decisive[30, 74] == bool(speed)
