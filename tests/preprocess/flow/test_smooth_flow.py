"""Test convex flow smoothing against OpenCV's solver of the same model."""

import cv2
import numpy as np
import pytest

from omni.preprocess.flow.smoothing import smooth_flow


@pytest.mark.parametrize("size", [(11, 11), (12, 17), (21, 40), (32, 16)])
def test_result_matches_opencv_at_odd_and_even_sizes(size):
    rng = np.random.default_rng(0)
    source, target = (cv2.blur(image, (3, 3)) for image in rng.random((2, *size), np.float32))
    flow = rng.integers(-8, 8, (*size, 2)).astype(np.float32) / 8
    solver = cv2.VariationalRefinement.create()
    solver.setFixedPointIterations(3)
    solver.setSorIterations(5)
    solver.setAlpha(3)
    solver.setDelta(0.5)
    solver.setGamma(5)
    solver.setOmega(1.6)
    expected = solver.calc(source, target, flow.copy())
    np.testing.assert_allclose(smooth_flow(source, target, flow, 3, 5, 3), expected, atol=1e-3)
