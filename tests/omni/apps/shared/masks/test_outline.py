"""Growing and feathering."""

import numpy as np
import pytest

from omni.apps.shared.masks.outline import grow_labels, grow_masks, reshape_matte
from omni.errors import OmniError

LABELS = np.zeros((40, 60), np.uint8)
LABELS[10:30, 10:28], LABELS[10:30, 32:50] = 1, 2


def test_objects_grow_into_the_background_but_not_into_each_other():
    assert grow_labels(LABELS, 5)[20].tolist() == [0] * 5 + [1] * 25 + [2] * 25 + [0] * 5
    assert np.flatnonzero(grow_labels(LABELS, -3)[:, 20]).tolist() == list(range(13, 27))


def test_unknown_pixels_do_not_grow():
    labels = np.where(LABELS == 2, 255, LABELS).astype(np.uint8)
    assert (grow_labels(labels, 2) == 255).sum() == (LABELS == 2).sum()


@pytest.mark.parametrize(("distance", "fact"), [(-20, "nothing"), (50, "every frame")])
def test_masks_must_keep_an_object_and_some_background(distance, fact):
    with pytest.raises(OmniError, match=fact):
        grow_masks({0: LABELS}, distance)


def test_a_grown_matte_keeps_its_soft_edge():
    alpha = np.tile(np.interp(np.arange(60), [30, 34], [1, 0]).astype(np.float32), (20, 1))
    for distance in (3, -3):
        moved = reshape_matte(alpha, distance, 0)[10]
        np.testing.assert_array_equal(moved[10:50], alpha[10, 10 - distance : 50 - distance])


@pytest.mark.parametrize("feather", [1, 4, 7])
def test_a_feather_fades_outward_and_keeps_thin_parts(feather):
    alpha = np.zeros((20, 40), np.float32)
    alpha[:, 20] = 1
    row = reshape_matte(alpha, 0, feather)[10]
    assert row[20] == 1 and np.flatnonzero(row)[-1] == 20 + feather
    assert (np.diff(row[20 : 22 + feather]) < 0).all()
