"""Speeds, distances, angles and frequencies of points whose motion is known in closed form."""

import re
from dataclasses import replace

import numpy as np
import pytest

from omni.apps.measure.kinematics import NamedTracks, measure_kinematics
from omni.apps.measure.plane import Plane
from omni.apps.measure.uncertainty import CORRELATION_TIME_FRAMES
from omni.errors import OmniError

SIZE = (480, 640)
SIGMA = 0.1
PLANE = Plane.from_image_size(SIZE).with_scale(np.array([[100.0, 50], [300, 50]]), 50, "mm")
"""Plane with a scale of 0.25 mm per pixel."""


def sample_errors(shape, rng):
    """Sample (N, T, 2) unit-variance errors with the autocorrelation of real tracks."""
    lags = np.abs(np.subtract.outer(np.arange(shape[1]), np.arange(shape[1])))
    correlation = np.exp(-lags / CORRELATION_TIME_FRAMES)
    return np.linalg.cholesky(correlation) @ rng.normal(size=shape)


def make_tracks(paths, rate, rng=None, names="abc"):
    """Wrap (N, T, 2) positions at a frame rate, adding noise if `rng` is given."""
    errors = sample_errors(paths.shape, rng) * SIGMA if rng else 0
    visible = np.ones(paths.shape[:2], bool)
    times = np.arange(paths.shape[1]) / rate
    return NamedTracks(list(names[: len(paths)]), paths + errors, visible, SIGMA * visible, times)


def make_pendulum(rate, frequency, seconds):
    """Return the times, angles and tracks (bob, pivot, plumb line) of a 150 px pendulum."""
    t = np.arange(0, seconds, 1 / rate)
    angle = np.radians(30) * np.sin(2 * np.pi * frequency * t)
    end = 300 + 150 * np.stack([np.sin(angle), np.cos(angle)], -1)
    return (
        t,
        angle,
        np.stack([end, np.full_like(end, 300), np.broadcast_to([300.0, 400], end.shape)]),
    )


@pytest.mark.parametrize("rate", [30, 240])
def test_pendulum_speed_angle_acceleration_and_frequency(rate):
    t, angle, paths = make_pendulum(rate, 1.0, 3)
    points = make_tracks(paths, rate, np.random.default_rng(0))
    columns, cutoff = measure_kinematics(
        points,
        PLANE,
        cutoff=None,
        distances=[["a", "b"]],
        angles=[["a", "b", "c"]],
        frequencies=["a"],
    )
    inner, omega = slice(rate // 6, -rate // 6), 2 * np.pi
    angular_velocity = np.radians(30) * omega * np.cos(omega * t)
    speed = np.abs(angular_velocity) * 150 / 4
    error = (columns["a_speed_mm_per_s"] - speed)[inner]
    assert np.sqrt(np.mean(error**2)) < 0.02 * speed.max()
    angle_error = np.degrees(angle) - columns["a_b_c_angle_deg"] * np.sign(angle[1])
    assert np.abs(angle_error[inner]).max() < 0.02 * 60
    assert columns["a_frequency_hz"][0] == pytest.approx(1, abs=0.01)
    assert 1 < cutoff < 15
    centripetal = angular_velocity**2 * 150 / 4
    tangential = -np.radians(30) * omega**2 * np.sin(omega * t) * 150 / 4
    acceleration = np.hypot(centripetal, tangential)
    error = (columns["a_acceleration_mm_per_s2"] - acceleration)[inner]
    assert np.sqrt(np.mean(error**2)) < 0.05 * acceleration.max()
    assert np.nanstd(columns["a_b_distance_mm"]) < 0.05 and (columns["c_raw_x_mm"] != 75).any()


def test_speed_is_the_central_difference_of_the_positions():
    _, _, paths = make_pendulum(30, 1.0, 2)
    columns, _ = measure_kinematics(
        make_tracks(paths, 30, np.random.default_rng(1)), PLANE, cutoff=6.0
    )
    x, y = columns["a_x_mm"], columns["a_y_mm"]
    expected = np.hypot(x[2:] - x[:-2], y[2:] - y[:-2]) * 15
    np.testing.assert_allclose(columns["a_speed_mm_per_s"][1:-1], expected)


def test_derivatives_do_not_span_occlusions():
    paths = np.broadcast_to(np.arange(30.0)[:, None], (1, 30, 2)).copy()
    points = make_tracks(paths, 10)
    points.visible[0, 12] = False
    paths[0, 12] = 1e6  # the position of an occluded point is ignored
    columns, _ = measure_kinematics(points, Plane.from_image_size(SIZE), cutoff=0.0)
    empty = np.flatnonzero(np.isnan(columns["a_speed_px_per_s"]))
    assert empty.tolist() == [0, 11, 12, 13, 29]
    np.testing.assert_allclose(columns["a_velocity_y_px_per_s"][1:11], -10)


@pytest.mark.parametrize("start", [0, 180])
@pytest.mark.parametrize("noise", [-0.01, 0.01])
def test_angle_sign_is_robust_to_noise_near_collinearity(start, noise):
    degrees = np.linspace(start + noise, 90, 30)
    end = 200 + 50 * np.stack([np.cos(np.radians(degrees)), np.sin(np.radians(degrees))], -1)
    paths = np.stack([end, np.full_like(end, 200), np.broadcast_to([250.0, 200], end.shape)])
    columns, _ = measure_kinematics(
        make_tracks(paths, 30), PLANE, cutoff=0.0, angles=[["a", "b", "c"]]
    )
    np.testing.assert_allclose(columns["a_b_c_angle_deg"], degrees, atol=1e-6)


def test_angles_are_unwrapped_and_start_between_0_and_180():
    radians = np.radians(np.arange(-30, 700, 10.0))
    for direction in (1, -1):
        end = 200 + 50 * np.stack([np.cos(radians), direction * np.sin(radians)], -1)
        paths = np.stack([end, np.full_like(end, 200), np.broadcast_to([250.0, 200], end.shape)])
        columns, _ = measure_kinematics(
            make_tracks(paths, 30), PLANE, cutoff=0.0, angles=[["a", "b", "c"]]
        )
        angles = columns["a_b_c_angle_deg"]
        assert angles[0] == pytest.approx(30) and angles[-1] == pytest.approx(-690)


@pytest.mark.slow
def test_standard_errors_match_a_simulation():
    """Temporal correlation of the position errors reduces the error of the speed."""
    count = 4000
    errors = sample_errors((count, 60, 2), np.random.default_rng(2))
    paths = 100 + 3.0 * np.arange(60)[None, :, None] + SIGMA * errors
    names = [f"p{k}" for k in range(count)]
    points = make_tracks(paths, 10, names=names)
    columns, _ = measure_kinematics(
        points, Plane.from_image_size(SIZE), cutoff=2.0, distances=[["p0", "p1"]]
    )
    for column, truth in (("speed", 30 * np.sqrt(2)), ("velocity_x", 30.0), ("x", 190.0)):
        unit = "px_per_s" if column != "x" else "px"
        values = np.array([columns[f"{name}_{column}_{unit}"][30] for name in names])
        if column != "velocity_x":
            expected = columns[f"p0_{column}_se_{unit}"][30]
            assert np.std(values) == pytest.approx(expected, rel=0.1), column
        assert values.mean() == pytest.approx(truth, rel=0.01), column


def test_rectangle_calibrates_a_plane_in_perspective():
    """The camera looks down obliquely at a sheet of A4 paper."""
    view = np.array([[1.0, 0.2, 40], [0.05, 0.7, 60], [0.0002, 0.0012, 1]])

    def project(points):
        moved = np.column_stack([points, np.ones(len(points))]) @ view.T
        return moved[:, :2] / moved[:, 2:]

    corners = np.array([[0.0, 0], [210, 0], [210, 297], [0, 297]])
    plane = Plane.from_rectangle(project(corners), (210, 297), "mm")
    inner = np.array([[50.0, 100], [150, 220]])
    np.testing.assert_allclose(plane.locate(project(inner)), [[50, 197], [150, 77]], atol=0.01)
    rotated = plane.with_axis(*project(np.array([[0.0, 297], [0, 0]])))
    np.testing.assert_allclose(rotated.locate(project(inner)), [[197, -50], [77, -150]], atol=0.01)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (
            lambda p: PLANE.with_scale(np.ones((2, 2)), 5, "mm"),
            "--scale",
        ),
        (lambda p: PLANE.with_axis(np.ones(2), np.ones(2)), "--axis"),
        (
            lambda p: Plane.from_rectangle(np.arange(8.0).reshape(4, 2), (2, 3), "mm"),
            "--plane",
        ),
        (lambda p: measure_kinematics(p, PLANE, angles=[["a", "b", "knee"]]), "knee"),
        (lambda p: measure_kinematics(p, PLANE, distances=[["a"]]), "1 points, not 2"),
        (lambda p: measure_kinematics(make_tracks(p.xy[:0], 30), PLANE), "no points"),
        (
            lambda p: measure_kinematics(
                NamedTracks(p.names, p.xy, ~p.visible, p.sigma, p.times), PLANE
            ),
            "point a ",
        ),
    ],
)
def test_invalid_measurements_are_rejected(call, message):
    with pytest.raises(OmniError, match=message):
        call(make_tracks(make_pendulum(30, 1.0, 1)[2], 30))


def test_tracking_jump_increases_the_local_error():
    xy = np.zeros((2, 30, 2)) + np.arange(30)[:, None]
    xy[1, 15] += 4
    columns, _ = measure_kinematics(make_tracks(xy, 30), PLANE, cutoff=0)
    smooth, jumping = columns["a_speed_se_mm_per_s"], columns["b_speed_se_mm_per_s"]
    assert np.allclose(smooth[1:-1], smooth[1])
    assert np.isclose(jumping[5], smooth[5])
    # Next to the jump, the speed is off by 2 px per frame, at 0.25 mm per pixel.
    assert (jumping[14:17] > 2 / 4 * 30 / np.sqrt(2)).all()


def test_anisotropic_time_varying_errors_match_a_simulation():
    """The axes of the plane are rotated, and the error is 0 in frame 10, as at a query."""
    count, frames = 1800, np.arange(24)
    root = np.array([[0.3, 0.0], [0.15, 0.1]]) * np.sqrt(abs(frames - 10))[:, None, None]
    errors = (root @ sample_errors((count, 24, 2), np.random.default_rng(3))[..., None])[..., 0]
    starts = np.tile([[100.0, 100], [160, 150], [100, 230]], (count // 3, 1))
    points = make_tracks(
        starts[:, None] + frames[:, None] * (4, -3) + errors, 1, names=range(count)
    )
    y, sigma = np.hypot(0.15, 0.1), np.tile(np.sqrt((root**2).sum((1, 2)) / 2), (count, 1))
    names = list(map(str, points.names))
    points = replace(points, names=names, sigma=sigma, aspect=0.3 / y, correlation=0.15 / y)
    groups = np.reshape(names, (-1, 3))
    plane = PLANE.with_axis(np.zeros(2), np.array([2.0, 1]))
    columns, _ = measure_kinematics(points, plane, cutoff=0, distances=groups[:, :2], angles=groups)
    for quantity, t in (
        ("x", 20),
        ("y", 20),
        ("distance", 20),
        ("angle", 20),
        ("speed", 10),
        ("angular_velocity", 18),
        ("acceleration_y", 18),
        ("acceleration_along", 18),
    ):
        pattern = re.compile(rf"[\d_]+_{quantity}_se_")
        error_columns = [name for name in columns if pattern.match(name)][::3]
        spread = np.std([columns[name.replace("_se_", "_")][t] for name in error_columns])
        assert np.median([columns[name][t] for name in error_columns]) == pytest.approx(
            spread, 0.1
        ), quantity


def test_occluded_errors_do_not_affect_visible_frames():
    points = make_tracks(make_pendulum(30, 1.0, 1)[2], 30)
    points.visible[:, 12:16] = False
    lost = replace(points, sigma=np.where(points.visible, SIGMA, 50))
    baseline, errors = (
        measure_kinematics(tracks, PLANE, cutoff=3.0)[0]["a_x_se_mm"] for tracks in (points, lost)
    )
    np.testing.assert_array_equal(errors, baseline)
    assert np.isnan(errors[12:16]).all() and np.isfinite(errors[:12]).all()


def test_an_exact_query_does_not_switch_the_filter_off():
    points = make_tracks(make_pendulum(240, 1.0, 1)[2], 240, np.random.default_rng(0))
    _, baseline = measure_kinematics(points, PLANE)
    points.sigma[:, 100] = 1e-4
    assert measure_kinematics(points, PLANE)[1] == baseline > 0


UNEVEN_TIMES = {
    "dropped": np.delete(np.arange(90), [12, 40, 41, 42]) / 60,
    "jittered": (np.arange(90) + np.random.default_rng(0).uniform(-0.3, 0.3, 90)) / 60,
    "rate_change": np.r_[0:60, 60:120:2] / 60,
    "paused": np.r_[0:40, 100:140] / 60,
}


def measure_line(x, times, cutoff):
    points = replace(make_tracks(np.stack([x, 0 * x], -1)[None], 1), times=times)
    return measure_kinematics(points, Plane.from_image_size(SIZE), cutoff=cutoff)


@pytest.mark.parametrize("cutoff", [0, None, 6])
@pytest.mark.parametrize("timing", UNEVEN_TIMES)
def test_speed_and_acceleration_use_the_timestamps(timing, cutoff):
    t = UNEVEN_TIMES[timing]
    columns, _ = measure_line(180 * t, t, cutoff)
    np.testing.assert_allclose(columns["a_speed_px_per_s"][1:-1], 180, rtol=1e-6)
    assert np.nanmax(columns["a_speed_se_px_per_s"]) < 2  # a dropped frame is not a tracking jump
    columns, _ = measure_line(180 * t + 50 * t**2, t, cutoff)
    np.testing.assert_allclose(columns["a_speed_px_per_s"][1:-1], 180 + 100 * t[1:-1], rtol=0.005)
    np.testing.assert_allclose(columns["a_acceleration_px_per_s2"][2:-2], 100, rtol=0.1)


def test_the_cutoff_and_errors_hold_on_both_sides_of_a_rate_change():
    t = UNEVEN_TIMES["rate_change"]
    wave = np.sin(2 * np.pi * 4 * t)
    columns, _ = measure_line(wave, t, 4)
    np.testing.assert_allclose(columns["a_x_px"][15:-8], wave[15:-8] / np.sqrt(2), atol=0.02)
    error = measure_line(t, t, 0)[0]["a_speed_se_px_per_s"]
    assert error[30] == pytest.approx(2 * error[75])


@pytest.mark.parametrize("cutoff", [13, 100, -1, 1e-9, np.nan, np.inf])
def test_a_cutoff_that_cannot_be_applied_is_rejected(cutoff):
    with pytest.raises(OmniError, match="12.03 Hz" if np.isfinite(cutoff) else "cutoff"):
        measure_kinematics(make_tracks(make_pendulum(30, 1.0, 1)[2], 30), PLANE, cutoff=cutoff)


def test_short_segments_are_reported_as_unfiltered():
    points = make_tracks(make_pendulum(30, 1.0, 1)[2], 30)
    points.visible[:, 5] = False
    (columns, cutoff) = measure_kinematics(points, PLANE, cutoff=3)
    (raw, _) = measure_kinematics(points, PLANE, cutoff=0)
    assert cutoff == 3 and columns["a_filtered"].tolist() == [0] * 6 + [1] * 24
    for name in ("a_x_mm", "a_speed_se_mm_per_s"):
        np.testing.assert_array_equal(columns[name][:5], raw[name][:5])
    points.visible[:, ::5] = False
    assert (
        measure_kinematics(points, PLANE, cutoff=3)[1] == measure_kinematics(points, PLANE)[1] == 0
    )


@pytest.mark.parametrize(
    ("names", "distances", "message"),
    [
        (["a", "a"], [], "duplicate point name 'a'"),
        (["a", ""], [], "empty point name"),
        (["a", "a_raw"], [], "share the column a_raw_x"),
        (["a", "b_c", "a_b", "c"], [["a", "b_c"], ["a_b", "c"]], "share the column a_b_c"),
    ],
)
def test_names_cannot_overwrite_columns(names, distances, message):
    with pytest.raises(OmniError, match=message):
        measure_kinematics(
            make_tracks(np.ones((len(names), 9, 2)), 30, names=names),
            PLANE,
            cutoff=0,
            distances=distances,
        )


def test_a_point_is_measured_alike_among_any_others():
    rng = np.random.default_rng(0)
    slow, fast = (make_pendulum(30, frequency, 2)[2][0] for frequency in (0.2, 0.5))
    points = make_tracks(np.stack([slow, fast, rng.uniform(0, 400, slow.shape)]), 30, rng)
    points.visible[0, 20:22] = False
    together, _ = measure_kinematics(points, PLANE, max_gap=2)
    cutoffs = [together[f"{name}_cutoff_hz"][0] for name in "abc"]
    assert cutoffs[2] == 0 < cutoffs[0] < cutoffs[1]
    for k, name in enumerate("abc"):
        arrays = (array[k, None] for array in (points.xy, points.visible, points.sigma))
        alone, _ = measure_kinematics(NamedTracks([name], *arrays, points.times), PLANE, max_gap=2)
        for column, values in alone.items():
            np.testing.assert_array_equal(together[column], values, column)


def test_a_large_sigma_does_not_smooth_a_clean_motion_away():
    _, _, paths = make_pendulum(30, 1.0, 2)
    points = make_tracks(paths[:1], 30, np.random.default_rng(0))
    speeds = [
        measure_kinematics(replace(points, sigma=factor * points.sigma), PLANE)[0][
            "a_speed_mm_per_s"
        ]
        for factor in (1, 100)
    ]
    assert np.nanmax(speeds[1]) == pytest.approx(np.nanmax(speeds[0]), rel=0.01)


def test_short_segments_do_not_lower_the_cutoff_of_a_long_one():
    points = make_tracks(make_pendulum(30, 0.5, 8)[2][:1], 30, np.random.default_rng(0))
    points.visible[:, 40:] = False
    _, baseline = measure_kinematics(points, PLANE)
    points.visible[:, 41:] = np.arange(199) % 4 > 0
    assert measure_kinematics(points, PLANE)[1] == baseline > 0


def test_error_bars_grow_with_sigma():
    points = make_tracks(make_pendulum(30, 1.0, 1)[2], 30, np.random.default_rng(0))
    small, large = (
        measure_kinematics(replace(points, sigma=sigma), PLANE, cutoff=0, angles=[list("abc")])[0]
        for sigma in (points.sigma, 4 * points.sigma)
    )
    np.testing.assert_allclose(small["a_x_se_mm"], SIGMA / 4)
    for column in (name for name in small if "_se_" in name and name.startswith("a_")):
        assert np.nanmin(large[column] / small[column]) > 2, column


def test_accelerations_of_a_throw_have_signs():
    t = np.arange(31) / 30
    paths = np.stack([100 + 20 * t, 400 - 300 * t + 300 * t**2], -1)[None]
    columns, _ = measure_kinematics(make_tracks(paths, 30), Plane.from_image_size(SIZE), cutoff=0)
    np.testing.assert_allclose(columns["a_acceleration_y_px_per_s2"][2:-2], -600)
    np.testing.assert_allclose(columns["a_acceleration_x_px_per_s2"][2:-2], 0, atol=1e-6)
    rise = 300 - 600 * t
    along = -600 * rise / np.hypot(20, rise)
    np.testing.assert_allclose(
        columns["a_acceleration_along_px_per_s2"][2:-2], along[2:-2], atol=1e-6
    )
    for column in (name for name in columns if "_se_" in name):
        values = columns[column.replace("_se_", "_")]
        np.testing.assert_array_equal(np.isnan(columns[column]), np.isnan(values), column)


def test_angular_velocity_is_positive_while_the_angle_grows():
    t, _, paths = make_pendulum(120, 1.0, 1)
    columns, _ = measure_kinematics(make_tracks(paths, 120), PLANE, cutoff=0, angles=[list("abc")])
    expected = 30 * 2 * np.pi * np.cos(2 * np.pi * t)
    np.testing.assert_allclose(
        columns["a_b_c_angular_velocity_deg_per_s"][1:-1], expected[1:-1], atol=0.2
    )


def test_only_short_inner_gaps_are_interpolated():
    t = np.arange(40.0)
    points = make_tracks(np.stack([10 * t, 0.2 * t**2], -1)[None], 1)
    points.visible[0, [0, 10, 11, 12, 20, 21, 22, 23, 39]] = False
    plane = Plane.from_image_size(SIZE)
    assert not measure_kinematics(points, plane)[0]["a_interpolated"].any()
    columns, _ = measure_kinematics(points, plane, cutoff=0, max_gap=3)
    assert np.flatnonzero(columns["a_interpolated"]).tolist() == [10, 11, 12]
    assert np.flatnonzero(np.isnan(columns["a_y_px"])).tolist() == [0, 20, 21, 22, 23, 39]
    np.testing.assert_allclose(columns["a_y_px"][10:13], SIZE[0] - 0.2 * t[10:13] ** 2)
    assert np.isnan(columns["a_raw_y_px"][10:13]).all()
    paused = replace(points, times=t + 30 * (t > 11))
    assert not measure_kinematics(paused, plane, max_gap=3)[0]["a_interpolated"].any()


def test_the_error_of_an_interpolation_covers_a_hidden_bounce():
    t = np.arange(21.0)
    height = 100 + 8 * np.abs(t - 10)
    points = make_tracks(np.stack([5 * t, SIZE[0] - height], -1)[None], 1)
    points.visible[0, 9:12] = False
    columns, _ = measure_kinematics(points, Plane.from_image_size(SIZE), cutoff=0, max_gap=3)
    assert (np.abs(columns["a_y_px"] - height) < 2 * columns["a_y_se_px"]).all()
    assert columns["a_y_se_px"][5] == pytest.approx(SIGMA)
