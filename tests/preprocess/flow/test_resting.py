import cv2
import numpy as np
import pytest
from pictures import texture

from omni.config import Config, DataConfig, DescriptorConfig, FlowConfig
from omni.io.images.writing import write_image
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.pipeline import prepare
from omni.storage.codec import decode_flow

SIZE, FRAMES = (120, 160), 30


def wall():
    """An even wall, seen by a resting camera, with a skirting board and a few nails."""
    image = np.full(SIZE, 200, np.float32)
    image[104:] = 120
    image[12:100:22, 9:160:31] -= 90
    return cv2.GaussianBlur(image, (0, 0), 0.8)


def film(radius, contrast, speed, steps=FRAMES):
    """A disc moves over the wall: frames `(T, h, w, 3)`, and where it is, `(T, h, w)` bool."""
    rows, columns = np.indices(SIZE, np.float32)
    noise, frames, discs = np.random.default_rng(0), [], []
    for t in range(steps):
        away = np.hypot(columns - 45 - speed * t, rows - 56)
        disc = np.clip(radius + 0.5 - away, 0, 1)
        grey = wall() * (1 - disc * contrast) + noise.normal(0, 1, SIZE)
        frames.append(np.repeat(grey.clip(0, 255).astype(np.uint8)[..., None], 3, -1))
        discs.append(away < radius)
    return np.stack(frames), np.stack(discs)


def held(frames, frame, length=5.0):
    """Where a flow of so many pixels is replaced by none."""
    resting = StaticBackground(frames, np.zeros(len(frames), int))
    flow = np.full((*frames.shape[1:3], 2), length / np.sqrt(2), np.float32)
    return (resting.zero_static_flow(frame, frame, flow) == 0).all(-1)


@pytest.mark.parametrize(
    ("radius", "contrast", "speed"),
    [(18, 0.9, 2), (18, 0.08, 2), (22, 0.9, 0.6)],
    ids=["dark", "pale", "slower than its size"],
)
def test_a_wall_rests_and_what_moves_before_it_does_not(radius, contrast, speed):
    frames, discs = film(radius, contrast, speed)
    for frame in (0, FRAMES // 2, FRAMES - 1):
        found = held(frames, frame)
        around = cv2.dilate(discs[frame].astype(np.uint8), np.ones((13, 13), np.uint8)) > 0
        assert found[~around].mean() > 0.9
        assert found[discs[frame]].mean() < 0.1


def test_less_than_a_pixel_is_kept_where_texture_tells_it():
    frames, _ = film(10, 0.9, 2)
    found = held(frames, 20, length=0.5)
    assert not found[100:104].any() and found[80:95, 100:].mean() > 0.7


def test_nothing_is_held_while_the_camera_moves():
    picture = texture((120, 260))
    moving = np.stack([picture[:, 2 * t : 2 * t + 160] for t in range(FRAMES)])
    assert not held(moving, 10).any()
    starting = np.concatenate([np.repeat(moving[:1], FRAMES, axis=0), moving])
    assert held(starting, 10).all() and not held(starting, FRAMES + 20).any()


def test_nothing_is_held_while_the_camera_drifts_along_a_faint_wall():
    """The only clear texture, the skirting board, looks the same all the way."""
    faint = cv2.GaussianBlur(np.random.default_rng(0).normal(0, 45, (120, 170)), (0, 0), 2.5) + 200
    faint[104:] -= 80
    picture = faint.astype(np.uint8)[..., None].repeat(3, -1)
    assert held(np.stack([picture[:, :160]] * FRAMES), 10).all()
    drifting = np.stack([picture[:, t // 6 :][:, :160] for t in range(FRAMES)])
    assert not any(held(drifting, frame).any() for frame in (0, FRAMES // 2))


def test_flow_into_a_pan_that_follows_a_long_pause_is_kept():
    picture = texture((120, 260))
    frames = np.stack([picture[:, 5 * max(0, t - 40) :][:, :160] for t in range(44)])
    resting, flow = (
        StaticBackground(frames, np.zeros(44, int)),
        np.full((*SIZE, 2), (-5, 0), np.float32),
    )
    assert not resting.zero_static_flow(39, 40, flow).any()
    assert np.array_equal(resting.zero_static_flow(40, 41, flow), flow)


def test_what_rests_in_most_frames_may_go_and_the_wall_that_it_covers_stays():
    frames, discs = (values[[0] * 40 + [1, 2, 3]] for values in film(12, 0.9, 30, steps=4))
    flow = np.full((*SIZE, 2), (30, 0), np.float32)
    resting = StaticBackground(frames, np.zeros(len(frames), int))
    assert not resting.zero_static_flow(38, 39, flow).any()
    assert resting.zero_static_flow(39, 40, flow)[discs[39], 0].mean() > 29
    assert not resting.zero_static_flow(40, 41, flow)[discs[41]].any()


def test_each_shot_has_its_own_background():
    first, second = film(10, 0.9, 2)[0], np.stack([texture(SIZE)] * FRAMES)
    frames, shots = np.concatenate([first, second]), np.repeat([0, 1], FRAMES)
    resting = StaticBackground(frames, shots)
    flow = np.full((*SIZE, 2), 5, np.float32)
    assert (resting.zero_static_flow(5, 6, flow) == 0).mean() > 0.8
    assert (resting.zero_static_flow(45, 46, flow) == 0).mean() > 0.95


def test_flow_of_a_video_leaves_the_wall_where_it_is(tmp_path):
    frames, discs = film(18, 0.9, 3, steps=12)
    (tmp_path / "frames").mkdir()
    for t, frame in enumerate(frames):
        write_image(tmp_path / "frames" / f"{t:02}.png", frame)
    flow = FlowConfig("dis", max_gap=1)
    config = Config(data=DataConfig(120), flow=flow, descriptors=DescriptorConfig("none"))
    store = prepare(tmp_path / "frames", tmp_path / "run", config, progress=False)
    for (source, _), code in zip(store.pairs, store.flow, strict=True):
        moved, disc = np.linalg.norm(decode_flow(code), axis=-1), discs[source]
        around = cv2.dilate(disc.astype(np.uint8), np.ones((9, 9), np.uint8)) > 0
        assert np.median(moved[disc]) == pytest.approx(3, abs=0.3)
        assert (moved[~around] > 1).mean() < 0.02
