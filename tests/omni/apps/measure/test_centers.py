"""The center of an object, and how far it is believed."""

from types import SimpleNamespace

import numpy as np
import pytest

from omni.apps.measure.centers import track_center
from omni.geometry.coords import length, pixel_centers
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.tracks.gaps import find_believed

SIZE = (128, 256)
CENTERS = np.stack([60.3 + 5 * np.arange(20), np.full(20, 64.0)], -1)


def draw_disks(centers):
    return {t: np.uint8(length(pixel_centers(SIZE) - xy) < 30) for t, xy in enumerate(centers)}


def track(masks, shots=(0,) * 20):
    region = Region(SIZE, (0, 0), SIZE, SIZE)
    store = SimpleNamespace(
        num_frames=20,
        region=region,
        shots=np.array(shots),
        video_size=SIZE,
        timeline=Timeline.uniform(20),
    )
    return track_center(masks, 1, store)


def test_a_whole_object_is_believed():
    tracks = track(draw_disks(CENTERS))
    np.testing.assert_allclose(tracks.tracks[0], CENTERS, atol=0.1)
    assert find_believed(tracks).all() and tracks.sigma.max() < 0.6


def test_a_covered_part_raises_sigma_by_the_shift_that_it_causes():
    masks = draw_disks(CENTERS)
    masks[5][:, : round(CENTERS[5, 0])] = 0
    masks[9][:42] = 0
    masks[12][:] = 0
    del masks[13]
    tracks = track(masks)
    assert np.flatnonzero(~find_believed(tracks)).tolist() == [5, 12, 13]
    errors = length(tracks.tracks[0] - CENTERS)[[5, 9]]
    np.testing.assert_allclose(tracks.sigma[0, [5, 9]], errors, rtol=0.3)


@pytest.mark.parametrize(("swing", "is_believed"), [(1.5, True), (5, False)])
def test_an_outline_that_always_changes_is_believed_as_far_as_its_sigma_allows(swing, is_believed):
    radii = 30 + swing * np.sin(2 * np.pi * np.arange(20) / 7)
    masks = {t: np.uint8(length(pixel_centers(SIZE) - CENTERS[t]) < radii[t]) for t in range(20)}
    tracks = track(masks)
    assert (find_believed(tracks) == is_believed).all() and tracks.sigma.min() > 0.6 * swing


def test_an_object_that_leaves_the_frame_is_not_believed():
    centers = CENTERS + (110, 0)
    tracks = track(draw_disks(centers))
    believed = find_believed(tracks)[0]
    assert believed[:12].all() and not believed[16:].any()
    assert length(tracks.tracks[0] - centers)[believed].max() < 4


def test_a_center_does_not_cross_a_cut():
    tracks = track(draw_disks(CENTERS), [0] * 6 + [1] * 14)
    assert np.flatnonzero(~tracks.visible).tolist() == list(range(6))
