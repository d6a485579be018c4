"""Stabilization of tracks with known motion, border filling, and the `omni stabilize` command."""

import csv
import re
from dataclasses import replace

import cv2
import numpy as np
import pytest
from footage import SIZE
from PIL import Image

from omni.cli.main import main
from omni.core.region import Region
from omni.core.timeline import Timeline
from omni.editing.border_fill import render_stabilized_frame
from omni.editing.dominant_motion import weigh_dominant_motion
from omni.editing.motion_cues import find_moving_objects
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

NUM_FRAMES = 12
REFERENCE_FRAME = 4


def make_motion(model):
    """Return (T, 3, 3) transforms from the reference frame to each frame."""
    t = np.arange(NUM_FRAMES) - REFERENCE_FRAME
    maps = np.tile(np.eye(3), (NUM_FRAMES, 1, 1))
    maps[:, 0, 2], maps[:, 1, 2] = 9 * t, -4 * t
    if model != "translation":
        angle, scale = 0.02 * t, 1.01**t
        maps[:, 0, 0] = maps[:, 1, 1] = scale * np.cos(angle)
        maps[:, 1, 0], maps[:, 0, 1] = scale * np.sin(angle), -scale * np.sin(angle)
    if model in ("affine", "perspective"):
        maps[:, 0, 1] += 0.01 * t
    if model == "perspective":
        maps[:, 2, 0] = 2e-5 * t
    return maps


@pytest.mark.parametrize("model", ["translation", "similarity", "affine", "perspective"])
def test_fit_tolerates_one_third_outliers(model):
    rng, maps = np.random.default_rng(0), make_motion(model)
    points = rng.uniform((0, 0), (640, 480), (120, 2))
    outlier_velocity = np.where(np.arange(120)[:, None] < 40, rng.normal(size=(120, 2)) * 5, 0)
    moved = (
        points[:, None]
        + outlier_velocity[:, None] * (np.arange(NUM_FRAMES) - REFERENCE_FRAME)[:, None]
    )
    paths = transform_points(maps, moved)
    visible = rng.random(paths.shape[:2]) < 0.8
    noisy = paths + 0.1 * rng.normal(size=paths.shape)
    transforms = estimate_stabilization(
        noisy, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, model
    )
    stabilized = transforms.apply(transform_points(maps, np.repeat(points[:, None], NUM_FRAMES, 1)))
    assert np.abs(stabilized - points[:, None]).max() < 0.25
    np.testing.assert_allclose(transforms.matrices[REFERENCE_FRAME], np.eye(3), atol=1e-9)
    between = transforms.apply(transform_points(maps[5:6], points[:, None]), np.array([5.0]))
    np.testing.assert_allclose(between[:, 0], stabilized[:, 5], atol=1e-9)


def make_grid(step):
    """Return (N, 2) grid points that cover most of a 640 x 480 frame."""
    return np.stack(np.mgrid[40.0:600:step, 40.0:450:step], -1).reshape(-1, 2)


def deform(points):
    """Return the (N, T, 2) tracks of (N, 2) reference points on a waving cloth."""
    wave = np.sin(points[:, None, ::-1] / 90 + 0.3 * np.arange(NUM_FRAMES)[:, None])
    start = np.sin(points[:, None, ::-1] / 90 + 0.3 * REFERENCE_FRAME)
    return (
        points[:, None]
        + 6 * (wave - start)
        + 3 * (np.arange(NUM_FRAMES) - REFERENCE_FRAME)[:, None]
    )


def test_warp_removes_non_rigid_motion():
    points = make_grid(40)
    visible = np.ones((len(points), NUM_FRAMES), bool)
    transforms = estimate_stabilization(
        deform(points), visible, np.full(visible.shape, 0.05), REFERENCE_FRAME, "warp"
    )
    others = points[(points < (540, 420)).all(1)] + 17
    error = transforms.apply(deform(others)) - others[:, None]
    assert np.abs(error).max() < 0.25
    positions = transforms.compute_source_xy(9, (480, 640))
    column, row = others.astype(int).T
    np.testing.assert_allclose(
        positions[row, column], deform(np.floor(others) + 0.5)[:, 9], atol=0.3
    )


@pytest.mark.parametrize("sigma", [0.1, 3.0], ids=["overconfident", "calibrated"])
@pytest.mark.slow
def test_warp_ignores_outlier_tracks(sigma):
    points, rng = make_grid(20), np.random.default_rng(0)
    wrong = (rng.random((len(points), 1)) < 0.1) & (np.arange(NUM_FRAMES) != REFERENCE_FRAME)
    paths = deform(points) + wrong[..., None] * rng.normal(size=(len(points), NUM_FRAMES, 2)) * 3
    transforms = estimate_stabilization(
        paths, np.ones_like(wrong), np.where(wrong, sigma, 0.1), REFERENCE_FRAME, "warp"
    )
    error = np.linalg.norm(transforms.apply(deform(points)) - points[:, None], axis=-1)
    assert np.quantile(error[wrong], 0.9) < 0.5


@pytest.mark.parametrize("width", [500, 600], ids=["most", "all"])
def test_warp_uses_occluded_points_when_few_are_visible(width):
    points = make_grid(40)
    visible = (points[:, :1] > width) | (np.arange(NUM_FRAMES) < 8)
    transforms = estimate_stabilization(
        deform(points), visible, np.where(visible, 0.1, 0.5), REFERENCE_FRAME, "warp"
    )
    assert np.abs(transforms.apply(deform(points)) - points[:, None]).max() < 0.25
    lost = np.where(visible[..., None], deform(points), 1e4)
    transforms = estimate_stabilization(
        lost, visible, np.where(visible, 0.1, np.inf), REFERENCE_FRAME, "warp"
    )
    assert np.abs(transforms.apply(deform(points)) - points[:, None])[visible].max() < 0.25


@pytest.mark.parametrize("shift", [(-90, 0), (90, 0), (0, 90)])
def test_large_articulated_motion_does_not_fold_the_image(shift):
    grids = np.mgrid[220.0:420:5, 150.0:200:5], np.mgrid[310.0:330:5, 200.0:300:5]
    body, limb = (np.stack(grid, -1).reshape(-1, 2) for grid in grids)
    points = np.concatenate([body, limb])
    swing = np.clip((points[:, 1:] - 200) / 60, 0, 1) * shift
    paths = np.stack([points, points + swing], 1)
    visible = np.ones(paths.shape[:2], bool)
    transforms = estimate_stabilization(paths, visible, np.full(visible.shape, 0.5), 0, "warp")
    down, across = np.gradient(transforms.compute_source_xy(1, (480, 640)), axis=(0, 1))
    assert np.linalg.det(np.stack([across, down], -1)).min() > 0
    upper = body[:, 1] < 180
    assert np.abs(transforms.apply(paths)[: len(body)][upper, 1] - body[upper]).max() < 1


COLLINEAR_POINTS = np.linspace((100.0, 100), (300, 200), 12)


@pytest.mark.parametrize(
    ("model", "points"),
    [
        ("similarity", COLLINEAR_POINTS[[0] * 12]),
        ("affine", COLLINEAR_POINTS),
        ("perspective", np.vstack([COLLINEAR_POINTS, (100, 300)])),
        ("warp", COLLINEAR_POINTS),
    ],
)
def test_degenerate_points_are_rejected(model, points):
    paths = transform_points(make_motion("similarity"), np.repeat(points[:, None], NUM_FRAMES, 1))
    visible = np.ones(paths.shape[:2], bool)
    with pytest.raises(OmniError, match="coincident or collinear"):
        estimate_stabilization(paths, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, model)


@pytest.mark.parametrize("model", ["similarity", "affine", "perspective", "warp"])
def test_one_frame_with_collinear_points_is_tolerated(model):
    points = np.vstack([COLLINEAR_POINTS, [(100, 300), (400, 50), (350, 400)]])
    paths = transform_points(make_motion("similarity"), np.repeat(points[:, None], NUM_FRAMES, 1))
    visible = (np.arange(len(points))[:, None] < len(COLLINEAR_POINTS)) | (
        np.arange(NUM_FRAMES) != 8
    )
    transforms = estimate_stabilization(
        paths, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, model
    )
    assert np.abs(transforms.apply(paths) - points[:, None]).max() < 0.5


def test_alignment_is_chained_through_short_tracks():
    """No point is visible for more than five frames."""
    maps, begin = make_motion("similarity"), np.arange(90) % NUM_FRAMES
    points = np.random.default_rng(1).uniform((0, 0), (640, 480), (90, 2))
    visible = np.abs(np.arange(NUM_FRAMES) - begin[:, None]) < 3
    paths = transform_points(maps, np.repeat(points[:, None], NUM_FRAMES, 1))
    transforms = estimate_stabilization(
        paths, visible, np.full(visible.shape, 0.1), REFERENCE_FRAME, "similarity"
    )
    assert np.abs(transforms.apply(paths) - points[:, None]).max() < 0.01


def test_smoothing_keeps_the_pan_and_removes_shake():
    t = np.arange(60)
    shaking = np.random.default_rng(2).normal(size=60) * 4
    matrices = np.tile(np.eye(3), (60, 1, 1))
    matrices[:, 0, 2] = 3 * t + shaking
    smoothed = from_matrices(matrices).smooth(12, SIZE)
    camera_path = 3 * t + shaking - smoothed.output_matrices[:, 0, 2]
    assert np.std(camera_path - 3 * t) < 0.35 * np.std(shaking)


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
    points = np.array([[300.0, 240], [340, 240]])
    paths = transform_points(
        make_roll(range(NUM_FRAMES), 15), np.repeat(points[:, None], NUM_FRAMES, 1)
    )
    visible = np.tile(np.abs(np.arange(NUM_FRAMES) - 6) > 3, (2, 1))
    transforms = estimate_stabilization(
        paths, visible, np.full(visible.shape, 0.1), 0, "similarity"
    )
    assert np.abs(transforms.apply(paths) - points[:, None]).max() < 1e-6


def measure_background_drift(paths, visible, shake, model):
    """Return the largest motion of a static corner point after locking onto the dominant motion."""
    paths = paths + shake + np.random.default_rng(1).normal(0, 0.1, paths.shape)
    weights = weigh_dominant_motion(paths, visible, 0.25)
    transforms = estimate_stabilization(
        paths, visible, np.full(visible.shape, 0.25), 0, model, weights
    )
    return np.abs(transforms.apply(60 + shake) - 60 - shake[0]).max()


@pytest.mark.parametrize("model", ["translation", "similarity", "affine", "perspective"])
@pytest.mark.parametrize("center", [(310, 240), (0, 240)], ids=["centered", "at the side"])
def test_a_large_densely_tracked_foreground_is_ignored(model, center):
    grid, t = make_grid(20), np.arange(16)
    distance = length(grid - center)
    on_object = distance < np.quantile(distance, 0.45)
    swaying = grid[on_object, None] + np.outer(np.sin(t / 3), (10, 0))
    paths = np.concatenate([np.repeat(grid[~on_object, None], 16, 1), swaying, swaying])
    shake = np.random.default_rng(0).uniform(-3, 3, (16, 2))
    assert measure_background_drift(paths, np.ones(paths.shape[:2], bool), shake, model) < 0.25


def test_a_passing_object_may_briefly_cover_most_of_the_frame():
    grid, top = make_grid(20), 15.0 * np.arange(48) - 260
    static = np.repeat(grid[:, None], 48, 1)
    truck = grid[grid[:, 1] < 320, None] + np.outer(top - 40, (0, 1))
    visible = np.r_[np.abs(static[..., 1] - top - 140) > 140, np.abs(truck[..., 1] - 240) <= 200]
    shake = np.random.default_rng(0).uniform(-3, 3, (48, 2))
    assert measure_background_drift(np.r_[static, truck], visible, shake, "similarity") < 0.25


def test_flickering_tracks_with_parallax_add_no_jitter():
    grid, t = make_grid(40), np.arange(30)
    speed = np.linspace(0, 0.4, len(grid))[:, None]
    paths = grid[:, None] + (speed * t)[..., None]
    visible = (speed < 0.25) | (t % 2 == 0)
    transforms = estimate_stabilization(
        paths, visible, 0.25 * visible, 0, "translation", np.ones(len(grid))
    )
    assert np.abs(np.diff(transforms.apply(paths), 2, axis=1)).max() < 0.05


def test_the_background_lock_restarts_after_all_tracks_break():
    paths = make_grid(40)[:, None] + np.random.default_rng(0).uniform(-3, 3, (NUM_FRAMES, 2))
    visible = np.arange(len(paths))[:, None] % 2 == np.arange(NUM_FRAMES) // 6
    transforms = estimate_stabilization(
        paths, visible, 0.1 * visible, 0, "similarity", np.ones(len(paths))
    )
    assert np.ptp(transforms.apply(paths)[:, 6:], axis=1).max() < 1e-6


@pytest.mark.parametrize("width", [1, 5])
@pytest.mark.parametrize("side", [(1, 0), (0, 1), (-1, 0), (0, -1)])
def test_every_border_is_filled_from_a_distant_reference_frame(side, width):
    scene = np.random.default_rng(0).integers(1, 256, (60, 80, 3), np.uint8)
    shifts = np.outer(np.arange(200) != 3, side) * width
    frames = [scene[6 + y : 54 + y, 6 + x : 70 + x] for x, y in shifts]
    frame, missing = render_stabilized_frame(150, frames, from_shifts(shifts), from_shifts(shifts))
    assert not missing.any()
    np.testing.assert_array_equal(frame, frames[3])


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


@pytest.mark.slow
def test_every_shot_of_a_run_is_stabilized(tmp_path, caplog):
    rng, shots = np.random.default_rng(0), np.repeat([0, 1, 2], [9, 5, 6])
    noise = [cv2.GaussianBlur(rng.normal(size=(80, 100, 3)), (0, 0), 2) for _ in range(3)]
    shake = rng.integers(0, 5, (len(shots), 2))
    for t, (shot, (x, y)) in enumerate(zip(shots, shake, strict=True)):
        frame = 250 * noise[shot][y : y + 64, x : x + 80] + np.roll((80, 120, 170), shot)
        Image.fromarray(frame.clip(0, 255).astype(np.uint8)).save(tmp_path / f"{t}.png")
    run = preprocess_video(tmp_path, tmp_path / "run", "draft")
    positions = run.transforms(11, "similarity").apply(40.0 - shake)
    np.testing.assert_allclose(positions, 40 - shake[[0, 11, 14]][shots], atol=0.3)
    queries = np.array([[2, 30, 40], [16, 30, 40]], np.float32)
    positions = run.transforms(2, "translation", queries).apply(40.0 - shake)
    np.testing.assert_allclose(positions, 40 - shake[[2, 9, 16]][shots], atol=0.5)
    assert "the shot at frame 9 has no target" in caplog.text


def test_borders_are_filled_or_cropped():
    wide = cv2.GaussianBlur(np.random.default_rng(3).normal(size=(300, 500, 3)), (0, 0), 3)
    wide = np.rint(255 * (wide - wide.min()) / np.ptp(wide)).astype(np.uint8)
    frames = np.stack([wide[50:250, 50 + 10 * t : 350 + 10 * t] for t in range(8)])
    matrices = np.tile(np.eye(3), (8, 1, 1))
    matrices[:, 0, 2] = 10 * np.arange(8)
    transforms = from_matrices(matrices)
    black, missing = render_stabilized_frame(5, frames, transforms, None)
    assert missing[:, :50].all() and not missing[:, 51:].any() and not black[:, :50].any()
    filled, missing = render_stabilized_frame(5, frames, transforms, transforms)
    assert not missing.any()
    assert np.abs(filled.astype(int) - frames[0]).max() <= 3
    cropped = transforms.crop((200, 300))
    for t in range(8):
        assert cropped.warp_frame(t, frames[t])[1].all()
    with pytest.raises(OmniError, match="hardly overlap"):
        from_matrices(matrices * [[1, 1, 9], [1, 1, 1], [1, 1, 1]]).crop((200, 300))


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
    with pytest.raises(OmniError, match="invalid --smooth 'soon'"):
        stabilize_video(plate_run.folder, tmp_path / "x.mp4", smooth="soon")


@pytest.mark.slow
def test_lost_target_is_reported_and_recovered_with_pins(plate_run, tmp_path, caplog):
    plate_run.transforms(0, "similarity", object_queries(plate_run, None, 1))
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
        transforms = load(folder).transforms(0, "translation", query)
        return length(transforms.apply(truth) - truth[:, :1]).max()

    assert measure_drift() > 8 and re.search(
        r"is lost in \d of 8 frames, first in frame 10\d", caplog.text
    )
    for t, (x, y) in enumerate(truth[0, 1:], 1):
        main(["edit", str(folder), "--pin", f"0,18,26:{t},{y},{x}"])
    assert measure_drift() < 0.5 and "is lost" not in caplog.text


def test_transformed_covariances_match_monte_carlo_samples():
    matrices = np.array([np.eye(3), [[1.2, -1.6, 5], [1.6, 1.2, 9], [1e-3, 0, 1]]])
    transforms = replace(Transforms.identity(2), matrices=matrices)
    one = np.ones((1, 2), np.float32)
    xy, metadata = np.full((1, 2, 2), 40.0), (np.zeros((1, 3)), SIZE, Timeline.uniform(2, 24.0))
    tracks = Tracks(
        xy, one > 0, one, one, one / 2, *metadata, aspect=3 * one, correlation=-0.4 * one
    )
    samples = np.random.default_rng(0).multivariate_normal(xy[0, 0], tracks.covariance[0, 0], 10**5)
    expected = [np.cov(cv2.perspectiveTransform(samples[None], matrix)[0].T) for matrix in matrices]
    np.testing.assert_allclose(
        transforms.apply_to_tracks(tracks).covariance[0], expected, rtol=0.03
    )


def test_labeled_objects_fill_borders_only_if_they_stay_in_place():
    labels, camera = np.zeros((5, 40, 60), np.uint8), np.tile(np.eye(3), (5, 1, 1))
    for t in range(5):
        camera[t, 0, 2] = 3 * t
        labels[t, 2:14, 30 - 3 * t : 42 - 3 * t], labels[t, 24:36, 30:42] = 1, 2
    region = Region((40, 60), (0, 0), (40, 60), (40, 60))
    moving = find_moving_objects(2, labels, np.zeros(5), region, camera)
    assert moving[labels[2] == 2].all() and not moving[:20].any()
