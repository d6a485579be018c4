"""Stabilization of runs, through the Python API and the `omni stabilize` command."""

import csv
import re

import cv2
import numpy as np
import pytest
from camera_motion import from_shifts
from footage import SIZE
from PIL import Image

from omni.apps.shared.camera import scene
from omni.apps.stabilize import Transforms, estimate_transforms, stabilize, stabilize_frames
from omni.cli.main import main
from omni.errors import OmniError
from omni.geometry.coords import length
from omni.io.video.source import open_video
from omni.pipeline.loading import load
from omni.pipeline.optimize import preprocess_video
from omni.pipeline.queries import object_queries
from scripts.synthetic.clip import make_clip


@pytest.mark.parametrize(
    ("call", "fact"),
    [
        (lambda run: estimate_transforms(run, frame=-1), "frame -1"),
        (lambda run: estimate_transforms(run, model="rigid"), "model"),
        (
            lambda run: estimate_transforms(
                run, frame=0, model="affine", query_points=[[0, 35, 55]]
            ),
            "--model affine",
        ),
        (lambda run: stabilize_frames(run, Transforms.identity(3)), "3 frames"),
        (lambda run: Transforms.identity(3).smooth(0, SIZE), "0 frames"),
        (lambda run: stabilize(run.folder, "out.csv", frame=3), "1001 to 1008"),
    ],
)
def test_invalid_arguments_are_rejected(plate_run, call, fact):
    with pytest.raises(OmniError, match=fact):
        call(plate_run)


def test_the_scene_is_tracked_once_for_the_transforms_and_the_borders(plate_run, monkeypatch):
    run, chain_grids, calls = load(plate_run.folder), scene._chain_grids, []
    monkeypatch.setattr(scene, "_chain_grids", lambda *args: calls.append(1) or chain_grids(*args))
    transforms = estimate_transforms(run.without_fit(), frame=0, model="translation")
    frames, missing = zip(*stabilize_frames(run, transforms), strict=True)
    assert len(calls) == 1 and not missing[7][60:].any()
    assert np.abs(frames[7].astype(int) - frames[0])[60:].mean() < 4


@pytest.mark.slow
def test_every_shot_of_a_run_is_stabilized(tmp_path, caplog):
    rng, shots = np.random.default_rng(0), np.repeat([0, 1, 2], [9, 5, 6])
    noise = [cv2.GaussianBlur(rng.normal(size=(80, 100, 3)), (0, 0), 2) for _ in range(3)]
    shake = rng.integers(0, 5, (len(shots), 2))
    for t, (shot, (x, y)) in enumerate(zip(shots, shake, strict=True)):
        frame = 250 * noise[shot][y : y + 64, x : x + 80] + np.roll((80, 120, 170), shot)
        Image.fromarray(frame.clip(0, 255).astype(np.uint8)).save(tmp_path / f"{t}.png")
    run = preprocess_video(tmp_path, tmp_path / "run", config="draft")
    positions = estimate_transforms(run, frame=11, model="similarity").apply(40.0 - shake)
    np.testing.assert_allclose(positions, 40 - shake[[0, 11, 14]][shots], atol=0.3)
    queries = np.array([[2, 30, 40], [16, 30, 40]], np.float32)
    positions = estimate_transforms(run, frame=2, model="translation", query_points=queries).apply(
        40.0 - shake
    )
    np.testing.assert_allclose(positions, 40 - shake[[2, 9, 16]][shots], atol=0.5)
    assert "the shot at frame 9 has no target" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize(("options", "target"), [([], "background"), (["--label", "1"], "square")])
def test_command_stabilizes_the_background_or_an_object(plate_run, tmp_path, options, target):
    """The background moves by (-2, -1) px per frame and the square by (3, 1)."""
    main(["stabilize", str(plate_run.folder), "-o", str(tmp_path / "s.####.png"), *options])
    frames = [np.array(Image.open(path)).astype(int) for path in sorted(tmp_path.iterdir())]
    assert len(frames) == 8 and frames[0].shape == (*SIZE, 3)
    inner = np.s_[26:44, 46:64] if target == "square" else np.s_[60:90, 8:30]
    for t in range(8):
        assert np.abs(frames[t][inner] - frames[0][inner]).mean() < 4, t
    moving = np.s_[60:90, 8:30] if target == "square" else np.s_[26:44, 46:64]
    assert np.abs(frames[5][moving] - frames[0][moving]).mean() > 10


@pytest.mark.slow
def test_transforms_are_written_for_tables_and_for_nuke(plate_run, tmp_path):
    for name in ("t.csv", "t.nk"):
        command = ["stabilize", str(plate_run.folder), "-o", str(tmp_path / name)]
        main([*command, "--model", "translation", "--frame", "1003"])
    header, *rows = csv.reader((tmp_path / "t.csv").read_text().splitlines()[1:])
    table = np.array([[float(value or "nan") for value in row] for row in rows])
    shift = table[:, [header.index("m13"), header.index("m23")]]
    np.testing.assert_allclose(shift, np.outer(np.arange(8) - 2, (2, 1)), atol=0.2)
    node = (tmp_path / "t.nk").read_text()
    assert "from1 {0.0000 0.0000}" in node and "to3 {{curve x1001" in node
    with pytest.raises(SystemExit):
        main([*command, "--model", "warp"])
    with pytest.raises(OmniError, match="--smooth .*soon"):
        stabilize(plate_run.folder, tmp_path / "x.mp4", smooth="soon")


@pytest.mark.slow
def test_lost_target_is_reported_and_recovered_with_pins(plate_run, tmp_path, caplog):
    estimate_transforms(
        plate_run, frame=0, model="similarity", query_points=object_queries(plate_run, None, 1)
    )
    assert "is lost" not in caplog.text
    make_clip("shake", 8, (96, 128), 9001).save_clip(tmp_path / "clip.npz")
    clip, folder = np.load(tmp_path / "clip.npz"), tmp_path / "run"
    for t, frame in enumerate(clip["video"]):
        Image.fromarray(frame).save(tmp_path / f"{101 + t}.png")
    main(["preprocess", str(tmp_path), "-o", str(folder), "--config", "draft"])
    point = (clip["dense_query"] == (0, 18, 26)).all(1)  # on an erratically moving object
    query, truth = clip["dense_query"][point], clip["dense_tracks"][point]

    def measure_drift():
        caplog.clear()
        transforms = estimate_transforms(
            load(folder), frame=0, model="translation", query_points=query
        )
        return length(transforms.apply(truth) - truth[:, :1]).max()

    assert measure_drift() > 8 and re.search(
        r"is lost in \d of 8 frames, first in frame 10\d", caplog.text
    )
    for t, (x, y) in enumerate(truth[0, 1:], 1):
        main(["edit", str(folder), "--pin", f"0,18,26:{t},{y},{x}"])
    assert measure_drift() < 0.5 and "is lost" not in caplog.text


def test_the_command_locks_the_background_and_says_where_the_borders_come_from(
    plate_run, tmp_path, capsys
):
    """The background moves by (-2, -1) px per frame, which uncovers 9% of the frame on average."""
    main(["stabilize", str(plate_run.folder), "-o", str(tmp_path / "s.####.png")])
    copied, guessed, unfilled = map(float, re.findall(r"([\d.]+) %", capsys.readouterr().out))
    assert copied + guessed + unfilled == pytest.approx(9, abs=0.5) and copied > 8


def test_empty_borders_are_transparent_on_a_canvas_that_holds_every_frame(
    plate_run, tmp_path, capsys
):
    command = ["stabilize", str(plate_run.folder), "--model", "translation", "--expand"]
    main([*command, "--no-fill", "-o", str(tmp_path / "s.####.png")])
    images = np.array([Image.open(path) for path in sorted(tmp_path.iterdir())])
    _, height, width, _ = images.shape
    assert f"{width} x {height} pixels" in capsys.readouterr().out
    np.testing.assert_allclose((height, width), (96 + 7, 128 + 14), atol=2)
    assert ((images[..., 3] == 255).sum((1, 2)) == 96 * 128).all()
    assert not images[0, -5:].any() and not images[7, :5].any()
    main([*command, "-o", str(tmp_path / "filled.mp4")])
    video = open_video(tmp_path / "filled.mp4")
    assert video.size == (height, width) and next(iter(video))[-5:, 20:].min() > 0
    main([*command, "-o", str(tmp_path / "pin.nk")])
    top = float(re.search(r"to4 {{.*} {curve x1001 (\S+)", (tmp_path / "pin.nk").read_text())[1])
    assert top == pytest.approx(height, abs=1)


def test_the_zoom_is_reported(plate_run, tmp_path, capsys):
    main(["stabilize", str(plate_run.folder), "-o", str(tmp_path / "t.csv"), "--crop"])
    zoom = float(re.findall(r"zoomed in ([\d.]+) times", capsys.readouterr().out)[-1])
    assert zoom == pytest.approx(64 / 50, abs=0.03)
    with pytest.raises(OmniError, match="--expand"):
        stabilize(plate_run.folder, tmp_path / "t.csv", crop=True, expand=True)


def test_a_canvas_that_would_be_huge_is_refused():
    with pytest.raises(OmniError, match="25 times"):
        from_shifts([(0, 0), (900, 700)]).expand(SIZE)
