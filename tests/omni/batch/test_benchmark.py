"""`omni benchmark` from a dataset to scores, and the validity of its cache."""

import json
import pickle
from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

import omni
from omni.batch import benchmark, predictions
from omni.batch.benchmark import run_benchmark
from omni.batch.predictions import predict_tracks
from omni.batch.worker import run_worker
from omni.cli import main
from omni.errors import OmniError
from omni.evaluation.choices import METHODS
from omni.geometry.coords import grid_queries
from omni.storage.store import Store
from scripts.synthetic.clip import make_clip

SIZE = (48, 64)
SETTINGS = """optim.warm_start_steps=3 optim.steps=3 device=cpu threads=1 flow.workers=1
data.resolution=0 descriptors.provider=none""".split()


@pytest.fixture(scope="module")
def clip():
    return make_clip("demo", 4, SIZE)


@pytest.fixture
def measure(clip, tmp_path, monkeypatch):
    """Return a function that benchmarks the folder `data`, with the worker in this process."""
    (tmp_path / "data").mkdir()
    clip.save_clip(tmp_path / "data" / "tiny.npz", points=12)
    monkeypatch.setattr(benchmark, "run_batch", lambda folder, *_: run_worker(folder, 1))

    def run(*overrides, **options):
        options = {"methods": ["chain"], "modes": ["given"]} | options
        return run_benchmark(
            [tmp_path / "data"],
            tmp_path,
            config="cpu",
            overrides=[*SETTINGS, *overrides],
            **options,
        )

    return run


@pytest.mark.slow
def test_command_scores_an_official_pickle(clip, tmp_path, capsys):
    tracks, visible = clip.track(grid_queries(SIZE, 0, 16))
    entry = {"video": clip.video, "points": tracks / SIZE[::-1], "occluded": ~visible}
    entry["points"][0, 0] = 1.001, -0.001  # annotations can lie just outside the frame
    (tmp_path / "davis.pkl").write_bytes(pickle.dumps({"demo": entry}))
    main(
        [
            "benchmark",
            str(tmp_path / "davis.pkl"),
            "-o",
            str(tmp_path),
            *(f"--set={s}" for s in SETTINGS),
        ]
    )
    rows, table = (
        json.loads((tmp_path / "results.json").read_text())["results"],
        capsys.readouterr().out,
    )
    assert Counter(row["method"] for row in rows) == dict.fromkeys(METHODS, 2)
    for row in rows:
        assert row["delta_16"] > 0.7 and f"{100 * row['AJ']:.1f}" in table
        assert (row["cpu_seconds"].get("preprocess", 0) > 0) == (row["method"] != "lk")
        has_long_tracks = row["method"] in ("optimize", "dense", "field", "track")
        assert ("fit" in row["cpu_seconds"]) == has_long_tracks
    assert not list(tmp_path.rglob("*.mp4"))


def test_dense_predictions_move_each_query_like_its_pixel(plate_run):
    """The queries are unordered, share a pixel, and touch the corner of the frame."""
    queries = np.float32([[5, 40.25, 70.75], [0, 96, 128], [5, 40.5, 70.5], [0, 35.9, 55.1]])
    tracks, pixels = predict_tracks(plate_run, "dense", queries), plate_run.dense(5).to_images()
    np.testing.assert_array_equal(tracks.query_points, queries)
    np.testing.assert_allclose(tracks.tracks[2], pixels["tracks"][40, 70], atol=1e-3)
    steps = (np.arange(8) - queries[:, :1])[..., None] * [[[3, 1]], [[-2, -1]], [[3, 1]], [[3, 1]]]
    np.testing.assert_allclose(tracks.tracks, queries[:, None, :0:-1] + steps, atol=1)
    np.testing.assert_allclose(tracks.tracks[0] - tracks.tracks[2], [[0.25, -0.25]] * 8, atol=1e-4)


def test_only_missing_work_is_done(measure, tmp_path, monkeypatch):
    measure(methods=["track"])
    assert not (tmp_path / "tiny" / "checkpoint.safetensors").exists()
    next(tmp_path.rglob("track-*.npz")).write_bytes(b"damaged")
    (row,) = measure(methods=["track"], keep="tracks")["results"]
    monkeypatch.setattr(benchmark, "run_batch", lambda *_: pytest.fail("not cached"))
    assert measure("optim.steps=5", "threads=2", methods=["track"])["results"] == [row]


@pytest.mark.slow
def test_masks_and_flow_of_an_earlier_command_are_not_inherited(measure, clip, tmp_path):
    arrays = dict(np.load(path := tmp_path / "data" / "tiny.npz"))
    np.savez(path, **arrays | {"segmentation": clip.video[..., 0] > 128})
    measure("flow.provider=search", masks=True)
    assert Store(tmp_path / "tiny").has("masks")
    (row,) = measure()["results"]
    assert not Store(tmp_path / "tiny").has("masks")
    (tmp_path / "tiny").rename(tmp_path / "earlier")
    assert measure()["results"][0]["TC"] == row["TC"]


@pytest.mark.slow
def test_changed_video_is_tracked_again(measure, tmp_path):
    before = measure()["means"][0]["delta_avg"]
    arrays = dict(np.load(path := tmp_path / "data" / "tiny.npz"))
    np.savez(path, **arrays | {"video": arrays["video"][::-1]})
    assert measure()["means"][0]["delta_avg"] < before - 0.1


@pytest.mark.slow
def test_new_versions_and_fit_settings_outdate_predictions_but_keep_the_flow(
    measure, tmp_path, monkeypatch
):
    def count_predictions(*overrides):
        assert not measure(*overrides, methods=["chain", "field"])["failed"]
        return [len(list(tmp_path.rglob(f"{name}-*.npz"))) for name in ("chain", "field")]

    assert count_predictions() == [1, 1]
    flow = Store(tmp_path / "tiny").file("flow")
    written = flow.stat().st_mtime_ns
    monkeypatch.setattr(omni, "__version__", "99.0")
    assert count_predictions() == [2, 2]
    monkeypatch.setattr(predictions, "DENSE", replace(predictions.DENSE, version=99))
    assert count_predictions() == [2, 3]
    assert count_predictions("optim.steps=2") == [2, 4]
    assert flow.stat().st_mtime_ns == written


def test_ground_truth_masks_may_be_empty(measure, tmp_path):
    arrays = dict(np.load(path := tmp_path / "data" / "tiny.npz"))
    np.savez(path, **arrays | {"segmentation": np.zeros((4, *SIZE), np.uint8)})
    assert measure(masks=True)["results"][0]["delta_16"] > 0.7


def test_flow_of_another_variant_of_the_provider_is_not_scored(measure, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("omni.preprocess.flow.dis.DisFlow.name", "dis-tuned")
        assert measure()["results"]
    assert "holds the flow of dis-tuned" in measure()["failed"]["tiny"]


def test_resized_video_is_scored_against_the_original_truth(measure, tmp_path):
    assert measure(resize=(64, 48))["results"][0]["delta_16"] > 0.7
    assert Store(tmp_path / "tiny").video_size == (64, 48)


@pytest.mark.slow
def test_means_weight_clips_equally_and_exclude_failures(measure, clip, tmp_path):
    for name in ("other", "bad"):
        clip.save_clip(tmp_path / "data" / f"{name}.npz", points=30)
    Store(tmp_path / "bad").update_manifest()
    (tmp_path / "bad" / "matches.npz").touch()
    record = measure()
    first, second = record["results"]
    assert "matches" in record["failed"]["bad"]
    assert record["means"][0]["AJ"] == pytest.approx((first["AJ"] + second["AJ"]) / 2)


def test_frame_selection_is_refused_before_any_work(measure, tmp_path):
    with pytest.raises(OmniError, match="3 frames are read"):
        measure("data.stop=3")
    assert not (tmp_path / "tiny").exists()


@pytest.mark.slow
def test_clips_without_queries_are_reported(measure, tmp_path, caplog):
    arrays = dict(np.load(tmp_path / "data" / "tiny.npz"))
    np.savez(tmp_path / "data" / "occluded.npz", **arrays | {"visible": arrays["visible"] & False})
    assert [row["clip"] for row in measure(modes=["first"])["results"]] == ["tiny"]
    assert "no visible point to query in occluded" in caplog.text
    with pytest.raises(OmniError, match="no visible point"):
        measure(modes=["first"], clips=["occluded"])
