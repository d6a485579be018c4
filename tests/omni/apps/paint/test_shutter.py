"""Measuring the exposure time of a blurred pan."""

from types import SimpleNamespace

import cv2
import numpy as np
import pytest

from omni.apps.paint.shutter import estimate_shutter
from omni.geometry.region import Region

SIZE = (192, 256)


@pytest.mark.parametrize("velocity", [(16, 0), (-10, 12), (0, 0)])
@pytest.mark.parametrize("shutter", [0, 0.25, 0.5, 1])
def test_the_shutter_is_measured_where_something_moves(shutter, velocity):
    rng = np.random.default_rng(0)
    scene = cv2.GaussianBlur(rng.normal(128, 80, (*SIZE, 3)).astype(np.float32), (0, 0), 0.8)
    shifts = np.outer(np.linspace(-0.48, 0.48, 25) * shutter, velocity)
    views = [cv2.warpAffine(scene, np.c_[np.eye(2), shift], SIZE[::-1]) for shift in shifts]
    frame = (np.mean(views, 0) + rng.normal(size=scene.shape)).clip(0, 255).astype(np.uint8)
    flow = SimpleNamespace(
        has_pair=lambda t, s: True,
        compose=lambda t, s, xy: (xy + np.multiply(s - t, velocity), np.ones(len(xy))),
    )
    measured = estimate_shutter([(1, frame)], flow, Region(SIZE, (0, 0), SIZE, SIZE))
    assert measured == pytest.approx(shutter * any(velocity), rel=0.12)
