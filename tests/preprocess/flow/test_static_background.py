import cv2
import numpy as np
import pytest
from flow_images import make_texture

from omni.config import Config, DataConfig, DescriptorConfig, FlowConfig
from omni.io.images.writing import write_image
from omni.pipeline.preprocessing import prepare
from omni.preprocess.flow.static_background import StaticBackground
from omni.preprocess.rest import RestTest
from omni.storage.codec import decode_flow

SIZE, NUM_FRAMES = (120, 160), 30


def make_wall():
    """Render a uniform wall with a baseboard and a few nails."""
    image = np.full(SIZE, 200, np.float32)
    image[104:] = 120
    image[12:100:22, 9:160:31] -= 90
    return cv2.GaussianBlur(image, (0, 0), 0.8)


def make_video(radius, contrast, speed, steps=NUM_FRAMES):
    """Render a disc moving over the wall; return frames `(T, h, w, 3)` and masks `(T, h, w)`."""
    rows, columns = np.indices(SIZE, np.float32)
    rng, frames, discs = np.random.default_rng(0), [], []
    for t in range(steps):
        distance = np.hypot(columns - 45 - speed * t, rows - 56)
        disc = np.clip(radius + 0.5 - distance, 0, 1)
        gray = make_wall() * (1 - disc * contrast) + rng.normal(0, 1, SIZE)
        frames.append(np.repeat(gray.clip(0, 255).astype(np.uint8)[..., None], 3, -1))
        discs.append(distance < radius)
    return np.stack(frames), np.stack(discs)


def find_zeroed_pixels(frames, frame, length=5.0):
    """Return a mask of the pixels where a constant flow of `length` pixels is set to zero."""
    background = StaticBackground(RestTest(frames), np.zeros(len(frames), int))
    flow = np.full((*frames.shape[1:3], 2), length / np.sqrt(2), np.float32)
    return (background.zero_static_flow(frame, frame, flow) == 0).all(-1)


@pytest.mark.parametrize(
    ("radius", "contrast", "speed"),
    [(18, 0.9, 2), (18, 0.08, 2), (22, 0.9, 0.6)],
    ids=["dark", "pale", "slower than its size"],
)
def test_flow_is_zeroed_on_the_wall_but_not_on_a_moving_object(radius, contrast, speed):
    frames, discs = make_video(radius, contrast, speed)
    for frame in (0, NUM_FRAMES // 2, NUM_FRAMES - 1):
        zeroed = find_zeroed_pixels(frames, frame)
        near_disc = cv2.dilate(discs[frame].astype(np.uint8), np.ones((13, 13), np.uint8)) > 0
        assert zeroed[~near_disc].mean() > 0.9
        assert zeroed[discs[frame]].mean() < 0.1


def test_subpixel_flow_is_preserved_on_texture():
    frames, _ = make_video(10, 0.9, 2)
    zeroed = find_zeroed_pixels(frames, 20, length=0.5)
    assert not zeroed[100:104].any() and zeroed[80:95, 100:].mean() > 0.7


def test_no_flow_is_zeroed_while_the_camera_moves():
    image = make_texture((120, 260))
    moving = np.stack([image[:, 2 * t : 2 * t + 160] for t in range(NUM_FRAMES)])
    assert not find_zeroed_pixels(moving, 10).any()
    starting = np.concatenate([np.repeat(moving[:1], NUM_FRAMES, axis=0), moving])
    assert (
        find_zeroed_pixels(starting, 10).all()
        and not find_zeroed_pixels(starting, NUM_FRAMES + 20).any()
    )


def test_no_flow_is_zeroed_while_the_camera_drifts_along_a_faint_wall():
    """The only strong edge, the baseboard, is parallel to the motion."""
    faint = cv2.GaussianBlur(np.random.default_rng(0).normal(0, 45, (120, 170)), (0, 0), 2.5) + 200
    faint[104:] -= 80
    image = faint.astype(np.uint8)[..., None].repeat(3, -1)
    assert find_zeroed_pixels(np.stack([image[:, :160]] * NUM_FRAMES), 10).all()
    drifting = np.stack([image[:, t // 6 :][:, :160] for t in range(NUM_FRAMES)])
    assert not any(find_zeroed_pixels(drifting, frame).any() for frame in (0, NUM_FRAMES // 2))


def test_flow_into_a_pan_that_follows_a_long_pause_is_kept():
    image = make_texture((120, 260))
    frames = np.stack([image[:, 5 * max(0, t - 40) :][:, :160] for t in range(44)])
    background, flow = (
        StaticBackground(RestTest(frames), np.zeros(44, int)),
        np.full((*SIZE, 2), (-5, 0), np.float32),
    )
    assert not background.zero_static_flow(39, 40, flow).any()
    assert np.array_equal(background.zero_static_flow(40, 41, flow), flow)


def test_mostly_static_object_keeps_its_flow_when_it_moves():
    frames, discs = (values[[0] * 40 + [1, 2, 3]] for values in make_video(12, 0.9, 30, steps=4))
    flow = np.full((*SIZE, 2), (30, 0), np.float32)
    background = StaticBackground(RestTest(frames), np.zeros(len(frames), int))
    assert not background.zero_static_flow(38, 39, flow).any()
    assert background.zero_static_flow(39, 40, flow)[discs[39], 0].mean() > 29
    assert not background.zero_static_flow(40, 41, flow)[discs[41]].any()


def test_each_shot_has_its_own_background():
    first, second = make_video(10, 0.9, 2)[0], np.stack([make_texture(SIZE)] * NUM_FRAMES)
    frames, shots = np.concatenate([first, second]), np.repeat([0, 1], NUM_FRAMES)
    background = StaticBackground(RestTest(frames), shots)
    flow = np.full((*SIZE, 2), 5, np.float32)
    assert (background.zero_static_flow(5, 6, flow) == 0).mean() > 0.8
    assert (background.zero_static_flow(45, 46, flow) == 0).mean() > 0.95


@pytest.mark.slow
def test_preprocessing_stores_zero_flow_on_a_static_wall(tmp_path):
    frames, discs = make_video(18, 0.9, 3, steps=12)
    (tmp_path / "frames").mkdir()
    for t, frame in enumerate(frames):
        write_image(tmp_path / "frames" / f"{t:02}.png", frame)
    flow = FlowConfig("dis", max_gap=1)
    config = Config(data=DataConfig(120), flow=flow, descriptors=DescriptorConfig("none"))
    store = prepare(tmp_path / "frames", tmp_path / "run", config, progress=False)
    for (source, _), code in zip(store.pairs, store.flow, strict=True):
        magnitude, disc = np.linalg.norm(decode_flow(code), axis=-1), discs[source]
        near_disc = cv2.dilate(disc.astype(np.uint8), np.ones((9, 9), np.uint8)) > 0
        assert np.median(magnitude[disc]) == pytest.approx(3, abs=0.3)
        assert (magnitude[~near_disc] > 1).mean() < 0.02
