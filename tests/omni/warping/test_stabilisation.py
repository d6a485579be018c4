"""Pictures that hold still: transforms from points whose motion is known, and what a run makes."""

import csv
import re
from dataclasses import replace

import cv2
import numpy as np
import pytest
from footage import SIZE
from PIL import Image

from omni import run as runs
from omni.cli.main import main
from omni.errors import OmniError
from omni.maths import Timeline, length, mapped
from omni.synthetic import make_clip
from omni.tracking import Tracks
from omni.warping import Transforms, hold_still, still_picture

COUNT, FRAME = 12, 4


def motion(model):
    """(T, 3, 3) maps from the kept frame to every other one."""
    t = np.arange(COUNT) - FRAME
    maps = np.tile(np.eye(3), (COUNT, 1, 1))
    maps[:, 0, 2], maps[:, 1, 2] = 9 * t, -4 * t
    if model != "translation":
        turn, scale = 0.02 * t, 1.01**t
        maps[:, 0, 0] = maps[:, 1, 1] = scale * np.cos(turn)
        maps[:, 1, 0], maps[:, 0, 1] = scale * np.sin(turn), -scale * np.sin(turn)
    if model in ("affine", "perspective"):
        maps[:, 0, 1] += 0.01 * t
    if model == "perspective":
        maps[:, 2, 0] = 2e-5 * t
    return maps


@pytest.mark.parametrize("model", ["translation", "similarity", "affine", "perspective"])
def test_a_third_of_the_points_may_move_on_its_own(model):
    rng, maps = np.random.default_rng(0), motion(model)
    rest = rng.uniform((0, 0), (640, 480), (120, 2))
    own = np.where(np.arange(120)[:, None] < 40, rng.normal(size=(120, 2)) * 5, 0)
    moved = rest[:, None] + own[:, None] * (np.arange(COUNT) - FRAME)[:, None]
    paths = mapped(maps, moved)
    shown = rng.random(paths.shape[:2]) < 0.8
    noisy = paths + 0.1 * rng.normal(size=paths.shape)
    found = hold_still(noisy, shown, np.full(shown.shape, 0.1), FRAME, model)
    still = found.apply(mapped(maps, np.repeat(rest[:, None], COUNT, 1)))
    assert np.abs(still - rest[:, None]).max() < 0.25
    np.testing.assert_allclose(found.matrices[FRAME], np.eye(3), atol=1e-9)
    between = found.apply(mapped(maps[5:6], rest[:, None]), np.array([5.0]))
    np.testing.assert_allclose(between[:, 0], still[:, 5], atol=1e-9)


def lattice(step):
    """(N, 2) points all over a cloth."""
    return np.stack(np.mgrid[40.0:600:step, 40.0:450:step], -1).reshape(-1, 2)


def bent(points):
    """(N, T, 2) where points (N, 2) of the kept frame are on the cloth, which waves."""
    wave = np.sin(points[:, None, ::-1] / 90 + 0.3 * np.arange(COUNT)[:, None])
    start = np.sin(points[:, None, ::-1] / 90 + 0.3 * FRAME)
    return points[:, None] + 6 * (wave - start) + 3 * (np.arange(COUNT) - FRAME)[:, None]


def test_a_warp_holds_what_bends():
    rest = lattice(40)
    shown = np.ones((len(rest), COUNT), bool)
    found = hold_still(bent(rest), shown, np.full(shown.shape, 0.05), FRAME, "warp")
    others = rest[(rest < (540, 420)).all(1)] + 17
    away = found.apply(bent(others)) - others[:, None]
    assert np.abs(away).max() < 0.25
    places = found.places(9, (480, 640))
    column, row = others.astype(int).T
    np.testing.assert_allclose(places[row, column], bent(np.floor(others) + 0.5)[:, 9], atol=0.3)


@pytest.mark.parametrize("sigma", [0.1, 3.0], ids=["called certain", "known to be uncertain"])
def test_a_warp_does_not_follow_wrong_tracks(sigma):
    rest, rng = lattice(20), np.random.default_rng(0)
    wrong = (rng.random((len(rest), 1)) < 0.1) & (np.arange(COUNT) != FRAME)
    paths = bent(rest) + wrong[..., None] * rng.normal(size=(len(rest), COUNT, 2)) * 3
    found = hold_still(paths, np.ones_like(wrong), np.where(wrong, sigma, 0.1), FRAME, "warp")
    away = np.linalg.norm(found.apply(bent(rest)) - rest[:, None], axis=-1)
    assert np.quantile(away[wrong], 0.9) < 0.5


@pytest.mark.parametrize("width", [500, 600], ids=["most", "all"])
def test_a_warp_goes_by_hidden_points_where_few_are_seen(width):
    rest = lattice(40)
    shown = (rest[:, :1] > width) | (np.arange(COUNT) < 8)
    found = hold_still(bent(rest), shown, np.where(shown, 0.1, 0.5), FRAME, "warp")
    assert np.abs(found.apply(bent(rest)) - rest[:, None]).max() < 0.25
    lost = np.where(shown[..., None], bent(rest), 1e4)
    found = hold_still(lost, shown, np.where(shown, 0.1, np.inf), FRAME, "warp")
    assert np.abs(found.apply(bent(rest)) - rest[:, None])[shown].max() < 0.25


@pytest.mark.parametrize("shift", [(-90, 0), (90, 0), (0, 90)])
def test_a_limb_that_swings_far_does_not_fold_the_picture(shift):
    grids = np.mgrid[220.0:420:5, 150.0:200:5], np.mgrid[310.0:330:5, 200.0:300:5]
    body, limb = (np.stack(grid, -1).reshape(-1, 2) for grid in grids)
    rest = np.concatenate([body, limb])
    swing = np.clip((rest[:, 1:] - 200) / 60, 0, 1) * shift
    paths = np.stack([rest, rest + swing], 1)
    shown = np.ones(paths.shape[:2], bool)
    found = hold_still(paths, shown, np.full(shown.shape, 0.5), 0, "warp")
    down, across = np.gradient(found.places(1, (480, 640)), axis=(0, 1))
    assert np.linalg.det(np.stack([across, down], -1)).min() > 0
    upper = body[:, 1] < 180
    assert np.abs(found.apply(paths)[: len(body)][upper, 1] - body[upper]).max() < 1


ROD = np.linspace((100.0, 100), (300, 200), 12)


@pytest.mark.parametrize(
    ("model", "rest"),
    [
        ("similarity", ROD[[0] * 12]),
        ("affine", ROD),
        ("perspective", np.vstack([ROD, (100, 300)])),
        ("warp", ROD),
    ],
)
def test_points_that_do_not_determine_a_model_are_refused(model, rest):
    paths = mapped(motion("similarity"), np.repeat(rest[:, None], COUNT, 1))
    shown = np.ones(paths.shape[:2], bool)
    with pytest.raises(OmniError, match="one place or on one line"):
        hold_still(paths, shown, np.full(shown.shape, 0.1), FRAME, model)


@pytest.mark.parametrize("model", ["similarity", "affine", "perspective", "warp"])
def test_a_frame_may_show_nothing_but_points_on_a_line(model):
    rest = np.vstack([ROD, [(100, 300), (400, 50), (350, 400)]])
    paths = mapped(motion("similarity"), np.repeat(rest[:, None], COUNT, 1))
    shown = (np.arange(len(rest))[:, None] < len(ROD)) | (np.arange(COUNT) != 8)
    found = hold_still(paths, shown, np.full(shown.shape, 0.1), FRAME, model)
    assert np.abs(found.apply(paths) - rest[:, None]).max() < 0.5


def test_points_that_come_later_carry_on_where_the_first_are_gone():
    """No point is seen for more than five frames."""
    maps, begin = motion("similarity"), np.arange(90) % COUNT
    rest = np.random.default_rng(1).uniform((0, 0), (640, 480), (90, 2))
    shown = np.abs(np.arange(COUNT) - begin[:, None]) < 3
    paths = mapped(maps, np.repeat(rest[:, None], COUNT, 1))
    found = hold_still(paths, shown, np.full(shown.shape, 0.1), FRAME, "similarity")
    assert np.abs(found.apply(paths) - rest[:, None]).max() < 0.01


def test_a_calm_camera_keeps_the_pan_and_loses_the_shaking():
    t = np.arange(60)
    shaking = np.random.default_rng(2).normal(size=60) * 4
    matrices = np.tile(np.eye(3), (60, 1, 1))
    matrices[:, 0, 2] = 3 * t + shaking
    calm = Transforms(matrices, np.tile(np.eye(3), (60, 1, 1)), *_none(60)).smoothed(12)
    seen = 3 * t + shaking - calm.whole[:, 0, 2]  # where the calm camera looks
    assert np.std(seen - 3 * t) < 0.35 * np.std(shaking)


def _none(count):
    none = Transforms.none(count)
    return none.anchors, none.bends


def test_borders_are_filled_or_cut_away():
    wide = cv2.GaussianBlur(np.random.default_rng(3).normal(size=(300, 500, 3)), (0, 0), 3)
    wide = np.rint(255 * (wide - wide.min()) / np.ptp(wide)).astype(np.uint8)
    plates = np.stack([wide[50:250, 50 + 10 * t : 350 + 10 * t] for t in range(8)])
    matrices = np.tile(np.eye(3), (8, 1, 1))
    matrices[:, 0, 2] = 10 * np.arange(8)
    still = Transforms(matrices, np.tile(np.eye(3), (8, 1, 1)), *_none(8))
    black, missing = still_picture(5, plates, still, None)
    assert missing[:, :50].all() and not missing[:, 51:].any() and not black[:, :50].any()
    filled, missing = still_picture(5, plates, still, still)
    assert not missing.any()
    assert np.abs(filled.astype(int) - plates[0]).max() <= 3
    cropped = still.cropped((200, 300))
    for t in range(8):
        assert cropped.picture(t, plates[t])[1].all()
    with pytest.raises(OmniError, match="nothing in the middle is seen in all"):
        Transforms(matrices * [[1, 1, 9], [1, 1, 1], [1, 1, 1]], still.views, *_none(8)).cropped(
            (200, 300)
        )


@pytest.mark.slow
@pytest.mark.parametrize(("options", "still"), [([], "ground"), (["--label", "1"], "square")])
def test_a_run_holds_its_ground_or_a_thing_still(plate_run, tmp_path, options, still):
    """The picture pans by (-2, -1) pixels a frame, the square over it moves by (3, 1)."""
    main(["stabilise", str(plate_run.folder), "-o", str(tmp_path / "s.####.png"), *options])
    made = [np.array(Image.open(path)).astype(int) for path in sorted(tmp_path.iterdir())]
    assert len(made) == 8 and made[0].shape == (*SIZE, 3)
    inner = np.s_[26:44, 46:64] if still == "square" else np.s_[60:90, 8:30]
    for t in range(8):
        assert np.abs(made[t][inner] - made[0][inner]).mean() < 4, t
    beside = np.s_[60:90, 8:30] if still == "square" else np.s_[26:44, 46:64]
    assert np.abs(made[5][beside] - made[0][beside]).mean() > 10


@pytest.mark.slow
def test_transforms_are_written_for_tables_and_for_nuke(plate_run, tmp_path):
    for name in ("t.csv", "t.nk"):
        command = ["stabilise", str(plate_run.folder), "-o", str(tmp_path / name)]
        main([*command, "--model", "translation", "--frame", "1003"])
    header, *rows = csv.reader((tmp_path / "t.csv").read_text().splitlines()[1:])
    table = np.array([[float(value or "nan") for value in row] for row in rows])
    shift = table[:, [header.index("m13"), header.index("m23")]]
    np.testing.assert_allclose(shift, np.outer(np.arange(8) - 2, (2, 1)), atol=0.2)
    node = (tmp_path / "t.nk").read_text()
    assert "from1 {0.0000 0.0000}" in node and "to3 {{curve x1001" in node
    with pytest.raises(SystemExit):
        main([*command, "--model", "warp"])
    with pytest.raises(OmniError, match="is no span of time"):
        runs.stabilise_video(plate_run.folder, tmp_path / "x.mp4", smooth="soon")


@pytest.mark.slow
def test_a_thing_that_is_lost_is_told_of_and_pins_hold_it(plate_run, tmp_path, caplog):
    plate_run.transforms(0, "similarity", runs.object_queries(plate_run, None, 1))
    assert "is lost" not in caplog.text
    make_clip("shake", 8, (96, 128), 9001).save_clip(tmp_path / "clip.npz")
    clip, folder = np.load(tmp_path / "clip.npz"), tmp_path / "run"
    for t, frame in enumerate(clip["video"]):
        Image.fromarray(frame).save(tmp_path / f"{101 + t}.png")
    main(["preprocess", str(tmp_path), "-o", str(folder), "--config", "draft"])
    point = (clip["dense_query"] == (0, 18, 26)).all(1)  # on a thing that is thrown about
    query, truth = clip["dense_query"][point], clip["dense_tracks"][point]

    def moved():
        caplog.clear()
        held = runs.load(folder).transforms(0, "translation", query)
        return length(held.apply(truth) - truth[:, :1]).max()

    assert moved() > 8 and re.search(r"is lost in \d of 8 frames, first in frame 10\d", caplog.text)
    for t, (x, y) in enumerate(truth[0, 1:], 1):
        main(["edit", str(folder), "--pin", f"0,18,26:{t},{y},{x}"])
    assert moved() < 0.5 and "is lost" not in caplog.text


def test_error_ellipses_turn_and_grow_with_the_picture_as_drawn_errors_do():
    matrices = np.array([np.eye(3), [[1.2, -1.6, 5], [1.6, 1.2, 9], [1e-3, 0, 1]]])
    hold, one = replace(Transforms.none(2), matrices=matrices), np.ones((1, 2), np.float32)
    xy, about = np.full((1, 2, 2), 40.0), (np.zeros((1, 3)), SIZE, Timeline.counting(2, 24.0))
    tracks = Tracks(xy, one > 0, one, one, one / 2, *about, aspect=3 * one, correlation=-0.4 * one)
    drawn = np.random.default_rng(0).multivariate_normal(xy[0, 0], tracks.covariance[0, 0], 10**5)
    expected = [np.cov(cv2.perspectiveTransform(drawn[None], each)[0].T) for each in matrices]
    np.testing.assert_allclose(hold.held(tracks).covariance[0], expected, rtol=0.03)
