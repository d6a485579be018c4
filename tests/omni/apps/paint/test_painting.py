"""Paint on a square that slides over a panning background, at twice the processing size."""

from contextlib import nullcontext
from copy import deepcopy
from dataclasses import replace
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
import torch
from fits import plan_fit
from sliding_square import SIZE, get_velocity, is_on_square, make_video

from omni.apps.paint.painted_frames import PaintLayer
from omni.apps.paint.painting import Painter, composite_over, paint_frames
from omni.config import load_config
from omni.errors import OmniError
from omni.field.motion import MotionField
from omni.geometry.coords import length, pixel_centers, remap_image, transform_points
from omni.pipeline import Run
from omni.storage.store import Store
from tests.simulated.devices import simulated

SETTINGS = "sampling.num_tracks=600 optim.warm_start_steps=20 optim.steps=10 model.window=7".split()
PIXELS = pixel_centers((128, 192))
GRAY = np.full((128, 192, 3), 100, np.uint8)
ON_SQUARE, IN_ITS_PATH, ON_BOTH = np.s_[48:80, 24:56], np.s_[30:90, 90:150], np.s_[50:80, 30:100]


@pytest.fixture(scope="module")
def store(write_store, tmp_path_factory):
    return write_store(tmp_path_factory.mktemp("run"), *make_video(10))


@pytest.fixture(scope="module")
def fields(store):
    config, fitted = load_config("default", SETTINGS), []
    fit = plan_fit(store, config, store.run / "checkpoint.safetensors")
    for index in range(len(fit.windows)):
        trainer = fit.make_trainer(store, torch.device("cpu"), index)
        trainer.run()
        fitted.append(trainer.field.eval())
    return fitted


def make_paint(box, frame=0, color=255, plate=GRAY):
    alpha = np.zeros(GRAY.shape[:2])
    alpha[box] = 1
    return PaintLayer.from_colors(frame, np.full(GRAY.shape, color), alpha, plate)


class RunWithField(Run):
    fitted = None


def make_painter(store, *layers, fields=(), **options):
    run = RunWithField(
        store.run, load_config("default", SETTINGS), fields[0].gain.device.type if fields else "cpu"
    )
    if fields:
        spans = [range(7), range(4, 10)][: len(fields)]
        field = MotionField(store, spans, fields.__getitem__, run.device)
        run.fitted = SimpleNamespace(field=field, finished=True, key="fit")
    return Painter(run, layers, **options)


def compute_iou(painter, paint, t):
    source = PIXELS / 2 - t * get_velocity(PIXELS / 2, t)
    truth = remap_image(paint.layer[..., 3], 2 * source) > 0.5
    truth &= is_on_square(source, 0) == is_on_square(PIXELS / 2, t)
    painted = painter.render(t, GRAY)[..., 3] > 0.5
    return (painted & truth).sum() / (painted | truth).sum()


@pytest.mark.parametrize(
    "windows, first_flow_frame, device",
    [
        (0, None, "cpu"),
        (1, 1, "cpu"),
        (2, None, "cpu"),
        pytest.param(2, None, "cuda", marks=pytest.mark.slow),
    ],
)
def test_paint_passes_behind_an_occluder(store, fields, windows, first_flow_frame, device):
    """A fit that lacks a window is not used at all."""
    paint = make_paint(IN_ITS_PATH)
    with simulated() if device == "cuda" else nullcontext():
        fitted = [deepcopy(field).to(device) for field in fields[:windows]]
        painter = make_painter(store, paint, fields=fitted)
        assert min(compute_iou(painter, paint, t) for t in (4, 7)) > 0.9
        assert compute_iou(painter, paint, 9) > 0.85
        edge = painter.render(4, GRAY)[50:78, 90:104, 3]
    assert ((edge > 0.02) & (edge < 0.98)).any()
    assert list(painter.find_flow_frames()) == list(range(first_flow_frame or 10, 10))


def test_paint_that_is_hidden_at_a_handover_returns(store, fields):
    """The square hides a part of the paint in all shared frames, which are 4 to 6.

    That part is 31%, 51% and 56% of the paint that is visible in frames 7 to 9.
    """
    paint = make_paint(np.s_[36:90, 80:116])
    painter = make_painter(store, paint, fields=fields)
    assert min(compute_iou(painter, paint, t) for t in (7, 8, 9)) > 0.85


def test_paint_across_two_surfaces_moves_with_both(store, fields):
    paint = make_paint(np.s_[50:120, 30:60])
    assert compute_iou(make_painter(store, paint, fields=fields), paint, 7) > 0.85


def test_rigid_paint_moves_by_one_homography(store):
    paint = make_paint(ON_BOTH, color=np.dstack([PIXELS, GRAY[..., 0]]))
    layer = make_painter(store, paint, rigid=True).render(2, GRAY)
    opaque = layer[..., 3] > 0.9999
    source, target = layer[opaque][:, :2], PIXELS[opaque]
    error = length(transform_points(cv2.findHomography(source, target)[0], source) - target)
    assert len(error) > 500 and error.max() < 0.1


def test_paint_stays_on_its_mask_unless_the_mask_is_lost(store, monkeypatch):
    masks = np.uint8([is_on_square(pixel_centers(SIZE), t) for t in range(10)])
    masks[3, 34:] = masks[4] = 0
    monkeypatch.setattr(Store, "objects", masks)
    painter = make_painter(store, paint := make_paint(ON_SQUARE))
    alpha = painter.render(3, GRAY)[..., 3]
    assert alpha[50:62, 50:78].min() > 0.99 and not alpha[73:].any()
    assert compute_iou(painter, paint, 4) > 0.95


def test_painted_frames_are_blended_within_their_shot(store, monkeypatch):
    monkeypatch.setattr(Store, "shots", np.arange(10) // 7)
    layers = make_paint(ON_SQUARE, 0, 0), make_paint(np.s_[48:80, 56:88], 4, 240)
    painter = make_painter(store, *layers, make_paint(np.s_[:0], 9))
    np.testing.assert_allclose(painter.render(1, GRAY)[64, 48], (80, 80, 80, 1), rtol=0.01)
    assert not painter.render(7, GRAY).any()


@pytest.mark.parametrize("level", [np.uint16(30000), np.float32(6)])
def test_keep_light_darkens_paint_at_any_bit_depth(store, level):
    plate = np.full(GRAY.shape, level)
    painter = make_painter(store, make_paint(ON_SQUARE, 0, 2 * level, plate), max_tracks=9)
    frame = composite_over(painter.render(2, plate // 2, keep_light=True), plate // 2)
    assert frame.dtype == level.dtype
    np.testing.assert_allclose(frame[64, [56, 150], 0], (level, level / 2), rtol=0.01)


def test_a_single_pixel_in_the_corner_leaves_the_frame(store):
    assert not make_painter(store, make_paint((0, 0))).render(9, GRAY).any()


@pytest.mark.parametrize("t", [0, 2])
def test_paint_is_blurred_along_the_motion_of_its_surface(store, t):
    """The square moves to the right by 8 px per frame."""
    paint = make_paint(np.s_[56:72, 32:48])
    sharp, blurred = (make_painter(store, paint, shutter=s).render(t, GRAY)[..., 3] for s in (0, 1))
    expected = cv2.filter2D(sharp, -1, np.float32([[0.5, *[1] * 7, 0.5]]) / 8)
    assert np.abs(blurred - expected).max() < 0.1 < np.abs(blurred - sharp).max()


def test_blur_does_not_smear_paint_over_an_occluder(store):
    paint = make_paint(IN_ITS_PATH)
    sharp, blurred = (make_painter(store, paint, shutter=s).render(7, GRAY)[..., 3] for s in (0, 1))
    middle = np.s_[56:72, 96:130]
    assert sharp[middle].min() == 0 and sharp[middle].max() == 1
    np.testing.assert_allclose(blurred[middle], sharp[middle], atol=0.05)


@pytest.mark.parametrize("shutter", [-1, 400])
def test_an_impossible_shutter_is_rejected(plate_run, shutter):
    with pytest.raises(OmniError, match="0 to 360"):
        paint_frames(plate_run, {0: GRAY}, shutter=shutter)


def test_frames_with_unreliable_tracks_are_reported(plate_run, caplog):
    frame = next(iter(plate_run.video))
    alpha = np.zeros(frame.shape[:2])
    alpha[28:42, 48:62] = 1
    painter = Painter(plate_run, [PaintLayer.from_colors(0, 255 - frame, alpha, frame)])
    list(painter.render_video())
    assert "unreliably" not in caplog.text
    (surface,) = painter._surfaces[0]
    surface.confidence[3] = 0.1
    painter._surfaces[0] = [replace(surface, jumps=np.arange(8) == 6)]
    list(painter.render_video())
    assert (
        "unreliably" in caplog.messages[-1] and "2 frames: 1004 (100%), 1007" in caplog.messages[-1]
    )
