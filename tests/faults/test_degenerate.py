"""Degenerate videos run to completion and produce plausible tracks."""

import imageio.v3 as iio
import numpy as np
import pytest
from PIL import Image

import omni

SIZE = (32, 48)
SETTINGS = [
    "optim.steps=20",
    "optim.evaluate_every=10",
    "optim.warm_start_steps=40",
    "data.resolution=0",
    "threads=1",
    "flow.workers=1",
    "device=cpu",
    "output.grid=8",
    "output.render_side=16",
    "output.render_frames=2",
]


def make_texture(size=SIZE, seed=0):
    coarse = np.random.default_rng(seed).integers(0, 255, (8, 12, 3), dtype=np.uint8)
    return np.asarray(Image.fromarray(coarse).resize(size[::-1], Image.Resampling.BICUBIC))


def make_pan(frames=6, size=SIZE, seed=0):
    wide = make_texture((size[0], size[1] + frames), seed)
    return [wide[:, frames - t : frames - t + size[1]] for t in range(frames)]


def make_moving_point():
    frames = [np.full((*SIZE, 3), 90, np.uint8) for _ in range(6)]
    for t, frame in enumerate(frames):
        frame[16, 10 + 3 * t] = 255
    return frames


def make_bordered_pan():
    frames = [frame.copy() for frame in make_pan()]
    for frame in frames:
        frame[0], frame[-1], frame[:, 0], frame[:, -1] = 0, 0, 0, 0
    return frames


VIDEOS = {
    "static": lambda: [make_texture()] * 6,
    "black": lambda: [np.zeros((*SIZE, 3), np.uint8)] * 6,
    "uniform color": lambda: [np.full((*SIZE, 3), (200, 40, 90), np.uint8)] * 6,
    "pure noise": lambda: list(
        np.random.default_rng(0).integers(0, 255, (6, *SIZE, 3), dtype=np.uint8)
    ),
    "single moving point": make_moving_point,
    "hard cut": lambda: make_pan(4) + make_pan(4, seed=9),
    "cutaway": lambda: make_pan(10)[:4] + make_pan(3, seed=9) + make_pan(10)[7:],
    "one-frame shot": lambda: make_pan(1, seed=9) + make_pan(5),
    "2 x 2 pixels": lambda: make_pan(3, (2, 2)),
    "two frames": lambda: make_pan(2),
    "1-pixel borders": make_bordered_pan,
    "1 pixel wide": lambda: make_pan(3, (40, 1)),
    "16:1 aspect": lambda: make_pan(4, (16, 256)),
    "alternating frames": lambda: [make_texture(seed=t % 2) for t in range(6)],
    "fade to black": lambda: [(make_texture() * (1 - t / 5)).astype(np.uint8) for t in range(6)],
}


def assert_static(run, tracks):
    assert np.abs(tracks.tracks - tracks.tracks[:, :1]).max() < 0.1 and tracks.visible.all()


def assert_ends_at_cut(run, tracks):
    assert run.store.meta("frames")["cuts"] == [4]
    assert tracks.visible[:, :4].mean() > 0.5 and tracks.visible[:, 4:].mean() < 0.1


def assert_resumes_after_cutaway(run, tracks):
    assert run.store.shots.tolist() == [0] * 4 + [1] * 3 + [0] * 3
    assert_tracks_pan(run, tracks)
    assert tracks.visible[:, 7:].mean() > 0.5 and tracks.visible[:, 4:7].mean() < 0.1
    backward = run.tracks(tracks.query_points + [9, 0, 0])
    assert_tracks_pan(run, backward)
    assert backward.visible[:, :4].mean() > 0.5 and backward.visible[:, 4:7].mean() < 0.1


def assert_tracks_pan(run, tracks):
    inner = (tracks.query_points[:, 2] < 38) & (tracks.query_points[:, 2] > 8)
    moved = tracks.tracks[inner, -1] - tracks.tracks[inner, 0]
    frames = tracks.tracks.shape[1]
    assert np.abs(np.median(moved, axis=0) - [frames - 1, 0]).max() < 0.5


EXTRA_CHECKS = {
    "static": assert_static,
    "hard cut": assert_ends_at_cut,
    "cutaway": assert_resumes_after_cutaway,
    "two frames": assert_tracks_pan,
    "1-pixel borders": assert_tracks_pan,
    "16:1 aspect": assert_tracks_pan,
}


@pytest.mark.slow
@pytest.mark.parametrize("name", VIDEOS)
def test_a_degenerate_video_finishes_with_finite_output(name, tmp_path):
    frames = tmp_path / "frames"
    frames.mkdir()
    images = VIDEOS[name]()
    for t, image in enumerate(images):
        iio.imwrite(frames / f"{t}.png", image)
    run = omni.optimize(frames, tmp_path / "run", config="cpu", overrides=SETTINGS)
    tracks = omni.Tracks.load(run.folder / "tracks.npz")
    height, width = images[0].shape[:2]
    assert tracks.tracks.shape[1:] == (len(images), 2) and len(tracks.tracks) > 0
    for array in (tracks.tracks, tracks.sigma, tracks.visibility):
        assert np.isfinite(array).all()
    assert (tracks.sigma > 0).all() and ((0 <= tracks.visibility) & (tracks.visibility <= 1)).all()
    # Positions must not diverge far outside the frame.
    margin = 2 * max(height, width)
    assert (np.abs(tracks.tracks) < margin + np.array([width, height])).all()
    query = tracks.query_points
    at_query = tracks.tracks[np.arange(len(query)), query[:, 0].astype(int)]
    np.testing.assert_allclose(at_query, query[:, :0:-1], atol=0.01)
    for view in ("overlay.mp4", "field.mp4"):
        assert len(iio.imread(run.folder / view, plugin="pyav")) >= 1
    EXTRA_CHECKS.get(name, lambda run, tracks: None)(run, tracks)
