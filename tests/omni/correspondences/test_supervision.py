"""Long-range supervision from the tracker and imported tracks."""

import shutil

import numpy as np
import pytest
from fits import track_samples
from footage import pan

from omni.config import Config, SamplingConfig
from omni.correspondences.flow.chain_tracks import track_chains
from omni.correspondences.interface import MIN_SIGMA_PX, FrameQueries
from omni.geometry.coords import pixel_centers
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.storage.store import Store


@pytest.mark.parametrize("tracker", ["full", "chains"])
def test_long_tracks_match_both_surfaces_where_visible(small_store, scene, tracker, monkeypatch):
    if tracker == "chains":
        monkeypatch.delattr("omni.correspondences.tracker.select_tracks")
    config = Config(sampling=SamplingConfig(tracker=tracker))
    tracks = track_samples(small_store, config)
    xy, visible = tracks.xy.numpy(), tracks.is_confident.numpy()
    frames = tracks.confidence.argmax(1)
    queries = [(track[t], t) for track, t in zip(xy, frames.tolist(), strict=True)]
    expected = [[scene.track(*query, t) for t in range(scene.num_frames)] for query in queries]
    assert 0.5 < visible.mean() < 1 and tracks.sigma.min() >= np.float32(MIN_SIGMA_PX)
    # A plain chain that is only loosely consistent may have moved to the other surface.
    scored = tracks.confidence.numpy() > 0.9 if tracker == "chains" else visible
    distance = np.linalg.norm(xy - expected, axis=-1)[scored]
    assert np.median(distance) < 0.05 and np.quantile(distance, 0.9) < 0.5
    on_square = np.mean([scene.on_square(*query) for query in queries])
    assert 0.25 < on_square < 0.75, "the square covers 16% of the frame, and is oversampled"
    assert ((xy >= 0) & (xy <= (32, 24)))[visible].all()


def test_flow_chains_have_no_confidence_where_the_appearance_changes(small_store, tmp_path):
    store = Store.open(shutil.copytree(small_store.run, tmp_path / "run"))
    with store.stage("descriptors", "k4", {"descriptors": ((6, 2, 3, 4), np.int8)}, 6) as stage:
        stage.arrays["descriptors"][:, 0] = 127
        stage.arrays["descriptors"][[1, 4], 0] = -127  # frame 1 is too near to be filtered
    query = FrameQueries(np.array([0]), np.float32([[6, 20]]))
    assert track_chains(store, query).confidence.tolist() == [[1] * 6]
    assert track_chains(store, query, 0.5).confidence.tolist() == [[1, 1, 1, 1, 0, 1]]


def test_long_tracks_start_throughout_the_video(write_store, scene, tmp_path):
    """The video has 20 frames and a cut at frame 10."""
    count, pairs = 20, []
    for t in range(count - 1):
        if t != 9:
            pairs += [(t, t + 1), (t + 1, t)]
    frames = np.stack([scene.frame(0)] * count)
    flows = {pair: np.zeros((*scene.size, 2), np.float32) for pair in pairs}
    tracks = track_samples(write_store(tmp_path, frames, pairs, flows), Config())
    assert tracks.is_confident.any(0).all()
    first, last = tracks.confidence[:, :10].any(1), tracks.confidence[:, 10:].any(1)
    assert not (first & last).any()


def test_tracks_that_fill_gaps_land_on_a_thin_moving_object(write_store, tmp_path, monkeypatch):
    """The object covers 0.4% of the frame, and only three tracks start at random."""
    monkeypatch.setattr("omni.correspondences.seeding.FIRST_SET_FRACTION", 0.01)
    frames, xy = np.uint8(pan(9, 0, 0))[..., None].repeat(3, -1), pixel_centers((96, 128))
    masks = [(abs(xy[..., 0] - 31 - 4 * t) < 1) & (abs(xy[..., 1] - 48) < 12) for t in range(9)]
    frames[np.array(masks)] = 250, 240, 40
    pairs = [(i, j) for i in range(9) for j in range(9) if abs(i - j) == 1]
    flows = {(i, j): np.float32(masks[i][..., None] * [4 * (j - i), 0]) for i, j in pairs}
    config = Config(sampling=SamplingConfig(num_tracks=90, tracker="chains"))
    tracks = track_samples(write_store(tmp_path, frames, pairs, flows), config)
    on_object = np.abs(np.diff(tracks.xy, axis=1) - (4, 0)).max((1, 2)) < 0.5
    assert 0 < on_object[3:].mean() < 0.5


def make_tracks(store, positions, visible, sigma):
    """Create tracks in original pixels from positions in processing pixels."""
    return Tracks(
        tracks=(2 * positions).astype(np.float32),
        visible=visible,
        visibility=visible.astype(np.float32),
        confidence=visible.astype(np.float32),
        sigma=sigma.astype(np.float32),
        query_points=np.zeros((len(positions), 3), np.float32),
        size=store.video_size,
        timeline=Timeline.uniform(store.num_frames, 25.0),
    )


def test_imported_tracks_add_long_tracks(small_store, scene):
    config = Config(sampling=SamplingConfig(num_tracks=20))
    path = np.stack([scene.track(np.array([[4.0, 21.0]]), 0, t) for t in range(6)], 1)
    matches = make_tracks(small_store, path, np.ones((1, 6), bool), np.full((1, 6), np.nan))
    plain, guided = (track_samples(small_store, config, m) for m in (None, matches))
    assert len(guided.xy) == len(plain.xy) + 1
    assert np.abs(guided.xy.numpy() - path).max((1, 2)).min() < 0.3
