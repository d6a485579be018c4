"""Removal of a pattern that is fixed to the sensor."""

from dataclasses import replace

import cv2
import numpy as np
import pytest
from footage import SIZE, pan

import omni
from omni.io.video.source import open_video
from omni.preprocess.sensor_pattern import has_fixed_layer, remove_sensor_pattern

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
    remainder = decode(remove_sensor_pattern(record(tmp_path, scene + pattern), tmp_path)) - scene
    assert remainder.mean(0)[8:-8, 8:-8].std() < 0.4 * pattern.std()


def test_the_pattern_is_estimated_once_for_each_video(tmp_path):
    video, file = (
        record(tmp_path, 0.15 * pan(6) + PATTERNS["pixels"]),
        tmp_path / "fixed_pattern.npz",
    )
    first, written = decode(remove_sensor_pattern(video, tmp_path)), file.stat().st_mtime_ns
    assert np.array_equal(decode(remove_sensor_pattern(video, tmp_path)), first)
    assert file.stat().st_mtime_ns == written
    clean = record(tmp_path, 0.15 * pan(6))
    assert np.abs(decode(remove_sensor_pattern(clean, tmp_path)) - decode(clean)).mean() < 0.5


def test_only_the_processed_region_is_corrected(tmp_path):
    scene = 0.15 * pan(6)
    video = replace(record(tmp_path, scene + PATTERNS["pixels"]), crop=(48, 0, 80, 96))
    corrected = decode(remove_sensor_pattern(video, tmp_path))
    assert np.array_equal(corrected[..., :48], decode(video)[..., :48])
    assert (corrected - scene).mean(0)[8:-8, 56:-8].std() < 1.2


def test_static_background_is_kept_beside_a_moving_object(tmp_path):
    scene = 0.15 * pan(8, 0, 0)
    for t in range(8):
        scene[t, 24:72, 10 + 2 * t : 58 + 2 * t] = 0.2 * pan(1)[0, 48:, 80:]
    video = record(tmp_path, scene + PATTERNS["pixels"])
    corrected = decode(remove_sensor_pattern(video, tmp_path))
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
    assert not has_fixed_layer(video)


@pytest.mark.parametrize("period, attenuates", [(4.3, True), (6.1, True), (3.7, False)])
def test_a_strong_honeycomb_is_detected_and_removed(tmp_path, period, attenuates):
    (y, x), angles, scene = np.indices(SIZE), 0.2 + np.arange(3) * np.pi / 3, 0.6 * pan(6) + 30
    comb = sum(np.cos(2 * np.pi / period * (x * np.cos(a) + y * np.sin(a))) for a in angles) / 6
    video = record(tmp_path, scene * (1 + 0.7 * comb) if attenuates else scene + 80 * comb)
    assert has_fixed_layer(video)
    assert (decode(remove_sensor_pattern(video, tmp_path)) - scene)[:, 8:-8, 8:-8].std() < 2.5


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


@pytest.mark.slow
def test_dark_pan_is_tracked_through_the_pattern(tmp_path):
    video = record(tmp_path, 0.1 * pan(4) + PATTERNS["pixels"] + PATTERNS["columns"] / 2)
    settings = [
        "data.resolution=0",
        "threads=1",
        "flow.workers=1",
        "data.remove_fixed_pattern=true",
    ]
    queries = np.array([[0, y, x] for y in (35, 60) for x in (50, 90)], np.float32)
    found = omni.track_points(video.path, queries, config="draft", overrides=settings, fit=False)
    truth = queries[:, None, :0:-1] - np.arange(4)[:, None] * [2, 1]
    assert np.abs(found.tracks - truth).max() < 1
