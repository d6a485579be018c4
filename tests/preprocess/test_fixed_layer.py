"""A layer that is fixed in the image is found and removed, and static ground is not."""

from dataclasses import replace

import cv2
import numpy as np
import pytest
from footage import SIZE, pan

import omni
from omni.config import load_config
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.preprocess.fixed_layer.detection import Layers, detect_layers
from omni.preprocess.fixed_layer.fence import find_wires
from omni.preprocess.fixed_layer.removal import leaves_residue, remove_fixed_layer
from omni.preprocess.flow.dis import DisFlow

_RNG = np.random.default_rng(1)
PATTERNS = {
    "pixels": _RNG.normal(0, 3, SIZE),
    "columns": np.broadcast_to(_RNG.normal(0, 3, SIZE[1]), SIZE),
    "hot pixels": 60.0 * (_RNG.random(SIZE) < 0.01),
}


def record(folder, scene):
    """Open (T, h, w) gray levels as a video, with sensor noise."""
    noisy = scene[..., None] + np.random.default_rng(0).normal(0, 1.5, (*scene.shape, 3))
    np.save(folder / "video.npy", np.rint(noisy).clip(0, 255).astype(np.uint8))
    return open_video(folder / "video.npy")


def decode(video):
    return np.stack(list(video)).mean(-1)


@pytest.mark.parametrize("kind", PATTERNS)
def test_pattern_is_removed(tmp_path, kind):
    scene, pattern = 0.15 * pan(6), PATTERNS[kind]
    assert detect_layers(record(tmp_path, scene + pattern).contrast_enhanced()) is Layers.FIXED
    remainder = decode(remove_fixed_layer(record(tmp_path, scene + pattern), tmp_path)) - scene
    assert remainder.mean(0)[8:-8, 8:-8].std() < 0.4 * pattern.std()


def test_the_pattern_is_estimated_once_for_each_video(tmp_path):
    video, file = (
        record(tmp_path, 0.15 * pan(6) + PATTERNS["pixels"]),
        tmp_path / "fixed_pattern.npz",
    )
    first, written = decode(remove_fixed_layer(video, tmp_path)), file.stat().st_mtime_ns
    assert np.array_equal(decode(remove_fixed_layer(video, tmp_path)), first)
    assert file.stat().st_mtime_ns == written
    clean = record(tmp_path, 0.15 * pan(6))
    assert np.abs(decode(remove_fixed_layer(clean, tmp_path)) - decode(clean)).mean() < 0.5


def test_only_the_processed_region_is_corrected(tmp_path):
    scene = 0.15 * pan(6)
    video = replace(record(tmp_path, scene + PATTERNS["pixels"]), crop=(48, 0, 80, 96))
    corrected = decode(remove_fixed_layer(video, tmp_path))
    assert np.array_equal(corrected[..., :48], decode(video)[..., :48])
    assert (corrected - scene).mean(0)[8:-8, 56:-8].std() < 1.2


def test_static_background_is_kept_beside_a_moving_object(tmp_path):
    scene = 0.15 * pan(8, 0, 0)
    for t in range(8):
        scene[t, 24:72, 10 + 2 * t : 58 + 2 * t] = 0.2 * pan(1)[0, 48:, 80:]
    video = record(tmp_path, scene + PATTERNS["pixels"])
    corrected = decode(remove_fixed_layer(video, tmp_path))
    assert np.abs(corrected - decode(video))[..., 96:].mean() < 0.05
    assert (corrected - scene).mean(0)[32:64, 30:52].std() < 1.5


@pytest.mark.parametrize("kind", ["pan", "static", "haze", "fast object"])
def test_other_video_has_no_fixed_layer(tmp_path, kind):
    scene = pan(8) if kind == "pan" else pan(8, 0, 0)[:, ::-1].copy()
    if kind == "static":
        scene += PATTERNS["pixels"]
    for t, veil in enumerate(pan(8, 3, 0)):
        if kind == "haze":
            scene[t] = scene[t] / 2 + 2 * cv2.GaussianBlur(veil, (0, 0), 4) - 220
        elif kind == "fast object":
            scene[t, 30:60, 10 * t : 30 + 10 * t] = 10
    video = record(tmp_path, scene)
    assert detect_layers(video) is (Layers.DOUBTFUL if kind == "haze" else Layers.ONE)


@pytest.mark.parametrize("period, attenuates", [(4.3, True), (6.1, True), (3.7, False)])
def test_a_strong_honeycomb_is_detected_and_removed(tmp_path, period, attenuates):
    (y, x), angles, scene = np.indices(SIZE), 0.2 + np.arange(3) * np.pi / 3, 0.6 * pan(6) + 30
    comb = sum(np.cos(2 * np.pi / period * (x * np.cos(a) + y * np.sin(a))) for a in angles) / 6
    video = record(tmp_path, scene * (1 + 0.7 * comb) if attenuates else scene + 80 * comb)
    assert detect_layers(video) is (Layers.LIKELY if attenuates else Layers.FIXED)
    assert not find_wires(list(video)).any()
    assert (decode(remove_fixed_layer(video, tmp_path)) - scene)[:, 8:-8, 8:-8].std() < 2.5


def test_ground_under_moving_light_rests_and_the_summary_names_the_setting(tmp_path):
    light = np.stack([cv2.GaussianBlur(frame, (0, 0), 4) for frame in pan(6, 2, 0)]) / 150
    video = record(tmp_path, (120 + 3 * PATTERNS["pixels"]) * light)
    run = omni.track(
        video.path,
        tmp_path / "run",
        config="draft",
        overrides=["data.resolution=0"],
        previews=False,
    )
    assert np.median(np.ptp(np.load(run.paths.unfitted_tracks)["tracks"][..., 0], axis=1)) < 0.5
    assert "data.remove_fixed_pattern" in run.report["stages"]["quality"]["warnings"][0]


@pytest.mark.parametrize("contrast", [0.1, 1])
def test_a_soft_scene_that_moves_slowly_has_no_fixed_layer(tmp_path, contrast):
    scene = np.stack([cv2.GaussianBlur(frame, (0, 0), 3) for frame in pan(14, 1, 0)])
    assert detect_layers(record(tmp_path, 5 * contrast * (scene - 120))) is Layers.ONE


def test_the_pattern_is_removed_from_the_plain_part_of_a_pan_too(tmp_path):
    scene = 0.15 * pan(6, 2, 0)
    scene[:, 64:] = 20
    corrected = decode(remove_fixed_layer(record(tmp_path, scene + PATTERNS["pixels"]), tmp_path))
    assert (corrected - scene).mean(0)[76:-4, 8:-8].std() < 1.2


@pytest.mark.parametrize("sigma", [0.6, 2], ids=["sand", "pebbles"])
def test_ground_under_hard_light_is_no_fixed_layer(tmp_path, sigma):
    ground = cv2.GaussianBlur(PATTERNS["pixels"], (0, 0), sigma)
    leaves = np.stack([cv2.GaussianBlur(frame, (0, 0), 4) for frame in pan(6, 2, 0)])
    light = 0.3 + 0.7 / (1 + np.exp(-5 * (leaves - leaves.mean()) / leaves.std()))
    video = record(tmp_path, (150 + 25 * ground / ground.std()) * light)
    assert detect_layers(video) is not Layers.FIXED


@pytest.mark.parametrize("offsets", ["rows", "columns", None])
def test_uneven_gains_are_told_from_lit_grain_by_the_offsets_of_lines(tmp_path, offsets):
    scene = np.stack([cv2.GaussianBlur(frame, (0, 0), 3) for frame in pan(8, 1, 2)])
    shape = {"rows": (SIZE[0], 1), "columns": SIZE[1]}.get(offsets)
    stripes = np.random.default_rng(4).normal(0, 2, shape) if shape else 0
    video = record(tmp_path, scene * (1 + PATTERNS["pixels"] / 100) + stripes)
    assert detect_layers(video) is (Layers.FIXED if offsets else Layers.DOUBTFUL)


def test_bright_dots_are_filled_in_although_they_outweigh_a_soft_scene(tmp_path):
    scene = np.stack([cv2.GaussianBlur(frame, (0, 0), 3) for frame in pan(6)])
    dots = cv2.GaussianBlur(np.float32(np.random.default_rng(2).random(SIZE) < 0.018), (0, 0), 0.9)
    video = record(tmp_path, scene * (1 + 1.1 * (5 * dots).clip(max=1)))
    assert detect_layers(video) is Layers.FIXED
    assert not find_wires(list(video)).any()
    assert (decode(remove_fixed_layer(video, tmp_path)) - scene)[:, 8:-8, 8:-8].std() < 4


@pytest.mark.parametrize("is_compressed", [False, True])
def test_what_a_codec_leaves_of_a_pattern_is_blurred_and_reported(tmp_path, is_compressed):
    scene = np.stack([cv2.GaussianBlur(frame, (0, 0), 3) for frame in pan(12, 1, 1)])
    video = record(tmp_path, scene + 3 * PATTERNS["pixels"])
    if is_compressed:
        write_video(tmp_path / "video.mp4", list(video), 24, crf=26)
        video = open_video(tmp_path / "video.mp4")
    assert leaves_residue(video, tmp_path) == is_compressed
    flow = DisFlow().estimate(*list(remove_fixed_layer(video, tmp_path))[4:6])
    assert np.median(flow) < -0.6


def test_an_invalid_setting_gets_a_message():
    with pytest.raises(omni.OmniError, match="must be 'auto', True or False"):
        load_config("cpu", ["data.remove_fixed_pattern=maybe"])


def track(video, queries, *settings):
    overrides = ["data.resolution=0", "threads=1", "flow.workers=1", *settings]
    return omni.track_points(video.path, queries, config="draft", overrides=overrides, fit=False)


def test_a_scene_moves_behind_a_fence_whose_own_points_rest(tmp_path):
    y, x = np.indices(SIZE)
    video = record(tmp_path, np.where((x % 10 == 0) | (y % 10 == 0), 250, 0.6 * pan(6)))
    queries = np.float32([(0, 45.5, 65.5), (0, 55.5, 85.5), (0, 45.5, 60.5), (0, 50.5, 85.5)])
    speed = np.float32([1, 1, 0, 0])[:, None, None]
    truth = queries[:, None, :0:-1] - speed * np.arange(6)[:, None] * [2, 1]
    found = track(video, queries)
    assert np.abs(found.tracks - truth).max() < 1
    assert found.visible[2:].all()


@pytest.mark.slow
@pytest.mark.parametrize("setting", ["auto", "true", "false"])
def test_a_dark_pan_is_tracked_through_the_pattern_unless_that_is_switched_off(tmp_path, setting):
    video = record(tmp_path, 0.1 * pan(6) + PATTERNS["pixels"] + PATTERNS["columns"] / 2)
    queries = np.array([[0, y, x] for y in (35, 60) for x in (50, 90)], np.float32)
    found = track(video, queries, f"data.remove_fixed_pattern={setting}")
    truth = queries[:, None, :0:-1] - np.arange(6)[:, None] * [2, 1]
    assert (np.abs(found.tracks - truth).max() < 1) == (setting != "false")
