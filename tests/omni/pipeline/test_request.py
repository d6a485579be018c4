"""A command means what it says, whatever was done in its run folder before."""

import json
import os
import shutil
from dataclasses import fields
from pathlib import Path

import imageio.v3 as iio
import numpy as np
import pytest
from commands import run_cli
from footage import pan
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from tensorboard.plugins.hparams.metadata import parse_session_start_info_plugin_data

import omni
from omni.batch.outcomes import read_outcomes
from omni.batch.planning import plan_batch
from omni.batch.summary import format_summary
from omni.batch.worker import run_worker
from omni.cli.main import main
from omni.config.merging import flatten_settings
from omni.pipeline.optimize import preprocess_video
from omni.pipeline.outputs.logs import update_logs
from omni.pipeline.request import OPTIONS, Request, format_option
from omni.pipeline.saved_request import read_request
from omni.storage.layout import DENSE_OPTIONS
from omni.storage.stage import FIT, FLOW, list_stages

SETTINGS = (
    "threads=1 flow.workers=1 data.resolution=32 sampling.num_tracks=100 optim.steps=2 "
    "optim.warm_start_steps=2"
).split()
TINY = " ".join(f"--set {setting}" for setting in SETTINGS)
SELECTION = f"--config draft {TINY} --frames 1-3 --masks mask.png"
FIRST = f"{SELECTION} --points 0,16,30 --dense --grid 8"
FRAMES = pan(5)[:, :32, :48].astype(np.uint8)
MASK = np.pad(np.full((10, 10), 255, np.uint8), ((8, 14), (20, 18)))
TRACKER = f"--tracker {__name__}:follow_pan"

EXAMPLES = {
    "config": ("", "draft"),
    "overrides": ("", "seed=5"),
    "frames": ("", "1-2"),
    "region": ("", "4,4,40,24"),
    "colorspace": ("", "linear"),
    "masks": ("", "mask.png"),
    "objects": ("", "1,13,23"),
    "queries": ("", "points.csv"),
    "points": ("", "1,10,20"),
    "previews": ("", ""),
    "tracker": ("", f"{__name__}:follow_pan"),
    "matches": ("", "other.npz"),
    "matches_size": ("--matches other.npz", "33 49"),
    "matches_order": ("--matches other.npz", "ntxy"),
    "matches_frames": ("--matches other.npz", "1-3"),
    "dense": ("", ""),
    "frame": ("--dense", "1"),
    "every": ("--dense", "2"),
    "grid": ("--dense", "4"),
    "label": ("--dense --masks mask.png", "1"),
    "all_arrays": ("--dense", ""),
    "compress": ("--dense", ""),
}
"""For each option, the others that it needs, and a value."""

calls = []


def follow_pan(video, queries):
    calls.append(len(video))
    elapsed = np.arange(len(video)) - queries[:, :1]
    return queries[:, None, :0:-1] - elapsed[..., None] * (2, 1), np.ones(elapsed.shape, bool)


def sh(line):
    assert run_cli(*line.split()) == 0


@pytest.fixture
def refused(capsys):
    """Return a function that gives the message of a command, which must fail and change nothing."""

    def read_files():
        return {path: path.read_bytes() for path in Path().rglob("*.*") if path.is_file()}

    def run(line):
        before = read_files()
        capsys.readouterr()
        assert run_cli(*line.split()) == 2 and read_files() == before
        return capsys.readouterr().err

    return run


def read_arrays(run):
    names = "tracks.npz", "dense.npz", "matches.npz"
    return {name: dict(np.load(Path(run, name))) for name in names if Path(run, name).exists()}


def read_board():
    tags = EventAccumulator("run/tensorboard", purge_orphaned_data=False).Reload().Tags()
    return {"animation/overlay", "result/tracked"} & {*tags["images"], *tags["scalars"]}


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder := tmp_path_factory.mktemp("project"))
        np.save("clip.npy", FRAMES)
        iio.imwrite("mask.png", MASK)
        Path("points.csv").write_text("t,y,x\n0,12,24\n")
        tracks, visible = follow_pan(FRAMES[:3], np.array([(0, 16, x) for x in range(8, 44, 4)]))
        np.savez("other.npz", tracks=np.float32(tracks), visible=visible)
        sh(f"optimize clip.npy -o run {FIRST}")
    return folder


@pytest.fixture(autouse=True)
def moved_project(first, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(first, tmp_path / "project"))


@pytest.mark.parametrize("name", OPTIONS["optimize"])
def test_a_used_folder_gives_the_arrays_of_a_new_one_or_refuses(name, refused, request):
    if name == "objects":
        request.getfixturevalue("sam2")
    np.save("deep.npy", FRAMES[:3] * np.uint16(200))
    needed, value = EXAMPLES[name]
    option = f"{format_option(name)} {value}"
    plain = f"optimize deep.npy {TINY} --set objects.provider=none {needed}"
    plain += " --set descriptors.provider=none"
    if name != "previews":
        plain += " --no-previews"
    sh(f"{plain} -o without")
    sh(f"{plain} -o with {option}")
    expected_without, expected_with = read_arrays("without"), read_arrays("with")

    sh(f"{plain} -o without {option}")
    np.testing.assert_equal(read_arrays("without"), expected_with)
    os.remove("with/tracks.npz")
    sh("optimize with")
    np.testing.assert_equal(read_arrays("with"), expected_with)

    if name != "previews":
        message = refused(f"{plain} -o with")
        assert all(part in message for part in (option.split()[0], "optimize with", "--overwrite"))
        plain += " --overwrite"
    sh(f"{plain} -o with")
    np.testing.assert_equal(read_arrays("with"), expected_without)


def test_every_setting_that_changes_a_result_belongs_to_a_stage():
    keys = flatten_settings(omni.Config())
    free = {key for key in keys if not any(stage.depends_on(key) for stage in list_stages())}
    assert free == {
        *("device", "threads", "disk_gb", "flow.workers", "output.chunk"),
        *("optim.checkpoint_seconds", "optim.cuda_graphs"),
    }


def test_options_that_cost_nothing_can_be_left_out():
    harmless = "--config cpu --frames 0-4 --set flow.provider=dis --set optim.steps=7"
    sh(f"preprocess clip.npy -o new {harmless} --set threads=1")
    before = Path("new/store/flow.npy").stat().st_mtime_ns
    sh("preprocess clip.npy -o new")
    assert Path("new/store/flow.npy").stat().st_mtime_ns == before
    assert omni.load("new").config == omni.load_config("cpu")


def test_a_given_option_replaces_only_itself_and_its_alternative(monkeypatch):
    os.mkdir("elsewhere")
    monkeypatch.chdir("elsewhere")
    sh("optimize ../run --set optim.steps=3 --set data.frames=1-4 --queries ../points.csv")
    overrides = [text for text in SETTINGS if text != "optim.steps=2"]
    assert json.loads(Path("../run/request.json").read_text())["options"] == {
        "config": "draft",
        "overrides": [*overrides, "optim.steps=3", "data.frames=1-4"],
        "masks": "../mask.png",
        "queries": "../points.csv",
        "dense": True,
        "grid": 8,
    }
    truth = [[(24 - 2 * t, 12 - t) for t in range(4)]]
    np.testing.assert_allclose(np.load("../run/tracks.npz")["tracks"], truth, atol=0.3)


def test_earlier_commands_keep_the_later_stages_and_their_options(refused, caplog):
    before = list_versions()
    assert "--masks" in refused(f"preprocess clip.npy -o run --config draft {TINY} --frames 1-3")
    assert "--points" in refused(f"track clip.npy -o run {SELECTION}")
    sh(f"preprocess clip.npy -o run {SELECTION}")
    quality = omni.load("run").report["stages"]["quality"]
    sh(f"track clip.npy -o run {SELECTION} --points 0,16,30")
    assert omni.load("run").report["stages"]["quality"] == quality
    sh("fit run")
    sh("optimize run")
    assert list_versions().items() > before.items() and len(read_board()) == 2
    assert "out of date" not in caplog.text


def test_a_value_in_a_settings_file_counts_even_if_it_is_the_default():
    for stride, num_frames in (2, 3), (1, 5):
        Path("my.yaml").write_text(f"data: {{stride: {stride}}}")
        sh("preprocess clip.npy -o new --config my.yaml")
        assert omni.load("new").store.num_frames == num_frames


def test_dissolves_follow_the_descriptors_that_find_them(weights_of_the_user, monkeypatch):
    if not (weights := weights_of_the_user["dinov2"]):
        pytest.skip("needs the published weights: omni weights get dinov2")
    monkeypatch.setattr("omni.pipeline.stages.descriptors.find_dissolves", lambda *_: [2])
    monkeypatch.setattr("omni.pipeline.stages.frames.may_dissolve", lambda _: True)
    for setting, has_cut in (
        ("provider=none", False),
        (f"weights={weights.path}", True),
        ("provider=none", False),
    ):
        overrides = [f"descriptors.{setting}"]
        store = preprocess_video("clip.npy", "new", overrides=overrides, overwrite=True).store
        assert store.shots.any() == ([1, 2] not in store.pairs.tolist()) == has_cut


def test_a_new_row_of_queries_does_not_move_the_others(caplog):
    sh("track run --queries points.csv --no-previews")
    sh("track run --frames all")
    assert "--queries now count the frames" in caplog.text
    before = np.load("run/chains.npz")["tracks"]
    Path("points.csv").write_text("t,y,x\n0,12,24\n1,20,20\n")
    sh("track run")
    after = np.load("run/chains.npz")["tracks"]
    assert len(after) == 2
    np.testing.assert_allclose(after[:1], before, atol=1e-4)


def test_the_tracks_of_a_tracker_never_outlast_their_video(refused):
    sh(f"track run {TRACKER} --no-previews")
    calls.clear()
    sh("fit run")
    assert TRACKER in refused("track run --frames all"), "a run folder cannot name code to run"
    np.save("clip.npy", 255 - FRAMES)
    assert TRACKER in refused("track run") and not calls
    sh("preprocess run")
    assert omni.load("run").matches is None
    sh(f"track run {TRACKER} --frames all")
    assert set(calls) == {5} and omni.load("run").matches.tracks.shape[1] == 5


def test_an_installed_tracker_is_called_again_for_other_frames(monkeypatch):
    os.mkdir("pan-1.dist-info")
    Path("pan-1.dist-info/METADATA").write_text("Name: pan\nVersion: 1\n")
    Path("pan-1.dist-info/entry_points.txt").write_text(
        f"[omni.trackers]\npan={__name__}:follow_pan"
    )
    monkeypatch.syspath_prepend(Path.cwd())
    calls.clear()
    for options in ("--tracker pan --no-previews", "", "--frames all"):
        sh(f"track run {options}")
    assert calls == [3, 5]


def test_track_drops_imported_tracks_that_it_is_not_given(refused):
    sh("track run --matches other.npz --no-previews")
    plain = f"track clip.npy -o run {SELECTION} --points 0,16,30 --no-previews"
    assert "--matches" in refused(plain)
    sh(f"{plain} --overwrite")
    assert omni.load("run").matches is None


def test_a_batch_follows_its_list(refused):
    def run_batch(video, **arguments):
        plan_batch([Path(video)], Path("runs"), command="track", **arguments)
        run_worker(Path("runs"), 1)
        return omni.load("runs/clip").store.has("masks")

    Path("list.csv").write_text("video,masks\nclip.npy,mask.png\n")
    assert run_batch("list.csv", options={"config": "draft", "previews": False})
    assert run_batch("runs/clip", options={"overrides": ["output.grid=8"]})
    assert "workers" not in Path("runs/clip/request.json").read_text()
    assert len(np.load("runs/clip/chains.npz")["tracks"]) == 24
    Path("list.csv").write_text("video\nclip.npy\n")
    assert "--masks" in refused("batch list.csv --command track --config draft")
    assert not run_batch("list.csv", options={"config": "draft"}, overwrite=True)


def test_values_in_memory_are_continued_while_the_run_has_what_it_needs():
    config, matches = omni.load_config("draft", SETTINGS), omni.Tracks.load("run/dense.npz")
    given = {"config": config, "masks": MASK, "matches": matches, "queries": [[0, 16, 30]]}
    run = omni.track(FRAMES, "new", previews=False, **given)
    sh("optimize new --set seed=1")
    omni.optimize(FRAMES, "other", previews=False, overrides=["seed=1"], **given)
    np.testing.assert_equal(read_arrays("new"), read_arrays("other"))
    with pytest.raises(omni.OmniError, match="--masks .* given in Python"):
        omni.track(run, frames="0-2", matches=matches)
    omni.track(run, frames="0-2", matches=matches, masks=MASK)
    assert run.tracks([[0, 16, 30]]).tracks.shape == (1, 3, 2) and len(run.video) == 3
    with pytest.raises(TypeError):
        omni.optimize("clip.npy", "new", "draft")


@pytest.mark.parametrize("name", [f.name for f in fields(Request) if f.type is bool])
def test_each_saved_switch_can_be_undone(name):
    switch = format_option(name)
    opposite = f"--{switch[5:]}" if switch.startswith("--no-") else f"--no-{switch[2:]}"
    sh(f"optimize run {switch}")
    sh("optimize run")
    assert name in read_request(Path("run")).request.given
    sh(f"optimize run {opposite}")
    assert name not in read_request(Path("run")).request.given
    assert Path("run/dense.npz").exists() == (name != "dense")


def test_a_batch_names_outdated_previews_and_can_switch_them_on_again():
    def run_batch(**options):
        batch = plan_batch([Path("run")], Path("runs"), options=options)
        run_worker(Path("runs"), 1)
        return format_summary(read_outcomes(batch))

    assert "overlay.mp4 is out of date" in run_batch(previews=False, overrides=["seed=5"])
    assert "out of date" not in run_batch(previews=True)
    assert read_request(Path("run")).request.previews


def test_an_error_says_that_it_concerns_a_saved_frame(refused):
    sh("optimize run --frame 3")
    assert "the saved --frame of run" in refused("optimize run --frames 1-2")


CHANGES = [
    *(
        f"{needed} {format_option(name)} {value}"
        for name, (needed, value) in EXAMPLES.items()
        if name in ("queries", "points", "tracker", "matches", *DENSE_OPTIONS)
    ),
    *("--frames 1-2", "--region 4,4,40,24", "--config cpu", "--masks other.png"),
    *(f"--set {setting}" for setting in ("seed=5", "data.fps=7", "optim.steps=3")),
    *(f"--set tracking.{name}=false" for name in ("refinement", "color_check", "membership")),
    *(f"--set output.{text}" for text in ("grid=5", "frame=1", "source=field", "render_side=32")),
]
"""Options that may change some output of the first run."""


def read_outputs(run):
    """Return the contents of each output file by its name, and the quality summary."""
    names = "tracks.npz", "dense.npz", "overlay.mp4", "field.mp4", "dense.mp4"
    quality = omni.load(run).report["stages"]["quality"]
    return {name: Path(run, name).read_bytes() for name in names} | {"quality": quality["summary"]}


@pytest.mark.parametrize(
    "change",
    [pytest.param(text, marks=[] if "--frame " in text else pytest.mark.slow) for text in CHANGES],
)
def test_each_output_is_renewed_or_named_when_an_option_changes_it(change, caplog):
    iio.imwrite("other.png", np.roll(MASK, 8, axis=1))
    sh(f"optimize run {change} --no-previews")
    named = {Path(line.split()[0]).name for line in caplog.messages if "out of date:" in line}
    left = read_outputs("run")

    omni.optimize("clip.npy", "new", **read_request(Path("run")).request.given | {"previews": True})
    expected = read_outputs("new")
    assert {name for name in expected if left[name] != expected[name]} <= named
    sh("optimize run --previews")
    assert read_outputs("run") == expected


def test_outputs_that_were_made_without_the_video_are_renewed_when_it_returns():
    os.rename("clip.npy", "away.npy")
    sh("optimize run --set optim.steps=3 --overwrite")
    without_video = omni.load("run").report["stages"]["quality"]["key"]
    os.rename("away.npy", "clip.npy")
    sh("optimize run")
    assert omni.load("run").report["stages"]["quality"]["key"] != without_video
    sh(f"optimize clip.npy -o new {FIRST.replace('optim.steps=2', 'optim.steps=3')}")
    assert read_outputs("run") == read_outputs("new")


def test_an_overlay_that_lacks_a_correction_is_named(caplog):
    sh("edit run --reject 0,16,30")
    sh("optimize run --no-previews")
    assert [line.split()[0] for line in caplog.messages if "out of date:" in line] == [
        str(Path("run/overlay.mp4"))
    ]


def test_an_automatic_label_is_checked_once_the_objects_are_known(sam2, capsys):
    """Labels count on through a video, so `objects.limit` does not bound them."""
    options = f"{TINY} --set objects.provider=sam2 --set objects.limit=1 --dense --label 2"
    assert run_cli(*f"optimize clip.npy -o new {options}".split()) == 2
    assert "choose another --label" in capsys.readouterr().err
    run = omni.load("new")
    assert run.store.objects is not None and not run.paths.checkpoint.exists()


@pytest.mark.parametrize("name", ["dense.npz", "tracks.npz", "request.json"])
def test_an_unrelated_file_is_not_overwritten(name, refused):
    os.mkdir("mine")
    Path("mine", name).write_text("my results")
    assert name in refused(f"optimize clip.npy -o mine {FIRST}")


@pytest.mark.parametrize(
    "options",
    ["--region 0,0,28,32", "--set device=cuda:99", "--label 2", "--frame 1 1", "-o other"],
)
def test_a_bad_option_is_refused_before_anything_changes(options, refused):
    refused(f"optimize run {options} --set seed=3")


@pytest.mark.parametrize("name", ["mask.png", "clip.npy"])
def test_a_file_that_is_gone_is_not_needed_until_the_frames_change(name, refused, caplog):
    before = list_versions()
    os.remove(name)
    sh("optimize run")
    assert f"{name} no longer exists" in caplog.text and list_versions() == before
    assert name in refused("optimize run --frames all")


def test_changed_inputs_are_used():
    np.save("clip.npy", 255 - FRAMES)
    iio.imwrite("mask.png", MASK[::-1])
    sh("preprocess run")
    store = omni.load("run").store
    assert (store.frames[0, ..., 0] == 255 - FRAMES[1]).all()
    assert (store.masks[0] == MASK[::-1] // 255).all()


@pytest.mark.parametrize("options", [None, {"grid": "wide"}, {"unknown": 1}, {"masks": {"a": 1}}])
def test_a_damaged_request_loses_no_work(options, refused):
    before, path = list_versions(), Path("run/request.json")
    path.write_text(json.dumps(json.loads(path.read_text()) | {"options": options}))
    assert "damaged" in refused("optimize run") and "damaged" in refused("optimize clip.npy -o run")
    sh(f"optimize clip.npy -o run {FIRST}")
    assert list_versions() == before


def test_corrections_outlast_other_frames_and_another_video(refused, caplog):
    sh("edit run --pin 0,16,30:2,14,27")
    (pin,) = omni.load("run").edits.active
    sh("preprocess run --frames 1-2")
    assert not omni.load("run").edits.active and "no effect" in caplog.text
    np.save("clip.npy", FRAMES[::-1])
    assert "--overwrite" in refused("preprocess run --frames 1-3")
    sh("preprocess run --frames 1-3 --overwrite")
    assert not omni.load("run").edits.active
    np.save("clip.npy", FRAMES)
    sh("preprocess run")
    assert omni.load("run").edits.active == [pin]


@pytest.mark.parametrize(
    ("command", "outdated"),
    [
        ("preprocess run --frames 1-2", "chains tracks overlay field dense dense"),
        ("fit run --set optim.steps=3", "tracks overlay field dense dense"),
        ("optimize run --set optim.steps=3 --no-previews", "overlay field dense"),
        ("optimize run --points 0,9,9", "chains"),
    ],
)
def test_outdated_outputs_are_named(command, outdated, caplog):
    sh("track run")
    sh(command)
    named = [Path(line.split()[0]).stem for line in caplog.messages if "out of date:" in line]
    assert named == outdated.split()


def test_labels_for_an_application_change_neither_the_request_nor_the_tracks(sam2, caplog):
    before, arrays = list_versions(), read_arrays("run")
    sh("segment run -o labels")
    sh(f"optimize clip.npy -o run {FIRST}")
    assert list_versions() == before and "out of date" not in caplog.text
    shutil.rmtree("run/long_tracks")
    for name in ("checkpoint.safetensors", *arrays):
        os.remove(f"run/{name}")
    assert omni.optimize("run").store.objects is not None
    np.testing.assert_equal(read_arrays("run"), arrays)


def test_visualize_invents_no_tracks():
    os.remove("run/tracks.npz")
    sh("visualize run")
    assert not Path("run/tracks.npz").exists()


def test_a_new_release_keeps_the_logs_of_a_valid_fit_and_writes_the_outputs_again(monkeypatch):
    before = list_versions()
    monkeypatch.setattr(omni, "__version__", "9.0")
    sh("fit run")
    assert list_versions() == before and len(read_board()) == 2
    sh("optimize run")
    rewritten = dict(list_versions().items() - before.items())
    assert {"tracks.npz", "dense.npz", "overlay.mp4"} <= rewritten.keys()
    assert "checkpoint.safetensors" not in rewritten and len(read_board()) == 2


def list_versions():
    files = [*Path("run").glob("*.[nm]p[z4]"), *Path("run/tensorboard").iterdir()]
    files += [Path("run/checkpoint.safetensors"), Path("run/store/flow.npy")]
    return {file.name: file.stat().st_mtime_ns for file in files}


def test_only_an_output_that_is_missing_or_changed_is_written():
    before = list_versions()
    sh("optimize run")
    assert list_versions() == before
    os.remove("run/tracks.npz")
    sh("optimize run --grid 16")
    *files, events, tracks = sorted(name for name, _ in list_versions().items() - before.items())
    assert files == ["dense.mp4", "dense.npz"] and ".dense-" in events and tracks == "tracks.npz"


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
    windows = [range(2), range(1, 3)]
    monkeypatch.setattr("omni.preprocess.windows.split_into_windows", lambda *_, **__: windows)
    assert omni.fit("run").report["stages"]["fit"]["windows"] == [[0, 1], [1, 2]]


def test_tensorboard_shows_only_the_latest_fit_with_its_settings():
    main("fit run --set optim.steps=4".split())
    events = EventAccumulator("run/tensorboard", purge_orphaned_data=False).Reload()
    assert "result/tracked" not in events.Tags()["scalars"]
    assert "animation/overlay" not in events.Tags()["images"]
    shutil.rmtree("run/tensorboard")
    assert not update_logs(omni.load("run"))
    sh("optimize run")
    events = EventAccumulator("run/tensorboard", purge_orphaned_data=False).Reload()
    (content,) = events.PluginTagToContent("hparams").values()
    assert parse_session_start_info_plugin_data(content).hparams["optim.steps"].number_value == 4
    shown = *events.Scalars("result/tracked"), *events.Images("animation/overlay")
    assert [event.step for event in shown] == [4, 4]


@pytest.mark.parametrize("command", ["optimize", "track"])
def test_no_previews_leaves_the_videos_to_visualize(command, capsys):
    for path in Path("run").glob("*.mp4"):
        path.unlink()
    sh(f"{command} run --no-previews")
    assert not list(Path("run").rglob("*.mp4")) and "overlay" not in capsys.readouterr().out
    main(["visualize", "run"])
    assert Path("run/overlay.mp4").is_file() and Path("run/plate.mp4").is_file()
