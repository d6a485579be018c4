"""Each automatic repair of the flow has a switch, and spares footage that resembles its own."""

import cv2
import numpy as np
import pytest
from footage import SIZE, pan

from omni.config import load_config
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.geometry.coords import length, pixel_centers
from omni.pipeline.preprocessing import prepare

SETTINGS = (
    "data.resolution=0 objects.provider=none descriptors.provider=none flow.workers=1".split()
)
PIXELS, TIMES = pixel_centers(SIZE), np.arange(6)
GROUND, DETAIL = pan(1)[0, ::-1], (pan(6, 1, 0) - pan(1).mean()) / pan(1).std()
WINDOW, CENTER = length(PIXELS - (64, 48)) < 36, length(PIXELS - (64, 48)) < 14
DISK = np.stack([(30.5 - length(PIXELS - (58 + 2 * t, 48))).clip(0, 1) for t in TIMES])


@pytest.fixture
def analyze(tmp_path):
    def analyze(frames, *settings):
        noisy = frames + np.random.default_rng(0).normal(0, 0.3, frames.shape)
        np.save(tmp_path / "clip.npy", np.rint(noisy).clip(0, 255).astype(np.uint8))
        config = load_config("cpu", [*SETTINGS, *settings])
        scene = SceneAnalysis(prepare(tmp_path / "clip.npy", tmp_path / "run", config))
        xy = scene.flow_graph.advect(2, 3, PIXELS.reshape(-1, 2))[0]
        return scene, xy.reshape(PIXELS.shape) - PIXELS

    return analyze


@pytest.mark.parametrize(
    "frames, speed",
    [
        pytest.param(
            np.where(WINDOW, 230 + 2.5 * DETAIL, GROUND / 2), -1, id="faint cells in a well"
        ),
        pytest.param(np.where(WINDOW, 230 + 4 * DETAIL, GROUND / 2), -1, id="belt behind a window"),
        pytest.param(np.where(WINDOW, 140 + 2.5 * DETAIL, GROUND), -1, id="stream between banks"),
        pytest.param(60 + 2 * DETAIL[0] + 150 * DISK, 0, id="spotlight on a faint floor"),
        pytest.param(GROUND * (1 - 0.5 * DISK), 0, id="shadow on the ground"),
    ],
)
def test_no_repair_overrides_the_motion_of_a_faint_texture(analyze, frames, speed):
    switches = "detect_overlays", "fill_flat_regions", "zero_static_background"
    on, off = analyze(frames)[1], analyze(frames, *(f"flow.{name}=false" for name in switches))[1]
    error, unrepaired = (length(flow[CENTER] - (speed, 0)).mean() for flow in (on, off))
    assert error < unrepaired + 0.02 < 0.7


def test_overlays_can_be_switched_off(analyze):
    frames = pan(6, 2, 0) * (PIXELS[..., 1] > 12)
    (on, fixed), (off, dragged) = analyze(frames), analyze(frames, "flow.detect_overlays=false")
    assert on.overlay[:10].all() and not fixed[:10].any()
    assert not off.overlay.any() and dragged[:10].any()


def test_the_static_background_can_be_switched_off(analyze):
    wall = np.where(PIXELS[..., 1] > 84, GROUND, 150)
    frames, plain = np.where(DISK > 0.5, pan(6, -2, 0), wall), np.s_[:8, 40:90]
    assert not analyze(frames, "flow.detect_overlays=false")[1][plain].any()
    assert analyze(frames, "flow.detect_overlays=false", "flow.zero_static_background=false")[1][
        plain
    ].any()


def test_flat_regions_can_be_switched_off(analyze):
    frames = GROUND / 2 * (1 - DISK) + 230 * DISK
    filled, plain = analyze(frames)[1], analyze(frames, "flow.fill_flat_regions=false")[1]
    assert (filled != plain).any()
    assert filled[CENTER].mean(0) == pytest.approx((2, 0), abs=0.2)


def test_the_rest_test_can_be_switched_off(analyze):
    frames = np.where(WINDOW, 140 + 0.7 * DETAIL, GROUND)
    tested, untested = analyze(frames)[1], analyze(frames, "flow.test_rest=false")[1]
    assert tested[CENTER, 0].mean() < -0.5 and not untested[CENTER].any()


def test_moving_light_can_be_switched_off(analyze):
    grain = np.random.default_rng(1).normal(150, 6, SIZE)
    light = np.stack([cv2.GaussianBlur(frame, (0, 0), 3) for frame in pan(6, 3, 0)]) / 140
    settings = "data.remove_fixed_pattern=false", "flow.zero_static_background=false"
    on, off = (analyze(grain * light, *settings, f"flow.match_light={v}")[1] for v in (True, False))
    assert length(on).mean() < length(off).mean() / 3
