"""Test the viewer's HTTP interface without a browser."""

import io
import json
import os
import re
import shutil
import subprocess
import sys
import time
from types import SimpleNamespace
from urllib.request import urlopen

import numpy as np
import pytest
from PIL import Image, ImageOps
from werkzeug.test import Client

import omni
from omni.io.tracks.api import Tracks
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.pipeline.optimize import preprocess_video
from omni.storage.lock import lock_run
from omni.storage.manifest import read_manifest, write_manifest
from omni.storage.store import Store
from omni.tracking.edits.log import EditLog
from omni.viewer import server
from omni.viewer.app import Application
from omni.viewer.frames import DisplayFrames
from omni.viewer.freshness import read_frames_id
from omni.viewer.selection import ObjectSelector

SAME_ORIGIN_HEADERS = {"Origin": "http://localhost", "Content-Type": "application/json"}


@pytest.fixture(scope="module")
def client(plate_run, tmp_path_factory):
    folder = tmp_path_factory.mktemp("runs")
    shutil.copytree(plate_run.folder, folder / "a" / "run")
    (folder / "secret.txt").write_text("secret")
    client = Client(Application(folder))
    client.folder = folder / "a" / "run"
    client.frames = f"frames_id={read_frames_id(client.folder)}"
    return client


def decode_tracks(response):
    assert response.status_code == 200, response.data
    line, _, data = response.data.partition(b"\n")
    header = json.loads(line)
    return header, np.frombuffer(data, "<f4").reshape(len(header), -1, 8)


def test_query_matches_python_api(client):
    assert client.get("/runs").json == {"runs": ["a/run"]}
    info = client.get("/info?run=a/run").json
    assert (info["height"], info["width"]) == (96, 128)
    assert info["numbers"][0] == 1001 and info["labels"] == [0, 1]
    header, samples = decode_tracks(client.get("/query?run=a/run&points=0,35,55;3,80,90.5"))
    expected = omni.load(client.folder, device="cpu").tracks([[0, 35, 55], [3, 80, 90.5]])
    np.testing.assert_allclose(samples[..., :2], expected.tracks, atol=1e-4)
    np.testing.assert_array_equal(samples[..., 2] > 0, expected.visible)
    assert [track["label"] for track in header] == [1, 0]


def test_serves_stored_tracks_frames_and_exports(client):
    header, samples = decode_tracks(client.get("/tracks?run=a/run&source=fused"))
    exported = Tracks.load(client.folder / "tracks.npz")
    assert len(header) == len(exported.tracks)
    np.testing.assert_allclose(samples[..., :2], exported.tracks)
    assert client.get("/frame?run=a/run&frame=7").data.startswith(b"\xff\xd8")
    response = client.get(f"/export?run=a/run&{client.frames}&points=0,35,55&format=nuke")
    assert b"Tracker4" in response.data and "tracks.nk" in response.headers["Content-Disposition"]


@pytest.mark.parametrize("source", ["field", "flow"])
def test_clicked_stored_and_exported_tracks_come_from_the_chosen_source(client, source):
    run = omni.load(client.folder, device="cpu")
    view = run.without_fit() if source == "flow" else run.with_source("field")
    fused = Tracks.load(client.folder / "tracks.npz")
    expected = view.tracks(fused.query_points).tracks
    difference = np.abs(expected - fused.tracks).max((1, 2))
    row = [difference.argmax()]
    (query,) = fused.query_points[row]
    assert difference.max() > 2e-3, "the sources must differ"
    parameters = f"run=a/run&{client.frames}&source={source}&points={','.join(map(str, query))}"
    _, stored = decode_tracks(client.get(f"/tracks?{parameters}"))
    _, clicked = decode_tracks(client.get(f"/query?{parameters}"))
    exported = np.load(io.BytesIO(client.get(f"/export?{parameters}&format=npz").data))["tracks"]
    for tracks in (stored[row, :, :2], clicked[..., :2], exported):
        np.testing.assert_allclose(tracks, expected[row], atol=1e-3)
    assert len(client.get(f"/explain?{parameters}").json["source"]) == 8


def test_two_runs_stay_open_for_a_comparison(client, monkeypatch):
    opened = []
    monkeypatch.setattr(Store, "open", lambda folder: opened.append(folder.name) or Store(folder))
    monkeypatch.setattr(DisplayFrames, "get_jpeg", lambda *_: b"")
    viewer = Client(Application(lambda: {name: client.folder / name for name in "abc"}))
    for name in "ababacab":
        assert viewer.get(f"/frame?run={name}&frame=0").status_code == 200
    assert opened == list("abcb")


@pytest.mark.slow
def test_frames_update_after_preprocessing(plate_run, tmp_path):
    video, folder = tmp_path / "video", tmp_path / "run"
    shutil.copytree(plate_run.folder.parent / "plate", video)
    client, settings = Client(Application(folder)), ["flow.workers=1", "flow.max_gap=1"]

    def preprocess(change):
        for path in video.iterdir():
            change(Image.open(path)).save(path)
        preprocess_video(video, folder, config="cpu", overrides=settings)

    def served_frame_matches_video():
        image = Image.open(io.BytesIO(client.get("/frame?run=run&frame=0").data))
        expected = next(iter(open_video(video)))
        assert image.size == (129, 97)
        return np.abs(np.asarray(image, float) - expected).mean() < 10

    preprocess(lambda image: image.resize((129, 97)))
    assert served_frame_matches_video()
    write_video(folder / "plate.mp4", iter(open_video(video)), 24)
    assert served_frame_matches_video()
    preprocess(lambda image: image)
    assert (folder / "plate.mp4").exists(), "the frames are the same"
    preprocess(ImageOps.invert)
    assert served_frame_matches_video()
    write_video(folder / "plate.mp4", iter(open_video(video)), 24)
    assert served_frame_matches_video()


def test_unfitted_run_is_tracked_by_flow(client, tmp_path):
    folder = shutil.copytree(client.folder, tmp_path / "unfitted")
    (folder / "checkpoint.safetensors").unlink()
    _, samples = decode_tracks(
        Client(Application(folder)).get("/query?run=unfitted&points=0,35,55")
    )
    assert np.abs(samples[0, 7, :2] - [76, 42]).max() < 1


def test_edits_are_saved_applied_and_undone(client):
    url = f"/edit?run=a/run&{client.frames}"
    pin = {"kind": "pin", "query": [0, 35, 55], "first": 6, "x": 80, "y": 60}
    response = client.post(url, headers=SAME_ORIGIN_HEADERS, data=json.dumps([pin]))
    assert len(response.json["edits"]) == 1
    _, samples = decode_tracks(client.get("/query?run=a/run&points=0,35,55"))
    assert np.abs(samples[0, 6, :2] - [80, 60]).max() < 0.5
    _, samples = decode_tracks(client.get("/query?run=a/run&points=0,35,55&source=uncorrected"))
    assert np.abs(samples[0, 6, :2] - [73, 41]).max() < 1
    for change, count in (("undo", 0), ("redo", 1), ("undo", 0)):
        response = client.post(url, headers=SAME_ORIGIN_HEADERS, data=json.dumps(change))
        assert len(response.json["edits"]) == count
        assert [edit["first"] for edit in response.json["changed"]] == [6]


def change_video(folder, **entries):
    """Record another video in the manifest, as preprocessing does first."""
    manifest = read_manifest(folder)
    manifest["source"] |= entries
    write_manifest(folder, manifest)


@pytest.fixture
def viewer(client, tmp_path):
    """A client for a run of its own, named `run`."""
    viewer = Client(Application(shutil.copytree(client.folder, tmp_path / "run")))
    viewer.folder = tmp_path / "run"
    viewer.run = f"run=run&frames_id={viewer.get('/info?run=run').json['framesId']}"
    return viewer


def test_a_page_with_other_frames_can_neither_write_nor_export(viewer):
    def post(route, body, run=viewer.run):
        url = f"/{route}?{run}&kind=mask&frame=0&label=1&format=csv&points=0,35,55"
        return viewer.post(url, headers=SAME_ORIGIN_HEADERS, data=json.dumps(body)).status_code

    change_video(viewer.folder, path="../moved")
    pin = {"kind": "pin", "query": [0, 35, 55], "first": 6, "x": 80, "y": 60}
    assert post("edit", [pin]) == 200, "a video that has moved has the same frames"
    before = (viewer.folder / "edits.json").read_bytes()
    requests = [("edit", [pin]), ("edit", "undo"), ("edit", "redo"), ("select", "0,35,55")]
    requests += [("draw", ""), ("save", "mask"), ("export", "")]
    assert {post(route, body, "run=run") for route, body in requests} == {409}
    change_video(viewer.folder, fingerprint="other")
    requests += [("changes", ""), ("frame", ""), ("listed", "")]
    assert {post(route, body) for route, body in requests} == {409}
    assert (viewer.folder / "edits.json").read_bytes() == before


def test_frames_that_change_during_a_slow_request_get_no_mask(viewer, monkeypatch):
    def segment(self, run, click, mask, remove):
        change_video(viewer.folder, fingerprint="other")
        return ~mask

    monkeypatch.setattr(ObjectSelector, "apply_click", segment)
    url = f"/select?{viewer.run}&label=1"
    assert viewer.post(url, headers=SAME_ORIGIN_HEADERS, data='"0,35,55"').status_code == 409
    assert not EditLog(viewer.folder).image_paths("mask")


def test_a_run_that_is_being_preprocessed_is_waited_for(viewer):
    write_manifest(viewer.folder, read_manifest(viewer.folder) | {"stages": {}})
    assert viewer.get("/info?run=run").status_code == 400
    with lock_run(viewer.folder):
        assert viewer.get("/info?run=run").status_code == 503


def test_stored_tracks_of_other_frames_are_not_shown(viewer):
    path = viewer.folder / "tracks.npz"
    path.write_bytes(Tracks.load(path).select_times(np.arange(5)).to_bytes())
    (viewer.folder / "report.json").unlink()
    assert viewer.get(f"/tracks?{viewer.run}").data.split() == [b"[]"]


def test_responses_carry_their_own_warnings_and_those_of_the_run(viewer):
    def read_warnings(format):
        response = viewer.get(f"/export?{viewer.run}&points=0,35,55&format={format}")
        return json.loads(response.headers["X-Warnings"])

    assert "frame rate" in read_warnings("aftereffects")["request"][0]
    assert not read_warnings("npz")["request"]
    (viewer.folder / "checkpoint.safetensors").unlink()
    for _ in range(2):
        warnings = read_warnings("npz")
        assert "has no fit" in warnings["run"][0] and not warnings["request"]


@pytest.mark.slow
def test_a_save_reports_its_warnings_and_its_failure(viewer, plate_run):
    def save():
        viewer.post(f"/save?{viewer.run}", headers=SAME_ORIGIN_HEADERS, data='"paint"')
        while not (status := viewer.get(f"/save_status?{viewer.run}&kind=paint").json)["done"]:
            time.sleep(0.1)
        return status

    EditLog(viewer.folder).add_image("paint", 0, np.full((96, 128, 4), 255, np.uint8))
    status = save()
    assert status["failed"] and status["text"].startswith("Could not write painted.mp4: the video")
    shutil.copytree(plate_run.folder.parent / "plate", viewer.folder.parent / "plate")
    (viewer.folder / "checkpoint.safetensors").unlink()
    status = save()
    assert not status["failed"] and status["text"] == "Saved run/painted.mp4"
    assert any("has no fit" in text for text in status["warnings"])


@pytest.mark.parametrize(
    "headers",
    [
        {"Content-Type": "application/json"},
        SAME_ORIGIN_HEADERS | {"Origin": "http://evil.example"},
        SAME_ORIGIN_HEADERS | {"Origin": "null"},
        SAME_ORIGIN_HEADERS | {"Content-Type": "text/plain"},
    ],
)
def test_cross_origin_edits_are_rejected(client, headers):
    reject = [{"kind": "reject", "query": [0, 35, 55]}]
    response = client.post(
        f"/edit?run=a/run&{client.frames}", headers=headers, data=json.dumps(reject)
    )
    assert response.status_code == 403 and EditLog(client.folder).active == []


@pytest.mark.parametrize("route", ["", "main.js", "style.css", "runs", "info?run=run"])
@pytest.mark.parametrize(
    ("host", "name", "status"),
    [
        ("127.0.0.1", "localhost:6007", 200),
        ("127.0.0.1", "127.0.0.1:6007", 200),
        ("localhost", "[::1]:6007", 200),
        ("127.0.0.2", "127.0.0.2:6007", 200),
        ("127.0.0.1", "evil.example:6007", 403),
        ("localhost", "localhost.evil.example", 403),
        ("0.0.0.0", "workstation:6007", 200),
    ],
)
def test_local_server_accepts_only_local_host_names(client, monkeypatch, host, name, status, route):
    """Guard against DNS rebinding."""
    applications = []

    def make_server(host, port, application, threaded):
        applications.append(application)
        return SimpleNamespace(port=port, serve_forever=lambda: None)

    monkeypatch.setattr(server, "make_server", make_server)
    server.serve(client.folder, 6007, host, browser=False)
    response = Client(applications[0]).get(f"/{route}", headers={"Host": name})
    assert response.status_code == status


@pytest.mark.parametrize(
    "url",
    [
        "/info?run=../..",
        "/info?run=/etc",
        "/info?run=a",
        "/info",
        "/frame?run=a/run&frame=99",
        "/frame?run=a/run&frame=../../secret.txt",
        "/tracks?run=a/run&source=../../secret.txt",
        "/query?run=a/run&points=0,1",
        "/query?run=a/run&points=0,nan,1",
        "/query?run=a/run&points=99,1,1",
        "/query?run=a/run&points=" + ";".join(["0,1,1"] * 300),
        "/export?run=a/run&points=0,1,1&format=../x",
        "/secret.txt",
        "/..%2fsecret.txt",
    ],
)
def test_bad_requests_return_json_errors(client, url):
    response = client.get(f"{url}&{client.frames}" if "?" in url else url)
    assert response.status_code in (400, 404) and response.json["error"]
    assert b"secret\n" not in response.data


def test_random_requests_neither_crash_nor_write(client):
    """Set OMNI_REQUESTS to send more than the default 300 requests."""
    rng = np.random.default_rng(0)
    parts = "info query edit tracks export frame runs .. %00 a/run run= points= 0,1,1 ; & ? = -1"
    parts = [*parts.split(), "1e99", "nan", "{}", "\xff", "format=csv"]
    before = {path: path.stat().st_mtime_ns for path in client.folder.rglob("*")}
    for _ in range(int(os.environ.get("OMNI_REQUESTS", 300))):
        url = "/" + "".join(rng.choice(parts, rng.integers(1, 9)))
        data = "".join(rng.choice(parts, rng.integers(0, 9))).encode("utf-8")
        headers = SAME_ORIGIN_HEADERS if rng.random() < 0.5 else {}
        send = client.post if rng.random() < 0.5 else client.get
        assert send(url, data=data, headers=headers).status_code < 500, url
    assert {path: path.stat().st_mtime_ns for path in client.folder.rglob("*")} == before


@pytest.mark.slow
def test_server_prints_only_its_url(client):
    command = [sys.executable, "-m", "omni.cli", "view", str(client.folder), "--port", "0"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*command, "--no-browser"], **pipes) as process:
        url = re.search(r"http://[^ ]+", process.stdout.readline())[0]
        with urlopen(url + "runs") as response:
            assert json.load(response) == {"runs": ["run"]}
        process.terminate()
        assert process.communicate() == ("", "")


@pytest.mark.parametrize("command", [["view", "--no-browser"], ["board"]])
@pytest.mark.slow
def test_server_exits_cleanly_with_a_busy_thread(client, command):
    """Request and anchor threads may be inside torch when the server stops."""
    script = (
        "import threading, torch; from omni.cli.main import main\n"
        "def compute():\n    while True: torch.ones(300, 300) @ torch.ones(300, 300)\n"
        "threading.Thread(target=compute, daemon=True).start(); main()"
    )
    command = [sys.executable, "-c", script, *command, str(client.folder), "--port", "0"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, **pipes) as process:
        with urlopen(re.search(r"http://[^ ]+", process.stdout.readline())[0]) as response:
            assert response.read()
        process.terminate()
        assert process.communicate() == ("", "")


def test_plugin_imports_no_large_library():
    script = (
        "import sys; before = set(sys.modules); import omni.viewer.plugin; "
        "new = {name.split('.')[0] for name in set(sys.modules) - before}; "
        "print(sorted(new - set(sys.stdlib_module_names)))"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert result.stdout.strip() == "['lazy_loader', 'omni']", result.stderr


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "red"), [("paint", 255), ("mask", 1)])
def test_drawn_layer_moves_with_the_object(client, tmp_path, kind, red):
    viewer = Client(Application(shutil.copytree(client.folder, tmp_path / "run")))
    layer, png = Image.new("RGBA", (128, 96)), io.BytesIO()
    layer.paste((red, 0, 0, 255), (42, 22, 68, 48))
    layer.save(png, "PNG")
    headers = SAME_ORIGIN_HEADERS | {"Content-Type": "image/png"}
    url = f"/draw?run=run&{client.frames}&kind={kind}&frame=0"
    assert viewer.post(url, headers=headers, data=b"not a PNG").status_code == 400
    assert len(viewer.post(url, headers=headers, data=png.getvalue()).json["edits"]) == 1

    deadline = time.monotonic() + 120
    while (response := viewer.get(f"/layer?run=run&kind={kind}&frame=7")).headers[
        "X-Provisional"
    ] == "1":
        assert time.monotonic() < deadline
        time.sleep(0.5)
    reds = np.array(Image.open(io.BytesIO(response.data)))[..., 0]
    assert reds[35 + 7, 55 + 21] == red, "the square moves by (3, 1) pixels per frame"
    assert reds[70, 30] == 0
