"""Test which stages the accuracy check repeats and shares, and its verdict on real runs."""

from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

import pytest

from benchmarks.accuracy import __main__ as command
from benchmarks.accuracy import cache, documents, suites, variants
from benchmarks.accuracy.clips import GeneratedClip
from benchmarks.accuracy.comparison import compare_cpu_times
from benchmarks.accuracy.suites import Gate, Suite
from benchmarks.accuracy.variants import Checkout, Variant, Workspace, track_suites
from benchmarks.record import REPO
from omni.batch import benchmark
from omni.batch.worker import run_worker
from omni.cli.main import main
from omni.errors import OmniError
from omni.storage.report import read_report

SETTINGS = """optim.steps=2 optim.warm_start_steps=2 sampling.num_tracks=100 flow.max_gap=1
data.resolution=0""".split()
CLIP = GeneratedClip("demo", num_frames=5, size=(32, 48), num_queries=4)
FITTED = Suite("one", "One", [CLIP], (), form="short", methods=["optimize"], settings=SETTINGS)
UNFITTED = replace(FITTED, methods=["mft"])
RESULTS = {
    "flow": "store/flow.npy",
    "long tracks": "long_tracks/0000.npz",
    "fit": "checkpoint.safetensors",
    "tracks": "predictions/*.npz",
}
EVERYTHING = set(RESULTS)


@pytest.fixture
def edit(tmp_path, monkeypatch):
    """Return a function that writes a file of the current checkout, or of another."""
    monkeypatch.setattr(variants, "REPO", tmp_path / "current")

    def edit(text, name="omni/module.py", checkout="current"):
        path = tmp_path / checkout / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text, encoding="utf-8")
        return Checkout(checkout, tmp_path / checkout, cache.hash_sources(tmp_path / checkout))

    edit("original")
    return edit


@pytest.fixture
def computed(monkeypatch, edit):
    """Run each job in this process, and list the RESULTS that it computes."""
    computed = []

    def start(arguments, **_):
        run = arguments[arguments.index("-o") + 1] / CLIP.name

        def list_results():
            return {(k, path.stat().st_mtime_ns) for k in RESULTS for path in run.glob(RESULTS[k])}

        before = list_results()
        exit_code = 0
        try:
            main(list(map(str, arguments[3:])))
        except SystemExit as stop:
            exit_code = stop.code
        computed.append({name for name, _ in list_results() - before})
        return SimpleNamespace(poll=lambda: exit_code, returncode=exit_code)

    monkeypatch.setattr(benchmark, "run_batch", lambda folder, _: run_worker(folder, 1))
    monkeypatch.setattr(variants, "subprocess", SimpleNamespace(Popen=start))
    monkeypatch.setattr(variants, "WARM_UP", replace(variants.WARM_UP, clips=[]))
    monkeypatch.setattr(variants, "POLL_SECONDS", 0)
    monkeypatch.setattr(variants, "count_usable_cores", lambda: 1)
    return computed


@pytest.fixture
def track(tmp_path, computed):
    """Return a function that tracks a suite, and lists what each started job has computed."""

    def track(suite, *settings, base=None, **policy):
        current = Variant(Checkout.open_current())
        sides = [Variant(base)] if base else []
        sides += [current, current._replace(settings=settings)] if settings else [current]
        computed.clear()
        track.jobs = track_suites([suite], sides, Workspace(tmp_path, tmp_path, **policy))
        return computed.copy()

    return track


@pytest.mark.parametrize(
    "name", ["omni/config/schema.py", "preprocess/consistency/sigma.json", "configs/cpu.yaml"]
)
def test_every_edit_changes_the_hash(edit, name):
    assert (REPO / name).is_file()
    assert len({edit("original").code, *(edit(text, name).code for text in ("", "a", "b"))}) == 4


def test_other_files_and_dates_do_not_change_the_hash(edit):
    names = "omni/module.py", "omni/__pycache__/a.nbi", "omni/.module.py.swp", "README.md"
    assert len({edit("original", name).code for name in names}) == 1


@pytest.mark.slow
def test_an_edit_repeats_all_stages_that_are_not_reused(track, edit):
    assert track(FITTED, reuse="fit") == [EVERYTHING]
    assert track(FITTED) == []
    edit("first")
    assert track(FITTED, reuse="fit") == [{"tracks"}]
    assert track(FITTED, reuse="fit") == []
    edit("second")
    assert track(FITTED, reuse="preprocess") == [EVERYTHING - {"flow"}]
    assert track(FITTED, reuse="preprocess") == []
    assert track(FITTED) == [EVERYTHING]


def test_two_settings_share_the_stages_that_they_do_not_affect(track, edit):
    assert track(FITTED, "tracking.color_check=false") == [EVERYTHING, {"tracks"}]
    assert track(FITTED, "tracking.redetection=false") == [EVERYTHING - {"flow"}]
    assert track(FITTED, "flow.detect_overlays=false") == [EVERYTHING]
    assert track(FITTED, "tracking.color_check=false") == []
    edit("changed")
    assert track(FITTED, "tracking.color_check=false") == [EVERYTHING, {"tracks"}]


def test_a_shared_stage_counts_once_for_each_side(track):
    track(UNFITTED, "flow.cycle_threshold=1")
    totals = []
    for job in track.jobs:
        stages = read_report(job.run)["preprocessing"]
        (row,) = job.read_rows()
        assert stages.keys() == {"frames", "flow", "evidence", "effort"}
        totals.append(
            sum(s["cpu_seconds"] for s in stages.values()) + row["cpu_seconds"]["predict"]
        )
    before, after = track.jobs
    assert compare_cpu_times([before], [after]) == pytest.approx(totals[1] / totals[0])


@pytest.mark.slow
def test_two_commits_share_only_the_stages_that_are_named(track, edit):
    base = edit("base", checkout="base")
    assert track(FITTED, base=base, reuse="fit") == [EVERYTHING, {"tracks"}]
    assert track(FITTED, base=base, reuse="preprocess") == [EVERYTHING - {"flow"}]

    edit("abandoned that fit")
    assert track(FITTED, base=base, reuse="fit", reuses_base=False) == [{"tracks"}]
    assert cache.read_hashes(track.jobs[1].run)["fit"] != base.code
    assert track(FITTED, base=base, reuse="fit") == [{"tracks"}]
    assert cache.read_hashes(track.jobs[1].run)["fit"] == base.code
    assert track(FITTED, base=base) == [EVERYTHING]


def test_a_commit_takes_over_the_runs_of_the_checkout_that_it_was_made_from(track, edit):
    track(UNFITTED)
    base = edit("original", checkout="base")
    edit("changed")
    assert track(UNFITTED, base=base) == [set(), {"flow", "tracks"}]


def test_a_run_of_unknown_code_is_repeated(track, tmp_path):
    track(UNFITTED)
    next(tmp_path.rglob(cache.HASHES_FILE)).write_bytes(b"damaged")
    assert track(UNFITTED) == [{"flow", "tracks"}]


def test_an_interrupted_check_resumes(track, monkeypatch):
    def interrupt(*_):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, suppress(OmniError):
        patch.setattr("omni.batch.predictions.predict_tracks", interrupt)
        track(UNFITTED)
    assert track(UNFITTED) == [{"tracks"}]


def test_an_edit_during_the_check_voids_its_results_even_if_undone(track, edit, monkeypatch):
    def edit_and_run(folder, _):
        edit("changed")
        run_worker(folder, 1)

    with monkeypatch.context() as patch, pytest.raises(OmniError, match="changed during"):
        patch.setattr(benchmark, "run_batch", edit_and_run)
        track(UNFITTED)
    edit("original")
    assert track(UNFITTED) == [{"flow", "tracks"}]


def test_a_job_runs_the_code_of_its_checkout(edit, tmp_path):
    broken = Variant(edit("raise SystemExit('it broke')", "omni/__init__.py"))
    with pytest.raises(OmniError, match="one/demo of this checkout failed: it broke"):
        track_suites([UNFITTED], [broken], Workspace(tmp_path, tmp_path))


def test_the_command_fails_for_a_loss_and_records_one_only_on_request(
    computed, tmp_path, monkeypatch, capsys
):
    monkeypatch.setattr(documents, "RECORD", tmp_path / "accuracy.json")
    monkeypatch.setattr(documents, "DOCUMENTS", ())
    monkeypatch.setattr("benchmarks.accuracy.command.NETWORKS", ())

    def check(*options, tolerance=2):
        suite = replace(UNFITTED, gates=[Gate("AJ", tolerance, "mft", "shift by 32 px")])
        for module in suites, command, documents:
            monkeypatch.setattr(module, "SUITES", [suite])
        return command.main([*options, f"--work={tmp_path}"])

    def read_score():
        (entry,) = documents.read_record(documents.RECORD)
        return entry.figures["AJ"]

    assert check() == 1, "nothing is recorded"
    assert check("--record", "--allow-lower") == 0
    assert check("--faults") == 0
    assert check("--faults", tolerance=100) == 1
    assert "passes despite a shift by 32 px" in capsys.readouterr().out

    score = read_score()
    text = documents.RECORD.read_text()
    documents.RECORD.write_text(text.replace(f'"AJ": {score}', f'"AJ": {score + 3}'))
    assert check() == 1
    assert "FAILED: AJ of mft tracks (one)" in capsys.readouterr().out
    assert check("--record") == 1
    assert read_score() == pytest.approx(score + 3)
    assert check("--record", "--allow-lower") == 0
    assert read_score() == score
