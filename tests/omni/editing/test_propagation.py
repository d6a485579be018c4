"""Mask propagation and refinement. In `plate_run`, a square moves by (3, 1) px per frame."""

from itertools import islice

import cv2
import numpy as np
import pytest
from PIL import Image

from omni.editing.mask_refinement import estimate_matte, refine_logits
from omni.editing.propagation import MaskPropagator
from omni.errors import OmniError
from omni.io.masks import write_labels
from omni.tasks.propagate import propagate_masks
from omni.tracking.pins import ControlPoints

NAMES = [f"shot.{number}.png" for number in range(1001, 1009)]


def iou(predicted, truth):
    return (predicted & truth).sum() / (predicted | truth).sum()


@pytest.fixture(params=[pytest.param("sam2", marks=pytest.mark.slow), "flow alone"])
def mask_tracker(request, plate_run):
    if request.param == "sam2":
        request.getfixturevalue("sam2")
    yield
    (plate_run.folder / "followed.npz").unlink(missing_ok=True)  # the run is shared


@pytest.mark.usefixtures("mask_tracker")
def test_masks_track_the_object_and_are_named_after_the_frames(plate_run, tmp_path, monkeypatch):
    masks = [np.array(Image.open(plate_run.folder.parent / "masks" / name)) for name in NAMES]
    for t in (0, 7):
        write_labels(tmp_path / NAMES[t], 3 * masks[t])
    out = tmp_path / "out"
    propagate_masks(plate_run.folder, out, tmp_path, unknown=255)
    assert sorted(path.name for path in out.iterdir()) == NAMES
    for t, name in enumerate(NAMES):
        predicted = Image.open(out / name)
        labels, truth = np.array(predicted), masks[t] > 0
        assert predicted.mode == "P" and predicted.getpalette()[9:12] == [128, 128, 0]
        assert set(np.unique(labels)) <= {0, 3, 255} and (labels == 255).mean() < 0.15
        known = labels != 255
        assert iou((labels == 3) & known, truth & known) > (0.85 if t in (0, 7) else 0.75)
    # The cached result is reused without the weights.
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "empty"))
    propagate_masks(plate_run.folder, tmp_path / "again", tmp_path, unknown=255)
    for name in NAMES:
        assert (tmp_path / "again" / name).read_bytes() == (out / name).read_bytes()


@pytest.mark.parametrize("value, message", [(0, "are empty"), (1, "have no background")])
def test_uniform_masks_are_rejected(plate_run, tmp_path, value, message):
    write_labels(tmp_path / NAMES[0], np.full((96, 128), value, np.uint8))
    with pytest.raises(OmniError, match=message):
        propagate_masks(plate_run.folder, tmp_path / "out", tmp_path / NAMES[0])
    with pytest.raises(OmniError, match="would overwrite the input"):
        propagate_masks(plate_run.folder, tmp_path, tmp_path / NAMES[0])


class UnreliableFlowGraph:
    """Flow graph with zero confidence everywhere, as across a cut."""

    size, gaps, num_frames = (96, 128), (), 2

    def compose(self, source, target, xy):
        return xy, np.zeros(len(xy), np.float32)


def test_pin_recovers_a_mask_that_flow_has_lost():
    """The square both moves and changes color."""
    frames = np.random.default_rng(0).integers(0, 90, (2, 96, 128, 3), np.uint8)
    frames[0, 20:50, 10:40] += np.array([150, 0, 30], np.uint8)
    frames[1, 50:80, 80:110] += np.array([0, 140, 60], np.uint8)
    labels = np.zeros((96, 128), np.uint8)
    labels[20:50, 10:40] = 1
    truth = np.zeros((96, 128), bool)
    truth[50:80, 80:110] = True
    path = np.array([[[25, 35], [95, 65]]], np.float32)
    for count in (0, 1):
        pinned = ControlPoints(path, path[:, [0, 0]], path[..., 0] > 0, 6.0)
        pins = ControlPoints(*(value[:count] for value in list(vars(pinned).values())[:3]), 6.0)
        propagator = MaskPropagator({0: labels}, UnreliableFlowGraph(), pins)
        assert (iou(propagator.labels(1, frames[1]) > 0, truth) > 0.9) == count


def test_refinement_aligns_a_mask_with_image_edges():
    """The initial mask is a shifted, blocky approximation of a disc."""
    y, x = np.mgrid[:120, :160]
    disc = (y - 60) ** 2 + (x - 80) ** 2 < 30**2
    image = np.where(disc[..., None], (180, 60, 40), (60, 110, 70)).astype(np.float32)
    image += np.random.default_rng(0).normal(0, 12, image.shape)
    coarse = np.where((y // 12 - 4.5) ** 2 + (x // 12 - 7) ** 2 < 2.6**2, 2.0, -2.0)
    coarse = cv2.GaussianBlur(coarse, (0, 0), 6)
    assert iou(coarse > 0, disc) < 0.7
    predicted = refine_logits(image.clip(0, 255).astype(np.uint8), coarse.astype(np.float32)) > 0
    assert iou(predicted, disc) > 0.87


def test_matte_recovers_fractional_coverage(monkeypatch):
    pytest.importorskip("pymatting")
    monkeypatch.setattr("numba.config.DISABLE_JIT", True)  # it would compile for minutes
    y, x = np.mgrid[:250, :70]
    disc = ((y - 120) ** 2 + (x - 35) ** 2 < 20**2).astype(np.float32)
    covered = cv2.GaussianBlur(disc, (0, 0), 1)
    image = covered[..., None] * (200, 60, 40) + (1 - covered[..., None]) * (50, 110, 180)
    predicted = estimate_matte(image.astype(np.uint8), covered > 0.5)
    assert np.abs(predicted - covered).max() < 0.03


@pytest.mark.parametrize(("scale", "blur"), [(1, 1), (2, 1), (2, 9)])
def test_a_run_takes_masks_of_0_and_255_at_any_resolution(plate_run, scale, blur):
    labels = plate_run.store.labels
    mask = cv2.blur(255 * labels[0].repeat(scale, 0).repeat(scale, 1), (blur, blur))
    first, second = islice(plate_run.propagate({0: mask}), 2)
    assert (first != labels[0]).sum() <= 12 and (second != labels[1]).sum() < 150


def test_a_run_rejects_empty_masks(plate_run):
    with pytest.raises(OmniError, match="empty"):
        plate_run.propagate({0: np.zeros((96, 128), bool)})
