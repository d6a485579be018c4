"""What a release has stored opens whole in every later one.

`scripts/make_release_fixture.py` describes the archives. Never make one again to pass these tests.
"""

import json
import logging
import shutil
import subprocess
from pathlib import Path
from typing import get_args

import numpy as np
import pandas
import pytest
from commands import OMNI, run_cli
from locks import lock_in_other_process
from werkzeug.test import Client

import omni
from omni.apps.keypoints.transfer import KeypointSet
from omni.io.video.source import open_video
from omni.pipeline.validation import open_inputs
from omni.storage import stage as stages
from omni.tracking.edits.edit import EditKind
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.log import EditLog
from omni.viewer.app import Application

ARCHIVES = sorted((Path(__file__).parent / "data" / "releases").glob("*.tar.xz"))
NAMES = ["nose", "Schnäuzchen", "=tail"]
TOLERANCE_PX = 0.25
"""Mean distance from the release's answers. The code of a query may have improved since."""

since_0_2 = pytest.mark.parametrize("unpacked", ARCHIVES[1:], indirect=True, ids=lambda p: p.name)


@pytest.fixture(scope="module", params=ARCHIVES, ids=lambda path: path.name)
def unpacked(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("release")
    shutil.unpack_archive(request.param, folder, filter="data")
    return folder


@pytest.fixture(autouse=True)
def project(unpacked, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(unpacked, tmp_path / "project"))


@pytest.fixture(params=["this release", "a later one"])
def release(request, monkeypatch):
    """Also stand in for a release that has changed every stage, and plans other windows."""
    if request.param == "a later one":
        monkeypatch.setattr(omni, "__version__", "99.0")
        monkeypatch.setattr(
            "omni.preprocess.windows.split_into_windows", lambda shot, *_, **__: [shot]
        )
        for stage in vars(stages).values():
            if isinstance(stage, stages.Stage):
                monkeypatch.setitem(vars(stage), "version", stage.version + 1)


def read_results():
    """Return the content of every file of the run but its caches, locks and timings."""
    others = "store/*.npz", "track_cache/*", "lock*", "report.json"
    return {
        path: path.read_bytes()
        for path in Path("run").rglob("*")
        if path.is_file() and not any(map(path.match, others))
    }


@pytest.fixture
def only_read():
    """Fail if the test locks the run or changes a result."""
    before = read_results()
    with lock_in_other_process(Path("run")):
        yield
    assert read_results() == before


def test_there_is_a_small_archive_of_each_release():
    assert [path.name for path in ARCHIVES] == ["0.1.0.tar.xz", "0.2.0.tar.xz"]
    assert all(path.stat().st_size < 3e6 for path in ARCHIVES)


@pytest.mark.parametrize("has_video", [True, False])
def test_queries_use_the_stored_tracks_fit_and_corrections(has_video, release, only_read, caplog):
    if not has_video:
        Path("clip.mp4").unlink()
    answers = np.load("answers.npz")
    run = omni.load("run")
    assert run.fitted.finished and run.fitted.step == answers["steps"]
    assert len(run.field.window_fields.windows.spans) > 1
    long_tracks = run.long_tracks.read(range(run.store.num_frames))
    np.testing.assert_array_equal(long_tracks.xy, answers["long_tracks"])
    field = run.uncorrected().tracks(answers["queries"], source="field")
    np.testing.assert_allclose(field.tracks, answers["field"], atol=0.01)

    tracks = run.tracks(answers["queries"])
    assert tracks.refined == has_video
    assert np.linalg.norm(tracks.tracks - answers["tracks"], axis=-1).mean() < TOLERANCE_PX
    assert (tracks.visible == answers["visible"]).mean() > 0.95
    assert tracks.tracks[0, 10].tolist() == pytest.approx([36, 28], abs=0.01)  # the pin
    assert not tracks.visible[1, 15:20].any()
    warnings = [r.getMessage() for r in caplog.records if r.levelno >= logging.WARNING]
    assert not [text for text in warnings if "fit" in text or "out of date" in text]


def test_every_stored_file_opens(release, only_read):
    run = omni.load("run")
    assert {edit.kind for edit in run.edits.active} == set(get_args(EditKind))
    assert run.edits.history[-1].undone
    assert run.edits.read_masks()[0].sum() == 16 * 18 and list(run.edits.image_paths("paint")) == [
        0
    ]
    assert run.store.objects.shape == run.store.frames.shape[:3] and run.store.appearance_channels
    for path in run.paths.tracks, run.paths.dense:
        tracks = omni.Tracks.load(path)
        stored = np.load(path)
        assert tracks.refined and tracks.size == run.store.video_size
        for name in ("tracks", "visible", "sigma", "query_points"):
            np.testing.assert_array_equal(getattr(tracks, name), stored[name])
    assert list(KeypointSet.load(Path("points.json")).names) == NAMES


def test_exports_need_no_video(release, only_read):
    Path("clip.mp4").unlink()
    assert run_cli("export", "run", "-o", "out.csv", "--points", "0,24,30") == 0
    table = pandas.read_csv("out.csv", comment="#")
    assert set(table["name"]) == {"nose"} and table["x"][10] == pytest.approx(36, abs=0.01)
    assert run_cli("export", "run", "-o", "dense.npz", "--dense", "--grid", "4") == 0
    distance = np.load("dense.npz")["tracks"] - np.load("run/dense.npz")["tracks"]
    assert np.median(np.linalg.norm(distance, axis=-1)) < TOLERANCE_PX


@since_0_2
def test_exports_are_those_of_the_release(only_read):
    assert run_cli("export", "run", "-o", "out.npz") == 0
    old, new = map(omni.Tracks.load, ("export.npz", "out.npz"))
    np.testing.assert_array_equal(new.query_points, old.query_points)
    np.testing.assert_array_equal(new.point_names, old.point_names)
    assert np.linalg.norm(new.tracks - old.tracks, axis=-1).mean() < TOLERANCE_PX
    assert (new.visible == old.visible).mean() > 0.95
    assert run_cli("convert", "run/tracks.npz", "-o", "out.npz") == 0
    np.testing.assert_array_equal(np.load("out.npz")["tracks"], np.load("run/tracks.npz")["tracks"])


@since_0_2
@pytest.mark.parametrize("has_report", [True, False])
def test_corrections_can_be_taken_out_of_a_file_of_the_release(has_report):
    if not has_report:
        Path("run/report.json").unlink()
    assert run_cli("convert", "run/tracks.npz", "-o", "out.npz", "--no-edits") == 0
    tracks = np.load("out.npz")["tracks"]
    assert len(tracks) == 5 and np.linalg.norm(tracks[0, 10] - [36, 28]) > 1
    code = run_cli("convert", "run/dense.npz", "-o", "out.npz", "--no-edits")
    assert code == (0 if has_report else 2)


@since_0_2
def test_a_query_that_has_moved_since_the_release_keeps_its_pin():
    table = Path("queries.csv")
    table.write_text(table.read_text().replace("31,14,20,paw", "31,15,21,paw"))
    pins = [edit.query for edit in EditLog(Path("run")).active if edit.first == 24]
    assert pins == [(31, 15, 21)]


@pytest.mark.parametrize("state", ["as stored", "edited since", "without its manifest"])
def test_corrections_keep_their_source_frames_when_others_are_selected(state):
    if state == "edited since":
        assert run_cli("edit", "run", "--pin", "nose:3,25,31") == 0
    before = EditLog(Path("run")).active
    if state == "without its manifest":
        Path("run/manifest.json").write_text("")
    light = "--config draft --set data.resolution=24".split()
    assert run_cli("preprocess", "run", "--frames", "0-10x2", *light) == 0
    pins = [edit for edit in EditLog(Path("run")).active if edit.kind == "pin"]
    assert (pins[0].query, pins[0].target) == ((0, 24, 30), (5, 28, 36))
    everything = RunFrames.from_video(open_video("clip.mp4"))
    assert EditLog(Path("run"), everything).active == before


def test_the_viewer_shows_the_run_without_its_video(release, only_read):
    Path("clip.mp4").unlink()
    client = Client(Application(Path("run")))
    info = client.get("/info?run=run").json
    assert info["sources"][:2] == ["fused", "field"] and info["edits"]
    for route in ("frame?frame=5", "tracks?", "layer?kind=paint&frame=5"):
        assert client.get(f"/{route}&run=run").status_code == 200, route
    header, _, data = client.get("/query?run=run&points=0,24,30").data.partition(b"\n")
    assert json.loads(header)[0]["name"] == "nose"
    assert np.frombuffer(data, "<f4").reshape(-1, 8)[10, :2] == pytest.approx([36, 28], abs=0.01)


def test_an_application_that_is_given_the_video_does_not_fit_again(release):
    Path("runs").mkdir()
    Path("run").rename("runs/clip")
    checkpoint = Path("runs/clip/checkpoint.safetensors").read_bytes()
    assert run_cli("measure", "clip.mp4", "--points", "0,24,30", "-o", "speed.csv") == 0
    assert Path("runs/clip/checkpoint.safetensors").read_bytes() == checkpoint


def test_processing_without_the_video_keeps_every_result(release, caplog):
    Path("clip.mp4").unlink()
    before = read_results()
    assert run_cli("optimize", "run") == 0
    after = read_results()
    for name in ("config.yaml", "request.json"):  # a release may add settings
        del before[Path("run", name)], after[Path("run", name)]
    assert after == before
    assert "omni version 0." in caplog.text and "--overwrite" in caplog.text


@pytest.mark.parametrize("unpacked", ARCHIVES[:1], indirect=True, ids=["0.1.0"])
def test_a_run_looks_for_a_fixed_layer_only_on_request_if_its_release_did_not(release):
    def read_setting(*overrides):
        options = {"overrides": overrides}
        inputs = open_inputs("optimize", None, Path("run"), options, continues=True)
        return inputs.config.data.remove_fixed_pattern

    assert read_setting() is False
    assert read_setting("data.remove_fixed_pattern=auto") == "auto"


@pytest.mark.slow
def test_read_only_storage_answers_queries():
    mount = "mount --bind run run && mount -o remount,ro,bind run"
    if not shutil.which("unshare") or subprocess.call(["unshare", "-rm", "sh", "-c", mount]):
        pytest.skip("needs a private mount")
    for cache in Path("run/store").glob("*.npz"):
        cache.unlink()
    export = [*OMNI, "export", "run", "-o", "out.npz", "--points", "0,24,30"]
    command = ["unshare", "-rm", "sh", "-c", f'{mount} && exec "$@"', "-", *export]
    assert b"cannot write" not in subprocess.run(command, check=True, capture_output=True).stderr
    assert omni.Tracks.load("out.npz").tracks[0, 10].tolist() == pytest.approx([36, 28], abs=0.01)
