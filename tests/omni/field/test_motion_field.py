"""The public interface, on handmade fields that represent the sliding square exactly."""

import gc
import shutil
import weakref

import numpy as np
import pytest
import torch
from footage import pan
from sliding_square import SIZE, compute_truth, is_on_square, make_video
from training_helpers import CPU

from omni.config import ModelConfig
from omni.errors import OmniError
from omni.field.handover import BATCH_POSITIONS
from omni.field.model.bijection import Bijection
from omni.field.model.field import Field
from omni.field.model.volume import VoxelGrid
from omni.field.motion import Band, MotionField
from omni.geometry.coords import grid_queries, length, pixel_centers
from omni.storage.store import Store

SPANS = [range(0, 5), range(3, 8), range(6, 11), range(9, 14), range(15, 17)]
"""Four overlapping windows, a frame without a field, and a window after a cut."""

LABEL = 7
SQUARE, BACKGROUND = (41.0, 65.0), (151.0, 121.0)
"""Points of frame 0 in video pixels, which move by (8, 0) and (-2, -2) per frame."""


def make_field(index, conditioner="grid"):
    """Create the field of a window. Odd ones have an empty band in front, so depths differ."""
    span, gray, knots = SPANS[index], pan(1)[0], 2 + index % 2
    (height, width), times = gray.shape, torch.tensor(span, dtype=torch.float32)
    model = ModelConfig(conditioner=conditioner, grid_nodes=4, hidden=4, code_dim=2)
    bijection, volume = Bijection(len(span), knots, model), VoxelGrid(knots, knots * gray.size)
    bijection.bands.limits[:] = torch.arange(knots)[:, None]
    bijection.bands.labels[-2] = LABEL
    bijection.planes.boxes[:, 2:] = torch.tensor([width, height])
    motion = bijection.planes.motion
    motion[..., [0, 4]], motion[:, -2, 2], motion[:, -1, [2, 5]] = 1, 4 * times, -times[:, None]
    volume.boxes[:] = torch.tensor([0.5 / width, 0.5 / height, width, height])
    volume.layout[:] = torch.tensor([[k * gray.size, height, width] for k in range(knots)])
    voxels = volume.voxels.detach().view(knots, height, width, 4).numpy()
    voxels[..., 0] = -1
    voxels[-2, ..., 0][is_on_square(pixel_centers(gray.shape), 0)] = 1
    voxels[-2, : SIZE[0], : SIZE[1], 1:] = make_video(2)[0][0] / 255
    voxels[-1, ..., 1:] = np.stack([gray, gray / 2, 255 - gray], -1).astype(np.uint8) / 255
    field = Field(SIZE, knots, bijection, volume)
    field.occupancy[:] = torch.arange(knots).view(-1, 1, 1, 1)
    field.validate()
    return field.requires_grad_(False)


@pytest.fixture(scope="module")
def store(write_store, tmp_path_factory):
    return write_store(tmp_path_factory.mktemp("square"), *make_video(SPANS[-1].stop))


@pytest.fixture(scope="module")
def field(store):
    return MotionField(store, SPANS, [make_field(k) for k in range(len(SPANS))].__getitem__, CPU)


def assert_close(actual, expected, atol=0.01):
    np.testing.assert_allclose(torch.as_tensor(actual).detach(), expected, atol=atol)


@pytest.mark.parametrize("conditioner", ["grid", "mlp"])
def test_points_move_with_their_surface_through_all_windows_and_back(store, conditioner):
    field = MotionField(store, SPANS, lambda index: make_field(index, conditioner), CPU)
    xy, velocity = np.array([[SQUARE], [BACKGROUND]]), np.array([[[8, 0]], [[-2, -2]]])
    for times in (np.arange(14), np.array([13, 0.25, 4.5, 7.75, 10.5]), np.array([12])):
        moved = field(xy, 0, times)
        assert moved.dtype == torch.float32 and moved.shape == (2, len(times), 2)
        assert_close(moved, xy + times[:, None] * velocity)
        assert_close(field(moved, times, 0), np.broadcast_to(xy, moved.shape))


def test_positions_are_in_pixels_of_the_video_even_if_a_region_was_rescaled(store, tmp_path):
    """The region starts at (30, 10), and has three video pixels per processing pixel."""
    cropped = Store.open(shutil.copytree(store.run, tmp_path / "run"))
    video = {"size": [300, 400], "region": [30, 10, 3 * SIZE[1], 3 * SIZE[0]]}
    cropped.update_manifest(video=store.manifest["video"] | video)
    field, (x, y) = MotionField(cropped, SPANS, make_field, CPU), 1.5 * np.array(SQUARE) + (30, 10)
    assert_close(field([x, y], 0, 6.5), [x + 12 * 6.5, y])
    assert_close(field.track([[0, y, x]], [6.5]).xy, [[[x + 12 * 6.5, y]]])
    assert field.cast([x, y], 0).weight.tolist() == pytest.approx([1, 0])
    assert field.render(0)[0].shape == (3 * SIZE[0], 3 * SIZE[1], 3)
    with pytest.raises(OmniError, match="outside the region"):
        field.track([[0, 5, 5]])


@pytest.mark.parametrize(
    "xy, source, target, shape",
    [
        ((2,), (), (), (2,)),
        ((2,), (3,), (4, 1), (4, 3, 2)),
        ((5, 1, 2), (5, 1), (3,), (5, 3, 2)),
        ((0, 2), (), (), (0, 2)),
    ],
)
def test_arguments_are_broadcast(field, xy, source, target, shape):
    moved = field(np.broadcast_to(BACKGROUND, xy), torch.ones(source), np.full(target, 9).tolist())
    assert_close(moved, np.broadcast_to(np.subtract(BACKGROUND, 16), shape))
    assert moved.shape == shape


def test_a_depth_selects_a_hidden_surface(field):
    assert field.find_depth([SQUARE, BACKGROUND], 0).tolist() == [0, 1]
    assert_close(field(SQUARE, 0, 2, depth=[0, 1]), np.add(SQUARE, [[16, 0], [-4, -4]]))


@pytest.mark.parametrize("source, target", [(0.0, 4.0), (0.5, 2.25), (1.0, 13.0)])
def test_the_map_is_differentiable_in_position_and_time_up_to_the_ends(field, source, target):
    inputs = torch.tensor(SQUARE), torch.tensor(source), torch.tensor(target)
    by_xy, by_source, by_target = torch.autograd.functional.jacobian(field, inputs)
    assert_close(by_xy, np.eye(2))
    assert_close(by_source, [-8, 0])
    assert_close(by_target, [8, 0])


def test_gradients_through_deformed_couplings_equal_finite_differences(store, seeded):
    deformed = make_field(0)
    for layer in deformed.bijection.couplings:
        layer.shifts.normal_(std=0.1)
    deformed.bijection.project()
    field = MotionField(store, SPANS[:1], lambda index: deformed, CPU)

    def move(values):
        return field(values[:2], values[2], values[3], depth=1)

    values, step = torch.tensor([*BACKGROUND, 0.4, 3.3]), 0.02
    expected = [(move(values + d) - move(values - d)) / (2 * step) for d in step * torch.eye(4)]
    assert_close(torch.autograd.functional.jacobian(move, values).T, torch.stack(expected), 0.02)


def test_nothing_is_connected_across_a_cut_or_to_a_frame_without_a_field(field):
    times = np.array([0, 13.4, 14, 14.6, 16])
    shot = np.array([0, 0, np.nan, 1, 1])
    assert [field.covers(time) for time in times] == np.isfinite(shot).tolist()
    moved = field(BACKGROUND, times[:, None], times)
    assert moved.isfinite().all(-1).tolist() == (shot[:, None] == shot).tolist()
    assert field.find_depth(BACKGROUND, times).isnan().tolist() == np.isnan(shot).tolist()
    tracks = field.track([[12, 121, 151], [14, 121, 151]], [13, 14, 16])
    assert (tracks.visibility > 0.5).tolist() == [[True, False, False], [False] * 3]
    assert_close(tracks.xy[:, 1:], np.broadcast_to(BACKGROUND, (2, 2, 2)))
    assert (tracks.sigma[0, 1:] > 10 * tracks.sigma[0, 0]).all()


@pytest.mark.parametrize("frame", [0, 6.5, 13])
def test_tracks_are_exact_and_know_their_occluder(field, frame):
    queries, times = grid_queries((2 * SIZE[0], 2 * SIZE[1]), frame, 10), np.arange(0, 13.5, 0.5)
    (truth, visible), tracks = compute_truth(queries, times), field.track(queries, times)
    assert all(values.dtype == np.float32 for values in vars(tracks).values())
    error, hidden = length(tracks.xy / 2 - truth), ~visible & is_on_square(truth, times)
    assert (error < 0.01).mean() > 0.97 and (error[hidden] < 0.01).mean() > 0.9
    assert ((tracks.visibility > 0.5) == visible).mean() > 0.95
    assert (tracks.occluder == tracks.depth - 1)[hidden].mean() > 0.85
    assert np.isnan(tracks.occluder[visible]).mean() > 0.97


def test_a_point_that_is_occluded_during_the_hand_over_does_not_follow_its_occluder(field):
    query, times = np.float32([[0, 75, 77]]), np.arange(14)
    truth, visible = compute_truth(query, times)
    assert not visible[0, 3:5].any() and visible[0, -1]
    assert_close(field.track(query, times).xy, 2 * truth)
    assert_close(field([77, 75], 0, times), 2 * truth[0])


def test_results_do_not_depend_on_the_other_times_or_queries(field, monkeypatch):
    queries = np.float32([[0, 65, 41], [12, 100, 150], [5.5, 70, 130], [16, 20, 20]])
    times, everything = np.arange(0, 16.5, 0.5), field.track(queries, np.arange(0, 16.5, 0.5))
    monkeypatch.setitem(BATCH_POSITIONS, "cpu", 8)
    for columns in ([26], [3, 20, 0], []):
        for name, values in vars(field.track(queries, times[columns])).items():
            assert_close(values, getattr(everything, name)[:, columns], 1e-3)


def test_sigma_grows_with_time_occlusion_and_rendering_error(store):
    fields, query = [make_field(0), make_field(0)], [[0, 75, 77], [0, 121, 151]]
    for brightness, field in zip((0.05, 0.3), fields, strict=True):
        field.gain += brightness
    good, bad = (MotionField.single(store, field).track(query, range(5)).sigma for field in fields)
    assert (np.diff(good[1]) > 0).all() and (bad[1, 1:] > 1.5 * good[1, 1:]).all()
    assert good[0, 4] > 2 * good[1, 4]


def test_cast_returns_the_surfaces_from_front_to_back(field, store):
    xy = np.array([[SQUARE], [BACKGROUND]]) + [40, 0]
    surfaces = field.cast(xy, 5)
    assert_close(surfaces.weight, [[[0, 1, 0]], [[0, 0, 1]]])
    assert surfaces.depth[0, 0].tolist() == [0, 1, 2] and surfaces.error.shape == (2, 1)
    assert surfaces.label[1, 0].tolist() == [0, LABEL, 0] and surfaces.error.max() < 0.01
    assert_close(surfaces.color[0, 0, 1], store.frames[5, 32, 40] / 255)
    later = field.cast(xy[0, 0] + [12, 0], torch.tensor(6.5))
    assert_close(later.canonical[1], surfaces.canonical[0, 0, 1], 1e-5)
    assert field.list_bands(5) == [Band(0, 0, 0), Band(1, 1, LABEL), Band(2, 2, 0)]


def test_render_reproduces_the_frames_and_their_depth_at_any_size_and_time(field, store):
    color, depth = field.render(8, size=SIZE)
    assert_close(color, store.frames[8] / 255)
    assert_close(depth, ~is_on_square(pixel_centers(SIZE), 8))
    color, depth = field.render(1.25)
    assert color.shape == (*store.video_size, 3)
    assert (
        (depth < 0.5).numpy() == is_on_square(pixel_centers(depth.shape) / 2, 1.25)
    ).mean() > 0.999


def test_a_selected_volume_keeps_its_depths_up_to_its_ends(field):
    assert [field.select_volume(time).frames for time in field.list_volumes()] == SPANS
    view = field.select_volume(5)
    assert view.find_depth(BACKGROUND, [3, 7]).tolist() == [2, 2]
    assert field.find_depth(BACKGROUND, [3, 7]).tolist() == [1, 1]
    assert view(BACKGROUND, 5, [2, 3, 7, 8]).isnan().all(-1).tolist() == [True, False, False, True]
    assert field.frames == range(17) and field.covers(0) and not view.covers(0)


def test_beyond_the_cached_frames_two_windows_are_in_memory(store, monkeypatch):
    monkeypatch.setattr("omni.field.windows.MAX_LOADED_FRAMES", 1)
    alive, counts = weakref.WeakSet(), []

    def load(index):
        gc.collect(1)
        alive.add(field := make_field(index))
        counts.append(len(alive))
        return field

    field = MotionField(store, SPANS, load, CPU)
    field.track([[0, 65, 41], [13, 121, 151], [16, 121, 151]])
    field(SQUARE, 0, 13)
    assert max(counts) == 2 < len(counts)
    assert not any(parameter.requires_grad for parameter in field.parameters())


INVALID_CALLS = {
    "three coordinates": lambda field: field([1, 2, 3], 0, 1),
    "a number as the position": lambda field: field(1.0, 0, 1),
    "text as the position": lambda field: field("xy", 0, 1),
    "shapes that do not broadcast": lambda field: field(np.ones((3, 2)), 0, [1, 2]),
    "depths that do not broadcast": lambda field: field(np.ones((3, 2)), 0, 1, [0, 1]),
    "a source before the video": lambda field: field(SQUARE, -1, 1),
    "a target after the video": lambda field: field(SQUARE, 0, [1, 16.5]),
    "a time that is not a number": lambda field: field(SQUARE, 0, np.nan),
    "casting at several times": lambda field: field.cast(SQUARE, [0, 1]),
    "casting without a field": lambda field: field.cast(SQUARE, 14),
    "rendering after the video": lambda field: field.render(17),
    "rendering without a time": lambda field: field.render(None),
    "an empty image": lambda field: field.render(0, size=(0, 4)),
    "a number as the size": lambda field: field.render(0, size=4),
    "a fractional size": lambda field: field.render(0, size=(2.5, 4)),
    "selecting without a field": lambda field: field.select_volume(14),
    "bands without a field": lambda field: field.list_bands(14),
    "a query outside the frame": lambda field: field.track([[0, 500, 5]]),
    "ragged queries": lambda field: field.track([[0, 5, 5], [0, 5]]),
    "times of two axes": lambda field: field.track([[0, 5, 5]], [[0]]),
    "text as the times": lambda field: field.track([[0, 5, 5]], "all"),
}


@pytest.mark.parametrize("name", INVALID_CALLS)
def test_invalid_arguments_raise_the_error_of_the_package(field, name):
    with pytest.raises(OmniError):
        INVALID_CALLS[name](field)
