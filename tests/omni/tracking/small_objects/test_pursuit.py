"""Small objects that tremble, turn, bend, blur and hide, while their tracks stay on the ground."""

import numpy as np
import pytest
import torch

from omni.io.video.source import open_video
from omni.tracking.interface import TrackEstimate
from omni.tracking.original_frames import OriginalFrames
from omni.tracking.small_objects.tracker import SmallObjectTracker
from scripts.synthetic.slow_clips import DISK, SlowClip

SIDE = 160
REDUCTION = 2
TIMES = np.arange(12)
Y, X = np.indices((SIDE, SIDE)) + 0.5
PIXELS = X + 1j * Y
"""Positions are complex numbers."""
GROUND = 100 + 0.4 * SlowClip(num_frames=1, size=(SIDE, SIDE)).render(DISK)[0]
RED, BLACK, YELLOW, WHITE = np.array([(220, 40, 40), (20, 20, 20), (240, 220, 30), (250,) * 3])
LINE = 40 + 60j + (4 + 1j) * TIMES


def paint(cover, color, image=GROUND):
    return image + np.clip(cover, 0, 1)[..., None] * (color - image)


def cover_disk(center, radius=5):
    return (radius + 0.5 - abs(PIXELS - center)).clip(0, 1)


@pytest.fixture
def measure_errors(tmp_path):
    """Return a function that gives the errors (T,) of a path; infinite where it is not visible."""

    def measure(frames, path, track=None):
        np.save(tmp_path / "clip.npy", np.uint8(frames))
        source = open_video(tmp_path / "clip.npy")
        video = OriginalFrames(lambda: source, source.region(SIDE // REDUCTION))
        video.load()
        track = path[0] + 0 * TIMES if track is None else track
        xy = torch.tensor(np.c_[track.real, track.imag]).float() / REDUCTION
        ones = torch.ones(1, len(TIMES))
        given = TrackEstimate.from_positions(xy[None], ones, 0.15 * ones)

        tracker = SmallObjectTracker(video)
        pursuits = tracker.start(TIMES[:1], xy[:1])
        tracker.advance(pursuits, range(len(TIMES)), TIMES, lambda _, t: given.select_times(t))
        tracks = tracker.apply(pursuits, TIMES, given)
        errors = abs(REDUCTION * tracks.xy[0].numpy() @ (1, 1j) - path)
        return np.where(tracks.visible[0], errors, np.inf)

    return measure


@pytest.mark.parametrize("amplitude", [1, 3])
def test_a_marker_trembles_by_less_than_its_radius(measure_errors, amplitude):
    path = 80 + 80j + amplitude * np.sin(0.8 * TIMES)
    assert measure_errors([paint(cover_disk(z), RED) for z in path], path).max() < 0.25


@pytest.mark.parametrize(("turn", "bend"), [(0.2, 0), (0.9, 0), (0.2, 0.03)])
def test_a_head_stays_on_a_body_that_turns_and_bends(measure_errors, turn, bend):
    heading = np.exp(1j * turn * TIMES)
    center = 70 + 60j + 3 * heading.cumsum()
    frames = []
    for t in TIMES:
        local = (PIXELS - center[t]) / heading[t]
        across = local.imag - bend * np.sin(t) * local.real.clip(max=0) ** 2
        frames.append(paint(3.5 - 3 * np.hypot(local.real / 11, across / 3), BLACK))
    errors = measure_errors(frames, center + 6 * heading)
    # A bent silhouette is too uncertain to refute a confident track that is still on the body.
    assert errors[2 if bend else 0 :].max() < 0.5


@pytest.mark.parametrize("along", [0, 9])
def test_a_body_that_bends_to_both_sides_keeps_head_and_tail(measure_errors, along):
    heading = np.exp(0.15j * TIMES)
    center = 60 + 50j + 5 * heading.cumsum()
    bend = 0.035 * np.sin(TIMES)
    frames = []
    for t in TIMES:
        local = (PIXELS - center[t]) / heading[t]
        across = local.imag - bend[t] * local.real**2
        frames.append(paint(3.5 - np.hypot(local.real / 4.5, across), BLACK))
    assert measure_errors(frames, center + (along + 1j * bend * along**2) * heading).max() < 1


def test_an_approaching_ball_grows(measure_errors):
    frames = [paint(cover_disk(z, 4 + 0.5 * t), RED) for t, z in enumerate(LINE)]
    assert measure_errors(frames, LINE).max() < 1


def test_a_marker_keeps_its_course_when_its_track_slips_to_the_next(measure_errors):
    frames = [paint(cover_disk(z) + cover_disk(z + 24), RED) for z in LINE]
    assert measure_errors(frames, LINE, track=LINE + 24 * (TIMES > 4)).max() < 0.3


def test_a_spot_on_an_occluder_is_not_the_marker_behind_it(measure_errors):
    frames = [paint(cover_disk(z), RED) for z in LINE]
    for t in 5, 6:
        frames[t] = paint(cover_disk(LINE[t] + 7j, 3.8), RED, paint(abs(X - 62) < 25, YELLOW))
    errors = measure_errors(frames, LINE)
    assert np.isinf(errors[5:7]).all() and errors[7:].max() < 0.3


def test_a_jolt_of_a_row_does_not_lead_to_its_far_end(measure_errors):
    path = 30 + 80j + 16 * (TIMES == 5)
    frames = [paint(sum(cover_disk(z + 24 * k) for k in range(3)), RED) for z in path]
    assert measure_errors(frames, path)[5] < 17  # its track, which stays in place


def test_a_ball_blurs_as_it_speeds_up(measure_errors):
    times = TIMES[:, None] + np.linspace(-0.3, 0.3, 9)
    paths = 20 + 80j + times**2
    frames = [paint(np.mean([*map(cover_disk, exposure)], 0), RED) for exposure in paths]
    assert measure_errors(frames, paths[:, 4]).max() < 1


@pytest.mark.parametrize("color", [YELLOW, WHITE])
def test_a_target_of_two_colors_is_recognized_at_its_center(measure_errors, color):
    faces = (paint(((PIXELS - z) ** 2).imag > 0, color, BLACK) for z in LINE)
    frames = [paint(cover_disk(z, 8), face) for z, face in zip(LINE, faces, strict=True)]
    assert measure_errors(frames, LINE).max() < 0.5


@pytest.mark.parametrize("missing", [[1], [2], [5, 6, 7]])
def test_any_miss_is_followed_by_a_search(measure_errors, missing):
    frames = [paint(cover_disk(z) * (t not in missing), RED) for t, z in enumerate(LINE)]
    assert np.delete(measure_errors(frames, LINE), missing).max() < 0.3


def test_a_marker_slides_along_a_wall_of_its_color(measure_errors):
    path = 40 + 4 * TIMES + 1j * np.minimum(70 + 5 * TIMES, 95)
    frames = [paint(cover_disk(z) + (Y > 100), BLACK) for z in path]
    assert measure_errors(frames, path).max() < 1.5


def test_a_covered_marker_does_not_jump_to_its_neighbor(measure_errors):
    both = paint(cover_disk(60 + 80j) + cover_disk(78 + 80j), RED)
    frames = [paint((X < 68) * (3 < t < 8), BLACK, both) for t in TIMES]
    assert measure_errors(frames, 60 + 80j + 0 * TIMES).max() < 0.2


def test_a_light_that_goes_out_is_not_the_one_that_comes_on(measure_errors):
    frames = [paint(cover_disk((40 if t < 5 else 100) + 80j), RED) for t in TIMES]
    assert measure_errors(frames, 40 + 80j + 0 * TIMES).max() < 0.2


def test_a_tap_along_a_row_of_markers_does_not_swap_them(measure_errors):
    path = 60 + 80j + 8 * (TIMES == 5)
    frames = [paint(sum(cover_disk(z + 22 * k) for k in range(3)), RED) for z in path]
    assert measure_errors(frames, path).max() < 0.3
