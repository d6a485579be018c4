"""What rests in a scene, from chains that are made of exact projections."""

import shutil
from dataclasses import replace

import numpy as np
import pytest

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.runtime.threads import torch_threads
from omni.storage.store import Store
from omni.tracking import reconstruction as structure
from omni.tracking.pins import fit_static_path
from omni.tracking.predictor import TrackPredictor
from omni.tracking.reconstruction import Reconstruction

SIZE, FRAMES = (96, 128), 60


def rotation(yaw, pitch):
    (a, b), (c, d) = ((np.cos(angle), np.sin(angle)) for angle in (yaw, pitch))
    tilted, turned = [[1, 0, 0], [0, c, -d], [0, d, c]], [[a, 0, b], [0, 1, 0], [-b, 0, a]]
    return np.array(tilted) @ np.array(turned)


@pytest.fixture(scope="module")
def filmed():
    """Pixels (N, T, 2) of 400 resting points, a camera that moves, turns and zooms."""
    rng = np.random.default_rng(0)
    points = rng.uniform((-3, -2, 3), (3, 2, 7), (400, 3))
    xy = np.empty((len(points), FRAMES, 2))
    for t, share in enumerate(np.linspace(0, 1, FRAMES)):
        moved = (points - (1.2 * share, 0.2 * np.sin(9 * share), 0)) @ rotation(0.1 * share, 0.05).T
        xy[:, t] = (90 + 20 * share) * moved[:, :2] / moved[:, 2:] + np.divide(SIZE[::-1], 2)
    return xy.astype(np.float32)


@pytest.fixture(scope="module")
def found(filmed):
    """The structure of the first 300, seen for 25 frames each; every fifth slides away."""
    rng = np.random.default_rng(1)
    xy = filmed[:300] + rng.normal(0, 0.1, (300, FRAMES, 2)).astype(np.float32)
    first = rng.integers(0, FRAMES - 25, 300)[:, None]
    known = (np.arange(FRAMES) >= first) & (np.arange(FRAMES) < first + 25)
    xy[::5] += np.linspace(0, 30, FRAMES, dtype=np.float32)[:, None]
    return structure_of(xy, known)


def structure_of(xy, known):
    """That of chains (N, T, 2) in a black video."""
    still, weights = (
        GlobalAffineMotion(np.tile(np.eye(3)[:2], (FRAMES, 1, 1)), SIZE),
        np.ones(FRAMES),
    )
    found = structure._reconstruct(structure._to_normalized(xy, SIZE), known / 0.3**2, still, weights)
    return Reconstruction(*found, SIZE, np.zeros((FRAMES, *SIZE, 3), np.uint8), weights)


def test_a_resting_point_is_placed_where_its_chain_is_lost(filmed, found):
    """Known in 12 frames around its query, and wrong in all others."""
    xy, frames = filmed[300:].copy(), np.full(100, 30)
    known = np.abs(np.arange(FRAMES) - 30)[None].repeat(100, 0) <= 6
    xy[~known] = 0
    resting = found.static_hypotheses(xy, known, np.ones(known.shape), frames)
    assert resting.shape == (100, FRAMES, 4, 2)
    away = np.linalg.norm(resting[:, :, 0] - filmed[300:], axis=-1)
    still = np.linalg.norm(filmed[300:] - filmed[300:, [30]], axis=-1)
    assert np.median(still[:, [0, -1]]) > 8
    assert np.median(away) < 0.5 and np.quantile(away, 0.9) < 2
    assert away[:, 30].max() < 0.1


def test_of_several_depths_the_one_that_looks_alike_is_taken(filmed, found):
    """The video shows a point as a white spot, whose chain is known in its query frame alone."""
    point = filmed[300:301]
    inside = ((point > 3) & (point < np.subtract(SIZE[::-1], 3))).all(-1)[0]
    assert inside.mean() > 0.5
    row, column = np.mgrid[: SIZE[0], : SIZE[1]] + 0.5
    spots = [np.exp(-((column - x) ** 2 + (row - y) ** 2) / 8) for x, y in point[0]]
    video = (255 * np.array(spots))[..., None].repeat(3, -1).astype(np.uint8)
    known = (np.arange(FRAMES) == 30)[None]
    resting = replace(found, video=video).static_hypotheses(
        point, known, np.ones(known.shape), np.array([30])
    )
    own, alike, *_ = np.linalg.norm(resting - point[:, :, None], axis=-1)[0, inside].mean(0)
    assert alike <= own and alike < 3


def test_two_places_of_a_resting_point_tell_where_it_is_in_all_frames(filmed, found):
    """The camera goes sideways, so that one that is found 20 px farther down has moved."""
    frames = np.array([10, 50])
    shown = ((filmed > 2) & (filmed < np.subtract(SIZE[::-1], 2))).all((1, 2))
    points = filmed[300:][shown[300:]]
    assert len(points) > 5

    def through(places):
        straight = (np.interp(np.arange(FRAMES), frames, axis) for axis in places.T)
        path = np.stack(list(straight), -1).astype(np.float32)
        return fit_static_path(found, path, np.zeros(FRAMES), frames, places)

    for point in points:
        away = np.abs(through(point[frames]) - point)
        assert np.median(away) < 0.5 and np.quantile(away, 0.9) < 2
        assert through(point[frames] + [[0, 0], [0, 20]]) is None


def test_a_still_camera_leaves_everything_in_its_place():
    rng = np.random.default_rng(0)
    xy = rng.uniform(0, 96, (50, 1, 2)).repeat(FRAMES, 1).astype(np.float32)
    known = np.ones((50, FRAMES), bool)
    scene = structure_of(xy, known)
    resting = scene.static_hypotheses(xy, known, np.ones(known.shape), np.zeros(50, int))
    assert np.abs(resting - xy[:, :, None]).max() < 0.05


def test_a_run_keeps_what_was_found(small_store, tmp_path):
    """It is read again as it was, and found anew where the file is damaged or of another video."""
    store = Store(shutil.copytree(small_store.run, tmp_path / "run"))
    file = store.folder / f"structure-0-{store.num_frames}.npz"
    first = TrackPredictor(store, None, 4096).structures.get(0)
    written = file.read_bytes()
    file.write_bytes(written[:-100])
    for _ in range(2):
        again = TrackPredictor(store, None, 4096).structures.get(0)
        assert np.array_equal(again.cameras, first.cameras)
        assert np.array_equal(again.points, first.points)
        assert file.read_bytes() == written
    store.manifest["stages"]["flow"]["key"] = "other"
    TrackPredictor(store, None, 4096).structures.get(0)
    assert file.read_bytes() != written


def test_threads_do_not_change_what_is_found(filmed):
    """To the last bit, for it is kept, and a run must not depend on who asked first."""
    found = []
    for count in (1, 2):
        with torch_threads(count):
            found.append(structure_of(filmed[:100], np.ones((100, FRAMES), bool)))
    assert np.array_equal(found[0].cameras, found[1].cameras)
