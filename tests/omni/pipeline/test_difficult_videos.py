"""Tracking on unusual formats and difficult content with exactly known motion."""

import cv2
import numpy as np
import pytest
import tifffile
from footage import SIZE, ffmpeg, linear, pan, write_plate

import omni
from omni.io.tracks.api import Tracks
from omni.tracking.edits.edit import Edit

SETTINGS = ["data.resolution=0", "threads=1", "flow.workers=1"]


def track(video, folder, xy, **settings):
    """Track (N, 2) points of the first frame without a fit."""
    queries = np.column_stack([np.zeros(len(xy)), np.asarray(xy, float)[:, ::-1]])
    np.savez(folder / "queries.npz", query_points=queries.astype(np.float32))
    overrides = [*SETTINGS, *(f"{name}={value}" for name, value in settings.items())]
    path = omni.track(
        video, folder / "run", config="cpu", overrides=overrides, queries=folder / "queries.npz"
    ).paths.unfitted_tracks
    return Tracks.load(path)


def save_frames(folder, images):
    folder.mkdir()
    for t, image in enumerate(images):
        cv2.imwrite(str(folder / f"{t:03d}.png"), np.rint(image).astype(np.uint8))
    return folder


def make_grid(x, y):
    return np.stack(np.meshgrid(x, y), -1).reshape(-1, 2).astype(float)


def overconfident_fraction(tracks, truth):
    """Return the fraction of positions that are marked visible but are off by over 3 sigma."""
    error = np.linalg.norm(tracks.tracks - truth, axis=-1)
    return ((error > 3 * tracks.sigma) & tracks.visible).mean()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["tiff", "exr", "dpx", "wide"])
def test_formats_are_tracked_in_display_pixels_with_source_frame_numbers(tmp_path, kind):
    frames, folder, stretch = pan(16), tmp_path / "plate", 1
    folder.mkdir()
    video, numbers = folder, np.arange(16)
    if kind == "tiff":
        video = folder / "stack.tif"
        tifffile.imwrite(video, (frames * 2 + 90).astype(np.uint16))
    elif kind == "wide":
        save_frames(tmp_path / "png", frames)
        video, stretch = folder / "wide.mkv", 2
        codec = ["-vf", "setsar=2", "-c:v", "ffv1"]
        ffmpeg("-framerate", 24, "-i", tmp_path / "png" / "%03d.png", *codec, video)
    for t, frame in enumerate(frames if kind in ("exr", "dpx") else []):
        if kind == "exr":
            color = np.dstack([linear(frame)] * 3).astype(np.float32)
            write_plate(folder / f"shot.{1001 + t}.exr", color, "float")
        else:
            color = np.dstack([frame / 255] * 3).astype(np.float32)
            write_plate(folder / f"{t:03d}.dpx", color, "uint16", **{"oiio:BitsPerSample": 10})
    if kind == "exr":
        numbers = numbers + 1001
    start = make_grid([60, 80, 100], [35, 55, 75]) * [stretch, 1]
    result = track(video, tmp_path, start)
    assert result.size == (SIZE[0], SIZE[1] * stretch)
    assert result.timeline.numbers.tolist() == numbers.tolist()
    truth = start[:, None] - np.arange(16)[:, None] * [2 * stretch, 1]
    assert np.abs(result.tracks - truth).max() < 0.3 * stretch
    assert result.visible.all()


@pytest.mark.slow
@pytest.mark.parametrize("bar", [np.s_[:, :16], np.s_[:, :, :20]])
def test_points_on_black_bars_are_static(tmp_path, bar):
    frames = pan(12)
    frames[bar] = 0
    rows, columns = (3, 9, 13) if bar == np.s_[:, :16] else (10, 50, 90), (3, 10, 17)
    start = make_grid(columns, rows)
    result = track(save_frames(tmp_path / "clip", frames), tmp_path, start)
    assert np.abs(result.tracks - start[:, None]).max() < 0.1 and result.visible.all()
    scene = make_grid([60, 90], [45, 60])
    truth = scene[:, None] - np.arange(12)[:, None] * [2, 1]
    moved = track(tmp_path / "clip", tmp_path, scene)
    assert np.abs(moved.tracks - truth).max() < 0.3


@pytest.mark.slow
def test_points_are_invisible_in_black_frames_and_recovered_afterward(tmp_path):
    gain = np.interp(np.arange(16), [0, 5, 7, 8, 10, 15], [1, 1, 0, 0, 1, 1])
    start = make_grid([60, 80, 100], [40, 60])
    clip = save_frames(tmp_path / "clip", pan(16) * gain[:, None, None])
    result = track(clip, tmp_path, start)
    assert not result.visible[:, 7:9].any() and result.visibility[:, 7:9].max() == 0
    truth = start[:, None] - np.arange(16)[:, None] * [2, 1]
    assert result.visible[:, 11:].all() and np.abs(result.tracks - truth)[:, 11:].max() < 0.5


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["checker", "fast"])
def test_ambiguous_motion_has_high_uncertainty(tmp_path, kind):
    if kind == "checker":
        x, y = np.meshgrid(np.arange(SIZE[1]), np.arange(SIZE[0]))
        frames = np.stack([((x - 8 * t) // 8 + y // 8) % 2 * 160 + 40 for t in range(12)])
        speed = np.array([8, 0])
    else:
        frames, speed = pan(8, 40, 0), np.array([-40, 0])
    start = make_grid([40, 60, 80], [30, 60])
    result = track(save_frames(tmp_path / "clip", frames), tmp_path, start)
    truth = start[:, None] + np.arange(len(frames))[:, None] * speed
    assert overconfident_fraction(result, truth) < 0.02
    assert np.median(result.sigma[:, 1:]) > 5 and result.visibility[:, 1:].max() <= 0.5


@pytest.mark.slow
def test_track_passes_through_a_pin(tmp_path):
    clip, start = save_frames(tmp_path / "clip", pan(12)), make_grid([80], [50])
    before, run = track(clip, tmp_path, start), omni.load(tmp_path / "run")
    x, y = (before.tracks[0, 8] + [6, -4]).tolist()
    run.edits.add(Edit("pin", (0, 50, 80), 8, x=x, y=y))
    after = run.tracks(np.array([[0, 50, 80]]))
    assert np.abs(after.tracks[0, 8] - [x, y]).max() < 0.5 and after.sigma[0, 8] < 0.5
    assert np.abs(after.tracks[0, 0] - start[0]).max() < 1e-3
