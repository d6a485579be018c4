"""Run real processes on simulated Windows and macOS (`systems.py`), and compare with Linux."""

import json
import os
import re
import shutil
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import long_clip
import numpy as np
import pytest

import omni
from omni.io.video.source import open_video
from tests.faults.kills import write_clip

pytestmark = [
    pytest.mark.simulated,
    pytest.mark.skipif(sys.platform != "linux", reason="the simulation needs /proc"),
]

REPO = Path(__file__).resolve().parents[2]
TINY_SETTINGS = [
    f"--set={setting}"
    for setting in (
        "optim.steps=10",
        "optim.evaluate_every=5",
        "optim.checkpoint_seconds=0",
        "optim.warm_start_steps=10",
        "data.resolution=0",
        "threads=1",
        "flow.workers=1",
        "flow.max_gap=2",
        "descriptors.provider=none",
        "output.grid=16",
        "output.render_side=32",
        "output.render_frames=2",
    )
]
INVALID_WINDOWS_NAME = re.compile(r'[<>:"|?*\\]|[. ]$')


class System:
    """Launches Python with piped output on simulated `win` or `mac`, or by default on Linux."""

    def __init__(self, name=""):
        self.name = name
        self.encoding = "cp1252" if name == "win" else "utf-8"
        self.environment = os.environ | {
            "PYTHONPATH": f"{REPO / 'tests' / 'simulated'}{os.pathsep}{REPO}",
            "PYTHONIOENCODING": self.encoding,
            "PYTHONWARNDEFAULTENCODING": "1",
            "SIM": name,
        }

    def start(self, *arguments):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "encoding": self.encoding}
        command = [sys.executable, *map(str, arguments)]
        return subprocess.Popen(command, env=self.environment, **pipes)

    def run(self, *arguments):
        """Run Python, assert that it succeeds, and return its stdout and stderr."""
        process = self.start(*arguments)
        output, errors = process.communicate(timeout=300)
        assert process.returncode == 0, errors
        return output, errors

    def omni(self, *arguments):
        return self.run("-m", "omni.cli", *arguments)


@pytest.fixture(scope="module")
def clip(tmp_path_factory):
    return write_clip(tmp_path_factory.mktemp("clip") / "frames")


@pytest.fixture(scope="module")
def linux_run(clip):
    """Create the reference run, without simulation."""
    System().omni("optimize", clip, "-o", clip.parent / "run", "--config", "cpu", *TINY_SETTINGS)
    return clip.parent / "run"


@pytest.fixture(scope="module", params=["win", "mac"])
def system(request):
    return System(request.param)


@pytest.fixture(scope="module")
def resumed_run(system, clip, tmp_path_factory):
    """Kill a run during optimization and resume it; return its folder, stdout and stderr."""
    run = tmp_path_factory.mktemp("日本") / "run"
    command = ("-m", "omni.cli", "optimize", clip, "-o", run, "--config", "cpu", *TINY_SETTINGS)
    process = system.start(*command)
    while process.poll() is None and not (run / "checkpoint.safetensors").exists():
        time.sleep(0.01)
    process.kill()
    process.communicate()
    assert not (run / "tracks.npz").exists()
    return run, *system.run(*command)


def test_simulation_prevents_removing_mapped_files(tmp_path):
    code = (
        "import numpy as np, shutil, sys\n"
        "np.save(sys.argv[1] + '/a.npy', np.ones(9))\n"
        "mapped = np.load(sys.argv[1] + '/a.npy', mmap_mode='r')\n"
        "try: shutil.rmtree(sys.argv[1])\n"
        "except PermissionError as error: print(error.winerror)\n"
        "del mapped\n"
        "shutil.rmtree(sys.argv[1])"
    )
    assert System("win").run("-c", code, tmp_path)[0] == "32\n"


def test_write_to_a_file_in_use_is_retried_and_then_reported(tmp_path):
    code = (
        "import pathlib, sys, threading; from omni.errors import OmniError\n"
        "from omni.runtime.files import write_atomic\n"
        "path = pathlib.Path(sys.argv[1], 'tracks.csv')\n"
        "path.write_bytes(b'old')\n"
        "reader = open(path, 'rb')\n"
        "threading.Timer(0.3, reader.close).start()\n"
        "write_atomic(path, b'new')\n"
        "reader = open(path, 'rb')\n"
        "try: write_atomic(path, b'newer')\n"
        "except OmniError as error: print(reader.read(), error)"
    )
    output, _ = System("win").run("-c", code, tmp_path)
    assert output.startswith("b'new' cannot write") and "close the program" in output


def test_killed_run_resumes_immediately_and_matches_linux(resumed_run, linux_run):
    run, output, _ = resumed_run
    assert re.search(r"^tracks .*run.tracks\.npz$", output, re.MULTILINE)
    assert (run / "tracks.npz").read_bytes() == (linux_run / "tracks.npz").read_bytes()
    assert not [path for path in run.rglob("*") if INVALID_WINDOWS_NAME.search(path.name)]
    assert not [path for path in run.rglob("*") if ".tmp" in path.name or path.match("lock.*")]
    stages = json.loads((run / "report.json").read_text(encoding="utf-8"))["stages"]
    assert all(100 < stage["peak_memory_mb"] < 5000 for stage in stages.values())


def test_batch_expands_a_glob_and_keeps_only_tracks(system, clip, linux_run, tmp_path):
    for name in ("a", "b"):
        shutil.copytree(clip, tmp_path / "clips" / name)
    runs, options = tmp_path / "runs", ("--command", "track", "--keep", "tracks", "--jobs", 2)
    output, _ = system.omni(
        "batch", tmp_path / "clips" / "*", "-o", runs, *options, "--config", "cpu", *TINY_SETTINGS
    )
    summary, warning = output.splitlines()
    assert summary == "2 videos: 2 done"
    assert "and 1 more: sam2 weights could not be downloaded" in warning
    flow_run = omni.load(linux_run, device="cpu").without_fit()
    expected = flow_run.tracks(flow_run.queries()).to_bytes()
    for run in (runs / "clips-a", runs / "clips-b"):
        assert omni.Tracks.load(run / "chains.npz").to_bytes() == expected
        assert not (run / "store").exists()


def test_run_can_be_preprocessed_again_while_the_viewer_is_open(
    system, clip, resumed_run, tmp_path
):
    run = shutil.copytree(resumed_run[0], tmp_path / "run")
    viewer = system.start("-m", "omni.cli", "view", run, "--port", 0, "--no-browser")
    address = re.search("http://[^ ]*", viewer.stdout.readline())[0]

    def fetch(endpoint):
        with urllib.request.urlopen(f"{address}{endpoint}run=run", timeout=60) as response:
            return response.read()

    try:
        assert json.loads(fetch("info?"))["frames"] == 8
        tracks = fetch("query?points=0,30,40&")
        command = ("preprocess", clip, "-o", run, *TINY_SETTINGS, "--set=data.resolution=48")
        system.omni(*command)
        assert fetch("query?points=0,30,40&") != tracks, "the viewer should use the new flow"
    finally:
        viewer.kill()
        viewer.communicate()
    system.omni(*command)
    stages = json.loads((run / "manifest.json").read_text(encoding="utf-8"))["stages"]
    listed = {file for stage in stages.values() for file in stage["files"]}
    assert {path.name for path in (run / "store").glob("*.npy")} == listed


def test_every_export_format_overwrites_an_existing_file(system, resumed_run, tmp_path):
    code = (
        "import sys; from omni.cli import main; from omni.io.tracks.registry import FORMATS\n"
        "run, folder = sys.argv[1:]\n"
        "for spec in 2 * FORMATS:\n"
        "    path = f'{folder}/{spec.name}{(spec.suffixes or [\".txt\"])[0]}'\n"
        "    points = ['--points', '0,20,20', '0,20,60', '0,50,20', '0,50,60']\n"
        "    is_folder = spec.name in ('shape_of_motion', 'zarr')\n"
        "    points = ['--every', '1', '--grid', '32'] if is_folder else points\n"
        "    main(['export', run, '-o', path, '--format', spec.name, *points])\n"
        "for kind in 2 * ['stmap', 'motion']:\n"
        "    main(['export', run, '-o', f'{folder}/{kind}.####.exr', '--map', kind])\n"
        "main(['export', run, '-o', f'{folder}/dense.npz', '--dense', '--grid', '8'])\n"
    )
    system.run("-c", code, resumed_run[0], tmp_path)
    written = [path.name for path in tmp_path.iterdir()]
    assert len(written) == 18 + 2 * 8 + 1 and not [name for name in written if name[0] == "."]


def test_a_long_run_is_extended_and_matches_linux(system, tmp_path):
    np.save(video := tmp_path / "clip.npy", long_clip.make_frames())
    options = ["--config=draft", *(f"--set={setting}" for setting in long_clip.SETTINGS)]
    System().omni("track", video, "-o", tmp_path / "linux", "--frames=0-56", *options)
    system.omni("track", video, "-o", tmp_path / "run", "--frames=0-44", *options)
    system.omni("track", tmp_path / "run", "--frames=0-56", "--set=threads=2")
    assert long_clip.list_differences(tmp_path / "linux", tmp_path / "run") == []
    assert len(open_video(tmp_path / "run" / "overlay.mp4")) == long_clip.COUNT
    assert not list((tmp_path / "run").rglob("*.npy"))
