"""Propagation of masks by flow and pins, and their refinement."""

import cv2
import numpy as np

from omni.apps.shared.masks.propagation import MaskPropagator
from omni.apps.shared.masks.refinement import refine_logits
from omni.tracking.edits.control_points import ControlPoints


def iou(predicted, truth):
    return (predicted & truth).sum() / (predicted | truth).sum()


class UnreliableFlowGraph:
    """Flow graph with zero confidence everywhere, as across a cut."""

    size, typical_gaps, num_frames = (96, 128), (), 2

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
