"""TensorBoard logging, checked over HTTP against a real server."""

import io
import json
import os
import socket
import subprocess
import sys
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from contextlib import closing
from copy import deepcopy
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from fits import make_trainer
from PIL import Image
from tensorboard.backend.event_processing.plugin_event_accumulator import EventAccumulator

from omni.cli.view import board
from omni.config import Config, to_yaml
from omni.errors import OmniError
from omni.viz.animation import encode_animation
from omni.viz.summaries import Summaries, draw_depth_slice, format_summary_table
from omni.viz.tensorboard_log import TensorBoardWriter
from omni.viz.tensorboard_server import serve_tensorboard

REPORT = {"stages": {"fit": {"seconds": 1.23456, "peak_memory_mb": 3}}}
SERVE = (
    "import sys; from omni.viz.tensorboard_server import *; serve_tensorboard(sys.argv[1], port=0)"
)


def make_moving_square() -> np.ndarray:
    frames = np.zeros((6, 40, 60, 3), np.uint8)
    for t, frame in enumerate(frames):
        frame[10:20, 5 * t : 5 * t + 10] = (255, 80, 0)
    return frames


def write_run(run: Path) -> None:
    with closing(TensorBoardWriter(run / "tensorboard")) as writer:
        for step in range(10):
            writer.add_scalars({"loss/flow": 1 / (step + 1), "loss/total": step}, step)
        for step in range(15):
            writer.add_image("tracks/depth", np.full((30, 40, 3), step, np.uint8), step)
        frames = make_moving_square()
        writer.add_encoded_image("tracks/animation", encode_animation(frames, len(frames)), 9)
        writer.add_text("run/config", f"```yaml\n{to_yaml(Config())}```")
        writer.add_text("run/summary", format_summary_table(REPORT), 9)
        vertices = np.random.default_rng(0).normal(size=(25_000, 3))
        vertices[0] = np.nan
        writer.add_point_cloud("tracks3d/points", vertices, np.zeros((25_000, 3), np.uint8), 9)


def resume_run(run: Path) -> None:
    with closing(TensorBoardWriter(run / "tensorboard", purge_step=5)) as writer:
        for step in range(5, 8):
            writer.add_scalars({"loss/flow": -1.0, "loss/total": -1.0}, step)
    with closing(TensorBoardWriter(run / "tensorboard")) as writer:
        writer.add_scalars({"loss/flow": -2.0, "loss/total": -2.0}, 8)


class Server:
    """A running `serve_tensorboard` and its HTTP interface."""

    def __init__(self, url: str):
        self.url, tab = url.split("/#")
        assert tab == "omni_tracks"

    def get(self, path: str, **query) -> tuple[bytes, str]:
        address = f"{self.url}/data/{path}?{urllib.parse.urlencode(query)}"
        with urllib.request.urlopen(address, timeout=10) as reply:
            return reply.read(), reply.headers.get_content_type()

    def json(self, path: str, **query):
        return json.loads(self.get(path, **query)[0])

    def wait(self) -> None:
        """Wait until both runs show their mesh, which is written last."""
        deadline = time.monotonic() + 30
        while time.monotonic() < deadline:
            tags = self.json("plugin/mesh/tags") if self.is_up() else {}
            if sum(bool(names) for names in tags.values()) == 2:
                return
            time.sleep(0.1)
        raise AssertionError("TensorBoard did not show both runs within 30 s")

    def is_up(self) -> bool:
        try:
            return "scalars" in self.json("plugins_listing")
        except urllib.error.URLError:
            return False


@pytest.fixture(scope="module")
def server(tmp_path_factory) -> Iterator[Server]:
    """One server over two runs, the second of which was stopped and resumed."""
    runs = tmp_path_factory.mktemp("runs")
    for name in ("first", "second"):
        write_run(runs / name)
    resume_run(runs / "second")
    process = subprocess.Popen(
        [sys.executable, "-c", SERVE, str(runs)], stdout=subprocess.PIPE, text=True
    )
    try:
        line = process.stdout.readline()
        assert "http://127.0.0.1:" in line
        server = Server(next(word for word in line.split() if word.startswith("http")))
        server.wait()
        yield server
    finally:
        process.kill()
        process.communicate()


RUN = "first/tensorboard"
RESUMED = "second/tensorboard"


def test_every_dashboard_lists_its_tags(server):
    listing = server.json("plugins_listing")
    assert all(listing[tab]["enabled"] for tab in ("scalars", "images", "text", "mesh"))
    assert set(server.json("plugin/scalars/tags")[RUN]) == {"loss/flow", "loss/total"}
    assert set(server.json("plugin/images/tags")[RUN]) == {"tracks/depth", "tracks/animation"}
    assert len(server.json("plugin/text/tags")[RUN]) == 2
    assert "tracks3d/points" in str(server.json("plugin/mesh/tags")[RUN])


def test_scalars_arrive_with_their_steps(server):
    rows = server.json("plugin/scalars/scalars", run=RUN, tag="loss/flow")
    assert [row[1] for row in rows] == list(range(10))
    np.testing.assert_allclose([row[2] for row in rows], 1 / (np.arange(10) + 1), rtol=1e-6)


EXPECTED = [*((step, step) for step in range(5)), (5, -1.0), (6, -1.0), (7, -1.0), (8, -2.0)]


def test_resumed_run_has_one_curve_without_duplicates(server):
    rows = server.json("plugin/scalars/scalars", run=RESUMED, tag="loss/total")
    assert [(row[1], row[2]) for row in rows] == EXPECTED


def test_resumed_run_has_one_curve_in_the_python_loader_too(tmp_path, monkeypatch):
    write_run(tmp_path)
    # Files are named after the time and the host, so these two would sort in reverse.
    hosts = iter("ba")
    monkeypatch.setattr(socket, "gethostname", lambda: next(hosts))
    resume_run(tmp_path)
    events = EventAccumulator(str(tmp_path / "tensorboard"))
    events.Reload()
    tensors = events.Tensors("loss/total")
    assert [(row.step, row.tensor_proto.float_val[0]) for row in tensors] == EXPECTED


def fetch_image(server, tag: str, row: int) -> tuple[Image.Image, str, int]:
    rows = server.json("plugin/images/images", run=RUN, tag=tag, sample=0)
    key = dict(urllib.parse.parse_qsl(rows[row]["query"]))
    data, content_type = server.get("plugin/images/individualImage", **key)
    return Image.open(io.BytesIO(data)), content_type, len(rows)


def test_more_than_ten_images_per_tag_are_served(server):
    image, content_type, count = fetch_image(server, "tracks/depth", 3)
    assert (content_type, image.size, count) == ("image/jpeg", (40, 30), 15)
    assert (np.asarray(image) == 3).all()


def test_served_animation_has_all_frames(server):
    image, content_type, _ = fetch_image(server, "tracks/animation", 0)
    assert content_type == "image/png" and image.n_frames == 6
    image.seek(4)
    np.testing.assert_array_equal(np.asarray(image.convert("RGB")), make_moving_square()[4])


def test_config_and_summary_are_rendered_as_markdown(server):
    def text(tag):
        (row,) = server.json("plugin/text/text", run=RUN, tag=f"{tag}/text_summary")
        return row["text"]

    assert "<code" in text("run/config") and "cycle_threshold: 1.5" in text("run/config")
    assert "<td>1.2</td>" in text("run/summary") and "<td>fit</td>" in text("run/summary")


def test_point_cloud_is_subsampled_to_20000_points(server):
    metadata = server.json("plugin/mesh/meshes", run=RUN, tag="tracks3d/points", sample=0)
    assert {tuple(row["data_shape"]) for row in metadata} == {(1, 20_000, 3)}


def test_a_fit_logs_its_losses_and_every_depth_slice_as_it_proceeds(plate_run):
    events = EventAccumulator(str(plate_run.folder / "tensorboard"), {"tensors": 0}).Reload()
    losses = {f"loss/{name}" for name in (*vars(plate_run.config.loss), "total")}
    assert losses | {"lr/bijection", "validation/median"} <= set(events.Tags()["tensors"])
    assert [event.step for event in events.Tensors("validation/median")] == [0, 10, 20, 30, 40]
    knots = range(plate_run.field.list_bands(0)[-1].far + 1)
    images = [f"field/{name}" for name in ("reconstruction", "depth", "flow")]
    for tag in (*images, *(f"volume/depth {knot:02d}" for knot in knots)):
        assert [event.step for event in events.Tensors(tag)] == [0, 20, 40]


def test_a_depth_slice_shows_its_colors_where_it_is_opaque(fitted):
    """The right half is opaque at every depth, and every ray ends at the last one."""
    field = deepcopy(fitted.trainer.field)
    red = torch.tensor([0.0, 1, 0, 0])
    field.volume.forward = lambda points: red + (points[..., :1] - 0.5).sign() * torch.eye(4)[0]
    first, last = (draw_depth_slice(field, k, 512) for k in (0, len(field.bijection.bands) - 1))
    left, right = np.array_split(first, 2, axis=1)
    assert (right == (255, 0, 0)).all() and (last == (255, 0, 0)).all()
    assert np.ptp(left[:, :-1], axis=-1).max() == 0 and len(np.unique(left[:, :-1])) == 2


def test_networks_are_summarized_like_grids(small_store, neural_config, tmp_path, monkeypatch):
    monkeypatch.setattr("omni.field.training.initialization.distillation.DISTILLATION_STEPS", 1)
    config = replace(neural_config, optim=replace(neural_config.optim, warm_start_steps=1))
    trainer = make_trainer(small_store, config, tmp_path / "c.safetensors", torch.device("cpu"))
    with Summaries(tmp_path, config) as summaries:
        summaries.log_images(trainer)
    tags = EventAccumulator(str(tmp_path)).Reload().Tags()["tensors"]
    assert {"volume/depth 00", "volume/depth 01", "field/reconstruction"} <= set(tags)


def test_folder_without_events_or_without_run_is_an_error(tmp_path):
    with pytest.raises(OmniError, match="no TensorBoard files"):
        serve_tensorboard(tmp_path)
    with pytest.raises(OmniError, match="does not exist"):
        board(tmp_path / "missing")


def test_port_in_use_is_an_error_naming_the_option(tmp_path):
    TensorBoardWriter(tmp_path / "tensorboard").close()
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        with pytest.raises(OmniError, match="--port"):
            serve_tensorboard(tmp_path, port=taken.getsockname()[1])


def test_unusable_address_is_an_error(tmp_path):
    TensorBoardWriter(tmp_path / "tensorboard").close()
    with pytest.raises(OmniError, match="--host"):
        serve_tensorboard(tmp_path, port=70_000)
    with pytest.raises(OmniError, match="--host"):
        serve_tensorboard(tmp_path, port=0, host="203.0.113.1")


def test_folder_that_cannot_be_written_is_an_error(tmp_path):
    (tmp_path / "file").write_text("")
    with pytest.raises(OmniError, match="cannot write"):
        TensorBoardWriter(tmp_path / "file" / "tensorboard")


def test_an_image_too_wide_for_jpeg_is_shrunk(tmp_path):
    with closing(TensorBoardWriter(tmp_path)) as writer:
        writer.add_image("wide", np.zeros((4, 96_000, 3), np.uint8), 0)
    events = EventAccumulator(str(tmp_path))
    events.Reload()
    assert events.Tensors("wide")[0].tensor_proto.string_val[:2] == [b"8192", b"1"]


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="needs a device that is always full")
@pytest.mark.filterwarnings("error")  # pytest reports the traceback of a thread as a warning
def test_a_disk_that_fills_up_is_one_error(tmp_path):
    with (
        pytest.raises(OmniError, match="free some disk"),
        closing(TensorBoardWriter(tmp_path)) as writer,
    ):
        writer.add_scalars({"loss": 1}, 0)
        with open("/dev/full", "wb") as full:
            os.dup2(full.fileno(), writer._records._writer.fileno())
        writer.add_scalars({"loss": 2}, 1)
    events = EventAccumulator(str(tmp_path))
    events.Reload()
    assert len(events.Tensors("loss")) == 1


@pytest.mark.slow
def test_writing_does_not_import_an_installed_tensorflow(tmp_path):
    (tmp_path / "tensorflow.py").write_text("raise SystemExit('TensorFlow was imported')")
    script = (
        "from omni.viz.tensorboard_log import TensorBoardWriter; TensorBoardWriter('logs').close()"
    )
    subprocess.run([sys.executable, "-c", script], cwd=tmp_path, check=True)
    assert list((tmp_path / "logs").glob("events.*"))
