"""Stage status, resuming after interruptions, device selection, and in-memory video."""

import shutil
import signal
from collections import Counter
from contextlib import chdir, contextmanager
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
import torch
from fits import start_run
from footage import pan
from PIL import Image
from tqdm import tqdm

import omni
from omni.cli import main
from omni.config import to_yaml
from omni.errors import OmniError
from omni.field.loading import is_fit_finished
from omni.io.video.arrays import convert_frames
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.pipeline.locating import locate_run
from omni.pipeline.motion.fit_key import hash_fit
from omni.pipeline.opening import open_run
from omni.pipeline.optimize import execute, preprocess_video
from omni.pipeline.validation import open_inputs
from omni.pipeline.videos import is_preprocessed
from omni.storage.layout import RunPaths
from omni.storage.settings import resolve_settings
from omni.storage.stage import FLOW
from omni.storage.store import Store

SETTINGS = (
    "data.resolution=0 descriptors.provider=none threads=1 flow.workers=1 optim.steps=3 "
    "optim.warm_start_steps=3 flow.pairs=exhaustive sampling.num_tracks=100 "
    "output.grid=16 output.render_side=16 output.render_frames=1"
).split()
FRAMES = np.stack([np.dstack([frame[:32, :48]] * 3) for frame in pan(4)]).astype(np.uint8)
VIDEOS = ["clip.mp4", "clip", "clip/####.png"]
RUN = Path("runs/clip")  # the default folder of all three

PREPROCESSING = ["frames", "flow", "evidence"]
COMMANDS = {
    "preprocess -o runs/clip --masks mask.png --set flow.chain=true": [
        *("frames", "masks", "flow", "evidence", "chained")
    ],
    "track": [*PREPROCESSING, "export", "plate.mp4"],
    "optimize": [
        *PREPROCESSING,
        "long tracks",
        "warm start",
        "initial volume",
        "fit",
        "export",
        "plate.mp4",
    ],
    "paint --image layer.png -o out/####.png": [
        *(*PREPROCESSING, "fit", "tracking the paint", "painting")
    ],
    "inpaint --masks mask.png -o out/####.png": [*PREPROCESSING, "inpainting"],
    "layers --masks mask.png --with-shadow -o out": [
        *(*PREPROCESSING, "fit", "shadow 1", "separating", "layers")
    ],
    "propagate --masks mask.png -o out": [*PREPROCESSING, "masks"],
    "stabilize -o out/####.png": [*PREPROCESSING, "stabilizing"],
    "measure --points 0,16,24 -o out/points.csv": [*PREPROCESSING, "fit"],
}
"""Long commands and their stages, named by their progress bars."""


def save_frames(frames):
    for t, frame in enumerate(frames):
        Image.fromarray(frame).save(f"clip/{t:04d}.png")


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    """Work in a folder with a tiny clip, a mask, a paint layer and the settings of the run."""
    (tmp_path / "work" / RUN).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "work")
    Path("clip").mkdir()
    save_frames(FRAMES[:3])
    write_video(Path("clip.mp4"), FRAMES[:3], 25)
    mask = np.zeros(FRAMES.shape[1:3], np.uint8)
    mask[10:20, 18:30] = 255
    Image.fromarray(mask).save("mask.png")
    Image.fromarray(np.dstack([mask] * 4)).save("layer.png")
    start_run(Path("clip"), RUN, "cpu", SETTINGS)


def run_command(line, video):
    command, *options = line.split()
    if command in ("preprocess", "track", "optimize"):
        options += ["--config=cpu", *(f"--set={setting}" for setting in SETTINGS)]
    main([command, str(video), *options])


@contextmanager
def count_progress(stop_in=None):
    """Count the items of each progress bar, and press Ctrl-C when `stop_in` first advances."""
    counts, update = Counter(), tqdm.update

    def counting_update(bar, n=1):
        title = getattr(bar, "desc", "")
        is_first = title not in counts
        counts[title] += n
        if is_first and title == stop_in:
            signal.raise_signal(signal.SIGINT)
        return update(bar, n)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tqdm, "update", counting_update)
        yield counts


def interrupt(line, video, stage):
    with count_progress(stage) as counts, pytest.raises(SystemExit) as stopped:
        run_command(line, video)
    assert stopped.value.code == 128 + signal.SIGINT, stage
    return counts


def read_results():
    paths = [*Path().glob("out/**/*.*"), *RUN.glob("*.npz"), *RUN.glob("store/*.npy")]
    return {path: path.read_bytes() for path in paths}


def read_status():
    """Return whether the preprocessing and the fit are finished and up to date."""
    if not is_preprocessed(RUN, open_video("clip")):
        return False, False
    key = hash_fit(Store(RUN), resolve_settings(RUN))
    return True, is_fit_finished(RunPaths(RUN).checkpoint, key)


def list_interruption_cases():
    """Yield every combination of command and video, of which all but one are marked slow."""
    for line in COMMANDS:
        command = line.split()[0]
        for video in VIDEOS:
            is_quick = command == "optimize" and video == "clip.mp4"
            marks = () if is_quick else pytest.mark.slow
            yield pytest.param(line, video, marks=marks, id=f"{command}-{video}")


@pytest.mark.parametrize(("line", "video"), list(list_interruption_cases()))
def test_command_interrupted_in_every_stage_gives_the_uninterrupted_result(line, video):
    with chdir(shutil.copytree(".", "../reference")):
        run_command(line, video)
        expected = read_results()
    work = sum((interrupt(line, video, stage) for stage in COMMANDS[line]), Counter())
    with count_progress() as last:
        run_command(line, video)
    assert expected and read_results() == expected
    work += last
    assert work["frames"] == 3, "no work is repeated"
    assert work["fit"] == (3 if "fit" in COMMANDS[line] else 0)


@pytest.mark.slow
def test_status_and_warnings_at_each_stage_of_a_run(caplog):
    measure = "measure --points 0,16,24 -o out/points.csv"
    assert read_status() == (False, False)
    interrupt(measure, "clip", "flow")
    assert read_status() == (False, False)
    interrupt(measure, "clip", "fit")
    for line in measure, "export -o out/tracks.npz":
        caplog.clear()
        run_command(line, RUN)
        assert caplog.text.count("is unfinished (step 1 of 3)") == 1
    assert read_status() == (True, False)

    caplog.clear()
    run_command("fit", RUN)
    assert omni.load(RUN).fitted.step == 3 and "the fit of" not in caplog.text
    assert read_status() == (True, True)

    preprocess_video(RUN, overrides=["optim.steps=4"])
    assert read_status() == (True, False)
    assert omni.load(RUN).fitted.step == 3 and "out of date" in caplog.text

    save_frames(FRAMES[1:])
    assert read_status() == (False, False)
    run_command("stabilize -o out/transforms.csv", "clip")
    assert omni.load(RUN).fitted is None and "belongs to other frames" in caplog.text
    run_command(measure, "clip")
    assert read_status() == (True, True)


@pytest.mark.parametrize("stage", ["frames", "chained"])
def test_run_folder_resumes_the_preprocessing_of_another_command(stage):
    interrupt("track --set flow.chain=true", "clip", stage)
    assert read_status() == (False, False)
    assert open_run(*locate_run(RUN, None)).store.chained is not None
    assert read_status() == (True, False)


@pytest.mark.slow
def test_a_fit_first_computes_the_pending_cutouts():
    Path("masks").mkdir()
    for t in range(3):
        shutil.copy("mask.png", f"masks/{t:04d}.png")
    inputs = open_inputs("preprocess", None, RUN, {"masks": "masks"}, continues=True)
    assert execute(inputs, needs=FLOW).store.pending == {"cutouts"}
    omni.fit(RUN)
    assert not omni.load(RUN).store.pending
    open_run(*locate_run(RUN, None))
    assert read_status() == (True, True)


def test_options_of_one_command_or_view_are_not_saved():
    saved = resolve_settings(RUN)
    run = open_run("clip", open_video("clip"), device="cpu")
    assert run.fitted and saved.device == "auto" and resolve_settings(RUN) == saved
    omni.fit(run.with_source("field"))
    assert resolve_settings(RUN) == saved


def test_pattern_picks_up_new_frames_and_masks():
    run_command("preprocess", "clip/####.png")
    save_frames(FRAMES)
    store = preprocess_video(RUN, masks="mask.png").store
    assert store.num_frames == 4 and np.count_nonzero(store.masks[0]) == 120
    shutil.rmtree("clip")
    assert preprocess_video(RUN).store.num_frames == 4
    with pytest.raises(OmniError, match="--masks or --object needs it"):
        preprocess_video(RUN, masks="layer.png")


def test_unrelated_manifest_does_not_make_frames_a_run():
    Path("clip/manifest.json").write_text("{}")
    assert locate_run("clip", None)[0] == RUN


def test_lack_of_disk_space_keeps_finished_stages_and_settings(monkeypatch):
    preprocess_video(RUN)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=0))
    with pytest.raises(OmniError, match="not enough disk space"):
        preprocess_video(RUN, overrides=["data.resolution=16"])
    run = omni.load(RUN)
    assert run.store.size == (32, 48) and run.config.data.resolution == 0


def test_run_is_read_on_its_own_device(monkeypatch):
    preprocess_video(RUN, overrides=["device=cpu"])
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "current_device", lambda: 0)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    monkeypatch.setattr("omni.runtime.device.find_kernel_fault", lambda index: None)
    assert omni.load(RUN).device.type == open_run(*locate_run(RUN, None)).device.type == "cpu"
    assert omni.load(RUN, device="auto").device.type == "cuda"


@pytest.mark.slow
def test_device_option_overrides_an_unavailable_device_setting(caplog, capsys):
    preprocess_video(RUN)
    (RUN / "config.yaml").write_text(to_yaml(resolve_settings(RUN, None, ["device=cuda:99"])))
    run_command("export -o out/tracks.npz --device cpu", RUN)
    assert "cuda:99" not in caplog.text
    omni.load(RUN)
    assert "'cuda:99' is unavailable" in caplog.text
    editing = [line for line in COMMANDS if "-o out" in line]
    for line in *editing, "export -o t.npz", "visualize":
        with pytest.raises(SystemExit):
            run_command(f"{line} --device abacus", RUN)
        assert "'abacus' is not one of" in capsys.readouterr().err, line


@pytest.mark.slow
def test_array_gives_the_tracks_of_the_same_frames_on_disk():
    expected = omni.Tracks.load(omni.track(RUN).paths.unfitted_tracks).tracks
    path = omni.track(FRAMES[:3], None, config="cpu", overrides=SETTINGS).paths.unfitted_tracks
    np.testing.assert_array_equal(omni.Tracks.load(path).tracks, expected)
    run = omni.optimize(torch.tensor(FRAMES[:3]).permute(0, 3, 1, 2) / 255, overrides=SETTINGS)
    assert run.folder == path.parent and run.fitted.step == 3
    with pytest.raises(OmniError, match="another video"):
        omni.track(FRAMES[1:], run.folder)
    assert len(list(run.folder.glob("*.npy"))) == 1
    np.testing.assert_array_equal(list(omni.load(run.folder).video), FRAMES[:3])


def test_frame_layouts_and_ranges_are_converted_without_loss():
    batch = torch.tensor(FRAMES).permute(0, 3, 1, 2)[None].float().requires_grad_()
    for video in list(FRAMES), FRAMES / 255, FRAMES.astype(int), batch, batch.bfloat16():
        np.testing.assert_array_equal(convert_frames(video), FRAMES, strict=True)
    for video in FRAMES / 1000, FRAMES * 1e-9, FRAMES[..., 0].astype(np.uint16):
        np.testing.assert_array_equal(convert_frames(video), video, strict=True)


def test_invalid_arrays_are_rejected_before_anything_is_written():
    ragged = [FRAMES[0], FRAMES[1, :9]]
    for video in None, 3, [], ragged, FRAMES[0], FRAMES[:1], FRAMES[..., :2], FRAMES * np.nan:
        with pytest.raises(OmniError, match="video"):
            omni.track(video, "new")
    assert not Path("new").exists()
