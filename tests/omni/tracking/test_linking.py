"""Re-detection of a square that vanishes and reappears elsewhere, by synthetic features."""

from typing import NamedTuple

import numpy as np
import pytest
import torch
from fits import fit_run
from simulated.devices import simulated

from omni.config import load_config
from omni.correspondences.long_tracks import LongTracks
from omni.geometry.coords import length, pixel_centers
from omni.pipeline.run import Run
from omni.storage.codec import encode_descriptors
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.linking import Sightings, TrackLinker, find_descriptor_basis

SIZE, FRAMES, CHANNELS, CELL_PX, RADIUS_PX = (64, 96), np.arange(31), 48, 4, 12
OFFSETS = np.array([(x, y) for y in range(-9, 10, 3) for x in range(-9, 10, 3)])
"""Positions of the long tracks on a square, relative to its center."""

QUERY_ROWS = [16, 24, 33]
"""The long tracks of the first square at which the queries lie."""


class Square(NamedTuple):
    """A square in front of a static background. All squares look the same."""

    center: tuple[int, int]
    frames: range
    speed_px: int = 1
    label: int = 1

    def locate(self, offsets, times):
        """Return the positions (N, T, 2) of offsets (N, 2) from the center."""
        elapsed = np.asarray(times)[:, None] - self.frames.start
        return offsets[:, None] + self.center + elapsed * (self.speed_px, 0)

    def find_offsets(self, xy, t):
        """Return the offsets of positions (..., 2), and a mask of those that show the square."""
        offsets = xy - self.locate(np.zeros((1, 2)), [t])[0, 0]
        return offsets, (np.abs(offsets) < RADIUS_PX).all(-1) & (t in self.frames)


BEFORE, AFTER = Square((16, 16), range(4)), Square((56, 48), range(24, 31))


def make_texture(xy, seed, channels, scale_px):
    """Return random waves (..., C), which are alike for positions (..., 2) within `scale_px`."""
    rng = np.random.default_rng(seed)
    return np.cos(xy @ rng.normal(size=(2, channels)) / scale_px + rng.uniform(0, 7, channels))


def render(squares, t, xy, channels, scale_px):
    image = make_texture(xy, 0, channels, scale_px)
    for square in squares:
        offsets, mask = square.find_offsets(xy, t)
        image[mask] = make_texture(offsets[mask], 1, channels, scale_px)
    return image


def write_scene(write_store, folder, squares, count, with_flow=True):
    """Write a store with the frames, exact flows, labels and features of squares."""
    xy, cells = pixel_centers(SIZE), CELL_PX * pixel_centers((16, 24))
    frames = np.uint8([127 + 100 * render(squares, t, xy, 3, 2) for t in range(count)])
    labels, speed = np.zeros((2, count, *SIZE), np.uint8)
    for square in squares:
        for t in square.frames:
            mask = square.find_offsets(xy, t)[1]
            labels[t, mask], speed[t, mask] = square.label, square.speed_px
    pairs = [p for t in range(1, count if with_flow else 2) for p in ((t - 1, t), (t, t - 1))]
    flows = {(i, j): np.float32(speed[i, ..., None] * np.array([j - i, 0])) for i, j in pairs}
    store = write_store(folder, frames, pairs, flows)
    features = [render(squares, t, cells, CHANNELS, 8).transpose(2, 0, 1) for t in range(count)]
    arrays = {"descriptors": np.stack([*map(encode_descriptors, features)]), "masks": labels}
    for name, values in arrays.items():
        with store.stage(name, name, {name: (values.shape, values.dtype)}, count) as stage:
            stage.arrays[name][:] = values
            stage.meta["network"] = "waves"
    return Store.open(folder)


def make_long_tracks(squares):
    """Return exact tracks of each square, which are confident only while it is shown."""
    xy = torch.tensor(np.concatenate([square.locate(OFFSETS, FRAMES) for square in squares]))
    confidence = torch.zeros(len(squares), len(OFFSETS), len(FRAMES))
    for values, square in zip(confidence, squares, strict=True):
        values[:, square.frames], values[:, square.frames.start] = 0.9, 1
    ones = torch.ones(xy.shape[:2])
    return LongTracks(xy.float(), ones, confidence.flatten(0, 1), (0 * ones).byte())


@pytest.fixture
def relink(write_store, tmp_path_factory):
    """Return a function that re-detects points of `BEFORE` among other squares.

    It gives their positions (N, T, 2) and confidence (N, T). Their own tracks are seen as long as
    `BEFORE` is, and continue on `path` (N, T, 2), by default straight on.
    """

    def relink(*others, path=None, probes=FRAMES[::3], device="cpu"):
        squares, folder = [BEFORE, *others], tmp_path_factory.mktemp("scene")
        store = write_scene(write_store, folder, squares, len(FRAMES), with_flow=False)
        tracks, basis = make_long_tracks(squares), find_descriptor_basis(store)
        linker = TrackLinker(tracks, store, basis, probes, torch.device(device))
        straight, seen = BEFORE.locate(OFFSETS[QUERY_ROWS], FRAMES), np.isin(FRAMES, BEFORE.frames)
        own = np.where(seen[:, None], straight, straight if path is None else path)
        own = torch.from_numpy(np.float32(own)).to(device)
        index = torch.tensor(QUERY_ROWS, device=device)[:, None]
        frames = torch.from_numpy(np.tile([*probes, 0], (len(own), 1))).to(device)
        queries = linker.describe(frames[:, -1], own[:, 0], index, torch.ones_like(index).float())
        sightings = Sightings(frames, own[:, frames[0]], frames < BEFORE.frames.stop, frames[:, -1])
        links = linker.link(queries, sightings)
        carried = linker.carry(links, torch.from_numpy(FRAMES).to(device), own)
        return [values.cpu().numpy() for values in carried]

    return relink


def test_a_point_is_redetected_after_a_long_occlusion(relink):
    xy, confidence = relink(AFTER)
    assert ((confidence > 0.5) == np.isin(FRAMES, AFTER.frames)).all()
    assert length(xy - AFTER.locate(OFFSETS[QUERY_ROWS], FRAMES))[:, AFTER.frames].max() < 1
    np.testing.assert_array_equal(xy[:, :4], BEFORE.locate(OFFSETS[QUERY_ROWS], range(4)))


def test_a_point_is_not_redetected_if_a_look_alike_was_seen_beside_it(relink):
    xy, confidence = relink(Square((72, 16), BEFORE.frames), AFTER)
    assert not confidence.any()
    np.testing.assert_array_equal(xy, BEFORE.locate(OFFSETS[QUERY_ROWS], FRAMES))


@pytest.mark.parametrize("label, found", [(2, False), (0, False), (UNKNOWN_LABEL, True)])
def test_a_point_is_not_redetected_on_another_object(relink, label, found):
    _, confidence = relink(AFTER._replace(label=label))
    assert ((confidence[:, AFTER.frames] > 0.5) == found).all()


@pytest.mark.parametrize("first_frame, found", [(3, False), (4, True)])
def test_tracks_that_were_seen_elsewhere_with_a_point_are_other_points(relink, first_frame, found):
    """They are absent from the frame of the query, so the ratio test does not reject them."""
    _, confidence = relink(Square((56, 48), range(first_frame, 31)))
    assert ((confidence[:, -1] > 0.5) == found).all()


def test_a_point_does_not_jump_between_look_alikes(relink):
    _, confidence = relink(Square((16, 48), range(21, 24)), AFTER)
    assert ((confidence > 0.5) == np.isin(FRAMES, AFTER.frames)).all()


def test_nothing_is_redetected_within_sixteen_frames_of_a_sighting(relink):
    _, confidence = relink(Square((56, 48), range(6, 31)), probes=FRAMES)
    assert ((confidence > 0.5) == (FRAMES > 3 + 16)).all()


@pytest.mark.parametrize("drift_px, kept", [(2.5, True), (10, False)])
def test_a_point_keeps_its_own_position_if_the_link_confirms_it(relink, drift_px, kept):
    truth = AFTER.locate(OFFSETS[QUERY_ROWS], FRAMES)
    xy, confidence = relink(AFTER, path=(path := truth + (0, drift_px)))
    error = length(xy - (path if kept else truth))[:, AFTER.frames]
    assert error.max() < (1e-4 if kept else 1) and (confidence[:, AFTER.frames] > 0.5).all()


def test_a_video_without_features_has_no_basis(small_store):
    assert find_descriptor_basis(small_store) is None


FIRST, LAST = Square((16, 16), range(3), 3), Square((64, 48), range(9, 12), 3)
QUERIES = np.float32([(0, 2 * y, 2 * x) for x, y in FIRST.locate(OFFSETS[QUERY_ROWS], [0])[:, 0]])
"""Points of the first square, in original pixels, which are half of a processing pixel."""


@pytest.fixture(scope="module")
def fitted(write_store, tmp_path_factory):
    """A run in the windows 0-7 and 5-11, whose square is hidden in the frames 3-8."""
    store = write_scene(write_store, tmp_path_factory.mktemp("run"), [FIRST, LAST], 12)
    settings = "threads=1 model.window=8 optim.steps=2 optim.warm_start_steps=0"
    settings += " sampling.num_tracks=600 sampling.tracker=chains"
    run = fit_run(store, load_config("default", settings.split()))
    assert run.field.list_volumes() == [3.5, 8.0]
    return run


@pytest.fixture
def run(fitted, monkeypatch):
    """That run, in which six frames count as a long occlusion."""
    monkeypatch.setattr("omni.tracking.linking.MIN_OCCLUSION_FRAMES", 5)
    return fitted


def measure_final_error(tracks):
    return length(tracks.tracks[:, -1] / 2 - LAST.locate(OFFSETS[QUERY_ROWS], [11])[:, 0])


def test_a_point_that_is_hidden_in_all_shared_frames_is_found_in_the_next_window(run, monkeypatch):
    tracks = run.tracks(QUERIES)
    assert tracks.visible[:, 9:].all() and not tracks.visible[:, 4:8].any()
    assert measure_final_error(tracks).max() < 2
    monkeypatch.setattr("omni.tracking.trackers.interpolated.find_descriptor_basis", lambda _: None)
    assert measure_final_error(Run(run.folder, run.config, "cpu").tracks(QUERIES)).min() > 10


def assert_same_tracks(tracks, expected):
    np.testing.assert_allclose(tracks.tracks, expected.tracks, atol=0.01)
    np.testing.assert_allclose(tracks.visibility, expected.visibility, atol=0.01)
    np.testing.assert_allclose(tracks.sigma, expected.sigma, rtol=0.01)


def test_links_depend_neither_on_the_other_queries_nor_on_the_times(run):
    queries, times = np.vstack([QUERIES, [(11, 96, 140), (5, 20, 170)]]), np.arange(0, 11.5, 0.5)
    whole = run.tracks(queries, times)
    for row in (1, 3):
        assert_same_tracks(run.tracks(queries[[row]], times), whole.subset(slice(row, row + 1)))
    for columns in ([22], [19, 0, 12]):
        assert_same_tracks(run.tracks(queries, times[columns]), whole.select_times(columns))


@pytest.mark.simulated
def test_points_are_redetected_on_a_simulated_cuda_device(run, relink):
    with simulated():
        xy, confidence = relink(AFTER, device="cuda:1")
        tracks = Run(run.folder, run.config, "cuda:1").tracks(QUERIES)
    for values, expected in zip((xy, confidence), relink(AFTER), strict=True):
        np.testing.assert_allclose(values, expected, atol=0.01)
    assert_same_tracks(tracks, run.tracks(QUERIES))
