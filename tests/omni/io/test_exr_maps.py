"""Geometry of ST maps and atomic writing of EXR files."""

import os

import numpy as np
import pytest

from omni.errors import OmniError
from omni.geometry.coords import grid_queries, pixel_centers
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.exr_maps import write_maps
from omni.io.tracks.api import Tracks
from omni.tracking.motion_maps import compute_dense_maps


@pytest.mark.parametrize("size, stride", [((100, 150), 16), ((101, 157), 7), ((96, 128), 16)])
def test_stmap_is_accurate_for_any_grid_stride(size, stride):
    queries = grid_queries(size, 0, stride)
    zoomed = 0.9 * queries[:, None, :0:-1]
    ones = np.ones(zoomed.shape[:2], np.float32)
    tracks = Tracks(zoomed, ones > 0, ones, ones, ones, queries, size, Timeline.uniform(1, 24.0))
    (maps,) = compute_dense_maps(tracks, stride, "stmap", Region(size, (0, 0), size, size))
    xy = np.stack([maps["R"] * size[1], (1 - maps["G"]) * size[0]], -1)
    pixels, points = pixel_centers(size), pixel_centers(size, stride)
    interior = ((pixels >= points[0, 0]) & (pixels <= points[-1, -1])).all(-1)
    np.testing.assert_allclose(xy[interior], 0.9 * pixels[interior], atol=1e-3)


def test_truncated_exr_does_not_replace_existing_file(tmp_path):
    resource = pytest.importorskip("resource", reason="requires POSIX resource limits")
    pixels = np.random.default_rng(0).random((40, 50), np.float32)
    (path,) = write_maps(tmp_path / "a.#.exr", np.zeros(1), iter([{"Y": pixels}]))
    before, limits = path.read_bytes(), resource.getrlimit(resource.RLIMIT_FSIZE)
    for missing in (1, 200, 5000):
        resource.setrlimit(resource.RLIMIT_FSIZE, (len(before) - missing, limits[1]))
        try:
            with pytest.raises(OmniError, match="a.0.exr .*disk space"):
                write_maps(tmp_path / "a.#.exr", np.zeros(1), iter([{"Y": pixels}]))
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
        assert os.listdir(tmp_path) == ["a.0.exr"] and path.read_bytes() == before
