"""Dense tracks in a compressed file, and their picture."""

import numpy as np
import pytest

import omni
from omni.geometry.coords import pixel_centers
from omni.geometry.timeline import Timeline
from omni.viz.dense import draw_dense_tracks

SIZE = 48, 64
ORIGINS = pixel_centers(SIZE).reshape(-1, 2)
ZOOM = 10
"""Pixels of the picture per pixel of the video."""


def make_tracks(*later):
    xy = np.float32(np.stack([ORIGINS, *later], 1))
    ones = np.ones(xy.shape[:2], np.float32)
    queries = np.insert(ORIGINS[:, ::-1], 0, 0, axis=1)
    timeline = Timeline.uniform(xy.shape[1])
    return omni.Tracks(xy, ones > 0, ones, ones, ones.copy(), queries, SIZE, timeline)


def draw(tracks, folder, **options):
    tracks.save(folder / "dense.npz", **options)
    frames = np.full((2, *SIZE, 3), 200, np.uint8)
    return np.array(list(draw_dense_tracks(frames, folder / "dense.npz", SIZE, 2)))


@pytest.mark.parametrize("compress", [False, True])
def test_a_growing_surface_keeps_its_colors_without_holes(tmp_path, monkeypatch, compress):
    monkeypatch.setattr("omni.viz.dense.BLOCK_POSITIONS", 100)
    first, grown = draw(make_tracks(3 * ORIGINS), tmp_path, compress=compress)
    assert np.ptp(grown[ZOOM:, ZOOM:], axis=2).min() > 50
    np.testing.assert_array_equal(grown[15::30, 15::30], first[5:160:10, 5:210:10])


def test_what_a_surface_uncovers_or_hides_stays_gray(tmp_path):
    tracks = make_tracks(ORIGINS + (ORIGINS[:, :1] > 20) * (10, 0))
    tracks.visible[ORIGINS[:, 1] > 40, 1] = False
    is_colored = (
        np.ptp(draw(tracks.subset(ORIGINS[:, 0] > 4), tmp_path)[1, 5::ZOOM, 5::ZOOM], 2) > 0
    )
    y, x = np.indices(SIZE)
    np.testing.assert_array_equal(is_colored, (y < 40) & (x >= 4) & ((x < 20) | (x >= 30)))


def test_numpy_reads_compressed_tracks_within_their_tolerances(tmp_path):
    tracks = make_tracks(ORIGINS * 1.2345)
    tracks.sigma[:, 1] = np.geomspace(1e-3, 1e4, len(ORIGINS))
    tracks.sigma[:3, 0] = 0, np.inf, np.nan
    tracks.save(tmp_path / "small.npz", compress=True)
    with np.load(tmp_path / "small.npz") as saved:
        np.testing.assert_allclose(saved["tracks"], tracks.tracks, atol=1 / 128)
        np.testing.assert_allclose(saved["sigma"], tracks.sigma, rtol=0.07)
    assert omni.Tracks.load(tmp_path / "small.npz").size == SIZE
    assert (tmp_path / "small.npz").stat().st_size < len(tracks.to_bytes()) / 3
    with pytest.raises(omni.OmniError, match="--compress"):
        tracks.save(tmp_path / "table.csv", compress=True)
