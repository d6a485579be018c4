"""What a close-up may change in a mask."""

import numpy as np

from omni.apps.shared.masks.detail import merge_close_up, threshold_close_up

BODY = np.zeros((160, 200), bool)
BODY[50:100, 40:160] = True


def add(mask, rows, columns):
    mask = mask.copy()
    mask[slice(*rows), slice(*columns)] = True
    return mask


def test_a_leg_is_added_and_a_rim_is_removed():
    found = add(BODY, (100, 140), (60, 66))
    np.testing.assert_array_equal(merge_close_up(add(BODY, (47, 50), (40, 160)), found, 7), found)


def test_a_rider_that_the_close_up_omits_is_kept():
    mask = add(BODY, (10, 50), (90, 110))
    np.testing.assert_array_equal(merge_close_up(mask, BODY, 7), mask)
    np.testing.assert_array_equal(merge_close_up(mask, np.zeros_like(mask), 7), mask)


def test_a_stray_that_the_close_up_omits_is_removed():
    np.testing.assert_array_equal(merge_close_up(add(BODY, (35, 50), (90, 96)), BODY, 7), BODY)


def test_large_neighbors_and_detached_parts_are_not_added():
    found = add(add(BODY, (100, 150), (40, 100)), (10, 20), (10, 20))
    np.testing.assert_array_equal(merge_close_up(BODY, found, 7), BODY)


def test_the_faint_end_of_a_limb_is_kept_but_not_what_is_as_faint_beside_the_body():
    clear = add(BODY, (100, 125), (60, 66))
    logits = np.where(clear, 6, -6).astype(np.float32)
    logits[119:125, 60:66] = 0.5
    hoof = np.s_[125:135, 60:66]
    logits[hoof] = -1
    logits[50:60, 90:96] = 0.5
    logits[40:50, 90:96] = -1
    logits[10:20, 10:16] = -1
    expected = clear.copy()
    expected[hoof] = True
    np.testing.assert_array_equal(threshold_close_up(logits, clear), expected)
