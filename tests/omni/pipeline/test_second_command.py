"""A second command on the same video: remembered options, moved files, new versions and logs."""

import json
import os
import shutil
from dataclasses import fields
from pathlib import Path

import imageio.v3 as iio
import numpy as np
import pytest
from footage import pan
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from tensorboard.plugins.hparams.metadata import parse_session_start_info_plugin_data

import omni
from omni.cli.main import main
from omni.cli.signatures import list_options
from omni.cli.track import optimize
from omni.options import ClusterOptions
from omni.pipeline.outputs.logs import update_logs
from omni.storage.options import SavedOptions
from omni.storage.settings import save_settings
from omni.storage.stage import FIT, FLOW

SETTINGS = "threads=1 flow.workers=1 data.resolution=32 sampling.num_tracks=100 optim.steps=2"
TINY = "--config draft --set optim.warm_start_steps=2 --set " + " --set ".join(SETTINGS.split())
FRAMES = pan(5)[:, :32, :48].astype(np.uint8)
MASK = np.pad(np.full((10, 10), 255, np.uint8), ((8, 14), (20, 18)))

EXAMPLES = {
    "config": "--config omnimotion-cpu",
    "set": "--set seed=5",
    "frames": "--frames 1-2",
    "region": "--region 4,4,40,24",
    "colorspace": "--colorspace linear",
    "masks": "--masks mask.png",
    "object": "--object 1,10,20",
    "queries": "--queries points.csv",
    "points": "--points 1,10,20",
    "previews": "--no-previews",
    "dense": "--dense --frame 1 --every 2 --grid 4 --label 1 --all-arrays",
}
IMPORTS = {
    "matches": "--matches other.npz --matches-size 32 48 --matches-order ntxy --matches-frames 1-3",
    "tracker": f"--tracker {__name__}:follow_pan",
}


def follow_pan(video, queries):
    elapsed = np.arange(len(video)) - queries[:, :1]
    return queries[:, None, :0:-1] - elapsed[..., None] * (2, 1), np.ones(elapsed.shape, bool)


def rerun(options="", video="clip.npy"):
    main(f"optimize {video} -o run {options}".split())


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder := tmp_path_factory.mktemp("project"))
        np.save("clip.npy", FRAMES)
        iio.imwrite("mask.png", MASK)
        Path("points.csv").write_text("t,y,x\n0,12,24\n")
        rerun(f"{TINY} --frames 1-3 --points 0,16,30 --masks mask.png --dense --grid 8")
    return folder


@pytest.fixture(autouse=True)
def moved_project(first, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(first, tmp_path / "project"))


def test_the_examples_cover_every_option_that_determines_a_result():
    exempt = {"video", "out", "reset", *(field.name for field in fields(ClusterOptions))}
    flags = {option.flag for name, option in list_options(optimize).items() if name not in exempt}
    assert flags <= set(" ".join((EXAMPLES | IMPORTS).values()).split())


@pytest.mark.parametrize("name", EXAMPLES)
def test_an_option_is_remembered_announced_and_reset(name, monkeypatch, caplog):
    def skip_the_work(inputs, options, *_):
        inputs.folder.mkdir(exist_ok=True)
        save_settings(inputs.folder, inputs.config)
        inputs.options.write(inputs.folder)
        dense = options.dense and json.dumps(vars(options.dense))
        seen.append(
            (
                inputs.config,
                [*(inputs.masks or ())],
                str(inputs.points),
                dense,
                options.previews,
            )
        )
        return omni.Run(inputs.folder, inputs.config)

    seen = []
    shutil.rmtree("run")
    monkeypatch.setattr("omni.pipeline.optimize.run_stages", skip_the_work)
    monkeypatch.setattr("omni.preprocess.objects.clicks.load_segmenter", lambda _: None)
    monkeypatch.setattr("omni.preprocess.objects.clicks._segment_frame", lambda *_: MASK // 255)
    for options in ("", EXAMPLES[name], "", f"--reset {name}", ""):
        caplog.clear()
        rerun(options)
        if len(seen) == 3:
            (line,) = (message for message in caplog.messages if "reusing" in message)
            assert all(word in line for word in EXAMPLES[name].split() if word.startswith("--"))
    assert seen[0] == seen[3] == seen[4] != seen[1] == seen[2]


@pytest.mark.parametrize("name", ["matches", pytest.param("tracker", marks=pytest.mark.slow)])
def test_imported_tracks_are_remembered_announced_and_reset(name, caplog):
    shutil.copy("run/dense.npz", "other.npz")
    rerun(IMPORTS[name])
    caplog.clear()
    rerun()
    assert " ".join(IMPORTS[name].split()[:2]) in caplog.text and Path("run/matches.npz").exists()
    if name == "matches":
        omni.Tracks.load("other.npz").subset(slice(20)).save("other.npz")
        rerun()
        assert "other.npz has changed" in caplog.text and len(omni.load("run").matches.tracks) == 20
    rerun(f"--reset {name}")
    assert not Path("run/matches.npz").exists()


def test_points_and_masks_stay_in_their_frames_when_all_frames_are_selected(caplog):
    os.rename("clip.npy", "renamed.npy")
    rerun("--frames all", "run/../renamed.npy")
    tracks, truth = np.load("run/tracks.npz")["tracks"], [[(32 - 2 * t, 17 - t) for t in range(5)]]
    np.testing.assert_allclose(tracks, truth, atol=0.3)
    assert (
        np.load("run/dense.npz")["tracks"].shape == (24, 5, 2) and "has changed" not in caplog.text
    )
    assert (omni.load("run").store.masks == 1).sum((1, 2)).tolist() == [0, 100, 0, 0, 0]


def test_another_preset_keeps_the_frames_and_names_the_settings_that_it_drops(caplog):
    main("preprocess clip.npy -o run --config draft --set data.resolution=32".split())
    reused, dropped = caplog.messages[0].split("dropping")
    assert "--frames 1-3" in reused and "--set optim.steps=2" in dropped
    assert omni.load("run").store.num_frames == 3


@pytest.mark.parametrize(
    "options",
    [
        "--frames 3-4",
        "--region 0,0,28,32",
        "--set device=cuda:99",
        "--reset point",
        "--dense --label 2",
        "--dense --frame 1 1",
    ],
)
def test_a_bad_option_is_refused_before_anything_changes(options):
    before = SavedOptions.read(Path("run")), Path("run/config.yaml").read_text()
    with pytest.raises(SystemExit, match="2"):
        rerun(f"{options} --set seed=3")
    assert (SavedOptions.read(Path("run")), Path("run/config.yaml").read_text()) == before


def test_masks_that_are_gone_are_kept_until_other_frames_need_them(capsys):
    os.remove("mask.png")
    rerun()
    with pytest.raises(SystemExit):
        rerun("--frames all")
    assert "no longer exist" in capsys.readouterr().err and omni.load("run").store.has("masks")


def test_corrections_of_other_frames_are_announced(caplog):
    main("edit run --pin 0,16,30:2,14,27".split())
    main("preprocess clip.npy -o run --frames all".split())
    assert "were made on other frames" in caplog.text


def list_versions():
    files = [*Path("run").glob("*.[nm]p[z4]"), *Path("run/tensorboard").iterdir()]
    files += [Path("run/checkpoint.safetensors"), Path("run/store/flow.npy")]
    return {file.name: file.stat().st_mtime_ns for file in files}


def test_only_an_output_that_is_missing_or_changed_is_written():
    before = list_versions()
    rerun()
    assert list_versions() == before
    os.remove("run/tracks.npz")
    rerun("--dense --grid 16")
    assert {name for name, _ in list_versions().items() - before.items()} == {
        "tracks.npz",
        "dense.npz",
    }


@pytest.mark.parametrize("stage", [None, FIT, FLOW])
def test_a_new_version_is_announced_and_repeats_its_changed_stages(stage, monkeypatch, caplog):
    before, old = list_versions(), omni.__version__
    monkeypatch.setattr(omni, "__version__", "9.0")
    if stage:
        monkeypatch.setitem(vars(stage), "version", stage.version + 1)
    main(["fit", "run"])
    changed = [list_versions()[k] != before[k] for k in ("flow.npy", "checkpoint.safetensors")]
    assert f"version {old}" in caplog.text and changed == [stage is FLOW, stage is not None]


def test_a_fit_is_repeated_if_other_windows_are_planned(monkeypatch):
    monkeypatch.setattr("omni.field.windows.split_by_change", lambda *_: [range(2), range(1, 3)])
    assert omni.fit("run").report["stages"]["fit"]["windows"] == [[0, 1], [1, 2]]


@pytest.mark.parametrize("name", ["clip.npy", "mask.png"])
def test_a_changed_input_is_announced_and_used(name, caplog):
    frames, mask = (255 - FRAMES, MASK) if name == "clip.npy" else (FRAMES, MASK[::-1])
    np.save("clip.npy", frames)
    iio.imwrite("mask.png", mask)
    for command in ("export run -o out.npz", "preprocess clip.npy -o run"):
        caplog.clear()
        main(command.split())
        assert caplog.text.count(f"{name} has changed on disk") == 1
    store = omni.load("run").store
    assert (store.frames[0, ..., 0] == frames[1]).all() and (store.masks[0] == mask // 255).all()


def test_tensorboard_shows_only_the_latest_fit_with_its_settings():
    main("fit run --set optim.steps=4".split())
    events = EventAccumulator("run/tensorboard", purge_orphaned_data=False).Reload()
    assert "quality/reliable" not in events.Tags()["scalars"]
    assert "tracks/animation" not in events.Tags()["images"]
    shutil.rmtree("run/tensorboard")
    assert not update_logs(omni.load("run"))
    rerun()
    events = EventAccumulator("run/tensorboard", purge_orphaned_data=False).Reload()
    (content,) = events.PluginTagToContent("hparams").values()
    assert parse_session_start_info_plugin_data(content).hparams["optim.steps"].number_value == 4
    shown = *events.Scalars("final/reliable"), *events.Images("tracks/animation")
    assert [event.step for event in shown] == [4, 4]


@pytest.mark.parametrize("command", ["optimize", "track"])
def test_no_previews_leaves_the_videos_to_visualize(command, capsys):
    for path in Path("run").glob("*.mp4"):
        path.unlink()
    main(f"{command} clip.npy -o run --no-previews".split())
    assert not list(Path("run").rglob("*.mp4")) and "overlay" not in capsys.readouterr().out
    main(["visualize", "run"])
    assert Path("run/overlay.mp4").is_file() and Path("run/plate.mp4").is_file()
