"""The page's application without a browser: what it answers, and what it refuses."""

import io
import json
import re
import shutil
import subprocess
import sys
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
from omni.pipeline.edit_log import EditLog
from omni.pipeline.stages import preprocess_video
from omni.viewer import server as alone
from omni.viewer.app import Application, find_runs
from omni.viewer.plugin import TracksPlugin

pytestmark = pytest.mark.slow

SAME = {"Origin": "http://localhost", "Content-Type": "application/json"}


@pytest.fixture(scope="module")
def client(plate_run, tmp_path_factory):
    folder = tmp_path_factory.mktemp("runs")
    shutil.copytree(plate_run.folder, folder / "a" / "run")
    (folder / "secret.txt").write_text("secret")
    client = Client(Application(folder))
    client.folder = folder / "a" / "run"
    return client


def unpacked(response):
    assert response.status_code == 200, response.data
    line, _, data = response.data.partition(b"\n")
    head = json.loads(line)
    return head, np.frombuffer(data, "<f4").reshape(head["count"], -1, 8)


def test_a_click_is_answered_with_the_track_that_python_gives(client, plate_run):
    assert client.get("/runs").json == {"runs": ["a/run"]}
    info = client.get("/info?run=a/run").json
    assert info["size"] == [96, 128] and info["numbers"][0] == 1001 and info["labels"] == [0, 1]
    head, table = unpacked(client.get("/query?run=a/run&points=0,35,55;3,80,90.5"))
    expected = omni.load(plate_run.folder, "cpu").tracks(np.array([[0, 35, 55], [3, 80, 90.5]]))
    np.testing.assert_allclose(table[..., :2], expected.tracks, atol=1e-4)
    np.testing.assert_array_equal(table[..., 2] > 0, expected.visible)
    assert head["labels"] == [1, 0]


def test_exported_tracks_pictures_and_files_are_served(client):
    head, table = unpacked(client.get("/tracks?run=a/run&source=fit"))
    exported = Tracks.load(client.folder / "tracks.npz")
    assert head["count"] == len(exported.tracks)
    np.testing.assert_allclose(table[..., :2], exported.tracks)
    assert client.get("/frame?run=a/run&frame=7").data.startswith(b"\xff\xd8")
    answer = client.get("/export?run=a/run&points=0,35,55&format=nuke")
    assert b"Tracker4" in answer.data and "tracks.nk" in answer.headers["Content-Disposition"]


def test_pictures_are_of_the_frames_that_were_preprocessed_last(plate_run, tmp_path):
    video, folder = tmp_path / "video", tmp_path / "run"
    shutil.copytree(plate_run.folder.parent / "plate", video)
    client, settings = Client(Application(folder)), ["flow.workers=1", "flow.max_gap=1"]

    def preprocess(change):
        for path in video.iterdir():
            change(Image.open(path)).save(path)
        preprocess_video(video, folder, "cpu", settings)

    def is_shown():
        picture = Image.open(io.BytesIO(client.get("/frame?run=run&frame=0").data))
        expected = next(iter(open_video(video)))
        assert picture.size == (129, 97)
        return np.abs(np.asarray(picture, float) - expected).mean() < 10

    preprocess(lambda image: image.resize((129, 97)))
    assert is_shown()
    write_video(folder / "plate.mp4", iter(open_video(video)), 24)
    assert is_shown()
    preprocess(lambda image: image)
    assert (folder / "plate.mp4").exists(), "the frames are the same"
    preprocess(ImageOps.invert)
    assert is_shown()
    write_video(folder / "plate.mp4", iter(open_video(video)), 24)
    assert is_shown()


def test_before_a_fit_queries_are_answered_from_the_flow(client, tmp_path):
    folder = shutil.copytree(client.folder, tmp_path / "young")
    (folder / "checkpoint.pt").unlink()
    _, table = unpacked(Client(Application(folder)).get("/query?run=young&points=0,35,55"))
    assert np.abs(table[0, 7, :2] - [76, 42]).max() < 1


def test_edits_are_saved_applied_and_undone(client):
    address = "/edit?run=a/run"
    pin = {"kind": "pin", "query": [0, 35, 55], "first": 6, "x": 80, "y": 60}
    answer = client.post(address, headers=SAME, data=json.dumps([pin]))
    assert len(answer.json["edits"]) == 1
    _, table = unpacked(client.get("/query?run=a/run&points=0,35,55"))
    assert np.abs(table[0, 6, :2] - [80, 60]).max() < 0.5
    for change, count in (("undo", 0), ("redo", 1), ("undo", 0)):
        answer = client.post(address, headers=SAME, data=json.dumps(change))
        assert len(answer.json["edits"]) == count


@pytest.mark.parametrize(
    "headers",
    [
        {"Content-Type": "application/json"},
        SAME | {"Origin": "http://evil.example"},
        SAME | {"Origin": "null"},
        SAME | {"Content-Type": "text/plain"},
    ],
)
def test_other_pages_cannot_change_a_run(client, headers):
    reject = [{"kind": "reject", "query": [0, 35, 55]}]
    answer = client.post("/edit?run=a/run", headers=headers, data=json.dumps(reject))
    assert answer.status_code == 403 and EditLog(client.folder).active == []


@pytest.mark.parametrize("route", ["", "index.js", "runs", "info?run=run"])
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
def test_a_local_page_answers_under_local_names_alone(
    client, monkeypatch, host, name, status, route
):
    """Another site's name can be made to point to this machine."""
    made = []

    def make_server(host, port, application, threaded):
        made.append(application)
        return SimpleNamespace(port=port, serve_forever=lambda: None)

    monkeypatch.setattr(alone, "make_server", make_server)
    alone.serve(client.folder, 6007, host, browser=False)
    answer = Client(made[0]).get(f"/{route}", headers={"Host": name})
    assert answer.status_code == status


@pytest.mark.parametrize("route", ["/edit", "/draw", "/save"])
@pytest.mark.parametrize(
    ("flags", "name", "refused"),
    [
        ({}, "evil.example:6006", True),
        ({"host": "127.0.0.1"}, "evil.example", True),
        ({}, "localhost:6006", False),
        ({"host": "0.0.0.0"}, "workstation", False),
        ({"bind_all": True}, "workstation", False),
    ],
)
def test_tab_checks_the_host_of_edits(tmp_path, route, flags, name, refused):
    plugin = TracksPlugin(SimpleNamespace(logdir=tmp_path, flags=SimpleNamespace(**flags)))
    headers = SAME | {"Host": name, "Origin": f"http://{name}"}
    answer = Client(plugin.get_plugin_apps()[route]).post(f"{route}?run=x", headers=headers)
    assert ("as localhost" if refused else "there is no run") in answer.json["error"]


def test_the_tab_is_seen_through_a_proxy(client):
    application = TracksPlugin(SimpleNamespace(logdir=client.folder)).get_plugin_apps()["/runs"]
    assert Client(application).get("/runs", headers={"Host": "proxy.example"}).json["runs"]


@pytest.mark.parametrize(
    "address",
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
def test_bad_requests_are_one_sentence(client, address):
    answer = client.get(address)
    assert answer.status_code in (400, 404) and answer.json["error"]
    assert b"secret\n" not in answer.data


def test_random_requests_break_and_write_nothing(client):
    """20,000 of them: OMNI_REQUESTS=20000."""
    import os

    rng = np.random.default_rng(0)
    parts = "info query edit tracks export frame runs .. %00 a/run run= points= 0,1,1 ; & ? = -1"
    parts = [*parts.split(), "1e99", "nan", "{}", "\xff", "format=csv"]
    before = {path: path.stat().st_mtime_ns for path in client.folder.rglob("*")}
    for _ in range(int(os.environ.get("OMNI_REQUESTS", 300))):
        address = "/" + "".join(rng.choice(parts, rng.integers(1, 9)))
        data = "".join(rng.choice(parts, rng.integers(0, 9))).encode("utf-8")
        headers = SAME if rng.random() < 0.5 else {}
        send = client.post if rng.random() < 0.5 else client.get
        assert send(address, data=data, headers=headers).status_code < 500, address
    assert {path: path.stat().st_mtime_ns for path in client.folder.rglob("*")} == before


def test_who_looks_at_a_run_sees_its_address_alone_in_the_terminal(client):
    command = [sys.executable, "-m", "omni.cli", "view", str(client.folder), "--port", "0"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen([*command, "--no-browser"], **pipes) as process:
        address = re.search(r"http://[^ ]+", process.stdout.readline())[0]
        with urlopen(address + "runs") as answer:
            assert json.load(answer) == {"runs": ["run"]}
        process.terminate()
        assert process.communicate() == ("", "")


@pytest.mark.parametrize("command", [["view", "--no-browser"], ["board"]])
def test_a_server_stops_quietly_while_one_of_its_threads_computes(client, command):
    """As that of a request does, or that which finds the anchors of a painted frame."""
    script = (
        "import threading, torch; from omni.cli.main import main\n"
        "def compute():\n    while True: torch.ones(300, 300) @ torch.ones(300, 300)\n"
        "threading.Thread(target=compute, daemon=True).start(); main()"
    )
    command = [sys.executable, "-c", script, *command, str(client.folder), "--port", "0"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(command, **pipes) as process:
        with urlopen(re.search(r"http://[^ ]+", process.stdout.readline())[0]) as answer:
            assert answer.read()
        process.terminate()
        assert process.communicate() == ("", "")


def test_runs_are_found_below_a_folder_and_around_tensorboards(client):
    run, top = client.folder, client.folder.parent.parent
    assert find_runs(top) == {"a/run": run.resolve()}
    assert find_runs(run) == find_runs(run / "tensorboard") == {"run": run.resolve()}


def test_the_plugin_imports_only_the_standard_library_at_its_top():
    script = (
        "import sys; before = set(sys.modules); import omni.viewer.plugin; "
        "new = {name.split('.')[0] for name in set(sys.modules) - before}; "
        "print(sorted(new - set(sys.stdlib_module_names)))"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert result.stdout.strip() == "['omni']", result.stderr
