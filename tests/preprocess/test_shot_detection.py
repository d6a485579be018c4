import cv2
import numpy as np
import pytest

from omni.preprocess.shots import assign_shot_ids, find_discontinuities, find_dissolves
from omni.storage.codec import encode_descriptors
from scripts.synthetic.clip import make_clip


def find_cuts(frames):
    return find_discontinuities(frames).cuts


def make_scene(seed, size=(200, 300)):
    rng = np.random.default_rng(seed)
    image = np.full((*size, 3), rng.integers(40, 200, 3), np.uint8)
    for _ in range(60):
        center = (int(rng.integers(size[1])), int(rng.integers(size[0])))
        color = rng.integers(0, 255, 3).tolist()
        cv2.circle(image, center, int(rng.integers(5, 40)), color, -1, cv2.LINE_AA)
    return image


def pan(seed, count, speed):
    image = make_scene(seed)
    return [image[40:130, 10 + speed * t : 130 + speed * t] for t in range(count)]


def apply_fade(frames, levels):
    return [(frame * level).astype(np.uint8) for frame, level in zip(frames, levels, strict=True)]


def test_a_cut_between_two_shots_is_found():
    assert find_cuts(np.stack(pan(0, 9, 2) + pan(1, 7, -1))) == [9]


def test_several_cuts_are_found_also_close_together():
    frames = pan(0, 6, 2) + pan(1, 2, 0) + pan(2, 4, 3)
    assert find_cuts(np.stack(frames)) == [6, 8]


@pytest.mark.parametrize(
    ("shots", "shot_ids"),
    [((0, 1, 0), [0, 1, 0]), ((0, 1, 2), [0, 1, 2]), ((0, 1, 2, 1, 0, 3), [0, 1, 2, 1, 0, 3])],
)
def test_resumed_shot_keeps_its_id(shots, shot_ids):
    parts = {shot: pan(shot, 6 * len(shots), 1) for shot in shots}
    frames = [parts[shot][6 * k + t] for k, shot in enumerate(shots) for t in range(6)]
    cuts = [6 * k for k in range(1, len(shots))]
    assert find_cuts(np.stack(frames)) == cuts
    assert assign_shot_ids(np.stack(frames), cuts) == shot_ids


@pytest.mark.parametrize(
    ("lengths", "shot_ids"),
    [((9, 3, 9), [0, 1, 0]), ((3, 9), [0, 1]), ((9, 3, 3, 9), [0, 1, 2, 0])],
)
def test_previous_shot_resumes_after_a_brief_interruption(lengths, shot_ids):
    frames = np.concatenate([pan(seed, length, 1) for seed, length in enumerate(lengths)])
    assert assign_shot_ids(frames, np.cumsum(lengths)[:-1].tolist()) == shot_ids


def test_black_frames_interrupt_a_shot():
    frames = pan(0, 16, 2)
    frames[6:10] = [np.zeros_like(frames[0])] * 4
    cuts = find_cuts(np.stack(frames))
    assert (cuts, assign_shot_ids(np.stack(frames), cuts)) == ([6, 10], [0, 1, 0])


@pytest.mark.parametrize("speed", [0, 3, 14])
def test_a_pan_or_still_has_no_cut(speed):
    assert find_cuts(np.stack(pan(0, 12, speed))) == []


def test_sudden_motion_is_not_a_cut():
    image = make_scene(0)
    steps = [0] * 8 + [12 * t for t in range(8)]
    assert find_cuts(np.stack([image[40:130, 10 + s : 130 + s] for s in steps])) == []


def test_an_actor_who_leaves_a_green_screen_is_no_cut():
    frames = np.full((12, 128, 192, 3), (40, 180, 60), np.uint8)
    frames[:, 20::30, 20::30] = 255
    frames[:, 21::30, 20::30] = 255
    for t in range(6):
        frames[t, 20:, 150 + 4 * t :] = 200, 60, 120
    assert find_cuts(frames) == []


def test_a_cut_between_subjects_on_the_same_plain_background_is_found():
    frames = np.zeros((12, 128, 192, 3), np.uint8)
    frames[:6, 40:90, 70:120] = make_scene(0)[:50, :50] * (1, 0, 0)
    frames[6:, 40:90, 70:120] = make_scene(1)[:50, :50] * (0, 1, 1)
    assert find_cuts(frames) == [6]


def test_fades_and_dissolves_have_no_cut():
    frames = pan(0, 24, 2)
    levels = np.concatenate([np.linspace(1, 0, 12), np.linspace(0, 1, 12)])
    assert find_cuts(np.stack(apply_fade(frames, levels))) == []
    mixed = [
        cv2.addWeighted(a, 1 - w, b, w, 0)
        for a, b, w in zip(frames, pan(1, 24, 1), np.linspace(0, 1, 24), strict=True)
    ]
    assert find_cuts(np.stack(mixed)) == []


def test_flicker_flash_and_alternating_frames_have_no_cut():
    frames = pan(0, 12, 2)
    assert find_cuts(np.stack(apply_fade(frames, [1, 0.5] * 6))) == []
    flash = [f if t != 6 else np.full_like(f, 250) for t, f in enumerate(frames)]
    assert find_cuts(np.stack(flash)) == []
    alternating = [a if t % 2 else b for t, (a, b) in enumerate(zip(frames, pan(1, 12, 2)))]  # noqa: B905
    assert find_cuts(np.stack(alternating)) == []


def make_descriptors(seed, count):
    """Generate `(T, C, rows, columns)` descriptors for a pan of half a patch per frame."""
    wide = np.random.default_rng(seed).normal(size=(64, 9, 12 + count)).astype(np.float32)
    return np.stack([wide[..., t // 2 : t // 2 + 12] for t in range(count)])


def detect_dissolves(descriptors, brightness=1.0, cuts=(), blend=0.0):
    """Run `find_dissolves` with a blend of two noise images of the given brightness."""
    first, second = np.random.default_rng(0).integers(0, 255, (2, 64, 96, 3))
    noise = (1 - blend) * first + blend * second
    brightness = np.broadcast_to(brightness, len(descriptors))[:, None, None, None]
    frames = (noise * brightness).astype(np.uint8)
    return find_dissolves(frames, np.stack([*map(encode_descriptors, descriptors)]), list(cuts))


@pytest.mark.parametrize("length", [6, 24])
def test_a_new_shot_begins_in_the_middle_of_a_dissolve(length):
    weight = ((np.arange(60) - 30 + length / 2) / length).clip(0, 1)[:, None, None, None]
    descriptors = (1 - weight) * make_descriptors(0, 60) + weight * make_descriptors(1, 60)
    (boundary,) = detect_dissolves(descriptors, blend=weight)
    assert abs(boundary - 30) <= 3
    assert detect_dissolves(descriptors, cuts=[boundary], blend=weight) == []


def test_a_fast_change_of_content_without_blending_is_not_a_dissolve():
    weight = ((np.arange(60) - 27) / 6).clip(0, 1)[:, None, None, None]
    descriptors = (1 - weight) * make_descriptors(0, 60) + weight * make_descriptors(1, 60)
    assert detect_dissolves(descriptors) == []


def test_pans_fades_and_flashes_are_not_dissolves():
    pan, other = make_descriptors(0, 48), make_descriptors(1, 48)
    assert detect_dissolves(pan) == detect_dissolves(pan[:9]) == []
    assert detect_dissolves(np.concatenate([pan[:23], other[23:25], pan[25:]])) == []
    dark = np.abs(np.linspace(-1, 1, 48))
    assert detect_dissolves(np.where(dark[:, None, None, None] < 0.3, other[:1], pan), dark) == []


@pytest.mark.parametrize("count", [2, 3])
def test_videos_too_short_for_two_shots_have_no_cut(count):
    assert find_cuts(np.stack([make_scene(t) for t in range(count)])) == []


def test_constant_and_one_pixel_frames_are_handled():
    assert find_cuts(np.zeros((6, 1, 1, 3), np.uint8)) == []
    assert find_cuts(np.full((6, 40, 3, 3), 128, np.uint8)) == []


@pytest.mark.slow
def test_cut_is_found_between_rendered_clips_but_not_within_them():
    shake, occlusion = (make_clip(name, 12, (64, 96)).video for name in ("shake", "bars"))
    assert find_cuts(shake) == []
    assert find_cuts(occlusion) == []
    assert find_cuts(np.concatenate([shake[:10], occlusion[:10]])) == [10]
