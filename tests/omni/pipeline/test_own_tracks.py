"""The run's files, their conversions and a plain export all hold its corrected tracks."""

import shutil
from contextlib import chdir
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from commands import run_cli
from footage import pan

import omni
from omni.apps.measure import dropped_frames
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.io.video.source import VideoSource
from omni.pipeline.outputs import track_files
from omni.tracking import lost_tracks
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.log import EditLog
from omni.tracking.steps import QuerySteps
from omni.viewer.api import RunApi

SETTINGS = """threads=1 flow.workers=1 data.resolution=32 sampling.num_tracks=100
optim.steps=2 optim.warm_start_steps=2""".split()
NOSE, TAIL, OTHER = (0.0, 16.5, 30.5), (0.0, 10.5, 20.5), (1.0, 25.0, 25.0)
PIN = Edit("pin", NOSE, 3, x=40, y=5)


@pytest.fixture(scope="module")
def fitted(tmp_path_factory):
    folder = tmp_path_factory.mktemp("project")
    with chdir(folder):
        np.save("clip.npy", pan(4)[:, :32, :48].astype(np.uint8))
        Path("q.csv").write_text("name,t,y,x\nnose,0,16.5,30.5\ntail,0,10.5,20.5\n")
        options = {"config": "draft", "overrides": SETTINGS, "previews": False}
        omni.optimize("clip.npy", "run", queries="q.csv", dense=True, **options)
    return folder


@pytest.fixture(autouse=True)
def edits(fitted, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(fitted, tmp_path / "project"))
    return EditLog(Path("run"))


def write(command):
    """Run a command that writes tracks, and return them."""
    assert run_cli(*command.split(), "-o", "out.npz") == 0
    return omni.Tracks.load("out.npz")


def holds_pin(tracks):
    return bool(np.isclose(tracks.tracks[:, 3], (PIN.x, PIN.y), atol=0.01).all(1).any())


@pytest.fixture
def tracked(monkeypatch):
    """The number of points and the times of every pass of the tracker."""
    calls, track = [], QuerySteps.track

    def record(self, points, window, times, check_appearance):
        calls.append((len(points), times.tolist()))
        return track(self, points, window, times, check_appearance)

    monkeypatch.setattr(QuerySteps, "track", record)
    return calls


@pytest.mark.parametrize("name", ["tracks.npz", "chains.npz"])
def test_stored_tracks_are_read_without_a_pass_through_the_video(tracked, monkeypatch, name):
    if name == "chains.npz":
        omni.track("run")
        Path("run/checkpoint.safetensors").unlink()
    stored = omni.Tracks.load(Path("run", name))
    measure = "measure run -o out.csv --queries q.csv --min-confidence 0".split()
    tracked.clear()
    assert run_cli(*measure) == 0
    monkeypatch.delattr(dropped_frames, "_judge_steps")
    monkeypatch.delattr(VideoSource, "native_frames")
    for statistic in ("components", "blank_frames", "overlay", "camera"):
        monkeypatch.delattr(SceneAnalysis, statistic)
    assert run_cli(*measure) == 0
    assert write("export run").to_bytes() == stored.to_bytes()
    some = omni.load("run").tracks([TAIL, NOSE, TAIL], [3, 1])
    np.testing.assert_equal(some.tracks, stored.tracks[[1, 0, 1]][:, [3, 1]])
    assert not tracked


@pytest.mark.parametrize("cause", ["point", "time", "source", "setting", "video", "file"])
def test_what_the_file_cannot_answer_is_tracked(tracked, cause):
    if cause == "setting":
        config = Path("run/config.yaml")
        config.write_text(config.read_text().replace("color_check: true", "color_check: false"))
    elif cause == "video":
        Path("clip.npy").unlink()
    elif cause == "file":
        other = omni.Tracks.load("run/tracks.npz")
        replace(other, tracks=other.tracks + 9).save("run/tracks.npz")
    run = omni.load("run").with_source("field" if cause == "source" else "auto")
    queries = np.array([OTHER if cause == "point" else TAIL, NOSE])
    times = np.array([0, 2.5 if cause == "time" else 2])
    tracks = run.tracks(queries, times)
    assert sum(count for count, _ in tracked) == (1 if cause == "point" else 2)
    expected = run.predictor.uncorrected.tracks(queries, times)
    np.testing.assert_allclose(tracks.tracks, expected.tracks, atol=1e-3)
    assert tracks.refined == expected.refined


def test_a_correction_costs_only_its_own_stretches_in_any_reader(edits, tracked):
    _, y, x = NOSE
    edits.add(Edit("pin", NOSE, 2, x=x + 1, y=y), Edit("hide", TAIL, 1, 1))
    edits.add(Edit("name", OTHER, text="paw"))
    write("export run")
    tracked.clear()
    edits.add(Edit("pin", NOSE, 1, x=x, y=y + 1))
    exported = write("export run")
    assert {tuple(times) for _, times in tracked} == {(0, 1), (1, 2)}

    tracked.clear()
    omni.optimize("run", dense=False)
    for tracks in (omni.Tracks.load("run/tracks.npz"), write("export run")):
        assert tracks.to_bytes() == exported.to_bytes()
    viewer = RunApi(Path("run"))
    viewer.load_listed_tracks("auto")
    viewer.track_points([list(NOSE)], "auto")
    assert write("export run --no-edits").visible[1, 1] and not exported.visible[1, 1]
    assert not tracked

    shutil.rmtree("run/track_cache")
    again = write("export run")
    np.testing.assert_equal(again.subset(0).arrays, exported.subset(0).arrays)
    np.testing.assert_allclose(again.tracks, exported.tracks, atol=1e-3)


def test_the_summary_reports_the_points_as_they_are_now(edits, caplog, monkeypatch):
    assert omni.load("run").report["points"]["count"] == 2
    monkeypatch.setattr(lost_tracks, "MAX_SIGMA_PX", 0)
    edits.add(Edit("reject", TAIL), Edit("name", NOSE, text="snout"))
    assert run_cli("optimize", "run") == 0
    points = omni.load("run").report["points"]
    assert points["count"] == 1 and [point["name"] for point in points["doubtful"]] == ["snout"]
    assert "your points: 1 of 1 is doubtful" in caplog.text


def test_a_plain_export_has_the_saved_queries_and_every_edited_track(edits):
    assert write("export run").point_names.tolist() == ["nose", "tail"]
    edits.add(PIN, Edit("name", NOSE, text="snout"), Edit("reject", TAIL))
    edits.add(Edit("name", OTHER, text="pwa"), Edit("name", (1, 25.1, 25), text="paw"))
    edits.add(Edit("split", OTHER, 2, x=20, y=20))
    exported = write("export run")
    assert exported.point_names.tolist() == ["snout", "paw", ""] and holds_pin(exported)
    assert not holds_pin(write("export run --no-edits"))
    assert write("export run --grid 16").point_names is None


def test_without_saved_queries_the_edited_tracks_follow_the_grid(edits):
    omni.track("clip.npy", "run", config="draft", overrides=SETTINGS, overwrite=True)
    grid = write("export run").query_points.tolist()
    edits.add(Edit("hide", OTHER, 2, 3))
    assert write("export run").query_points.tolist() == [*grid, list(OTHER)]
    assert write("convert run/chains.npz").query_points.tolist() == [*grid, list(OTHER)]


@pytest.mark.parametrize("name", ["tracks.npz", "dense.npz"])
def test_optimize_writes_the_edits_and_convert_does_not_wait_for_that(edits, name):
    path = Path("run", name)
    original = omni.Tracks.load(path)
    edits.add(PIN, Edit("name", NOSE, text="snout"), Edit("hide", OTHER, 2, 3))
    early = write(f"convert {path}")
    omni.optimize("run")
    written = omni.Tracks.load(path)
    assert holds_pin(early) and holds_pin(written)
    np.testing.assert_allclose(early.tracks, written.tracks, atol=1e-3)
    np.testing.assert_array_equal(early.point_names, written.point_names)
    modified = path.stat().st_mtime_ns
    omni.optimize("run")
    assert path.stat().st_mtime_ns == modified

    uncorrected = write(f"convert {path} --no-edits")
    edits.undo()
    for tracks in (uncorrected, write(f"convert {path}")):
        np.testing.assert_allclose(tracks.tracks, original.tracks, atol=0.3)
        np.testing.assert_array_equal(tracks.point_names, original.point_names)
    omni.optimize("run")
    assert omni.Tracks.load(path).to_bytes() == original.to_bytes()


def test_a_rejected_track_keeps_its_row_in_the_file_of_the_run(edits):
    edits.add(Edit("reject", NOSE))
    omni.optimize("run", dense=False)
    assert omni.Tracks.load("run/tracks.npz").visible.any(1).tolist() == [False, True]


def test_paint_outdates_no_tracks_and_other_files_are_converted_as_they_are(edits):
    modified = Path("run/tracks.npz").stat().st_mtime_ns
    edits.add_image("paint", 0, np.zeros((32, 48, 4), np.uint8))
    omni.optimize("run")
    assert Path("run/tracks.npz").stat().st_mtime_ns == modified
    edits.add(PIN)
    shutil.copy("run/tracks.npz", "run/before.npz")
    assert not holds_pin(write("convert run/before.npz"))
    assert run_cli("convert", "run/before.npz", "-o", "out.csv", "--no-edits") == 2


def test_an_edit_that_is_made_while_the_tracks_are_written_is_not_lost(edits, monkeypatch):
    edits.add(Edit("hide", TAIL, 1, 1))
    monkeypatch.setattr(track_files, "list_lost_tracks", lambda *_: edits.add(PIN) or [])
    omni.optimize("run", dense=False)
    assert holds_pin(write("convert run/tracks.npz"))


def test_the_saved_queries_outlive_their_file(edits):
    edits.add(Edit("name", OTHER, text="paw"))
    omni.optimize("run", dense=False)
    edits.undo()
    Path("q.csv").unlink()
    assert write("export run").point_names.tolist() == ["nose", "tail"]


@pytest.mark.parametrize("points", [[], ["--points", "0,16.5,30.5"]])
def test_an_export_of_rejected_tracks_only_is_refused(edits, points, capsys):
    edits.add(Edit("reject", NOSE), Edit("reject", TAIL))
    assert run_cli("export", "run", "-o", "out.csv", *points) == 2
    assert "rejected" in capsys.readouterr().err and not Path("out.csv").exists()


def test_a_track_is_edited_and_measured_by_its_name(edits, caplog, capsys):
    assert run_cli("edit", "run", "--pin", "a:b:3,5,40", "--name", "nose:a:b") == 0
    assert edits.active == [PIN, Edit("name", NOSE, text="a:b")] and "not among" not in caplog.text
    assert run_cli("edit", "run", "--name", "a:b:snout") == 0
    assert run_cli("edit", "run", "--history") == 0
    assert "(0,16.5,30.5 is snout)" in capsys.readouterr().out
    points = "--points", "0,16.5,30.5", "0,10.5,20.5", "0,20,20", "--min-confidence", "0"
    assert run_cli("measure", "run", "-o", "out.csv", *points) == 0
    header = Path("out.csv").read_text().splitlines()[0]
    assert all(f"{name}_x_px" in header for name in ("snout", "tail", "point2"))
    assert write("export run --points 0,10.5,20.5").point_names.tolist() == ["tail"]

    assert run_cli("edit", "run", "--reject", "tial") == 2
    assert "names: tail" in capsys.readouterr().err
    assert run_cli("edit", "run", "--reject", "tail", "--name", "1,25,25:snout") == 0
    assert "already the name" in caplog.text and run_cli("edit", "run", "--reject", "snout") == 2
    assert "several tracks" in capsys.readouterr().err
    assert run_cli("measure", "run", "-o", "out.csv", *points) == 2
    assert "tail was rejected" in capsys.readouterr().err


def test_an_edit_of_an_unknown_track_succeeds_and_names_the_nearest(edits, caplog):
    assert run_cli("edit", "run", "--reject", "0,11.5,20.5") == 0
    assert "tail (0,10.5,20.5) is the nearest" in caplog.text and len(edits.active) == 1
    assert run_cli("edit", "run", "--reject", "0,30.5,16.5") == 0
    assert "y before x, nose" in caplog.text
    caplog.clear()
    assert run_cli("edit", "run", "--name", "0,11.5,20.5:known") == 0
    assert "not among" not in caplog.text


def test_a_moved_query_keeps_its_corrections_in_every_output(edits):
    edits.add(PIN, Edit("reject", TAIL))
    Path("other.csv").write_text("name,t,y,x\nnose,0,15.5,29.5\n")
    assert holds_pin(write("export run --queries other.csv"))
    Path("q.csv").write_text("name,t,y,x\ntail,0,11.5,20.5\nnose,0,17.5,31.5\n")
    exported = write("export run")
    assert exported.point_names.tolist() == ["nose"] and holds_pin(exported)
    converted = write("convert run/tracks.npz")
    assert converted.visible.any(1).tolist() == [True, False] and holds_pin(converted)


@pytest.mark.parametrize(("query", "pixel"), [((16, 30), (16, 30)), ((15.99, 30.99), (15, 30))])
def test_a_pin_corrects_the_dense_pixel_that_contains_its_query(edits, query, pixel):
    before = omni.Tracks.load("run/dense.npz").to_images()["tracks"]
    edits.add(Edit("pin", (0, *query), 3, x=PIN.x, y=PIN.y))
    run = omni.optimize("run")
    after = omni.Tracks.load("run/dense.npz").to_images()["tracks"]
    assert np.argwhere((before != after).any((2, 3))).tolist() == [list(pixel)]
    center = np.add(pixel[::-1], 0.5)
    np.testing.assert_allclose(after[pixel][[0, 3]], [center, (PIN.x, PIN.y)], atol=0.01)
    for exact in (False, True):
        flow, _ = run.flow(0, 3, exact=exact)
        np.testing.assert_allclose(center + flow[pixel], (PIN.x, PIN.y), atol=0.01)


def test_an_edit_that_changes_no_dense_pixel_does_not_outdate_them(caplog):
    modified = Path("run/dense.npz").stat().st_mtime_ns
    assert run_cli("edit", "run", "--name", "nose:snout", "--pin", "1,25,25:3,5,40") == 0
    assert "tracks.npz lacks" in caplog.text and "dense.npz lacks" not in caplog.text
    omni.optimize("run")
    assert Path("run/dense.npz").stat().st_mtime_ns == modified


@pytest.mark.parametrize("name", ["tracks.npz", "dense.npz"])
def test_a_file_knows_its_edits_without_the_report(edits, name):
    edits.add(PIN, Edit("name", OTHER, text="paw"))
    omni.optimize("run")
    Path("run/report.json").unlink()
    assert holds_pin(write(f"convert run/{name}")) and "edits" not in np.load("out.npz")
    uncorrected = write(f"convert run/{name} --no-edits")
    assert not holds_pin(uncorrected) and OTHER not in map(tuple, uncorrected.query_points)


def test_an_open_run_edits_the_frames_that_it_has_loaded(edits):
    run = omni.load("run")
    assert run_cli("preprocess", "run", "--frames", "1-3") == 0
    run.edits.add(PIN)
    assert [edit.first for edit in edits.active] == [2]


def test_corrections_outlast_a_damaged_manifest(edits):
    edits.add(PIN)
    Path("run/manifest.json").write_text("")
    assert run_cli("preprocess", "run", "--frames", "1-3") == 0
    assert [edit.first for edit in edits.active] == [2]
