"""Test which runs the viewer serves, standalone and with TensorBoard's own loader."""

import os
import shutil
from pathlib import Path

import pytest
from tensorboard import program
from tensorboard.backend.event_processing.data_ingester import LocalDataIngester
from tensorboard.plugins.base_plugin import TBContext
from tensorboard.plugins.core.core_plugin import CorePluginLoader
from werkzeug.test import Client

from omni.viewer.discovery import find_runs, find_tensorboard_runs
from omni.viewer.plugin import TracksPlugin
from omni.viz.tensorboard_server import serve_tensorboard

pytestmark = pytest.mark.skipif(os.name == "nt", reason="symbolic links need privileges")


def add_events(folder):
    folder.mkdir(parents=True)
    (folder / "events.out.tfevents.1.host").touch()


def add_run(folder):
    add_events(folder / "tensorboard")
    for name in ("manifest.json", "config.yaml"):
        (folder / name).touch()


@pytest.fixture(autouse=True)
def root(tmp_path, monkeypatch):
    """Create runs and links to them, and work in a folder whose run must stay private."""
    root = tmp_path.resolve()
    for name in ("all/a", "all/b", "home/private", "scratch/c"):
        add_run(root / name)
    for name in ("all/b/other/tensorboard", "all/classifier/tensorboard", "all/a/notes"):
        add_events(root / name)
    (root / "links").mkdir()
    (root / "links/first").symlink_to("../all/a")
    (root / "links/logs").symlink_to("../all/b/tensorboard")
    (root / "scratch/c/tensorboard").rename(root / "disk")
    (root / "scratch/c/tensorboard").symlink_to(root / "disk")
    monkeypatch.chdir(root / "home")
    return root


def load_tensorboard(options):
    """Return the context that TensorBoard gives its plugins, once it has loaded the runs."""
    board = program.TensorBoard([CorePluginLoader()], assets_zip_provider=lambda: None)
    board.configure(["", "--reload_task=blocking", "--reload_interval=0", *options.split()])
    ingester = LocalDataIngester(board.flags)
    ingester.start()
    return TBContext(
        data_provider=ingester.data_provider,
        flags=board.flags,
        logdir=board.flags.logdir,
        multiplexer=ingester.deprecated_multiplexer,
    )


def open_tab(context):
    return Client(TracksPlugin(context).get_plugin_apps()["/runs"])


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("--logdir ../links", {"first/tensorboard": "all/a", "logs": "all/b"}),
        ("--logdir ../all/a", {"tensorboard": "all/a"}),
        ("--logdir ../all/a/tensorboard", {".": "all/a"}),
        ("--logdir ../all/b", {"tensorboard": "all/b"}),
        ("--logdir ../scratch", {"c/tensorboard": "scratch/c"}),
        ("--logdir ../all/classifier", {}),
        ("--logdir_spec shown:../all/a", {"shown/tensorboard": "all/a"}),
        (
            "--logdir_spec private:../all/a,y:../all/b/tensorboard,../scratch",
            {"private/tensorboard": "all/a", "y/.": "all/b", "c/tensorboard": "scratch/c"},
        ),
    ],
)
def test_tab_has_the_runs_that_tensorboard_lists(root, options, expected):
    context = load_tensorboard(options)
    expected = {Path(name): root / folder for name, folder in expected.items()}

    def find():
        return {Path(name): folder for name, folder in find_tensorboard_runs(context).items()}

    assert find() == expected
    assert set(map(Path, open_tab(context).get("/runs").json["runs"])) == set(expected)
    assert TracksPlugin(context).is_active() == bool(expected)
    context.multiplexer = None  # as with the fast data server, or a remote one
    assert find() == (expected if context.logdir else {})


def test_tab_serves_a_run_only_while_tensorboard_lists_it(root):
    context = load_tensorboard("--logdir_spec x:../scratch")
    tab, late = open_tab(context), str(Path("x/late/tensorboard"))
    add_run(root / "scratch/late")
    for name in (late, "private", "private/tensorboard", "x/../all/a/tensorboard"):
        assert "unknown run" in tab.get("/info", query_string={"run": name}).json["error"]
    context.multiplexer.AddRunsFromDirectory(str(root / "scratch"), "x")
    assert late in tab.get("/runs").json["runs"]
    shutil.rmtree(root / "scratch/late")
    assert late not in tab.get("/runs").json["runs"]


@pytest.mark.parametrize("route", ["/edit", "/draw", "/save"])
@pytest.mark.parametrize(
    ("options", "name", "refused"),
    [
        ("", "evil.example:6006", True),
        ("--host 127.0.0.1", "evil.example", True),
        ("", "localhost:6006", False),
        ("--host 0.0.0.0", "workstation", False),
        ("--bind_all", "workstation", False),
    ],
)
def test_tab_checks_the_host_of_edits_but_not_of_reads(route, options, name, refused):
    tab = open_tab(load_tensorboard(f"--logdir ../all/a {options}"))
    headers = {"Host": name, "Origin": f"http://{name}", "Content-Type": "application/json"}
    response = tab.post(f"{route}?run=x", headers=headers)
    assert ("as localhost" if refused else "unknown run") in response.json["error"]
    assert tab.get("/runs", headers=headers).json["runs"]


def test_standalone_viewer_finds_runs_through_links_and_cycles(root):
    run = root / "all/a"
    assert find_runs(run) == find_runs(run / "tensorboard") == {"a": run}
    assert find_runs(root / "all") == {"a": run, "b": root / "all/b"}
    (root / "links/loop").symlink_to(".")
    assert find_runs(root / "links") == {"first": run}


def test_board_command_accepts_a_folder_of_links(root, monkeypatch):
    def launch(board):
        raise InterruptedError(board.flags.logdir)

    monkeypatch.setattr(program.TensorBoard, "launch", launch)
    monkeypatch.setattr("logging.disable", lambda level: None)
    with pytest.raises(InterruptedError, match="links"):
        serve_tensorboard(root / "links", port=0)


def test_a_link_to_logs_that_lie_on_another_disk_leads_to_their_run(root):
    (root / "board").mkdir()
    (root / "board/clip").symlink_to(root / "scratch/c/tensorboard")
    found = find_tensorboard_runs(load_tensorboard("--logdir ../board"))
    assert found == {"clip": root / "scratch/c"}
