"""Refined tracks of a run that is processed at a quarter of its video's size."""

import shutil
import subprocess
import threading

import numpy as np
import pytest
from commands import OMNI
from simulated.devices import simulated

import omni
from omni.apps.stabilize.estimation import estimate_transforms
from omni.evaluation.lucas_kanade import track_lucas_kanade
from omni.geometry.coords import length, pixel_centers
from omni.io.video.source import VideoSource
from omni.viewer.api import RunApi

SIZE, TIMES, RNG = (208, 280), np.arange(5), np.random.default_rng(0)
WAVES, PHASES = RNG.normal(size=(2, 30)) * np.geomspace(0.05, 0.5, 30), RNG.uniform(0, 7, 30)
CENTER, RADIUS, VELOCITY, TURN, PAN = 130 + 100j, 52, 6.3 + 0.4j, 0.05, -1.7 + 0.6j
SETTINGS = """
    data.resolution=48 flow.resolution=96 data.region=12,8,256,192 data.start=1 threads=1
    flow.workers=1 objects.provider=none descriptors.provider=none sampling.num_tracks=600
    optim.steps=5 optim.warm_start_steps=20
""".split()


def distance_from_disk(xy, t):
    return np.abs(xy @ (1, 1j) - CENTER - t * VELOCITY) - RADIUS


def move(xy, t, target):
    """Move points (..., 2) with a rolling disk or with the background behind it."""
    z = xy @ (1, 1j)
    rolled = (
        (z - CENTER - t * VELOCITY) * np.exp(1j * TURN * (target - t)) + CENTER + target * VELOCITY
    )
    z = np.where(distance_from_disk(xy, t) < 0, rolled, z + (target - t) * PAN)
    return np.stack([z.real, z.imag], -1)


def measure_errors(tracks):
    t, xy = tracks.query_points[:, 0], tracks.query_points[:, :0:-1]
    return length(tracks.tracks - np.stack([move(xy, t, s) for s in tracks.timeline.times], 1))


def make_queries(t):
    xy = (130 + 6 * t, 100) + np.random.default_rng(1).uniform(-25, 25, (40, 2))
    return np.insert(xy[:, ::-1], 0, t, axis=1)


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """A region and a range of frames of a 16-bit video."""
    folder, pixels, frames = tmp_path_factory.mktemp("refined"), pixel_centers(SIZE), []
    for t in (-1, *TIMES):
        on_disk = distance_from_disk(pixels, t)[..., None] < 0
        detail = np.sin((move(pixels, t, 0) + 700 * on_disk) @ WAVES + PHASES).sum(-1)
        frames.append(np.where(on_disk, (900, 700, 600), (700, 800, 800)) + 30 * detail[..., None])
    np.save(folder / "clip.npy", np.uint16(frames))
    return omni.optimize(
        folder / "clip.npy", folder / "run", config="cpu", overrides=SETTINGS, previews=False
    )


@pytest.mark.parametrize("fitted", [True, False])
@pytest.mark.parametrize("start, times", [(0, [2, 4]), (3, [0.5, 1.25]), (1.5, [0, 3.5])])
def test_tracks_are_precise_at_any_time(run, fitted, start, times):
    run, queries = run if fitted else run.without_fit(), make_queries(start)
    fine, coarse = (view.tracks(queries, times) for view in (run, run.unrefined()))
    assert fine.refined and not coarse.refined
    assert np.median(measure_errors(fine)) < min(0.06, np.median(measure_errors(coarse)) / 2)
    assert np.median(fine.sigma) < np.median(coarse.sigma) / 2
    assert measure_errors(run.tracks(queries, [start])).max() < 1e-3
    np.testing.assert_allclose(
        run.tracks(queries[:1], times[:1]).tracks, fine.tracks[:1, :1], atol=1e-3
    )


def test_the_field_alone_is_not_refined(run):
    tracks = run.tracks(make_queries(0), source="field")
    assert not tracks.refined
    np.testing.assert_allclose(tracks.tracks, run.field.track(make_queries(0)).xy, atol=1e-3)


def test_dense_tracks_have_no_seams_and_follow_the_outline(run):
    tracks = run.dense(2)
    distance = distance_from_disk(tracks.query_points[:, :0:-1], 2).reshape(192, 256)
    error = measure_errors(tracks)[:, 4].reshape(192, 256)
    assert np.median(error[distance < -12]) < 0.06
    # Closer to the outline, the patch of a node crosses it and is not refined.
    assert np.abs(np.diff(error))[distance[:, 1:] < -16].max() < 0.1
    assert (error[(np.abs(distance) > 1) & (np.abs(distance) < 8)] > 4).mean() < 0.05


def test_the_video_is_decoded_once_for_all_queries(run, monkeypatch, tmp_path):
    calls, decode, run = [], VideoSource.native_frames, omni.load(run)
    monkeypatch.setattr(VideoSource, "native_frames", lambda self: calls.append(1) or decode(self))
    run.unrefined().tracks(make_queries(0))
    assert not calls
    run.without_fit().tracks(make_queries(1))
    omni.export(run, tmp_path / "dense.npz", dense=True, grid=4)
    assert len(calls) == 1 and omni.Tracks.load(tmp_path / "dense.npz").refined


@pytest.mark.parametrize("changed", [False, True])
def test_without_its_video_a_run_warns_once_and_its_advice_works(run, tmp_path, caplog, changed):
    folder, queries = shutil.copytree(run.folder, tmp_path / "run"), make_queries(0)
    if changed:
        np.save(tmp_path / "clip.npy", np.load(run.video.path)[::-1])
    moved = omni.load(folder)
    for tracks in (moved.without_fit().tracks(queries), moved.tracks(queries)):
        assert not tracks.refined
    np.testing.assert_array_equal(tracks.tracks, run.unrefined().tracks(queries).tracks)
    assert caplog.text.count("not refined") == 1 and f"-o {folder}" in caplog.text
    assert omni.load(folder, video=run.video.path).tracks(queries).refined
    omni.optimize(run.video.path, folder, config="cpu", overrides=SETTINGS, previews=False)
    np.testing.assert_array_equal(
        omni.load(folder).tracks(queries).tracks, run.tracks(queries).tracks
    )


def test_a_click_does_not_wait_for_the_video(run, monkeypatch):
    allowed, decode = threading.Event(), VideoSource.native_frames
    monkeypatch.setattr(
        VideoSource, "native_frames", lambda self: allowed.wait(60) and decode(self)
    )
    api = RunApi(run.folder)
    early = api.track_points([[0, 100, 120]], "auto")
    assert not api.run.original_frames.settled
    allowed.set()
    api.run.original_frames.preload()
    assert api.track_points([[0, 100, 120]], "auto") != early


def test_the_background_is_stabilized_by_refined_tracks(run):
    fine, coarse = (
        np.abs(
            estimate_transforms(view, frame=0, model="translation").matrices[:, :2, 2] @ (1, 1j)
            + TIMES * PAN
        ).max()
        for view in (run, run.unrefined())
    )
    assert fine < min(0.03, coarse)


def test_the_lucas_kanade_baseline_follows_points_in_both_directions(run):
    tracks = track_lucas_kanade(run.video, make_queries(2))
    assert (np.median(measure_errors(tracks), 0) < 0.4).all() and tracks.visible.mean() > 0.8


@pytest.mark.simulated
@pytest.mark.parametrize("fitted", [True, False])
def test_refinement_on_cuda_equals_that_on_the_cpu(run, fitted, monkeypatch):
    def track(device):
        opened = (
            omni.load(run, device=device) if fitted else omni.load(run, device=device).without_fit()
        )
        assert opened.device.type == device
        return opened.tracks(make_queries(0.5), [1.5, 4]), opened.dense(0, stride=2)

    monkeypatch.setattr("omni.tracking.refinement.refiner.WAYPOINT_INTERVAL", 2)
    expected = track("cpu")
    with simulated():
        for found, reference in zip(track("cuda"), expected, strict=True):
            assert (
                found.refined and np.quantile(length(found.tracks - reference.tracks), 0.98) < 0.01
            )


@pytest.mark.slow
def test_the_process_that_compiles_the_kernels_gives_the_tracks_of_later_ones(
    run, tmp_path, monkeypatch
):
    monkeypatch.setenv("NUMBA_CACHE_DIR", str(tmp_path))
    for name in "first.npz", "second.npz":
        subprocess.run([*OMNI, "export", run.folder, "-o", tmp_path / name], check=True)
    first, second = (omni.Tracks.load(tmp_path / name) for name in ("first.npz", "second.npz"))
    assert first.refined
    np.testing.assert_array_equal(first.tracks, second.tracks)
