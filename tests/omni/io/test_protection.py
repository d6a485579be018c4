"""No command writes over an input."""

import os
import pickle
import shutil
from pathlib import Path
from typing import get_args, get_origin

import numpy as np
import pytest
from PIL import Image

import omni
from omni import OmniError
from omni.apps.keypoints.deeplabcut_labels import check_labels_unedited, write_labeled_frames
from omni.apps.keypoints.task import label_frames
from omni.cli.commands import find_commands
from omni.cli.main import main
from omni.cli.signatures import call_command, list_options
from omni.io.protection import ProtectedInputs
from omni.io.video.writing import write_video
from omni.pipeline.locating import locate_run
from omni.pipeline.optimize import preprocess_video
from omni.storage.layout import RUN_ENTRIES

COMMANDS = find_commands()

REFUSAL = "the input|an input|internal to a run|not part of a run"

INPUTS = {
    "run": ["run", "in.mp4"],
    "video": ["in.mp4", "frames"],
    "videos": ["in.mp4", "frames"],
    "datasets": ["other.npz", "frames"],
    "masks": ["key.png", "keys"],
    "still": ["key.png"],
    "image": ["key.png", "keys"],
    "images": ["keys"],
    "queries": ["points.csv"],
    "truth": ["truth.npz"],
    "matches": ["truth.npz"],
    "compare": ["truth.npz"],
    "like": [],  # only read by `points find`, which has no output
}
"""Examples of path options. Any other path option is tried with other.npz."""

MODES = {
    "export": [{}, {"map": "stmap"}],
    "measure": [{"queries": Path("points.csv")}, {"strain": True}],
    "points": [{"action": "save"}],
}
"""Further arguments; optional inputs are tried with the first set."""


def holds_path(annotation):
    return annotation is Path or any(map(holds_path, get_args(annotation)))


def list_cases():
    for command, function in COMMANDS.items():
        options = list_options(function)
        if "out" not in options:
            continue
        for name, option in options.items():
            if name != "out" and (holds_path(option.kind) or name in ("truth", "still")):
                modes = MODES.get(command, [{}])
                for mode in modes if name == "run" else modes[:1]:
                    yield from ((command, mode, name, path) for path in list_examples(name))


def list_examples(name):
    return INPUTS.get(name, ["other.npz"])


def make_value(kind, path):
    """Return `path` as a value of the type `kind`, or 1 if that is a number."""
    value = Path(path) if holds_path(kind) else 1 if kind in (int, float) else path
    return [value] if get_origin(kind) is list else value


def snapshot():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}


@pytest.fixture(scope="module")
def template(scene, tmp_path_factory):
    root = tmp_path_factory.mktemp("protection")
    frames = [scene.frame(t).repeat(2, 0).repeat(2, 1) for t in range(3)]
    masks = [np.uint8(frame[..., 0] > 127) for frame in frames]
    for name, images in (("frames", frames), ("masks", masks), ("keys", masks)):
        (root / name).mkdir()
        for t, image in enumerate(images):
            Image.fromarray(image).save(root / name / f"{t:04d}.png")
    write_video(root / "in.mp4", frames, 25)
    shutil.copy(root / "keys/0000.png", root / "key.png")
    for name in ("points.csv", "first.csv"):
        (root / name).write_text("t,y,x\n0,10,10\n")
    inputs = {"masks": root / "masks", "queries": root / "first.csv"}
    tracks = omni.track(
        root / "frames", root / "run", config="draft", **inputs
    ).paths.unfitted_tracks
    for name in ("other.npz", "truth.npz"):
        shutil.copy(tracks, root / name)
    return root


@pytest.fixture(autouse=True)
def workspace(template, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(template, tmp_path / "work"))


@pytest.mark.parametrize(("command", "mode", "name", "path"), list(list_cases()), ids=str)
def test_every_command_refuses_each_input_as_output(command, mode, name, path):
    function, before = COMMANDS[command], snapshot()
    values = {
        key: make_value(option.kind, path if key == name else list_examples(key)[0])
        for key, option in list_options(function).items()
        if key == name or option.parameter.default is option.parameter.empty
    }
    values, outputs = values | mode | {name: values[name]}, [path]
    if path == "run":
        outputs = ["frames", "frames/0001.png", "masks", "first.csv", *Path("run").iterdir()]
    for out in outputs:
        with pytest.raises(OmniError, match=REFUSAL):
            call_command(function, values | {"out": Path(out)})
    assert snapshot() == before


@pytest.mark.parametrize(
    "line",
    [
        "propagate run --masks key.png -o frames",
        "evaluate other.npz data.pkl:dog -o data.pkl",
        "evaluate other.npz truth.npz -o run/report.json",
        "convert run/chains.npz -o first.csv",
        "track run/plate.mp4 -o run",
        "track frames -o run --queries run/chains.npz",
        "track frames -o run --set flow.weights=run/checkpoint.safetensors",
        "track in.mp4 -o run/store",
        "batch frames -o .",
    ],
)
def test_indirect_conflicts_exit_with_one_message(line, capsys):
    before = snapshot()
    with pytest.raises(SystemExit, match="2"):
        main(line.split())
    assert "with -o" in capsys.readouterr().err and snapshot() == before


@pytest.mark.parametrize(
    ("source", "out"),
    [
        ("in.mp4", "IN.MP4"),
        ("in.mp4", "missing/../in.mp4"),
        ("\u00e9.mp4", "e\u0301.mp4"),
        ("frames", "Frames/new.####.exr"),
        ("frames", "frames/plot.png"),
        ("frames/####.png", "frames/%06d.png"),
        ("frames/*.png", "frames/new.####.png"),
        ("keys/0001.png", "keys/%04d.PNG"),
    ],
)
def test_other_spellings_and_additions_to_sequences_are_refused(source, out):
    with pytest.raises(OmniError, match="the input"):
        ProtectedInputs(source).check_output(out)


@pytest.mark.parametrize("link", [os.link, os.symlink])
def test_links_are_followed_in_both_directions(link):
    if link is os.symlink and os.name == "nt":
        pytest.skip("symbolic links need privileges on Windows")
    link("frames/0001.png", "link.0007.png")
    for source, out in (("frames", "link.####.png"), ("link.####.png", "frames/####.png")):
        with pytest.raises(OmniError, match="overwrite the input"):
            ProtectedInputs(source).check_output(out)


def test_harmless_outputs_are_accepted():
    for out in ("frames/out.mp4", "frames/new/####.png", "run/masks/*.png", "in.mp4", "tracks.npz"):
        ProtectedInputs("key.png", run=Path("run")).check_output(out)
    ProtectedInputs("frames/####.png").check_output("frames/new.####.png")
    ProtectedInputs("frames", "in.mp4").check_run_folders(Path(), Path("run"), Path("frames/run"))


def test_video_of_a_moved_run_is_protected(tmp_path):
    with pytest.raises(OmniError, match="the input"):
        ProtectedInputs(run=Path("run").rename(tmp_path / "moved")).check_output("frames/####.png")


def test_a_deleted_input_does_not_protect_other_files_of_its_name():
    Path("first.csv").rename("keys/first.csv").write_text("an earlier output")
    ProtectedInputs(run=Path("run")).check_output("keys/first.csv")


def test_a_report_does_not_make_a_folder_a_run():
    shutil.copy("run/report.json", "report.json")
    ProtectedInputs().check_run_folders(Path())  # as a run that failed at once leaves it
    Path("config.yaml").write_text("seed: 1\n")
    with pytest.raises(OmniError, match="config.yaml"):
        ProtectedInputs().check_run_folders(Path())
    Path("config.yaml").unlink()
    Path("report.json").write_text('{"stages": ["build", "test"]}')
    with pytest.raises(OmniError, match="report.json"):
        ProtectedInputs().check_run_folders(Path())


@pytest.mark.parametrize("name", ["config.yaml", "plate.mp4", "manifest.json", "store/notes.txt"])
def test_new_run_keeps_unrelated_files(name):
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text("seed: 1\n")
    with pytest.raises(OmniError, match="not part of a run"):
        omni.track("in.mp4", ".", config="config.yaml" if name == "config.yaml" else "draft")


def test_tracks_of_a_run_protect_it_after_pickling(monkeypatch):
    tracks = pickle.loads(pickle.dumps(omni.load("run").tracks([[0, 10, 10]]).subset([0])))
    monkeypatch.chdir("run")
    for out in ("../first.csv", "chains.npz"):
        with pytest.raises(OmniError, match=REFUSAL):
            tracks.save(out)
    tracks.save("mine.csv")


def test_renamed_video_is_recognized_by_content():
    preprocess_video("in.mp4", "movie", config="draft")
    Path("in.mp4").rename("new.mp4")
    Path("frames").rename("new")
    for run, out in (("movie", "new.mp4"), ("run", "new"), ("run", "new/####.png")):
        protected = ProtectedInputs(run=Path(run))
        with pytest.raises(OmniError, match="the input"):
            protected.check_output(out)
        for unrelated in ("other.npz", "points.csv", "key.png", "keys/####.png"):
            protected.check_output(unrelated)


@pytest.mark.parametrize(
    ("setting", "limit"),
    [
        ("frames: 0-1", "2 frames"),
        ("stop: 2", "2 frames"),
        ("region: '0,0,32,32'", "the region"),
        ("frames: 0-2", ""),
    ],
)
def test_video_warns_about_an_inherited_selection(setting, limit, caplog):
    Path("runs/in").mkdir(parents=True)
    Path("runs/in/config.yaml").write_text(f"data:\n  {setting}\n")
    locate_run("in.mp4", None)
    assert (f"using only {limit}" in caplog.text) == bool(limit)


@pytest.mark.parametrize("line", ["export run", "stabilize in.mp4"])
def test_missing_gpu_suggests_an_option_of_the_command(line, monkeypatch, capsys):
    monkeypatch.setattr("torch.cuda.is_available", lambda: False)
    with pytest.raises(SystemExit, match="2"):
        main(f"{line} -o a.csv --device cuda".split())
    assert "use --device cpu" in capsys.readouterr().err


def test_all_files_of_a_run_are_reserved():
    assert set(os.listdir("run")) <= set(RUN_ENTRIES)


@pytest.mark.parametrize("name", ["a.zarr/notes", "a.zarr/tracks/notes", "b.zarr/zarr.json"])
def test_zarr_replaces_only_its_own_contents(name):
    tracks, path = omni.Tracks.load("other.npz"), Path(name)
    tracks.save("a.zarr")
    tracks.save("a.zarr")
    path.parent.mkdir(exist_ok=True)
    path.write_text("{}")
    with pytest.raises(OmniError, match="would delete"):
        tracks.save(path.parts[0])
    assert path.read_text() == "{}"


def test_edited_deeplabcut_labels_are_kept():
    images = {0: np.zeros((8, 8, 3), np.uint8)}
    folder = write_labeled_frames(Path("project"), "run", images, ["nose"], np.ones((1, 1, 2)))
    check_labels_unedited(Path("project"), "run")
    (folder / "CollectedData_omni.csv").write_text("corrected")
    with pytest.raises(OmniError, match="labels that omni did not write"):
        label_frames("run", "project")
