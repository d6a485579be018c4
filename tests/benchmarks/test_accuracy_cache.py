"""Test which stages the accuracy check repeats after an edit, and which it reuses."""

from contextlib import suppress
from dataclasses import replace

import pytest

import omni
from benchmarks.accuracy import cache
from benchmarks.accuracy.clips import GeneratedClip
from benchmarks.accuracy.suites import Suite, Workspace, track_suite
from benchmarks.record import REPO
from omni.batch import benchmark
from omni.batch.jobs import run_worker
from omni.errors import OmniError

SETTINGS = """optim.steps=2 optim.warm_start_steps=2 sampling.num_tracks=100 flow.max_gap=1
data.resolution=0""".split()
CLIP = GeneratedClip("demo", 5, (32, 48), num_queries=4)
FITTED = Suite("one", "One window", CLIP, methods=["field"], settings=SETTINGS)
UNFITTED = replace(FITTED, methods=["chain"])
RESULTS = {
    "flow": "store/flow.npy",
    "long tracks": "long_tracks/0000.npz",
    "fit": "checkpoint.safetensors",
    "tracks": "predictions/*.npz",
}


@pytest.fixture
def edit(tmp_path, monkeypatch):
    """Return a function that writes a file of the checkout that is hashed."""
    monkeypatch.setattr(cache, "REPO", tmp_path / "checkout")

    def edit(text, name="omni/module.py"):
        path = cache.REPO / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")

    edit("original")
    return edit


@pytest.fixture
def track(tmp_path, monkeypatch, edit):
    """Return a function that tracks a suite, and names the new RESULTS and the reused stages."""
    monkeypatch.setattr(benchmark, "run_batch", lambda folder, _: run_worker(folder, 1))

    def list_results(suite):
        run = tmp_path / suite.name / CLIP.scene
        return {(k, path.stat().st_mtime_ns) for k in RESULTS for path in run.glob(RESULTS[k])}

    def track(suite, reuse="none"):
        before = list_results(suite)
        (row,) = track_suite(suite, Workspace(tmp_path, reuse=reuse))
        return {name for name, _ in list_results(suite) - before}, row["reused"]

    return track


@pytest.mark.parametrize(
    "name",
    [
        "omni/config/schema.py",
        "preprocess/consistency/sigma.json",
        "configs/cpu.yaml",
    ],
)
def test_every_edit_changes_the_hash(edit, name):
    assert (REPO / name).is_file()
    hashes = {cache.hash_sources()}
    for text in ("", "a", "b"):
        edit(text, name)
        hashes.add(cache.hash_sources())
    assert len(hashes) == 4


def test_other_files_and_dates_do_not_change_the_hash(edit):
    before = cache.hash_sources()
    for name in ("omni/module.py", "omni/__pycache__/a.nbi", "omni/.module.py.swp", "README.md"):
        edit("original", name)
    assert cache.hash_sources() == before


@pytest.mark.slow
def test_an_edit_repeats_all_stages_that_are_not_reused(track, edit):
    assert track(FITTED, "fit") == (set(RESULTS), [])
    assert track(FITTED) == (set(), [])
    edit("first")
    assert track(FITTED, "fit") == ({"tracks"}, ["preprocess", "fit"])
    assert track(FITTED, "fit") == (set(), ["preprocess", "fit"])
    edit("second")
    assert track(FITTED, "fit") == ({"tracks"}, ["preprocess", "fit"])
    assert track(FITTED, "preprocess") == ({"long tracks", "fit", "tracks"}, ["preprocess"])
    assert track(FITTED, "preprocess") == (set(), ["preprocess"])
    assert track(FITTED) == (set(RESULTS), [])


def test_a_run_of_other_or_unknown_code_is_repeated(track, edit, tmp_path):
    track(UNFITTED)
    edit("changed")
    assert track(UNFITTED) == ({"flow", "tracks"}, [])
    next(tmp_path.rglob(cache.HASHES_FILE)).write_bytes(b"damaged")
    assert track(UNFITTED) == ({"flow", "tracks"}, [])


def test_an_interrupted_check_resumes(track, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
        patch.setattr("omni.batch.predictions.predict_tracks", interrupt)
        track(UNFITTED)
    assert track(UNFITTED) == ({"tracks"}, [])


def test_an_edit_during_the_check_voids_its_results_even_if_undone(track, edit, monkeypatch):
    def edit_and_run(folder, _):
        edit("changed")
        run_worker(folder, 1)

    with monkeypatch.context() as patch, pytest.raises(OmniError, match="changed during"):
        patch.setattr(benchmark, "run_batch", edit_and_run)
        track(UNFITTED)
    edit("original")
    assert track(UNFITTED) == ({"flow", "tracks"}, [])


@pytest.mark.slow
def test_variants_share_the_preprocessing_and_keep_the_original_fit(track, edit, tmp_path):
    two = replace(FITTED, name="two", settings=[*SETTINGS, "model.window=4"], variant_of="one")
    workspace = Workspace(tmp_path)
    trial = replace(workspace, settings=("data.resolution=16",))
    variants = (FITTED, workspace), (two, workspace), (FITTED, trial)
    rows = [track_suite(*variant) for variant in variants]
    first, second, third = (omni.load(row["tracks"].parents[1]) for (row,) in rows)
    assert first.store.file("flow").samefile(second.store.file("flow"))
    assert [len(run.field.list_volumes()) for run in (first, second)] == [1, 2]
    assert (first.store.size, third.store.size) == ((32, 48), (16, 24))
    del first, second, third
    edit("changed")
    assert track(two) == (set(RESULTS), [])
    assert track(two) == (set(), []), "an outdated original must not replace it"
