"""Pictures that hold still: transforms from points whose motion is known, and what a run makes."""

import csv
import re
from dataclasses import replace

import cv2
import numpy as np
import pytest
from footage import SIZE
from PIL import Image

from omni.cli.main import main
from omni.core.timeline import Timeline
from omni.editing.border_fill import render_stabilized_frame
from omni.editing.dominant_motion import weigh_dominant_motion
from omni.editing.stabilization import estimate_stabilization
from omni.editing.transforms import Transforms
from omni.errors import OmniError
from omni.evaluation.synthetic.clip import make_clip
from omni.geometry.coords import length, transform_points
from omni.io.tracks.api import Tracks
from omni.pipeline.loading import load
from omni.pipeline.queries import object_queries
from omni.pipeline.stages import preprocess_video
from omni.tasks.stabilize import stabilize_video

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
    paths = transform_points(maps, moved)
    shown = rng.random(paths.shape[:2]) < 0.8
    noisy = paths + 0.1 * rng.normal(size=paths.shape)
    found = estimate_stabilization(noisy, shown, np.full(shown.shape, 0.1), FRAME, model)
    still = found.apply(transform_points(maps, np.repeat(rest[:, None], COUNT, 1)))
    assert np.abs(still - rest[:, None]).max() < 0.25
    np.testing.assert_allclose(found.matrices[FRAME], np.eye(3), atol=1e-9)
    between = found.apply(transform_points(maps[5:6], rest[:, None]), np.array([5.0]))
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
    found = estimate_stabilization(bent(rest), shown, np.full(shown.shape, 0.05), FRAME, "warp")
    others = rest[(rest < (540, 420)).all(1)] + 17
    away = found.apply(bent(others)) - others[:, None]
    assert np.abs(away).max() < 0.25
    places = found.compute_source_xy(9, (480, 640))
    column, row = others.astype(int).T
    np.testing.assert_allclose(places[row, column], bent(np.floor(others) + 0.5)[:, 9], atol=0.3)


@pytest.mark.parametrize("sigma", [0.1, 3.0], ids=["called certain", "known to be uncertain"])
def test_a_warp_does_not_follow_wrong_tracks(sigma):
    rest, rng = lattice(20), np.random.default_rng(0)
    wrong = (rng.random((len(rest), 1)) < 0.1) & (np.arange(COUNT) != FRAME)
    paths = bent(rest) + wrong[..., None] * rng.normal(size=(len(rest), COUNT, 2)) * 3
    found = estimate_stabilization(
        paths, np.ones_like(wrong), np.where(wrong, sigma, 0.1), FRAME, "warp"
    )
    away = np.linalg.norm(found.apply(bent(rest)) - rest[:, None], axis=-1)
    assert np.quantile(away[wrong], 0.9) < 0.5


@pytest.mark.parametrize("width", [500, 600], ids=["most", "all"])
def test_a_warp_goes_by_hidden_points_where_few_are_seen(width):
    rest = lattice(40)
    shown = (rest[:, :1] > width) | (np.arange(COUNT) < 8)
    found = estimate_stabilization(bent(rest), shown, np.where(shown, 0.1, 0.5), FRAME, "warp")
    assert np.abs(found.apply(bent(rest)) - rest[:, None]).max() < 0.25
    lost = np.where(shown[..., None], bent(rest), 1e4)
    found = estimate_stabilization(lost, shown, np.where(shown, 0.1, np.inf), FRAME, "warp")
    assert np.abs(found.apply(bent(rest)) - rest[:, None])[shown].max() < 0.25


@pytest.mark.parametrize("shift", [(-90, 0), (90, 0), (0, 90)])
def test_a_limb_that_swings_far_does_not_fold_the_picture(shift):
    grids = np.mgrid[220.0:420:5, 150.0:200:5], np.mgrid[310.0:330:5, 200.0:300:5]
    body, limb = (np.stack(grid, -1).reshape(-1, 2) for grid in grids)
    rest = np.concatenate([body, limb])
    swing = np.clip((rest[:, 1:] - 200) / 60, 0, 1) * shift
    paths = np.stack([rest, rest + swing], 1)
    shown = np.ones(paths.shape[:2], bool)
    found = estimate_stabilization(paths, shown, np.full(shown.shape, 0.5), 0, "warp")
    down, across = np.gradient(found.compute_source_xy(1, (480, 640)), axis=(0, 1))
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
    paths = transform_points(motion("similarity"), np.repeat(rest[:, None], COUNT, 1))
    shown = np.ones(paths.shape[:2], bool)
    with pytest.raises(OmniError, match="one place or on one line"):
        estimate_stabilization(paths, shown, np.full(shown.shape, 0.1), FRAME, model)


@pytest.mark.parametrize("model", ["similarity", "affine", "perspective", "warp"])
def test_a_frame_may_show_nothing_but_points_on_a_line(model):
    rest = np.vstack([ROD, [(100, 300), (400, 50), (350, 400)]])
    paths = transform_points(motion("similarity"), np.repeat(rest[:, None], COUNT, 1))
    shown = (np.arange(len(rest))[:, None] < len(ROD)) | (np.arange(COUNT) != 8)
    found = estimate_stabilization(paths, shown, np.full(shown.shape, 0.1), FRAME, model)
    assert np.abs(found.apply(paths) - rest[:, None]).max() < 0.5


def test_points_that_come_later_carry_on_where_the_first_are_gone():
    """No point is seen for more than five frames."""
    maps, begin = motion("similarity"), np.arange(90) % COUNT
    rest = np.random.default_rng(1).uniform((0, 0), (640, 480), (90, 2))
    shown = np.abs(np.arange(COUNT) - begin[:, None]) < 3
    paths = transform_points(maps, np.repeat(rest[:, None], COUNT, 1))
    found = estimate_stabilization(paths, shown, np.full(shown.shape, 0.1), FRAME, "similarity")
    assert np.abs(found.apply(paths) - rest[:, None]).max() < 0.01


def test_a_calm_camera_keeps_the_pan_and_loses_the_shaking():
    t = np.arange(60)
    shaking = np.random.default_rng(2).normal(size=60) * 4
    matrices = np.tile(np.eye(3), (60, 1, 1))
    matrices[:, 0, 2] = 3 * t + shaking
    calm = from_matrices(matrices).smooth(12, SIZE)
    seen = 3 * t + shaking - calm.output_matrices[:, 0, 2]  # where the calm camera looks
    assert np.std(seen - 3 * t) < 0.35 * np.std(shaking)


def from_matrices(matrices):
    return replace(Transforms.identity(len(matrices)), matrices=matrices)


def from_shifts(shifts):
    return from_matrices(np.array([[[1.0, 0, x], [0, 1, y], [0, 0, 1]] for x, y in shifts]))


def make_roll(times, degrees, zoom=1.0):
    """Return (T, 3, 3) maps of a steady roll and zoom about the center of a 640 x 480 frame."""
    maps = [cv2.getRotationMatrix2D((320, 240), float(degrees * t), zoom**t) for t in times]
    return np.array([[*matrix, (0, 0, 1)] for matrix in maps])


@pytest.mark.parametrize(("degrees", "zoom"), [(4, 1.0), (-25, 1.0), (0, 1.05), (10, 0.97)])
def test_smoothing_preserves_steady_motion_despite_dropped_frames(degrees, zoom):
    times = np.delete(np.arange(34), [9, 20])
    tilt = np.array([[1.1, 0.1, 0], [0, 1, 0], [2e-4, -1e-4, 1]])
    to_center, back = from_shifts([(-320, -240), (320, 240)]).matrices
    path = from_shifts(np.outer(times, (3, -1))).matrices @ make_roll(times, degrees, zoom)
    smooth = from_matrices(path @ back @ tilt @ to_center).smooth(24, (480, 640), times)
    assert np.abs(smooth.output_matrices - np.eye(3)).max() < 1e-6


def test_a_roll_keeps_its_scale_while_the_target_is_occluded():
    rest = np.array([[300.0, 240], [340, 240]])
    paths = transform_points(make_roll(range(COUNT), 15), np.repeat(rest[:, None], COUNT, 1))
    shown = np.tile(np.abs(np.arange(COUNT) - 6) > 3, (2, 1))
    transforms = estimate_stabilization(paths, shown, np.full(shown.shape, 0.1), 0, "similarity")
    assert np.abs(transforms.apply(paths) - rest[:, None]).max() < 1e-6


def measure_background_drift(paths, shown, shake, model):
    """Return the largest motion of a static corner point after locking onto the dominant motion."""
    paths = paths + shake + np.random.default_rng(1).normal(0, 0.1, paths.shape)
    weights = weigh_dominant_motion(paths, shown, 0.25)
    transforms = estimate_stabilization(paths, shown, np.full(shown.shape, 0.25), 0, model, weights)
    return np.abs(transforms.apply(60 + shake) - 60 - shake[0]).max()


@pytest.mark.parametrize("model", ["translation", "similarity", "affine", "perspective"])
@pytest.mark.parametrize("center", [(310, 240), (0, 240)], ids=["centered", "at the side"])
def test_a_large_densely_tracked_foreground_is_ignored(model, center):
    grid, t = lattice(20), np.arange(16)
    distance = length(grid - center)
    on_object = distance < np.quantile(distance, 0.45)
    swaying = grid[on_object, None] + np.outer(np.sin(t / 3), (10, 0))
    paths = np.concatenate([np.repeat(grid[~on_object, None], 16, 1), swaying, swaying])
    shake = np.random.default_rng(0).uniform(-3, 3, (16, 2))
    assert measure_background_drift(paths, np.ones(paths.shape[:2], bool), shake, model) < 0.25


def test_a_passing_object_may_briefly_cover_most_of_the_frame():
    grid, top = lattice(20), 15.0 * np.arange(48) - 260
    static = np.repeat(grid[:, None], 48, 1)
    truck = grid[grid[:, 1] < 320, None] + np.outer(top - 40, (0, 1))
    shown = np.r_[np.abs(static[..., 1] - top - 140) > 140, np.abs(truck[..., 1] - 240) <= 200]
    shake = np.random.default_rng(0).uniform(-3, 3, (48, 2))
    assert measure_background_drift(np.r_[static, truck], shown, shake, "similarity") < 0.25


def test_flickering_tracks_with_parallax_add_no_jitter():
    grid, t = lattice(40), np.arange(30)
    speed = np.linspace(0, 0.4, len(grid))[:, None]
    paths = grid[:, None] + (speed * t)[..., None]
    shown = (speed < 0.25) | (t % 2 == 0)
    transforms = estimate_stabilization(
        paths, shown, 0.25 * shown, 0, "translation", np.ones(len(grid))
    )
    assert np.abs(np.diff(transforms.apply(paths), 2, axis=1)).max() < 0.05


def test_the_background_lock_restarts_after_all_tracks_break():
    paths = lattice(40)[:, None] + np.random.default_rng(0).uniform(-3, 3, (COUNT, 2))
    shown = np.arange(len(paths))[:, None] % 2 == np.arange(COUNT) // 6
    transforms = estimate_stabilization(
        paths, shown, 0.1 * shown, 0, "similarity", np.ones(len(paths))
    )
    assert np.ptp(transforms.apply(paths)[:, 6:], axis=1).max() < 1e-6


@pytest.mark.parametrize("width", [1, 5])
@pytest.mark.parametrize("side", [(1, 0), (0, 1), (-1, 0), (0, -1)])
def test_every_border_is_filled_from_a_distant_reference_frame(side, width):
    scene = np.random.default_rng(0).integers(1, 256, (60, 80, 3), np.uint8)
    shifts = np.outer(np.arange(200) != 3, side) * width
    plates = [scene[6 + y : 54 + y, 6 + x : 70 + x] for x, y in shifts]
    frame, missing = render_stabilized_frame(150, plates, from_shifts(shifts), from_shifts(shifts))
    assert not missing.any()
    np.testing.assert_array_equal(frame, plates[3])


def test_a_narrow_border_that_no_frame_covers_is_inpainted():
    shifted = from_shifts([(-3, 3)] * 2)
    frame, missing = render_stabilized_frame(
        0, np.full((2, 96, 128, 3), 90, np.uint8), shifted, shifted
    )
    assert (frame == 90).all() and not missing.any()


def test_smoothing_cropping_filling_and_interpolation_stop_at_cuts():
    parts = {0: from_shifts([(0, 0)] * 3), 1: from_shifts([(8, 0)] * 3)}
    both = Transforms.join(parts, np.repeat([0, 1], 3))
    assert np.abs(both.smooth(6, (48, 64)).output_matrices - np.eye(3)).max() < 1e-9
    np.testing.assert_allclose(
        both.crop((48, 64)).output_matrices[2:4, 0, 0], [1, 4 / 3], rtol=0.03
    )
    assert render_stabilized_frame(3, np.ones((6, 48, 64, 3), np.uint8), both, both)[1][:, :8].all()
    assert both.apply(np.zeros((2, 2)), np.array([2.25, 2.75]))[:, 0].tolist() == [0, 8]


def test_every_shot_of_a_run_is_stabilized(tmp_path, caplog):
    rng, shots = np.random.default_rng(0), np.repeat([0, 1, 2], [9, 5, 6])
    noise = [cv2.GaussianBlur(rng.normal(size=(80, 100, 3)), (0, 0), 2) for _ in range(3)]
    shake = rng.integers(0, 5, (len(shots), 2))
    for t, (shot, (x, y)) in enumerate(zip(shots, shake, strict=True)):
        frame = 250 * noise[shot][y : y + 64, x : x + 80] + np.roll((80, 120, 170), shot)
        Image.fromarray(frame.clip(0, 255).astype(np.uint8)).save(tmp_path / f"{t}.png")
    run = preprocess_video(tmp_path, tmp_path / "run", "draft")
    places = run.transforms(11, "similarity").apply(40.0 - shake)
    np.testing.assert_allclose(places, 40 - shake[[0, 11, 14]][shots], atol=0.3)
    queries = np.array([[2, 30, 40], [16, 30, 40]], np.float32)
    places = run.transforms(2, "translation", queries).apply(40.0 - shake)
    np.testing.assert_allclose(places, 40 - shake[[2, 9, 16]][shots], atol=0.5)
    assert "the shot at frame 9 has no target" in caplog.text


def test_borders_are_filled_or_cut_away():
    wide = cv2.GaussianBlur(np.random.default_rng(3).normal(size=(300, 500, 3)), (0, 0), 3)
    wide = np.rint(255 * (wide - wide.min()) / np.ptp(wide)).astype(np.uint8)
    plates = np.stack([wide[50:250, 50 + 10 * t : 350 + 10 * t] for t in range(8)])
    matrices = np.tile(np.eye(3), (8, 1, 1))
    matrices[:, 0, 2] = 10 * np.arange(8)
    still = from_matrices(matrices)
    black, missing = render_stabilized_frame(5, plates, still, None)
    assert missing[:, :50].all() and not missing[:, 51:].any() and not black[:, :50].any()
    filled, missing = render_stabilized_frame(5, plates, still, still)
    assert not missing.any()
    assert np.abs(filled.astype(int) - plates[0]).max() <= 3
    cropped = still.crop((200, 300))
    for t in range(8):
        assert cropped.warp_frame(t, plates[t])[1].all()
    with pytest.raises(OmniError, match="hardly overlap"):
        from_matrices(matrices * [[1, 1, 9], [1, 1, 1], [1, 1, 1]]).crop((200, 300))


@pytest.mark.slow
@pytest.mark.parametrize(("options", "still"), [([], "ground"), (["--label", "1"], "square")])
def test_a_run_holds_its_ground_or_a_thing_still(plate_run, tmp_path, options, still):
    """The picture pans by (-2, -1) pixels a frame, the square over it moves by (3, 1)."""
    main(["stabilize", str(plate_run.folder), "-o", str(tmp_path / "s.####.png"), *options])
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
    with pytest.raises(OmniError, match="is no span of time"):
        stabilize_video(plate_run.folder, tmp_path / "x.mp4", smooth="soon")


@pytest.mark.slow
def test_a_thing_that_is_lost_is_told_of_and_pins_hold_it(plate_run, tmp_path, caplog):
    plate_run.transforms(0, "similarity", object_queries(plate_run, None, 1))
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
        held = load(folder).transforms(0, "translation", query)
        return length(held.apply(truth) - truth[:, :1]).max()

    assert moved() > 8 and re.search(r"is lost in \d of 8 frames, first in frame 10\d", caplog.text)
    for t, (x, y) in enumerate(truth[0, 1:], 1):
        main(["edit", str(folder), "--pin", f"0,18,26:{t},{y},{x}"])
    assert moved() < 0.5 and "is lost" not in caplog.text


def test_error_ellipses_turn_and_grow_with_the_picture_as_drawn_errors_do():
    matrices = np.array([np.eye(3), [[1.2, -1.6, 5], [1.6, 1.2, 9], [1e-3, 0, 1]]])
    hold, one = replace(Transforms.identity(2), matrices=matrices), np.ones((1, 2), np.float32)
    xy, about = np.full((1, 2, 2), 40.0), (np.zeros((1, 3)), SIZE, Timeline.uniform(2, 24.0))
    tracks = Tracks(xy, one > 0, one, one, one / 2, *about, aspect=3 * one, correlation=-0.4 * one)
    drawn = np.random.default_rng(0).multivariate_normal(xy[0, 0], tracks.covariance[0, 0], 10**5)
    expected = [np.cov(cv2.perspectiveTransform(drawn[None], each)[0].T) for each in matrices]
    np.testing.assert_allclose(hold.apply_to_tracks(tracks).covariance[0], expected, rtol=0.03)
