"""Dense tracks and flow: their selection, their files, and resuming an export."""

import csv
import json
import logging
import shutil
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pytest
from commands import FAST_OPTIONS, run_cli, write_clip
from PIL import Image

import omni
from omni.evaluation.truth import load_truth
from omni.geometry.coords import pixel_centers
from omni.io.tracks.registry import FORMATS
from omni.tracking.edits.edit import Edit
from omni.tracking.predictor import TrackPredictor

SIZE = (48, 64)


@pytest.fixture
def run(small_store, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    return omni.load(shutil.copytree(small_store.run, "run"), device="cpu")


def test_file_holds_the_tracks_of_python_and_every_command_reads_it(run, scene, caplog):
    with caplog.at_level(logging.INFO, "omni"):
        assert run_cli("export", "run", "-o", "d.npz", "--dense", "--grid", 4, "--every", 3) == 0
    assert "384 tracks" in caplog.text
    tracks = omni.Tracks.load("d.npz")
    np.testing.assert_allclose(tracks.tracks, run.dense([0, 3], stride=4).tracks, atol=1e-3)
    images = tracks.to_images(3)
    assert images["mask"].shape == (12, 16) and images["mask"].all()
    truth = 2 * scene.track(pixel_centers(SIZE, 4) / 2, 3, 1)
    assert np.median(np.abs(images["tracks"][:, :, 1] - truth)) < 0.2
    assert run_cli("convert", "d.npz", "-o", "c.npz", "--format", "cotracker") == 0
    converted = np.load("c.npz")["pred_tracks"][0].swapaxes(0, 1)
    np.testing.assert_allclose(converted + 0.5, tracks.tracks, atol=1e-5)
    assert run_cli("evaluate", "c.npz", "d.npz") == 0
    np.testing.assert_array_equal(run.queries("d.npz"), tracks.query_points)


@pytest.mark.parametrize("entry", [f for f in FORMATS if f.read_as], ids=lambda entry: entry.name)
def test_omni_reads_back_its_dense_export(run, entry):
    path = f"dense{(entry.suffixes or ['.npz'])[0]}"
    omni.export(run, path, dense=True, grid=16, every=3, format=entry.name)
    expected = run.dense([0, 3], stride=16)
    for read in [load_truth, omni.Tracks.load][: 1 + (entry.read_as == "tracks")]:
        result = read(path)
        assert result.size == SIZE
        np.testing.assert_allclose(result.tracks, expected.tracks, atol=1e-3)
        np.testing.assert_array_equal(result.visible, expected.visible)
        np.testing.assert_array_equal(result.query_points, expected.query_points)


def test_label_and_mask_files_select_every_pixel_of_the_object(plate_run, tmp_path):
    masks = plate_run.folder.parent / "masks"
    expected = np.array(Image.open(masks / "shot.1003.png")) > 0
    command = "export", plate_run.folder, "-o", tmp_path / "d.npz", "--dense", "--frame", 1003
    assert run_cli(*command, "--label", 1) == 0
    images = omni.Tracks.load(tmp_path / "d.npz").to_images()
    np.testing.assert_array_equal(images["mask"], expected)
    assert np.isnan(images["tracks"][~expected]).all() and not images["visible"][~expected].any()
    motion = (images["tracks"][:, :, 7] - pixel_centers(expected.shape))[expected]
    assert np.abs(np.median(motion, 0) - [15, 5]).max() < 1
    assert run_cli(*command, "--masks", masks, "--grid", 3) == 0
    mask = omni.Tracks.load(tmp_path / "d.npz").to_images(2)["mask"]
    np.testing.assert_array_equal(mask, expected[1::3, 1::3])
    assert run_cli(*command, "--masks", masks / "shot.1001.png") == 2, "it is another frame's mask"


def test_mask_arrays_apply_to_their_frames(run):
    stack = np.zeros((6, *SIZE), np.uint8)
    stack[0, 5:7, 8:11], stack[4, 20, 30:32] = 255, 255
    assert np.bincount(run.dense(every=2, masks=stack).query_points[:, 0].astype(int)).tolist() == [
        6,
        0,
        0,
        0,
        2,
    ]
    assert run.dense(masks={4: stack[4]}).query_points.tolist() == [
        [4, 20.5, 30.5],
        [4, 20.5, 31.5],
    ]
    assert len(run.dense([1, 2], masks=stack[0] > 0).tracks) == 12


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"frame": [1, 1]}, "repeated"),
        ({"frame": [0, 1], "every": 2}, "--every"),
        ({"every": 0}, "--every"),
        ({"label": 1}, "has no masks"),
        ({"masks": np.zeros(SIZE)}, "no grid point"),
        ({"masks": np.ones((2, *SIZE))}, r"\(6, H, W\)"),
        ({"masks": {0: np.ones(SIZE)}, "frame": 2}, "no mask for frame 2"),
    ],
)
def test_invalid_selections_are_refused(run, arguments, message):
    with pytest.raises(omni.OmniError, match=message):
        run.dense(**arguments)


def test_scattered_queries_are_not_arranged_as_images(run):
    tracks = run.tracks([[0, 10.5, 10.5], [0, 20.2, 30]])
    with pytest.raises(omni.OmniError, match="grid"):
        tracks.to_images()
    with pytest.raises(omni.OmniError, match="frame 2"):
        tracks.to_images(2)


@pytest.mark.parametrize("change", ["nothing", "frame", "edit", "damage"])
def test_interrupted_export_reuses_only_valid_blocks(run, tmp_path, monkeypatch, change):
    monkeypatch.setattr("omni.tracking.schedule.MAX_BLOCK_POSITIONS", 6 * 4)
    original, calls = TrackPredictor.to_arrays, []

    def track_or_stop(self, *arguments):
        calls.append(None)
        if len(calls) == 3:
            raise KeyboardInterrupt
        return original(self, *arguments)

    monkeypatch.setattr(TrackPredictor, "to_arrays", track_or_stop)
    with pytest.raises(KeyboardInterrupt):
        omni.export(run, "d.npz", dense=True, grid=16)
    assert not (tmp_path / "d.npz").exists()
    if change == "edit":
        run.edits.add(Edit("hide", (0, 8, 8), 1, 2))
    if change == "damage":
        np.lib.format.open_memmap(".d.npz.partial/tracks.partial.npy")[0] += 1
    frame = int(change == "frame")
    omni.export(run, "d.npz", frame=frame, dense=True, grid=16)
    assert len(calls) - 3 == {"nothing": 1, "damage": 2}.get(change, 3)
    written, expected = omni.Tracks.load("d.npz"), run.dense(frame, stride=16)
    np.testing.assert_allclose(written.tracks, expected.tracks, atol=1e-3)
    np.testing.assert_array_equal(written.visible, expected.visible)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["d.npz", "run"]


@pytest.mark.parametrize("shift", [None, 7])
def test_resumed_export_applies_only_its_own_transform(run, tmp_path, monkeypatch, shift):
    monkeypatch.setattr("omni.pipeline.outputs.dense.POSITIONS_PER_BATCH", 6 * 5)
    expected = run.dense(0, stride=16)

    def make_shift(offset):
        return lambda tracks: replace(tracks, tracks=tracks.tracks + offset)

    def fail_in_last_batch(tracks):
        return make_shift(100)(tracks.subset(slice(None, None if len(tracks.tracks) == 5 else 1)))

    with pytest.raises(omni.OmniError, match="transform"):
        omni.export(run, "d.npz", dense=True, grid=16, transform=fail_in_last_batch)
    monkeypatch.setattr(TrackPredictor, "to_arrays", None)  # every block must be reused
    omni.export(run, "d.npz", dense=True, grid=16, transform=shift and make_shift(shift))
    written = omni.Tracks.load("d.npz")
    np.testing.assert_allclose(written.tracks, expected.tracks + (shift or 0), atol=1e-3)
    np.testing.assert_array_equal(written.visible, expected.visible)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["d.npz", "run"]


@pytest.mark.parametrize(
    ("options", "size", "needed"),
    [
        ({}, 0.3, 0.5),
        ({"all_arrays": True}, 0.6, 1.2),
        ({"format": "shape_of_motion", "every": 1}, 1.8, 3.3),
    ],
)
def test_export_that_does_not_fit_on_the_disk_is_refused(
    run, tmp_path, monkeypatch, caplog, options, size, needed
):
    usage = shutil.disk_usage(tmp_path)._replace(free=4 * 10**5)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    caplog.set_level(logging.INFO, "omni")
    with pytest.raises(omni.OmniError, match=f"needs {needed} MB"):
        omni.export(run, "d.npz", dense=True, **options)
    assert f"{size} MB of arrays" in caplog.text
    assert [path.name for path in tmp_path.iterdir()] == ["run"]


def test_file_is_compact_unless_all_arrays_are_requested(run):
    command = "export", "run", "--grid", 8, "-o"
    assert run_cli(*command, "compact.npz", "--dense") == run_cli(*command, "sparse.npz") == 0
    assert run_cli(*command, "all.npz", "--dense", "--all-arrays") == 0
    assert run_cli("convert", "compact.npz", "-o", "copy.npz") == 0
    for name, size in {"compact": 12, "copy": 12, "all": 30, "sparse": 30}.items():
        arrays = [a for a in np.load(f"{name}.npz").values() if a.shape[:2] == (48, 6)]
        assert sum(array.nbytes for array in arrays) == 48 * 6 * size, name
    np.testing.assert_allclose(
        np.load("compact.npz")["sigma"], np.load("all.npz")["sigma"], 1e-3, 1e-4
    )
    assert "confidence" not in omni.Tracks.load("compact.npz").to_images()
    assert run_cli("evaluate", "compact.npz", "all.npz", "-o", "scores.json") == 0
    scores = json.loads(Path("scores.json").read_text())
    assert scores["AJ"] == 1 and scores["visibility"] is None
    assert run_cli(*command, "t.npz", "--all-arrays") == 2
    assert run_cli(*command, "t.csv", "--dense") == 0
    assert next(csv.DictReader(Path("t.csv").read_text().splitlines()[1:]))["confidence"]


def test_transformed_sigma_does_not_overflow(run):
    omni.export(
        run,
        "d.npz",
        dense=True,
        grid=16,
        transform=lambda tracks: replace(tracks, sigma=tracks.sigma + np.float32(1e6)),
    )
    assert (np.load("d.npz")["sigma"] == 65504).all()


def test_shape_of_motion_gets_the_true_motion_between_all_frames(run, scene, tmp_path):
    command = "export", "run", "-o", "pairs", "--format", "shape_of_motion", "--dense", "--grid", 8
    assert run_cli(*command) == run_cli(*command, "--every", 1, "--times", 0, 1) == 2
    assert run_cli(*command, "--every", 1) == 0
    assert len(list(Path("pairs").glob("*.npy"))) == 36
    pixels = np.load("pairs/00005_00005.npy")[:, :2]
    assert pixels.tolist() == [[x, y] for y in range(4, 48, 8) for x in range(4, 64, 8)]
    truth = 2 * scene.track((pixels + 0.5) / 2, 4, 1) - 0.5
    assert np.median(np.abs(np.load("pairs/00005_00002.npy")[:, :2] - truth)) < 0.2
    assert sorted(path.name for path in tmp_path.iterdir()) == ["pairs", "run"]


def test_flow_is_the_true_motion_and_opencv_reads_its_file(run, scene):
    result = run.flow(4, 1)
    xy = pixel_centers(SIZE)
    truth = 2 * scene.track(xy / 2, 4, 1) - xy
    assert np.median(np.abs(result.flow - truth)[result.visible]) < 0.2
    assert result.visible.mean() > 0.7 and not result.visible[30:, :2].any(), "these leave"
    result.save("a.flo")
    np.testing.assert_array_equal(cv2.readOpticalFlow("a.flo"), result.flow)
    options = "--reference", 4, "--times", 1, 2
    assert run_cli("export", "run", "-o", "flow/##.flo", *options, "--visible-only") == 0
    written = cv2.readOpticalFlow("flow/01.flo")
    known = written[..., 0] < 1e9
    assert (known == result.visible).mean() > 0.97
    assert np.median(np.abs(written - truth)[known]) < 0.2
    assert run_cli("export", "run", "-o", "one.flo", *options) == 2


@pytest.mark.slow
def test_optimize_writes_dense_tracks_and_checks_the_options_first(tmp_path):
    command = "optimize", write_clip(tmp_path / "clip.mp4"), "-o", tmp_path / "run", *FAST_OPTIONS
    assert run_cli(*command, "--dense", "--frame", 9) == run_cli(*command, "--every", 2) == 2
    assert not (tmp_path / "run").exists()
    short = "--set", "optim.steps=2", "--set", "optim.warm_start_steps=2"
    assert run_cli(*command, *short, "--dense", "--frame", 1, "--every", 2) == 0
    path = tmp_path / "run" / "dense.npz"
    assert omni.Tracks.load(path).to_images(3)["tracks"].shape == (48, 72, 4, 2)
    assert run_cli("visualize", tmp_path / "run", "-o", tmp_path / "a.mp4", "--tracks", path) == 0
    assert "confidence" not in np.load(path)
    assert run_cli(*command, *short, "--dense", "--grid", 8, "--all-arrays", "--overwrite") == 0
    assert "confidence" in np.load(path)
