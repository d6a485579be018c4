import numpy as np
import pytest

from omni.geometry.affine_motion import GlobalAffineMotion
from omni.geometry.coords import normalize, pixel_centers
from omni.storage.store import UNKNOWN_LABEL
from omni.tracking.anchors import Anchors, interpolate_anchors
from omni.tracking.selection.network import Selection
from omni.tracking.selection.nodes import make_node_grid

SIZE, FRAMES, FRAME = (256, 384), 5, 1
PITCH = 4


class Links:
    """A frame whose right half may have another mask label."""

    def __init__(self, labelled):
        self.size, self.labelled = SIZE, labelled

    def labels(self, frames, xy):
        return np.where(self.labelled & (xy[..., 0] > 192), 1, UNKNOWN_LABEL).astype(np.uint8)


def turned(xy, frames):
    """(N, len(frames), 2) where points of FRAME are when everything turns and grows."""
    center = np.array([160.0, 120.0])
    angle, growth = 0.1 * (frames - FRAME), 1.03 ** (frames - FRAME)
    turn = np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    return (
        np.einsum("ijt,nj->nti", turn * growth, xy - center)
        + center
        + (2.0 * (frames - FRAME))[:, None]
    )


def camera_of(move):
    """The camera that moves as the affine `move` does."""
    corners = np.array([[0.0, 0.0], [384.0, 0.0], [0.0, 256.0]])
    moved = move(corners, np.arange(FRAMES))
    there = np.concatenate([normalize(corners, SIZE), np.ones((3, 1))], 1)
    maps = []
    for t in range(FRAMES):
        here = np.concatenate([normalize(moved[:, t], SIZE), np.ones((3, 1))], 1)
        maps.append((np.linalg.inv(here) @ there).T[:2])
    return GlobalAffineMotion(np.array(maps), SIZE)


def still(xy, frames):
    return np.repeat(np.asarray(xy, np.float64)[:, None], len(frames), 1)


def anchors_of(move, confidence=1.0):
    xy = make_node_grid(SIZE)[0].reshape(-1, 2)
    shape = (len(xy), FRAMES)
    values = [np.full(shape, value, np.float32) for value in (confidence, 0.8, 0.5)]
    places = move(xy, np.arange(FRAMES)).astype(np.float32)
    return Anchors(FRAME, Selection(places, *values, np.zeros((*shape, 2), np.uint8)))


PIXELS = pixel_centers(SIZE)[32:224:20, 32:352:3].reshape(-1, 2)


def test_the_mean_of_four_anchors_is_exact_for_affine_motion_of_an_object():
    selection, enough = interpolate_anchors(anchors_of(turned), PIXELS, camera_of(still), Links(False))
    assert enough.all()
    np.testing.assert_allclose(selection.xy, turned(PIXELS, np.arange(FRAMES)), atol=1e-3)
    np.testing.assert_allclose(selection.visibility, 0.8, atol=1e-6)
    np.testing.assert_allclose(selection.sigma, 0.5, atol=1e-6)


def apart(xy, frames):
    """The right half moves away."""
    return still(xy, frames) + (xy[:, :1] > 192)[:, None] * 3.0 * (frames - FRAME)[:, None]


def test_anchors_on_both_sides_of_a_motion_border_are_not_enough():
    _, enough = interpolate_anchors(anchors_of(apart), PIXELS, camera_of(still), Links(False))
    border = np.abs(PIXELS[:, 0] - 192) < PITCH / 2
    assert border.any() and not enough[border][:, 3:].any() and enough[border][:, FRAME].all()
    assert enough[np.abs(PIXELS[:, 0] - 192) > 2 * PITCH].all()


def test_where_no_anchor_is_likely_to_be_visible_their_mean_is_enough():
    anchors = anchors_of(apart, confidence=0.05)
    assert interpolate_anchors(anchors, PIXELS, camera_of(still), Links(False))[1].all()


@pytest.mark.parametrize("labelled", [False, True])
def test_anchors_on_another_masked_object_do_not_count(labelled):
    found = interpolate_anchors(anchors_of(apart), PIXELS, camera_of(still), Links(labelled))
    selection, enough = found
    error = np.linalg.norm(selection.xy - apart(PIXELS, np.arange(FRAMES)), axis=-1)
    assert (error.max() < 1e-3 and enough.all()) == labelled
