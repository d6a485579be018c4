"""The plain Python API, and CoTracker's conventions for queries and results."""

import logging
import shutil
import tempfile

import numpy as np
import pytest
import torch
from footage import pan

import omni
from omni.pipeline import points

SETTINGS = ["data.resolution=32", "threads=1", "flow.workers=1", "flow.max_gap=1"]
SETTINGS += ["optim.steps=2", "optim.warm_start_steps=2"]
VIDEO = np.stack([np.dstack([frame] * 3) for frame in pan(3)]).astype(np.uint8)
"""Moves by (-2, -1) pixels per frame."""
QUERIES = torch.tensor([[[0, 40, 30], [2, 20.25, 12]]])
"""(1, N, 3) as (t, x, y)."""


@pytest.mark.parametrize("fit", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_cotracker_tensors_give_cotracker_results_and_leave_no_files(
    tmp_path, monkeypatch, caplog, fit
):
    caplog.set_level(logging.INFO, "omni")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    video = 0.9 * torch.tensor(VIDEO).permute(0, 3, 1, 2)[None].float()  # not 8-bit levels
    queries = QUERIES.bfloat16()
    tracks = omni.track_points(
        video, queries, order="txy", fit=fit, config="draft", overrides=SETTINGS
    )
    assert str(tmp_path) not in caplog.text
    assert not list(tmp_path.glob("omni-*")) and not (tmp_path / "runs").exists()
    positions, visible = tracks.to_torch()
    assert positions.shape == (1, 3, 2, 2) and visible.shape == (1, 3, 2) and visible.all()
    torch.testing.assert_close(positions[0, [0, 2], [0, 1]], QUERIES[0, :, 1:], atol=1e-4, rtol=0)
    np.testing.assert_allclose(positions[0, 2, 0], [36, 28], atol=1)
    tracks.save("c.npz", format="cotracker")
    with np.load("c.npz") as saved:
        np.testing.assert_array_equal(saved["pred_tracks"], positions)
        np.testing.assert_array_equal(saved["queries"], QUERIES)


@pytest.mark.filterwarnings("error::RuntimeWarning")
@pytest.mark.parametrize("fit", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_no_queries_give_no_tracks(fit):
    tracks = omni.track_points(VIDEO, QUERIES[:, :0], fit=fit, config="draft", overrides=SETTINGS)
    assert tracks.tracks.shape == (0, 3, 2)


def test_every_function_of_queries_accepts_their_order_and_a_batch(small_store, tmp_path):
    run = omni.load(shutil.copytree(small_store.run, tmp_path / "run"), device="cpu")
    native = [[0, 30.5, 40.5], [2, 12.5, 20.75]]
    omni.export(run, tmp_path / "t.npz", queries=QUERIES, order="txy")
    for tracks in (
        omni.Tracks.load(tmp_path / "t.npz"),
        run.tracks([native]),
        run.tracks(QUERIES, order="txy"),
        run.at(1, QUERIES, order="txy"),
    ):
        assert tracks.query_points.tolist() == native
    velocity = run.velocity(QUERIES, [1], order="txy")
    np.testing.assert_array_equal(velocity, run.velocity(native, [1]))
    with pytest.raises(omni.OmniError, match=r"\(2, 2, 3\)"):
        run.tracks([native, native])
    with pytest.raises(omni.OmniError, match="order"):
        run.queries(tmp_path / "t.npz", order="txy")


@pytest.mark.slow
def test_stages_accept_and_return_runs(tmp_path):
    mask = np.zeros(VIDEO.shape[:3], bool)
    mask[:, 24:48, 32:64] = True
    run = omni.track(
        VIDEO, tmp_path / "run", config="draft", overrides=SETTINGS, masks=mask, previews=False
    )
    assert run.fitted is None and run.store.labels.max() == 1
    assert omni.fit(run).fitted and run.fitted and omni.fit(run.folder).fitted
    assert omni.optimize(run, previews=False).folder == omni.load(run).folder == run.folder
    omni.visualize(run)
    assert run.paths.overlay.is_file()


def test_track_points_refuses_options_that_it_cannot_honor():
    with pytest.raises(omni.OmniError, match="dense: give grid=1"):
        omni.track_points(VIDEO, fit=False, dense=True)


def track_quickly(video, queries, **options):
    return omni.track_points(
        video, queries, order="txy", fit=False, config="draft", overrides=SETTINGS, **options
    )


def test_a_batch_gives_the_tracks_of_each_video():
    videos = torch.tensor(np.stack([VIDEO, VIDEO[::-1]])).permute(0, 1, 4, 2, 3)
    queries = torch.tensor([[[0, 40, 30]], [[0, 60, 50]]])
    positions, visible = track_quickly(videos, queries).to_torch()
    assert positions.shape == (2, 3, 1, 2) and visible.shape == (2, 3, 1)
    np.testing.assert_allclose(positions[:, 2, 0], [[36, 28], [64, 52]], atol=1)
    with pytest.raises(omni.OmniError, match="2 sets of queries for 3 video"):
        track_quickly([VIDEO] * 3, queries)


@pytest.mark.slow
def test_the_videos_of_a_list_may_differ_in_length_and_queries():
    batch = track_quickly([VIDEO, VIDEO[:2]], [[[0, 40, 30]], [[0, 40, 30], [1, 60, 50]]])
    assert [tracks.visible.shape for tracks in batch] == [(1, 3), (2, 2)]
    with pytest.raises(omni.OmniError, match="each item"):
        batch.to_torch()


@pytest.mark.parametrize(
    ("second", "queries", "fact"),
    [("missing.mp4", [[0, 40, 30]], "does not exist"), ("short.npy", [[2, 40, 30]], "time range")],
)
def test_every_video_of_a_batch_is_checked_before_any_work(
    tmp_path, monkeypatch, second, queries, fact
):
    monkeypatch.chdir(tmp_path)
    np.save("long.npy", VIDEO)
    np.save("short.npy", VIDEO[:2])
    monkeypatch.setattr(points, "execute", lambda _: pytest.fail("the first video was tracked"))
    with pytest.raises(omni.OmniError, match=f"video 1 of the batch .{second}.*{fact}"):
        track_quickly(["long.npy", second], queries)


def test_a_batch_reports_its_progress_and_names_the_video_in_each_warning(caplog):
    noise = np.random.default_rng(0).integers(0, 255, VIDEO.shape, np.uint8)
    noise[0] = VIDEO[0]
    calls = []
    batch = track_quickly(
        [VIDEO, noise], None, grid_size=3, grid_query_frame=1, progress=lambda *c: calls.append(c)
    )
    first = batch[0].query_points
    assert first.tolist()[:4] == [[1, 2, 2], [1, 2, 64], [1, 2, 126], [1, 48, 2]]
    np.testing.assert_allclose(batch[0].tracks[4, 2], [62, 47], atol=0.5)
    fractions, stages = zip(*calls, strict=True)
    assert list(fractions) == sorted(fractions) and {0, 0.5, 1} <= set(fractions)
    assert "long tracks" in stages
    warnings = [r.getMessage() for r in caplog.records if r.levelno == logging.WARNING]
    assert warnings and all(text.startswith("video 1 of the batch: ") for text in warnings)
    assert "omni view" not in "".join(warnings) and not logging.getLogger("omni").handlers


def test_an_error_of_the_progress_function_ends_the_call():
    def cancel(fraction, stage):
        raise TimeoutError

    with pytest.raises(TimeoutError):
        track_quickly(VIDEO, QUERIES, progress=cancel)


def test_a_grid_of_pixels_gives_dense_tracks_on_the_given_device():
    tracks = track_quickly(VIDEO, None, grid=2, device=torch.device("cpu"))
    images = tracks.to_images()["tracks"]
    assert images.shape == (48, 64, 3, 2)
    np.testing.assert_allclose(np.median(images[:, :, 2] - images[:, :, 0], (0, 1)), [-4, -2], 0.1)


@pytest.mark.parametrize(
    ("options", "fact"),
    [
        ({"queries": QUERIES, "grid_size": 2}, "cannot be combined"),
        ({"grid": 2, "grid_size": 2}, "cannot be combined"),
        ({"grid_size": 0}, "positive"),
        ({"grid_query_frame": 1}, "no effect"),
        ({"grid": 4, "grid_query_frame": 3}, "no frame 3"),
        ({"device": "tpu"}, "tpu"),
        ({"progress": True}, "must be a function"),
        ({"effort": "full"}, r'overrides=\["effort=full"\]'),
    ],
)
def test_an_invalid_option_is_refused(options, fact):
    with pytest.raises(omni.OmniError, match=fact):
        omni.track_points(VIDEO, **options)


def test_a_missing_device_is_not_blamed_on_a_video(monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    with pytest.raises(omni.OmniError, match='^no CUDA device.*device="cpu"'):
        omni.track_points([VIDEO, VIDEO], device="cuda")


def test_a_list_may_mix_gray_and_color_videos(monkeypatch):
    monkeypatch.setattr(points, "_track_video", lambda inputs, *_: len(inputs.video))
    assert list(track_quickly([VIDEO, VIDEO[:2, :, :, 0]], QUERIES[:, :0])) == [3, 2]


def test_a_cluster_is_not_given_a_temporary_folder():
    with pytest.raises(omni.OmniError, match="omni.optimize"):
        omni.track_points(VIDEO, cluster=omni.Cluster("slurm"))
