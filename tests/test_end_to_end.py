"""Run the shipped configuration from the command line, and use its results.

The pretrained networks are hidden here. `make accuracy` and `make readme` run with them.
"""

import json
import shutil
import socket
import subprocess
import time
import urllib.error
import urllib.parse
import urllib.request
from io import BytesIO
from pathlib import Path

import imageio.v3 as iio
import numpy as np
import pytest
import torch
from commands import OMNI, run_cli
from PIL import Image

import omni
from omni.io.video.source import open_video


@pytest.fixture(scope="module")
def clip(tmp_path_factory):
    """Write eight frames of a texture that moves 2 px right and 1 px down per frame."""
    folder = tmp_path_factory.mktemp("clip") / "frames"
    folder.mkdir()
    rng = np.random.default_rng(0)
    coarse = Image.fromarray(rng.integers(0, 255, (24, 32, 3), dtype=np.uint8))
    texture = np.asarray(coarse.resize((128, 96), Image.Resampling.BICUBIC))
    for t in range(8):
        x, y = 24 - 2 * t, 12 - t
        iio.imwrite(folder / f"{t:03d}.png", texture[y : y + 64, x : x + 96])
    return folder


@pytest.fixture(scope="module")
def finished(clip, tmp_path_factory):
    run = tmp_path_factory.mktemp("runs") / "clip"
    # Only the exported grid differs from the defaults, to suit the small frames.
    assert run_cli("optimize", clip, "-o", run, "--set", "output.grid=8") == 0
    return run


def test_optimize_recovers_the_known_motion(finished):
    tracks = omni.Tracks.load(finished / "tracks.npz")
    moved = tracks.tracks[:, 4] - tracks.tracks[:, 0]
    inner = (tracks.query_points[:, 2] < 80) & (tracks.query_points[:, 1] < 52)
    assert np.median(np.abs(moved[inner] - [8, 4])) < 0.25
    assert tracks.visible[inner, 4].mean() > 0.8
    assert tracks.tracks.shape == (96, 8, 2)
    for name in ("overlay.mp4", "field.mp4"):
        assert len(list(open_video(finished / name))) >= 4
    report = json.loads((finished / "report.json").read_text())
    stages = "preprocess long_tracks fit export quality visualize field_video plate"
    assert sorted(report["stages"]) == sorted(stages.split())
    held_out = report["stages"]["fit"]["held_out"]
    assert held_out[-1]["median"] < 0.5


def test_finished_run_is_not_refitted_and_can_be_relocated(finished):
    before = (finished / "checkpoint.safetensors").stat().st_mtime_ns
    assert run_cli("optimize", finished) == 0
    assert (finished / "checkpoint.safetensors").stat().st_mtime_ns == before
    run = omni.load(shutil.copytree(finished, finished.with_name("another location")))
    between = run.at(2.5, np.array([[0.0, 32.0, 40.0]]))
    assert np.abs(between.tracks[0, 0] - [45, 34.5]).max() < 0.5
    assert run.dense(3, stride=16).tracks.shape == (24, 8, 2)


def test_fitted_float32_field_is_invertible(finished):
    field = omni.load(finished, device="cpu").field
    assert next(field.parameters()).dtype == torch.float32
    xy = torch.rand(500, 2, generator=torch.Generator().manual_seed(0)) * torch.tensor([96, 64])
    queries = np.column_stack([np.full(len(xy), 3), xy.flip(1)])
    tracks = field.track(queries)
    back = field(tracks.xy, np.arange(8), 3, tracks.depth)
    assert (back - xy[:, None]).abs().max() < 0.01


def test_export_writes_queries_grids_dense_and_fractional_times(finished, tmp_path):
    queries = tmp_path / "q.npz"
    np.savez(queries, query_points=np.array([[7, 50.0, 60.0], [3.5, 20.0, 30.0]]))
    out = tmp_path / "out.npz"
    assert run_cli("export", finished, "-o", out, "--queries", queries) == 0
    tracks = omni.Tracks.load(out)
    assert np.abs(tracks.tracks[0, 5] - [56, 48]).max() < 0.5
    between = [30, 20] + (np.arange(8)[:, None] - 3.5) * [2, 1]
    assert np.abs(tracks.tracks[1] - between).max() < 0.5 and tracks.visible[1].all()
    assert run_cli("export", finished, "-o", out, "--dense", "--grid", 2) == 0
    with np.load(out, allow_pickle=False) as data:
        assert data["tracks"].shape == (32 * 48, 8, 2)
        assert data["query_points"].shape == (32 * 48, 3)
    assert run_cli("export", finished, "-o", out, "--times", 0.5, 1.25) == 0
    assert omni.Tracks.load(out).tracks.shape == (96, 2, 2)


@pytest.mark.slow
def test_board_serves_scalars_images_and_an_animation(finished):
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        port = probe.getsockname()[1]
    server = subprocess.Popen([*OMNI, "board", str(finished), "--port", str(port)])
    try:
        scalars = fetch(port, "scalars/tags")
        names = {name for run in json.loads(scalars).values() for name in run}
        expected = {"loss/flow", "loss/photometric", "validation/median", "lr/bijection"}
        assert expected <= names
        clip = "tensorboard"  # TensorBoard names a run after the folder of its event files
        images = json.loads(fetch(port, "images/tags"))[clip]
        assert {"field/reconstruction", "field/depth", "field/flow"} <= set(images)
        query = urllib.parse.urlencode({"run": clip, "tag": "animation/overlay", "sample": 0})
        listing = json.loads(fetch(port, f"images/images?{query}"))
        key = urllib.parse.urlencode({"blob_key": listing[0]["query"].split("blob_key=")[1]})
        animation = Image.open(BytesIO(fetch(port, f"images/individualImage?{key}")))
        assert animation.n_frames > 1
        texts = json.loads(fetch(port, "text/tags"))[clip]
        assert any("config" in name for name in texts)
    finally:
        server.terminate()
        server.wait(20)


def fetch(port, route):
    """GET from TensorBoard's HTTP interface, waiting until the server is up."""
    url = f"http://127.0.0.1:{port}/data/plugin/{route}"
    for _ in range(150):
        try:
            data = urllib.request.urlopen(url, timeout=10).read()
            if data.strip() != b"{}":
                return data
        except urllib.error.URLError, ConnectionError:
            pass
        time.sleep(0.2)
    raise AssertionError(f"no response from {url}")


def text_named_mp4(folder):
    path = folder / "video.mp4"
    path.write_text("not a video")
    return [path]


def empty_folder(folder):
    (folder / "empty").mkdir()
    return [folder / "empty"]


def one_frame(folder):
    (folder / "one").mkdir()
    iio.imwrite(folder / "one" / "0.png", np.zeros((32, 32, 3), np.uint8))
    return [folder / "one"]


def two_sizes(folder):
    (folder / "two").mkdir()
    for i, side in enumerate((32, 48)):
        iio.imwrite(folder / "two" / f"{i}.png", np.zeros((side, 32, 3), np.uint8))
    return [folder / "two"]


def unwritable_run_folder(folder):
    (folder / "good").mkdir()
    for i in range(2):
        iio.imwrite(folder / "good" / f"{i}.png", np.zeros((32, 32, 3), np.uint8))
    (folder / "blocker").touch()
    return [folder / "good", "-o", folder / "blocker" / "run"]


def mask_of_another_shape(folder):
    (folder / "f").mkdir()
    for i in range(3):
        iio.imwrite(folder / "f" / f"{i}.png", np.zeros((32, 32, 3), np.uint8))
    iio.imwrite(folder / "mask.png", np.zeros((16, 24), np.uint8))
    return [folder / "f", "--masks", folder / "mask.png"]


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda folder: [folder / "missing.mp4"], "missing.mp4"),
        (text_named_mp4, "video.mp4"),
        (empty_folder, "empty"),
        (one_frame, "fewer than 2 frames"),
        (two_sizes, "48"),
        (mask_of_another_shape, "mask.png"),
        (lambda folder: [folder, "--set=optim.step=3"], "optim.steps"),
        (lambda folder: [folder, "--config", "cqu"], "cpu"),
        (unwritable_run_folder, "blocker"),
    ],
)
def test_invalid_input_gives_one_line_and_exit_code_2(make, reason, tmp_path, capsys, caplog):
    arguments = make(tmp_path)
    if "-o" not in arguments:
        arguments += ["-o", tmp_path / "run"]
    assert run_cli("optimize", *arguments) == 2
    lines = [*caplog.messages, *capsys.readouterr().err.strip().splitlines()]
    assert len(lines) == 1 and lines[0].startswith("omni: ")
    assert reason in lines[0]
    assert not (tmp_path / "run" / "store").exists()


@pytest.fixture(autouse=True)
def check_working_directory_stays_empty(tmp_path_factory, monkeypatch):
    monkeypatch.chdir(tmp_path_factory.mktemp("cwd"))
    yield
    assert not any(Path().iterdir())
