"""Re-detection of a square that vanishes and reappears, with synthetic descriptors."""

from functools import partial
from typing import NamedTuple

import numpy as np
import pytest
from fits import fit_run, make_predictor, track_samples

from omni.config import load_config
from omni.correspondences.sources import REDETECTED
from omni.geometry.coords import length, pixel_centers
from omni.pipeline.motion.correspondences import compute_long_tracks
from omni.storage.codec import encode_descriptors
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking.trackers import local_motion
from omni.tracking.trackers.fusion import Fusion

SIZE, FRAMES, CHANNELS, CELL_PX, RADIUS_PX = (64, 96), np.arange(33), 48, 4, 12
OFFSETS = np.array([(-3, -3), (0, 0), (5, 2)])
"""Positions of the queries relative to the center of a square."""

SETTINGS = "threads=1 device=cpu sampling.num_tracks=600 tracking.reconstruction=false"
CONFIG = load_config("default", SETTINGS.split())


class Square(NamedTuple):
    """A square in front of a static background. All squares have the same descriptors."""

    center: tuple[int, int]
    frames: range
    speed_px: int = 1
    label: int = 1
    paint: int = 1

    def locate(self, offsets, times):
        """Return the positions (N, T, 2) of offsets (N, 2) from the center."""
        elapsed = np.asarray(times)[:, None] - self.frames.start
        return offsets[:, None] + self.center + elapsed * (self.speed_px, 0)

    def find_offsets(self, xy, t):
        """Return the offsets of positions (..., 2), and a mask of those that show the square."""
        offsets = xy - self.locate(np.zeros((1, 2)), [t])[0, 0]
        return offsets, (np.abs(offsets) < RADIUS_PX).all(-1) & (t in self.frames)


BEFORE, AFTER = Square((16, 16), range(4)), Square((56, 48), range(24, 33))


def make_texture(xy, seed, channels, scale_px):
    """Return random waves (..., C), which are alike for positions (..., 2) within `scale_px`."""
    rng = np.random.default_rng(seed)
    return np.cos(xy @ rng.normal(size=(2, channels)) / scale_px + rng.uniform(0, 7, channels))


def render(squares, t, xy, channels, scale_px):
    image = make_texture(xy, 0, channels, scale_px)
    for square in squares:
        offsets, mask = square.find_offsets(xy, t)
        image[mask] = make_texture(
            offsets[mask], square.paint if channels == 3 else 1, channels, scale_px
        )
    return image


def write_scene(write_store, folder, squares, features=True, count=FRAMES.size, has_flow=True):
    """Write a store with the frames, exact flows, labels and features of squares."""
    xy, cells = pixel_centers(SIZE), CELL_PX * pixel_centers((16, 24))
    frames = np.uint8([127 + 100 * render(squares, t, xy, 3, 3) for t in range(count)])
    labels, speed = np.zeros((2, count, *SIZE), np.uint8)
    for square in squares:
        for t in square.frames:
            mask = square.find_offsets(xy, t)[1]
            labels[t, mask], speed[t, mask] = square.label, square.speed_px * has_flow
    pairs = [p for t in range(1, count) for p in ((t - 1, t), (t, t - 1))]
    flows = {(i, j): np.float32(speed[i, ..., None] * np.array([j - i, 0])) for i, j in pairs}
    store = write_store(folder, frames, pairs, flows)
    described = list(range(0, count, 4))
    maps = [render(squares, t, cells, CHANNELS, 8).transpose(2, 0, 1) for t in described]
    arrays = {"masks": labels}
    if features:
        arrays["descriptors"] = np.ones((count, 1, 1, 1), np.int8)
        arrays["appearance"] = np.stack([*map(encode_descriptors, maps)])
    for name, values in arrays.items():
        with store.stage(name, name, {name: (values.shape, values.dtype)}, len(values)) as stage:
            stage.arrays[name][:] = values
            stage.meta.update(network="waves", frames=described)
    return Store.open(folder)


def make_queries(square, t):
    return np.insert(2.0 * square.locate(OFFSETS, [t])[:, 0, ::-1], 0, t, axis=1)


def measure_error(tracks, square):
    """Return the error (N, frames of the square) in processing pixels; inf where not visible."""
    error = length(tracks.tracks[:, square.frames] / 2 - square.locate(OFFSETS, square.frames))
    return np.where(tracks.visible[:, square.frames], error, np.inf)


@pytest.fixture
def track(write_store, tmp_path_factory):
    """Return a function that tracks points of the first of some squares, without a fit."""

    def track(*squares, features=True, settings=()):
        store = write_scene(write_store, tmp_path_factory.mktemp("scene"), squares, features)
        predictor = make_predictor(store, config=load_config(CONFIG, settings))
        return predictor.tracks(make_queries(squares[0], squares[0].frames[1]))

    return track


@pytest.mark.parametrize(
    "first, second", [(BEFORE, AFTER), (AFTER, BEFORE._replace(frames=range(9)))]
)
def test_a_patch_places_a_point_after_a_long_occlusion(track, first, second):
    tracks = track(first, second)
    assert measure_error(tracks, second)[:, 1:-1].max() < 0.5 and not tracks.visible[:, 10:22].any()
    assert (tracks.sigma[:, second.frames] > 2 * tracks.sigma[:, first.frames].max()).all()


def test_descriptors_place_a_point_whose_colors_have_changed_with_a_larger_sigma(track):
    same, repainted = (track(BEFORE, AFTER._replace(paint=paint)) for paint in (1, 2))
    assert measure_error(repainted, AFTER)[:, 1:-1].max() < 2
    assert (repainted.sigma[:, -2] ** 2 > 2 * same.sigma[:, -2] ** 2).all()


def test_a_point_is_found_as_often_as_it_is_lost(write_store, tmp_path):
    squares = BEFORE, Square((50, 48), range(15, 26)), Square((30, 20), range(39, 50))
    store = write_scene(write_store, tmp_path, squares, count=50)
    tracks = make_predictor(store, config=CONFIG).tracks(make_queries(BEFORE, 1))
    assert all(measure_error(tracks, square)[:, 1:-1].max() < 0.5 for square in squares)
    assert not tracks.visible[:, [*range(6, 13), *range(28, 37)]].any()


def test_matches_lead_a_point_that_the_flow_leaves_behind(write_store, tmp_path):
    """No tracklet can follow the square either, because the flow is 0 everywhere."""
    square = Square((16, 32), range(17), speed_px=4)
    store = write_scene(write_store, tmp_path, [square], count=17, has_flow=False)
    errors = {}
    for is_on in True, False:
        tracks = track_samples(store, load_config(CONFIG, [f"tracking.redetection={is_on}"]))
        starts, xy = tracks.starts.numpy(), tracks.xy.numpy()
        offsets = xy[np.arange(len(xy)), starts] - square.locate(np.zeros((1, 2)), starts)[0]
        on_square = (np.abs(offsets) < RADIUS_PX / 2).all(1) & (starts == 4)
        errors[is_on] = length(xy - square.locate(offsets, square.frames))[on_square, 12:]
    assert np.median(errors[True]) < 3 and np.median(errors[False]) > 20


@pytest.mark.parametrize("is_guarded", [True, False])
def test_a_field_that_misses_a_part_leaves_its_tracks_alone(
    write_store, tmp_path, monkeypatch, is_guarded
):
    """The field is fitted to the flow alone, and any rendering would otherwise let it win."""
    square = Square((16, 32), range(17), speed_px=4)
    store = write_scene(write_store, tmp_path, [square], count=17, has_flow=False)
    settings = "optim.steps=1 optim.warm_start_steps=0 tracking.redetection=false".split()
    field = fit_run(store, load_config(CONFIG, settings)).field
    monkeypatch.setattr("omni.tracking.trackers.fused.Fusion", partial(Fusion, max_error=100))
    monkeypatch.setattr("omni.tracking.factory.StrayReturn", lambda store: None)
    if not is_guarded:
        monkeypatch.setattr(local_motion, "_find_missed", lambda tracks, *_: tracks.ids < 0)
        monkeypatch.setattr("omni.tracking.trackers.fusion.MIN_SEEN_CONFIDENCE", 1)
    tracks = make_predictor(store, field, config=CONFIG).tracks(make_queries(square, 4))
    error = length(tracks.tracks / 2 - square.locate(OFFSETS, square.frames))[:, 12:]
    assert np.median(error) < 4 if is_guarded else np.median(error) > 20


def test_without_features_a_point_is_found_only_where_it_is_expected(track):
    resting, back = BEFORE._replace(speed_px=0), Square((19, 18), AFTER.frames, speed_px=0)
    assert measure_error(track(resting, back, features=False), back)[:, 1:].max() < 0.5
    assert not track(resting, AFTER, features=False).visible[:, AFTER.frames].any()


OTHERS = {
    "seen beside it": [BEFORE, Square((40, 48), range(33))],
    "another object": [BEFORE, AFTER._replace(label=2)],
    "seen only before it": [BEFORE, Square((56, 48), range(4)), AFTER],
    "next on a conveyor": [BEFORE._replace(center=(84, 48)), AFTER._replace(center=(12, 48))],
    "on a fast conveyor": [Square((58, 48), range(4), 9), AFTER._replace(center=(12, 48))],
}


@pytest.mark.parametrize("case", OTHERS)
def test_a_point_is_not_linked_to_a_look_alike(track, case):
    assert not (measure_error(track(*OTHERS[case]), OTHERS[case][1]) < 12).any()


def test_a_point_is_linked_to_a_surface_whose_label_is_unknown(track):
    assert measure_error(track(BEFORE, AFTER._replace(label=UNKNOWN_LABEL)), AFTER)[:, -1].max() < 1


def test_the_setting_switches_it_off(track):
    assert (
        not track(BEFORE, AFTER, settings=["tracking.redetection=false"])
        .visible[:, AFTER.frames]
        .any()
    )


@pytest.mark.parametrize("enabled", [True, False])
def test_queries_of_a_fitted_run_follow_the_links_of_the_long_tracks(
    write_store, tmp_path, enabled
):
    """The square reappears two segments later."""
    settings = "threads=1 optim.steps=2 optim.warm_start_steps=0 sampling.num_tracks=250"
    settings += f" model.window=14 tracking.redetection={enabled}"
    store = write_scene(write_store, tmp_path, [BEFORE, AFTER])
    run, queries = fit_run(store, load_config("default", settings.split())), make_queries(BEFORE, 1)
    sources = run.predictor.select(queries).source[:, -2]
    assert (sources == REDETECTED).any(1).tolist() == [enabled] * len(queries)
    assert (measure_error(run.tracks(queries), AFTER)[:, -2] < 1).tolist() == [enabled] * 3


@pytest.mark.parametrize("step", [1, -1], ids=["forward", "backward"])
@pytest.mark.parametrize("shown", [7, 20], ids=["beyond the margin", "within the margin"])
@pytest.mark.parametrize("twin", [True, False], ids=["twin", "reappearance"])
def test_another_segment_links_a_point_unless_its_match_was_seen_beside_it(
    write_store, tmp_path, monkeypatch, step, shown, twin
):
    """A square is shown in the first frames, in the direction `step`, and one in the last ones."""
    if step < 0:  # keep all seeds, so that the backward pass has tracks to continue
        monkeypatch.setattr("omni.correspondences.passes.find_uncovered", lambda t, *_: t >= 0)
    times = range(64)[::step]
    first = Square((16 + min(times[:shown]), 16), times[:shown][::step])
    second = Square((16, 48), times[0 if twin else 44 :][::step])
    store = write_scene(write_store, tmp_path, [first, second], count=64)
    files = compute_long_tracks(store, load_config(CONFIG, ["model.window=40"]))
    assert [files.passes[k].reach for k in (0, 1)] == [range(52), range(12, 64)]
    tracks, start, end = files.read(range(64)), times[2], times[-3]
    xy, confident = tracks.xy.numpy(), tracks.is_confident.numpy()
    offsets = first.find_offsets(xy[:, start], start)[0]
    on_first = confident[:, start] & (np.abs(offsets) < RADIUS_PX - 2).all(1)
    on_first &= np.isin(tracks.starts, first.frames)
    found, on_second = second.find_offsets(xy[:, end], end)
    linked = confident[:, end] & (on_second if twin else length(found - offsets) < 2)
    assert on_first.sum() >= 8
    assert not linked[on_first].any() if twin else linked[on_first].mean() > 0.7
