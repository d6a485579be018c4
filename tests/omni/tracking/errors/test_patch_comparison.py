"""The comparison of a position's patch with that of its query."""

import numpy as np
import pytest
import torch
from footage import pan

from omni.correspondences.contradiction import ColorCheck
from omni.tracking.errors.patches import compare_patches
from omni.tracking.interface import TrackEstimate

IMAGE = np.tile(pan(1, 0, 0)[0], (3, 2))[:256, :256, None] * np.array([1, 0.8, 0.5])
QUERY = torch.tensor([[20.5, 30.5]])
TURN = torch.tensor([[0.0, 1], [-1, 0]])


def compare(image, xy=(20.5, 30.5), jacobian=None, first=IMAGE):
    video = np.uint8([first, image])
    colors = ColorCheck(video)
    ones = torch.ones(1, 1)
    tracks = TrackEstimate.from_positions(torch.tensor([[xy]]), ones, ones)
    if jacobian is not None:
        tracks.jacobian = jacobian[None, None]
    queries = colors.describe_queries(torch.zeros(1).long(), QUERY)
    frames = np.array([1])
    return compare_patches(colors, torch.from_numpy(video), 0, frames, queries, tracks, ones > 0)


def draw_leg(color):
    image = IMAGE.copy()
    image[24:37, 20] = color
    return image


def test_a_patch_turns_with_its_track():
    turned, upright = (compare(np.rot90(IMAGE), (30.5, 235.5), turn) for turn in (TURN, None))
    assert turned.core_change < 0.01 and turned.correlation > 0.9
    assert upright.correlation < 0.8


def test_a_shadow_changes_the_brightness_but_not_the_hue():
    shaded, tinted = (compare(IMAGE * gain) for gain in (0.5, (0.5, 1, 1)))
    assert shaded.brightening == pytest.approx(-np.log(2), abs=0.05)
    assert shaded.core_change < 1 and shaded.hue_change < 1 and tinted.hue_change > 5
    assert abs(shaded.local_change) < 0.5 and not shaded.is_contradicted


def test_a_leg_that_has_left_changes_the_center_alone():
    found = compare(IMAGE, first=draw_leg(255))
    assert found.local_change > 3 and found.ridge_change < -1.5 and found.is_contradicted
    assert found.ridge > 50 and found.along_ridge < 1


def test_only_a_bright_leg_is_prominent():
    bright, dark = (compare(IMAGE, first=draw_leg(color)) for color in (255, 0))
    assert bright.prominence > 0 > dark.prominence


def test_the_contradictions_are_those_of_the_long_tracks():
    video = np.uint8([IMAGE, IMAGE[..., ::-1], np.roll(IMAGE, 9, 0)])
    colors, starts, frames = ColorCheck(video), torch.zeros(200).long(), np.arange(3)
    origins = 256 * torch.rand(200, 2, generator=torch.Generator().manual_seed(0))
    ones = torch.ones(200, 3)
    tracks = TrackEstimate.from_positions(origins[:, None].repeat(1, 3, 1), ones, ones)
    queries = colors.describe_queries(starts, origins)
    found = compare_patches(colors, torch.from_numpy(video), 0, frames, queries, tracks, ones > 0)
    expected = colors.find_contradictions(starts, origins, frames, tracks.xy, ones > 0)
    assert torch.equal(found.is_contradicted, expected) and expected[:, 1:].sum() >= 5
