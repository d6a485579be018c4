"""Error bars of filtered motion, against generated paths whose fast part is known."""

import numpy as np
import pytest

from omni.apps.measure import kinematics
from omni.apps.measure.fast_motion import measure_noise_share
from omni.apps.measure.kinematics import NamedTracks, measure_kinematics
from omni.apps.measure.plane import Plane
from omni.apps.measure.uncertainty import CORRELATION_TIME_FRAMES

SIGMA = 0.5
NUM_TRACKS = 6
T = np.arange(200.0)
LINE = np.stack([2 * T, T], -1)
ROUND = np.tile(np.eye(2), (len(T), 1, 1))
COLUMNS = "speed{}_px_per_frame", "acceleration_x{}_px_per_frame2"


def sample_noise(seed=0, count=NUM_TRACKS):
    """Return (N, T, 2) errors of unit variance that are correlated as the error bars assume."""
    correlation = np.exp(-np.abs(T[:, None] - T) / CORRELATION_TIME_FRAMES)
    white = np.random.default_rng(seed).normal(size=(count, len(T), 2))
    return np.linalg.cholesky(correlation) @ white


def make_circle(phase):
    return 100 * np.stack([np.cos(phase / 50), np.sin(phase / 50)], -1)


def measure(xy, cutoff, rate=1):
    """Return the values and the standard errors (2, N, T) of `COLUMNS`, per frame."""
    names = [f"p{k}" for k in range(len(xy))]
    visible = np.ones(xy.shape[:2], bool)
    points = NamedTracks(names, xy, visible, SIGMA * visible, T / rate, "frame")
    plane = Plane.from_image_size((480, 640))
    columns, _ = measure_kinematics(points, plane, cutoff=cutoff and cutoff * rate)
    tables = [
        [[columns[f"{name}_{column.format(suffix)}"] for name in names] for column in COLUMNS]
        for suffix in ("", "_se")
    ]
    return np.array(tables)[..., 2:-2] / np.array([rate, rate**2])[:, None, None]


def find_covered(path, noise_px, cutoff):
    """Return the mask (2, N, T) of the measurements that are within two errors of the truth."""
    values, errors = measure(path + noise_px * sample_noise(), cutoff)
    return np.abs(values - measure(path[None], 0)[0]) < 2 * errors


def measure_widening(monkeypatch, xy, cutoff):
    """Return the errors (2, N, T), relative to those if all jitter were taken for noise."""
    errors = measure(xy, cutoff)[1]
    monkeypatch.setattr(kinematics, "estimate_removed_motion", lambda *arguments: 0)
    monkeypatch.setattr(kinematics, "measure_noise_share", lambda *arguments: 1.0)
    return errors / measure(xy, cutoff)[1]


FAST_PATHS = {
    "uneven pace on a curve": make_circle(T + 0.25 * sample_noise(1)[0, :, 0]),
    "shaking along one axis": LINE + [0.6, 0] * sample_noise(2)[0],
    "vibration": LINE + [0.5, 0] * np.sin(1.3 * T)[:, None],
    "circular vibration": LINE + 0.5 * np.stack([np.sin(0.9 * T), np.cos(0.9 * T)], -1),
}


@pytest.mark.parametrize("cutoff", [None, 0.05])
@pytest.mark.parametrize("name", FAST_PATHS)
def test_two_error_bars_hold_motion_that_is_smaller_than_sigma_and_fast(name, cutoff):
    assert find_covered(FAST_PATHS[name], SIGMA / 4, cutoff).mean((1, 2)).min() > 0.9


def test_an_impact_widens_the_error_bars_only_around_it(monkeypatch):
    path = np.stack([3 * np.abs(T - 100), T], -1)
    assert find_covered(path, SIGMA, 0.1)[..., 95:102].mean((1, 2)).min() > 0.9
    widening = measure_widening(monkeypatch, path + SIGMA * sample_noise(), 0.1)
    assert widening[1, :, 98].min() > 5
    assert np.median(widening[..., :80]) == pytest.approx(1, abs=0.02)


@pytest.mark.parametrize("cutoff", [None, 0, 0.05])
@pytest.mark.parametrize("noise_px", [SIGMA, SIGMA / 4])
def test_noise_on_a_smooth_path_does_not_widen_the_error_bars(monkeypatch, noise_px, cutoff):
    path = make_circle(T)
    assert find_covered(path, noise_px, cutoff).mean((1, 2)).min() > 0.88
    widening = measure_widening(monkeypatch, path + noise_px * sample_noise(), cutoff)
    np.testing.assert_allclose(np.percentile(widening, [5, 90], axis=(1, 2)), 1, atol=0.05)


def test_the_error_bars_do_not_depend_on_the_unit_of_time():
    xy = FAST_PATHS["vibration"] + SIGMA * sample_noise()
    np.testing.assert_allclose(measure(xy, 0.05, rate=240), measure(xy, 0.05), rtol=1e-5)


def test_jitter_is_noise_unless_it_has_a_direction_that_its_ellipse_lacks():
    noise = sample_noise(count=100)
    assert np.mean([measure_noise_share(LINE + own, ROUND, T) > 0.95 for own in noise]) > 0.95
    directed = LINE + noise[0] * [1, 0.3]
    expected = 0.3 / np.sqrt((1 + 0.3**2) / 2)
    assert measure_noise_share(directed, ROUND, T) == pytest.approx(expected, rel=0.25)
    assert measure_noise_share(directed, ROUND * [1, 0.3], T) == 1


def test_a_jump_rounding_or_a_short_track_gives_the_jitter_no_direction():
    jumping = LINE + sample_noise()[0]
    jumping[50, 0] += 100
    assert measure_noise_share(jumping, ROUND, T) == 1
    assert measure_noise_share(LINE / 7, ROUND, T) == 1
    for count in (3, 12):
        shaking = FAST_PATHS["shaking along one axis"][:count]
        assert measure_noise_share(shaking, ROUND[:count], T[:count]) == 1
