"""Interpolation of dense tracks from anchors."""

import numpy as np
import pytest

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import normalize, pixel_centers
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.anchors import Anchors, interpolate_anchors
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import make_node_grid

SIZE = (256, 384)
FRAMES = 5
FRAME = 1
NODE_SPACING_PX = 4


class StubFlowGraph:
    """Provides mask labels, optionally with a separate object in the right half."""

    def __init__(self, labeled):
        self.size, self.labeled = SIZE, labeled

    def lookup_labels(self, frames, xy):
        return np.where(self.labeled & (xy[..., 0] > 192), 1, UNKNOWN_LABEL).astype(np.uint8)


def rotate_and_zoom(xy, frames):
    """Return the tracks (N, T, 2) of points in FRAME under rotation, zoom and translation."""
    center = np.array([160.0, 120.0])
    angle, growth = 0.1 * (frames - FRAME), 1.03 ** (frames - FRAME)
    rotation = np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    return (
        np.einsum("ijt,nj->nti", rotation * growth, xy - center)
        + center
        + (2.0 * (frames - FRAME))[:, None]
    )


def make_camera(move):
    """Build the global motion that matches the affine function `move`."""
    corners = np.array([[0.0, 0.0], [384.0, 0.0], [0.0, 256.0]])
    moved = move(corners, np.arange(FRAMES))
    reference = np.concatenate([normalize(corners, SIZE), np.ones((3, 1))], 1)
    maps = []
    for t in range(FRAMES):
        current = np.concatenate([normalize(moved[:, t], SIZE), np.ones((3, 1))], 1)
        maps.append((np.linalg.inv(current) @ reference).T[:2])
    return GlobalAffineMotion(np.array(maps), SIZE)


def stay_static(xy, frames):
    return np.repeat(np.asarray(xy, np.float64)[:, None], len(frames), 1)


def make_anchors(move, confidence=1.0):
    xy = make_node_grid(SIZE)[0].reshape(-1, 2)
    shape = (len(xy), FRAMES)
    values = [np.full(shape, value, np.float32) for value in (confidence, 0.8, 0.5)]
    tracks = move(xy, np.arange(FRAMES)).astype(np.float32)
    return Anchors(FRAME, Selection(tracks, *values, np.zeros((*shape, 2), np.uint8)))


PIXELS = pixel_centers(SIZE)[32:224:20, 32:352:3].reshape(-1, 2)


def test_interpolation_is_exact_for_affine_motion():
    selection, resolved = interpolate_anchors(
        make_anchors(rotate_and_zoom), PIXELS, make_camera(stay_static), StubFlowGraph(False)
    )
    assert resolved.all()
    np.testing.assert_allclose(selection.xy, rotate_and_zoom(PIXELS, np.arange(FRAMES)), atol=1e-3)
    np.testing.assert_allclose(selection.visibility, 0.8, atol=1e-6)
    np.testing.assert_allclose(selection.sigma, 0.5, atol=1e-6)


def split_halves(xy, frames):
    """Move the right half of the frame and keep the left half static."""
    return stay_static(xy, frames) + (xy[:, :1] > 192)[:, None] * 3.0 * (frames - FRAME)[:, None]


def test_pixels_at_a_motion_boundary_need_refinement():
    _, resolved = interpolate_anchors(
        make_anchors(split_halves), PIXELS, make_camera(stay_static), StubFlowGraph(False)
    )
    border = np.abs(PIXELS[:, 0] - 192) < NODE_SPACING_PX / 2
    assert border.any() and not resolved[border][:, 3:].any() and resolved[border][:, FRAME].all()
    assert resolved[np.abs(PIXELS[:, 0] - 192) > 2 * NODE_SPACING_PX].all()


def test_pixels_between_invisible_anchors_need_no_refinement():
    anchors = make_anchors(split_halves, confidence=0.05)
    assert interpolate_anchors(anchors, PIXELS, make_camera(stay_static), StubFlowGraph(False))[
        1
    ].all()


@pytest.mark.parametrize("labeled", [False, True])
def test_anchors_on_another_masked_object_are_ignored(labeled):
    result = interpolate_anchors(
        make_anchors(split_halves), PIXELS, make_camera(stay_static), StubFlowGraph(labeled)
    )
    selection, resolved = result
    error = np.linalg.norm(selection.xy - split_halves(PIXELS, np.arange(FRAMES)), axis=-1)
    assert (error.max() < 1e-3 and resolved.all()) == labeled
