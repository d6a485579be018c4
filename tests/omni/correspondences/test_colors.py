"""The comparison of colors in a video that is read frame by frame."""

import numpy as np

from omni.correspondences.colors import ColorModel
from omni.correspondences.interface import FrameQueries


class LongVideo:
    """A million gray frames, which brighten by one level each, and cannot be converted."""

    shape = (10**6, 32, 32, 3)

    def __init__(self):
        self.read = set()

    def __getitem__(self, t):
        self.read.add(int(t))
        return np.full(self.shape[1:], t % 256, np.uint8)


def test_a_comparison_reads_only_its_frames():
    video = LongVideo()
    colors = ColorModel(video, np.ones((10**6, 3), np.float32), np.full(10**6, 4, np.float32))
    queries = FrameQueries(np.array([100]), np.float32([[16, 16]]))
    times = np.array([101, 256_100])
    errors = colors.compare(queries, np.full((1, 1, 2, 2), 16.0), times)
    np.testing.assert_allclose(errors, [[[0.25, 0]]], atol=1e-6)
    assert video.read == {100, 101, 256_100}
