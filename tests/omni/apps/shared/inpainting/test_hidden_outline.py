"""What lies behind a hole: a red horse crosses a gray scene, with a blue rider before its back."""

import numpy as np
import pytest
from riders import HORSE, RIDER, make_flow, make_scene

from omni.apps.shared.inpainting.hidden_outline import continue_outline
from omni.apps.shared.inpainting.inpainter import Inpainter

LEG = np.s_[54:66, 43:53]
"""Part of the rider that hides the horse, in frame 0."""


def remove_rider(t, is_labeled, rider_speed=3):
    frames, horse, rider, flow = make_scene(rider_speed)
    labels = [lambda t: (horse[t] | rider[t]).view(np.uint8)] * is_labeled
    inpainter = Inpainter(make_flow(frames, rider, flow), labels)
    result = inpainter.inpaint(t)
    is_red = result.image[..., 0].astype(int) - result.image[..., 1] > 60
    return (np.roll(mask, -3 * t, 1) for mask in (is_red, result.unseen))


@pytest.mark.parametrize("t", [0, 5])
@pytest.mark.parametrize("is_labeled", [True, False])
def test_a_carrier_is_continued_behind_the_mask_and_reported_as_guessed(is_labeled, t):
    is_red, unseen = remove_rider(t, is_labeled)
    assert is_red[LEG].all() and unseen[LEG].all()
    torso = np.s_[RIDER[0].start : HORSE[0].start - 5, RIDER[1]]
    assert not is_red[torso].any() and not unseen[torso].any()


def test_what_other_frames_show_of_an_object_is_not_guessed():
    is_red, unseen = remove_rider(5, True, rider_speed=-2)
    assert is_red[HORSE].mean() > 0.95 and not unseen.any()


@pytest.mark.parametrize("scale", [1, 8])
def test_an_outline_bridges_a_hole_but_does_not_grow_into_it(scale):
    hole, bar, neighbor = np.zeros((3, 40 * scale, 40 * scale), bool)
    hole[10 * scale : 30 * scale, 14 * scale : 26 * scale] = True
    bar[14 * scale : 26 * scale] = neighbor[:, : 14 * scale] = True
    joined = continue_outline(bar & ~hole, hole)
    assert (joined != (bar & hole)).sum() <= 0.1 * hole.sum()
    assert not continue_outline(neighbor, hole)[:, 14 * scale + 2 :].any()
