"""Commands must not wait for libraries that they do not need."""

import json
import shutil
import subprocess
import sys

import pytest

from omni.cli.commands import find_commands

SLOW = {"torch", "torchvision", "numba", "scipy", "tensorboard", "transformers"}
NUMERICAL = SLOW | {"numpy", "cv2", "av", "PIL", "pydantic", "psutil"}

SCRIPT = """
import contextlib, io, json, sys
from omni.cli import main

for line in sys.argv[1:]:
    code, said = 0, io.StringIO()
    try:
        with contextlib.redirect_stdout(said), contextlib.redirect_stderr(said):
            main(line.split())
    except SystemExit as stop:
        code = stop.code
    loaded = list({name.partition(".")[0] for name in sys.modules})
    print(json.dumps([line, code, said.getvalue(), loaded]))
"""

MISTAKES = {
    "optimize gone.mp4": "gone.mp4 does not exist",
    "optimize run --set optim.steps=many": "optim.steps",
    "optimize run --points 0,1": "invalid points",
    "optimize run --frames 9-x": "invalid frame range",
    "optimize run --config gone": "neither a file nor a preset",
    "optimize clip.mp4 --region 1,2,3": "invalid region",
    "export run -o a.csv --points 0,9,9 --names a b": "2 names for 1",
    "optimize clip.mp4 --grid 2": "--dense is not given",
    "optimize clip.mp4 --config gone": "neither a file nor a preset",
    "optimize clip.mp4 --matches gone.npz": "--matches gone.npz does not exist",
    "track clip.mp4 --set device=tpu": "not one of",
    "track clip.mp4 --config draft --set flow.updates=3": "has no effect",
    "preprocess clip.mp4 --object 0,1": "invalid object",
    "fit gone": "not a run folder",
    "fit run --set optim.step=1": "unknown key",
    "batch clip.mp4 --set seed": "not of the form",
    "view gone": "no preprocessed run",
    "visualize run -o a.mp4 --tracks gone.npz": "--tracks gone.npz does not exist",
    "board gone": "does not exist",
    "edit run --pin 0,1,1": "has no target",
    "export gone -o a.csv": "does not exist",
    "export run -o a.unknown": ".unknown",
    "export run -o a.csv --fps nan": "finite",
    "export run -o run/manifest.json": "internal to a run",
    "export run -o a.csv --device tpu": "not one of",
    "convert gone.npz -o a.csv": "does not exist",
    "layers run -o a --masks gone": "--masks gone does not exist",
    "segment gone.mp4 -o a": "does not exist",
    "propagate run -o a --unknown 256": "from 0 to 255",
    "paint gone.mp4 -o a.mp4": "does not exist",
    "inpaint gone.mp4 -o a.mp4 --label 1": "does not exist",
    "stabilize run -o a.mp4 --object 0,5,5,1,1": "is empty",
    "points save gone": "does not exist",
    "measure run -o a.csv --queries gone.csv": "--queries gone.csv does not exist",
    "evaluate gone.npz gone.npz": "gone.npz",
    "baseline run -o a.npz --points 1": "invalid points",
    "benchmark gone": "does not exist",
    "config --set optim.step=1": "unknown key",
    "weights list nothing": "unknown network",
    "doctor --gpu --device tpu": "not one of",
}
"""Invalid command lines, and a part of their message."""


def run_lines(lines, folder, forbidden):
    """Run commands in one new process, and return the exit code and the output of each."""
    command = [sys.executable, "-c", SCRIPT, *lines]
    process = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert process.returncode == 0, process.stderr
    results = {}
    for line, code, said, loaded in map(json.loads, process.stdout.splitlines()):
        assert not forbidden.intersection(loaded), line
        results[line] = code, said
    return results


@pytest.fixture
def folder(small_store, tmp_path):
    shutil.copytree(small_store.run, tmp_path / "run")
    (tmp_path / "clip.mp4").touch()
    return tmp_path


def test_help_and_unknown_options_load_no_numerical_library(tmp_path):
    codes = {"--help": 0, "--version": 0, "tracks": 2, "export run -o a.csv --grid x": 2}
    for name in find_commands():
        codes |= {f"{name} --help": 0, f"{name} --unheard-of": 2}
    results = run_lines(codes, tmp_path, NUMERICAL)
    assert {line: code for line, (code, _) in results.items()} == codes


def test_every_command_reports_mistakes_without_slow_libraries(folder):
    assert {line.split()[0] for line in MISTAKES} == find_commands().keys()
    results = run_lines(MISTAKES, folder, SLOW)
    for line, fact in MISTAKES.items():
        code, said = results[line]
        assert code == 2 and fact in said, (line, said)


def test_corrections_are_made_and_listed_without_slow_libraries(folder):
    lines = ["edit run --name 0,20,20:nose", "edit run --undo", "edit run --history"]
    code, said = run_lines(lines, folder, SLOW)[lines[-1]]
    assert code == 0 and "(undone) name 0,20,20 nose" in said


def test_a_command_ends_without_complaints_of_its_libraries(folder):
    """OpenImageIO reports leaks if the last garbage collection is skipped to save time."""
    command = [sys.executable, "-m", "omni.cli", "export", "run", "-o", "m.#.exr", "--map=motion"]
    process = subprocess.run(command, cwd=folder, capture_output=True, text=True)
    assert process.returncode == 0 and "leak" not in process.stderr, process.stderr


@pytest.mark.slow
def test_a_command_is_isolated_once_it_has_loaded_torch():
    script = """
import sys
from omni.command import loading_libraries, printing_results, public_command

@public_command
def count() -> int:
    assert "torch" not in sys.modules
    with loading_libraries():
        import torch
        torch.set_num_threads(1000)
    return torch.get_num_threads()

with printing_results():
    print(count() < 1000, sys.modules["torch"].get_num_threads())
"""
    process = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert process.stdout.split() == ["True", "1000"], process.stderr
