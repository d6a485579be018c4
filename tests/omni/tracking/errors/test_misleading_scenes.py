"""Scenes that mislead a shortcut of the tracker are tracked rightly, or with a large sigma.

Each scene gives its gray frames (T, h, w), and the true tracks (N, T, 2) of the points
at risk, which are NaN where they are not in the scene.
"""

import cv2
import numpy as np
import pytest

import omni

SIZE = 144, 192
Y, X = np.indices(SIZE, np.float32) + 0.5
COUNT = 12
ABSENT_ERROR_PX = 12
REMOVAL = "data.remove_fixed_pattern"


def make_texture(seed, blur, contrast):
    noise = np.random.default_rng(seed).normal(size=(400, 500)).astype(np.float32)
    noise = cv2.GaussianBlur(noise, (0, 0), blur)
    return contrast * noise / noise.std()


def view(texture, dx=0.0, dy=0.0, zoom=1.0):
    """Return a frame of a texture that has moved by (dx, dy), or grown about the origin."""
    x, y = (np.float32((axis - d) / zoom + 100) for axis, d in ((X, dx), (Y, dy)))
    return cv2.remap(texture, x, y, cv2.INTER_CUBIC)


def slide(mask, velocity, count=COUNT):
    """Return the tracks of a grid within a mask, at a constant velocity."""
    points = np.dstack([X, Y])[2::5, 2::5][mask[2::5, 2::5]]
    return points[:, None] + np.arange(count)[:, None] * np.float32(velocity)


def find_box(left, top, right, bottom):
    return (left < X) & (right > X) & (top < Y) & (bottom > Y)


def cover_line(start, end, width):
    direction = end - start
    along = ((np.dstack([X, Y]) - start) @ direction / (direction @ direction)).clip(0, 1)
    distance = np.linalg.norm(np.dstack([X, Y]) - start - along[..., None] * direction, axis=-1)
    return (0.5 + width / 2 - distance).clip(0, 1)


GROUND = 120 + make_texture(0, 1.5, 25) + make_texture(1, 6, 15)


def film_thin_legs():
    frames, tracks = [], []
    for t in range(COUNT):
        center, frame, points = np.array([70 + 2.0 * t, 72]), view(GROUND), []
        for k, heading in enumerate(np.arange(6) * np.pi / 3 + 0.3):
            angle = heading + 0.2 * np.sin(0.4 * t + 2 * k)
            foot = center + 50 * np.array([np.cos(angle), np.sin(angle)])
            frame += cover_line(center, foot, 1.5) * (160 - frame)
            points += [center + part * (foot - center) for part in np.linspace(0.5, 0.95, 6)]
        is_body = np.hypot(X - center[0], Y - center[1]) < 14
        frames.append(np.where(is_body, view(GROUND[::-1].copy(), 2.0 * t) - 50, frame))
        tracks.append(points)
    return frames, np.stack(tracks, 1)


def film_faint_part_of_a_slow_video():
    faint, count = 120 + make_texture(2, 2, 2.5), 40
    frames = [
        np.where(find_box(40 + 0.4 * t, 50, 80 + 0.4 * t, 90), view(faint, 0.4 * t), view(GROUND))
        for t in range(count)
    ]
    return frames, slide(find_box(44, 54, 76, 86), (0.4, 0), count)


def film_belt(blur, contrast):
    belt = 170 + make_texture(3, blur, contrast)
    is_belt = find_box(20, 40, 172, 104)
    frames = [np.where(is_belt, view(belt, 1.5 * t), view(GROUND)) for t in range(COUNT)]
    return frames, slide(find_box(26, 46, 146, 98), (1.5, 0))


def film_band_that_passes_for_an_overlay():
    frames = [np.where(Y > 100, 40, view(GROUND, 2.0 * t)) for t in range(COUNT)]
    return frames, slide(find_box(10, 104, 160, 140), (2, 0))


def film_shadow_on_a_plain_table():
    table = np.where(find_box(24, 20, 168, 124), 190, view(GROUND))
    shadows = (find_box(45 + 2 * t, 45, 85 + 2 * t, 95) for t in range(COUNT))
    frames = [table * (1 - 0.4 * cv2.GaussianBlur(np.float32(s), (0, 0), 1.5)) for s in shadows]
    return frames, slide(find_box(40, 40, 90, 100), (0, 0))


def film_cut(zoom):
    """Cut to a zoomed view, or without a zoom to another take with the same coarse layout."""
    layout = 120 + make_texture(4, 25, 45)
    first, second = (layout + make_texture(seed, 1.5, 10) for seed in (5, 5 if zoom else 6))
    frames = [view(first)] * 6 + [view(second, zoom=zoom or 1)] * 6
    tracks = slide(find_box(20, 20, 130, 100), (0, 0))
    tracks[:, 6:] *= zoom or np.nan
    return frames, tracks


def film_gray_tiles_under_moving_light():
    tiles = np.where((X % 12 < 1.5) | (Y % 12 < 1.5), 100, 170)
    light = 0.75 + make_texture(7, 9, 0.16)
    frames = [tiles * view(light, 2.0 * t, 0.5 * t) for t in range(COUNT)]
    return frames, slide(find_box(20, 20, 150, 120), (0, 0))


SCENES = {
    "thin legs": film_thin_legs,
    "faint part of a slow video": film_faint_part_of_a_slow_video,
    "grainy belt in a fixed outline": lambda: film_belt(0.6, 1),
    "faint texture before a static camera": lambda: film_belt(3, 1.2),
    "false overlay": film_band_that_passes_for_an_overlay,
    "shadow": film_shadow_on_a_plain_table,
    "cut to a zoomed view": lambda: film_cut(1.25),
    "cut to another take": lambda: film_cut(None),
    "tiles": film_gray_tiles_under_moving_light,
}


def track(frames, truth, folder, *settings):
    frames = np.array(frames)
    video = np.rint(frames + np.random.default_rng(0).normal(0, 1, frames.shape)).clip(0, 255)
    settings = ["data.resolution=0", "sampling.num_tracks=2000", *settings]
    video = np.uint8(video)[..., None].repeat(3, -1)
    run = omni.track(video, folder, config="draft", overrides=settings, previews=False)
    return run.tracks(np.c_[np.zeros(len(truth)), truth[:, 0, ::-1]])


@pytest.mark.parametrize("name", SCENES)
def test_few_positions_are_wrong_with_a_small_sigma(name, tmp_path):
    frames, truth = SCENES[name]()
    tracks = track(frames, truth, tmp_path)
    error = np.linalg.norm(tracks.tracks - truth, axis=-1)
    error = np.nan_to_num(error, nan=ABSENT_ERROR_PX)
    is_wrong = tracks.visible & (error > np.maximum(2, 4 * tracks.sigma))
    assert is_wrong[:, len(frames) // 2 :].mean() < 0.1


def test_ground_beside_a_moving_object_keeps_its_small_sigma(tmp_path):
    frames, _ = film_faint_part_of_a_slow_video()
    truth = slide(find_box(20, 30, 120, 44), (0, 0), len(frames))
    tracks = track(frames, truth, tmp_path)
    assert tracks.visible.all() and np.quantile(tracks.sigma, 0.9) < 0.5


@pytest.mark.parametrize("setting", ["auto", "true"])
def test_a_gray_fence_may_be_tiles_until_the_user_says_otherwise(tmp_path, setting):
    tracks = track(*film_gray_tiles_under_moving_light(), tmp_path, f"{REMOVAL}={setting}")
    warnings = omni.load(tmp_path).report["stages"]["quality"]["warnings"]
    travel = np.linalg.norm(tracks.tracks[:, -1] - tracks.tracks[:, 0], axis=-1)
    covers_rest = np.mean(2 * tracks.sigma[:, -1] > 0.99 * travel) > 0.9
    assert covers_rest == any("tiles" in warning for warning in warnings) == (setting == "auto")
