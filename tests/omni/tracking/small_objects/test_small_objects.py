"""Markers of 8 px over panning ground, in a region that is processed at a quarter of its size.

The video has 16 bits, and a lamp outside the region takes nearly all of their range.
"""

from dataclasses import replace

import cv2
import numpy as np
import pytest
from fits import get_tracker
from simulated.devices import simulated

import omni
from omni.correspondences.sources import SILHOUETTE
from omni.geometry.coords import length, pixel_centers
from omni.pipeline.outputs.quality import assess_quality

SIZE, TIMES, PAN = (216, 320), np.arange(20)[:, None], np.array([0.5, 0.25])
RED, YELLOW, BLUE, GREEN = (220, 40, 40), (240, 230, 20), (20, 40, 230), (30, 220, 40)
GROUND = PAN * TIMES
MARKERS = {
    "slow": (RED, (50.5, 40.5) + TIMES * (1.8, -0.6)),
    "late": (YELLOW, (140.5, 40.5) + GROUND + (TIMES - 11).clip(0) * (14, 3)),
    "thrown": (BLUE, (40.5, 190.5) + TIMES * (13, -19) + TIMES**2 * (0, 1)),
    "fixed": (RED, (200.5, 180.5) + GROUND),
    "passing": (RED, (150.5, 168.5) + TIMES * (5, 0)),
    "vanishing": (GREEN, (40.5, 85.5) + TIMES * (4, 0) + 1000 * (TIMES > 7)),
    "leader": (YELLOW, (120.5, 135.5) + TIMES * (7, 0)),
    "follower": (YELLOW, (100.5, 135.5) + TIMES * (7, 0)),
    "twin": (GREEN, (76.5, 88.5) + GROUND),
}
SETTINGS = """
    data.resolution=48 data.region=20,12,288,192 model.window=12 threads=1 flow.workers=1
    objects.provider=none descriptors.provider=none sampling.num_tracks=300
""".split()


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder, pixels, rng = (
        tmp_path_factory.mktemp("small"),
        pixel_centers(SIZE),
        np.random.default_rng(0),
    )
    ground = 128 + sum(
        40 * s * cv2.GaussianBlur(rng.normal(size=(260, 360)), (0, 0), s) for s in (2, 5)
    )
    frames = rng.normal(0, 1.5, (len(TIMES), *SIZE, 3))
    for t, frame in enumerate(frames):
        frame += cv2.remap(ground, np.float32(pixels + 20 - GROUND[t]), None, cv2.INTER_CUBIC)[
            ..., None
        ]
        for color, path in MARKERS.values():
            frame += (4.5 - length(pixels - path[t])).clip(0, 1)[..., None] * (color - frame)
    frames[:, :, :16] = 60000
    np.save(folder / "clip.npy", np.uint16(1000 + frames))
    run = omni.track(
        folder / "clip.npy", folder / "run", config="cpu", overrides=SETTINGS, previews=False
    )
    assert len(get_tracker(run).windows.spans) > 1
    return run


def query(t, *names):
    """Return queries on some markers, and their true paths."""
    paths = np.array([MARKERS[name][1] for name in names])
    return np.insert(paths[:, t, ::-1], 0, t, axis=1), paths


def track_pixels(run, queries):
    return run.dense(0).subset((queries[:, 1:].astype(int) - (12, 20)) @ (288, 1))


@pytest.mark.parametrize("start", [0, 9, 19])
@pytest.mark.parametrize("name", ["slow", "late", "thrown", "passing", "leader", "follower"])
def test_a_marker_is_followed_in_both_directions(run, name, start):
    queries, paths = query(start, name)
    tracks = run.tracks(queries)
    error = length(tracks.tracks - paths)
    assert tracks.visible.all() and error.max() < 0.6
    assert (error < 3 * tracks.sigma).mean() > 0.9 and np.median(tracks.sigma) < 0.5


def test_a_query_between_frames_finds_the_marker_that_passes_it(run):
    (before, paths), (after, _) = query(4, "thrown"), query(5, "thrown")
    assert length(run.tracks((before + after) / 2).tracks - paths).max() < 1


def test_a_marker_that_vanishes_beside_its_twin_is_lost(run):
    queries, paths = query(0, "vanishing")
    tracks = run.tracks(queries)
    assert length(tracks.tracks - paths)[:, :8].max() < 0.6 and tracks.lost[:, 8:].all()


def test_the_ground_and_the_markers_on_it_keep_their_tracks(run):
    grid = run.queries(stride=7)
    grid = grid[length(grid[:, None, 1:] - query(0, *MARKERS)[0][:, 1:]).min(1) > 5]
    sources = run.predictor.select(np.r_[grid, query(0, "fixed", "twin")[0]]).source
    assert (sources != SILHOUETTE).all()


@pytest.mark.parametrize("times", [[1], [12], [19, 3]])
def test_a_track_depends_neither_on_other_queries_nor_on_the_times(run, times):
    queries = np.r_[query(0, *MARKERS)[0], query(14, "late", "slow")[0]]
    together = run.tracks(queries)
    for row, single in enumerate(queries):
        alone = run.tracks([single], times)
        np.testing.assert_allclose(alone.tracks[0], together.tracks[row, times], atol=1e-2)
        np.testing.assert_array_equal(alone.visible[0], together.visible[row, times])


def test_markers_are_followed_from_span_to_span(run, tmp_path):
    queries, paths = query(0, "slow", "late", "thrown")
    options = {"config": "cpu", "overrides": [*SETTINGS, "data.span=8"], "previews": False}
    long = omni.track(run.video.path, tmp_path, queries=queries, **options)
    assert "tracks 2" in long.report["stages"]["spans"]["tasks"]
    tracks = omni.Tracks.load(tmp_path / "chains.npz")
    assert tracks.visible.all() and length(tracks.tracks - paths).max() < 0.6


def test_dense_tracks_follow_markers_and_leave_the_ground_behind(run):
    queries, paths = query(0, "slow", "thrown")
    tracks = track_pixels(run, np.r_[queries + (0, 0, 2), queries + (0, 7, 0)])
    assert tracks.visible[:2].all() and length(tracks.tracks[:2] - paths - (2, 0)).max() < 0.6
    assert length(tracks.tracks[2:] - paths[:, :1] - (0, 7) - GROUND).max() < 4


def test_markers_that_are_not_followed_are_uncertain_and_reported(run):
    assert not assess_quality(run)["warnings"]
    tracking = replace(run.config.tracking, small_objects=False)
    run = omni.Run(run.folder, replace(run.config, tracking=tracking))
    queries, paths = query(0, "slow", "late", "thrown", "passing")
    for tracks in (run.tracks(queries), track_pixels(run, queries)):
        error = length(tracks.tracks - paths)
        assert (error[:, -1] > 10).all()
        assert (tracks.visible & (error > np.maximum(2, 4 * tracks.sigma))).mean() < 0.05
    assert "tracking.small_objects=true" in assess_quality(run)["suggestion"]


def test_the_color_check_catches_markers_that_are_not_followed(run):
    queries, paths = query(0, "slow", "late", "thrown", "passing")
    wrong = {}
    for is_on in True, False:
        switches = {"small_objects": False, "color_check": is_on}
        config = replace(run.config, tracking=replace(run.config.tracking, **switches))
        tracks = omni.Run(run.folder, config).tracks(queries)
        error = length(tracks.tracks - paths)
        wrong[is_on] = (tracks.visible & (error > 12)).mean()
        assert (tracks.visible & (error > np.maximum(2, 4 * tracks.sigma))).mean() < 0.1
    assert wrong[True] < 0.1 < wrong[False]


@pytest.mark.simulated
def test_markers_are_followed_on_cuda(run):
    queries, paths = query(0, "thrown")
    with simulated():
        run = omni.load(run, device="cuda")
        for tracks in (run.tracks(queries), track_pixels(run, queries)):
            assert length(tracks.tracks - paths).max() < 0.6
