"""The `omni measure` command.

In `plate_run`, the background moves by (-2, -1) px per frame and a square by (3, 1).
"""

import json

import cv2
import numpy as np
import pandas as pd
import pytest
from footage import SIZE

from omni.apps.measure import compute_strain_maps, measure
from omni.cli.main import main
from omni.errors import OmniError
from omni.pipeline.optimize import track
from omni.tracking.edits.predictor import CorrectedPredictor

POINTS = ["--points", "0,35,55", "0,80,20", "--names", "square", "ground"]


def read_table(path):
    return np.genfromtxt(path, delimiter=",", names=True)


def test_speeds_are_relative_to_the_background_and_calibrated(plate_run, tmp_path):
    out = tmp_path / "m.csv"
    command = ["measure", str(plate_run.folder), "-o", str(out), *POINTS, "--still", "camera"]
    main([*command, "--distance", "square,ground"])
    columns, metadata = read_table(out), json.loads((tmp_path / "m.csv.json").read_text())
    assert metadata["still"] == "camera" and metadata["cutoff_unit"] == "cycles per frame"
    assert (
        columns["frame"].tolist() == list(range(1001, 1009)) and np.isnan(columns["seconds"]).all()
    )
    speed = columns["square_speed_px_per_frame"]
    assert np.isnan(speed[[0, -1]]).all()
    np.testing.assert_allclose(speed[1:-1], np.hypot(5, 2), rtol=0.05)
    assert np.nanmax(columns["ground_displacement_px"]) < 0.5
    assert columns["ground_y_px"][0] == pytest.approx(SIZE[0] - 80, abs=0.1)
    start = [columns[f"square_ground_distance{part}_px"][0] for part in ("", "_se")]
    assert start[0] == pytest.approx(np.hypot(45, 35), abs=0.2) and 0 < start[1] < 1
    main([*command, "--scale", "0,80,10:0,80,110=50mm", "--fps", "100"])
    columns = read_table(out)
    np.testing.assert_allclose(
        columns["square_speed_mm_per_s"][1:-1], 50 * np.hypot(5, 2), rtol=0.05
    )
    assert columns["seconds"][3] == pytest.approx(0.03)


def test_motion_is_relative_to_a_masked_object_in_a_calibrated_plane(plate_run, tmp_path):
    columns = measure(
        plate_run.folder,
        tmp_path / "m.csv",
        queries=[[0, 80, 20]],
        plane="0,10,10:0,10,110:0,90,110:0,90,10=200x160mm",
        axis="0,90,10:0,10,10",
        still=plate_run.folder.parent / "masks",
    )
    velocity = [columns[f"point0_velocity_{axis}_mm_per_frame"][1:-1].mean() for axis in "xy"]
    np.testing.assert_allclose(velocity, [4, 10], atol=0.5)  # (-5, -2) px; x points up, y left


def test_a_scale_may_span_the_whole_frame(plate_run, tmp_path):
    scale = "0,96,0:0,96,128=256mm"
    columns = measure(plate_run.folder, tmp_path / "m.csv", queries=[[0, 80, 20]], scale=scale)
    assert columns["point0_raw_x_mm"][0] == pytest.approx(40, abs=0.1)


@pytest.fixture
def doubted(monkeypatch):
    """Make the first point uncertain in the frames 3 and 4, and imprecise in frame 6."""
    predict = CorrectedPredictor.tracks

    def doubt(self, *arguments):
        tracks = predict(self, *arguments)
        tracks.confidence[0, 3:5] = 0.2
        tracks.sigma[0, 6] = 5
        return tracks

    monkeypatch.setattr(CorrectedPredictor, "tracks", doubt)


@pytest.mark.parametrize(
    ("options", "empty", "message"),
    [
        ({}, [3, 4], "a (0,35,55): empty in frames 1004-1005 (uncertain)"),
        ({"max_sigma": 4}, [3, 4, 6], "empty in frames 1004-1005, 1007"),
        ({"fill_gaps": 2}, [], "interpolated in frames 1004-1005"),
        ({"min_confidence": 0.1}, [], ""),
    ],
)
def test_what_omni_does_not_believe_is_empty_and_named(
    plate_run, doubted, tmp_path, caplog, options, empty, message
):
    queries = [[0, 35, 55], [0, 80, 20]]
    out = tmp_path / "m.csv"
    measure(plate_run.folder, out, queries=queries, names=["a", "b"], distance=["a,b"], **options)
    table = pd.read_csv(out)
    for column in ("a_x_px", "a_x_se_px", "a_displacement_px", "a_b_distance_px"):
        assert np.flatnonzero(table[column].isna()).tolist() == empty
    assert table["b_x_px"].notna().all()
    assert table["a_confidence"][3] == pytest.approx(0.2) and table["a_sigma_px"][6] == 5
    assert table["a_interpolated"].sum() == options.get("fill_gaps", 0)
    assert message in caplog.text and "b (" not in caplog.text
    assert ("--pin 0,35,55:4,Y,X" in caplog.text) == bool(message)


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_hidden_or_lost_position_is_a_gap_at_any_confidence(
    plate_run, tmp_path, caplog, monkeypatch, is_lost
):
    predict = CorrectedPredictor.tracks

    def hide(self, *arguments):
        tracks = predict(self, *arguments)
        tracks.visible[0, 5:] = False
        tracks.lost[0, 5:] = is_lost
        tracks.confidence[0, 5:] = 0.9
        return tracks

    monkeypatch.setattr(CorrectedPredictor, "tracks", hide)
    columns = measure(plate_run.folder, tmp_path / "m.csv", queries=[[0, 35, 55]], names=["a"])
    for column in ("a_x_px", "a_raw_x_px", "a_x_se_px"):
        assert np.flatnonzero(np.isnan(columns[column])).tolist() == [5, 6, 7]
    assert "a (0,35,55): empty in frames 1006-1008 (hidden or lost)" in caplog.text


def test_an_object_is_measured_at_its_center(plate_run, tmp_path):
    masks = plate_run.folder.parent / "masks"
    columns = measure(plate_run.folder, tmp_path / "m.mp4", masks=masks, queries=[[0, 80, 20]])
    np.testing.assert_allclose(columns["object1_x_px"], 55 + 3 * np.arange(8), atol=0.01)
    np.testing.assert_allclose(columns["object1_y_px"], SIZE[0] - 35 - np.arange(8), atol=0.01)
    assert columns["point0_raw_x_px"][0] == pytest.approx(20)


def test_the_description_of_a_table_replaces_no_input(plate_run, tmp_path):
    queries = tmp_path / "m.csv.json"
    queries.write_text("t,y,x\n0,35,55\n")
    with pytest.raises(OmniError, match="overwrite the input"):
        measure(plate_run.folder, tmp_path / "m.csv", queries=queries)


def test_an_unnamed_point_gets_a_default_and_names_stay_text(plate_run, tmp_path):
    (tmp_path / "q.csv").write_text("name,t,y,x\n=a,0,35,55\n,0,80,20\n")
    columns = measure(plate_run.folder, tmp_path / "m.csv", queries=tmp_path / "q.csv")
    assert {"=a_x_px", "point1_x_px"} <= columns.keys()
    assert ",'=a_x_px," in (tmp_path / "m.csv").read_text()


@pytest.mark.parametrize("name", ["m.png", "m.mp4", "m.parquet"])
def test_extension_selects_the_output_format(plate_run, tmp_path, name):
    points = [*POINTS[:4], "_corner_se", r"$\left_angle$"]  # like column names, or a formula
    points += ["--distance", ",".join(points[-2:]), "--fill-gaps", "2"]
    main(["measure", str(plate_run.folder), "-o", str(tmp_path / name), *points])
    assert (tmp_path / name).stat().st_size > 1000


@pytest.mark.slow
def test_pure_translation_has_no_strain(plate_run, tmp_path):
    for name in ("s.npz", "s.csv", "s.####.exr", "s.####.png"):
        measure(
            plate_run.folder, tmp_path / name, strain=True, region="0,73,60,23", step=2, window=8
        )
    with np.load(tmp_path / "s.npz", allow_pickle=False) as maps:
        assert maps["xx"].shape == (8, *maps["points"].shape[:2])
        assert np.nanmedian(np.abs(maps["xx"][3])) < 0.002
        u, v = np.nanmedian(maps["u"][3]), np.nanmedian(maps["v"][3])
        assert (u, v) == (pytest.approx(-6, abs=0.1), pytest.approx(3, abs=0.1))
        rows = maps["u"].size
    assert len(read_table(tmp_path / "s.csv")) == rows
    assert len(list(tmp_path.glob("s.*.exr"))) == len(list(tmp_path.glob("s.*.png"))) == 8


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ([], "--points"),
        ([*POINTS, "--scale", "0,80,10:0,80,10=5mm"], "--scale"),
        ([*POINTS, "--scale", "5mm"], "--scale '5mm'"),
        ([*POINTS, "--axis", "0,80,10"], "--axis '0,80,10'"),
        ([*POINTS, "--angle", "square,ground"], "square,ground"),
        ([*POINTS, "--angle", "square,square,ground"], "square,square,ground"),
        (POINTS[:-1], "--names"),
        (["--strain", "--region", "100,0,90,90"], "--region 100,0,90,90"),
        ([*POINTS[:4], "a", "a"], "name 'a'"),
        ([*POINTS, "--scale", "0,8,1:0,8,9=1.2.3mm"], "--scale"),
        ([*POINTS, "--scale", "0,8,1:99,8,9=1mm"], "frame 99"),
        ([*POINTS, "--scale", "0,8,1:0,8,129=1mm"], "0,8,129 of --scale lies outside"),
        ([*POINTS, "--axis", "0,110,10:0,10,10"], "0,110,10 of --axis lies outside"),
        ([*POINTS, "--plane", "0,1,1:0,1,9:0,9,9:0,9,-1=1x1m"], "0,9,-1 of --plane lies outside"),
        ([*POINTS, "--scale", "x", "--plane", "x"], "--scale and --plane"),
        (["--strain", "--reference", "3"], "1001 to 1008"),
        ([*POINTS, "--fps", "0"], "--fps"),
        ([*POINTS, "--fps", "30", "--cutoff", "13"], "--cutoff 13"),
        ([*POINTS, "--reference", "0", "--step", "4"], "--reference, --step"),
        (["--strain", "--scale", "x", "--plane", "x", "--still", "x"], "--scale, --plane, --still"),
        ([*POINTS, "--min-confidence", "50"], "--min-confidence 50"),
        ([*POINTS, "--max-sigma", "0"], "--max-sigma 0"),
        ([*POINTS, "--max-sigma", "1e-9"], "no position of square"),
        ([*POINTS, "--fill-gaps", "-1"], "--fill-gaps -1"),
        ([*POINTS, "--label", "1"], "2 names for 3"),
        (["--label", "7"], "label 7"),
        (["--strain", "--label", "1", "--max-sigma", "2"], "--label, --max-sigma"),
        (["--strain", "--window", "0"], "--window"),
        (["--strain", "--region", "wide"], "X,Y,WIDTH,HEIGHT"),
    ],
)
def test_invalid_options_exit_with_a_message(plate_run, tmp_path, capsys, options, message):
    with pytest.raises(SystemExit) as stop:
        main(["measure", str(plate_run.folder), "-o", str(tmp_path / "m.csv"), *options])
    assert stop.value.code == 2 and message in capsys.readouterr().err
    assert not list(tmp_path.iterdir())


def test_unsupported_extension_is_rejected(plate_run, tmp_path):
    with pytest.raises(OmniError, match=r"\.mp4, \.gif"):
        measure(plate_run.folder, tmp_path / "s.txt", strain=True)


@pytest.mark.parametrize("name", ["strain.npz", "strain.####.exr"])
def test_strain_is_written_into_a_new_folder(plate_run, tmp_path, name):
    measure(plate_run.folder, tmp_path / "new" / name, strain=True, step=16)
    assert len(list((tmp_path / "new").iterdir())) == (8 if "#" in name else 1)


def test_the_api_rejects_invalid_options(plate_run, tmp_path):
    with pytest.raises(OmniError, match="tensor"):
        measure(plate_run.folder, tmp_path / "s.npz", strain=True, tensor="linear")
    with pytest.raises(OmniError, match="1001 to 1008"):
        measure(plate_run.folder, tmp_path / "s.npz", strain=True, reference=3)
    grid = np.stack(np.meshgrid([20.5, 24.5, 28.5], [20.5, 24.5, 28.5]), -1)
    for points in (grid[0], grid - 10, grid + 0.5, grid.swapaxes(0, 1)):
        with pytest.raises(OmniError, match="points"):
            compute_strain_maps(plate_run, points, reference=0, window=8)
    with pytest.raises(OmniError, match="--frequency"):
        measure(plate_run.folder, tmp_path / "m.png", queries=[[0, 9, 9]], frequency=["a"])


@pytest.mark.slow
def test_a_specimen_that_slides_past_its_backdrop_has_no_strain_up_to_its_edges(tmp_path):
    noise = np.random.default_rng(0).normal(size=(2, 200, 220))
    strip, backdrop = (np.tanh(6 * cv2.GaussianBlur(image, (0, 0), 1.8)) for image in noise)
    frames = np.repeat(100 + 30 * backdrop[None, :160], 4, 0)
    for t, frame in enumerate(frames):
        frame[:, 56:164] = 130 + 90 * strip[10 * t :][:160, 56:164]
    np.save(tmp_path / "clip.npy", frames.astype(np.uint8))
    track(tmp_path / "clip.npy", tmp_path / "run", config="draft", previews=False)
    maps = measure(tmp_path / "run", tmp_path / "s.npz", strain=True, step=20, window=60)
    # The subsets of these points lie on the strip, and stay in the frame.
    inner = np.s_[-1, 2:, 3:7]
    np.testing.assert_allclose(maps["v"][inner], 30, atol=0.05)
    for name in ("largest", "least"):
        np.testing.assert_allclose(maps[name][inner], 0, atol=0.003)


@pytest.mark.slow
def test_speed_is_constant_across_a_missing_file(tmp_path):
    noise = np.random.default_rng(0).integers(0, 256, (16, 24, 3), np.uint8)
    surface = cv2.resize(noise, (96, 64), interpolation=cv2.INTER_CUBIC)
    (tmp_path / "frames").mkdir()
    for t in (0, 1, 2, 4, 5):
        cv2.imwrite(str(tmp_path / f"frames/{t:04d}.png"), surface[:, 2 * t : 2 * t + 64])
    track(tmp_path / "frames", tmp_path / "run", config="draft")
    measure(tmp_path / "run", tmp_path / "m.csv", queries=[[0, 32, 40]], names=["a"], cutoff=0.2)
    np.testing.assert_allclose(
        read_table(tmp_path / "m.csv")["a_speed_px_per_frame"][1:-1], 2, 0.07
    )
    metadata = json.loads((tmp_path / "m.csv.json").read_text())
    assert (metadata["filter"], metadata["cutoff"]) == ("none", 0)  # too few frames
