"""Named points found in another picture of the same thing."""

import numpy as np
import pytest

from omni.errors import OmniError
from omni.tracking.keypoint_transfer import KeypointSet, sample_descriptors

SIZE, PATCHES = (240, 320), (24, 32)


@pytest.fixture
def points():
    """Twelve points, of which each looks like its neighbour."""
    rng = np.random.default_rng(0)
    looks = np.repeat(rng.normal(size=(6, 16)), 2, axis=0) + 0.1 * rng.normal(size=(12, 16))
    looks /= np.linalg.norm(looks, axis=1, keepdims=True)
    names = tuple(f"part {n}" for n in range(12))
    return KeypointSet(names, rng.uniform((60, 60), (200, 160), (12, 2)), looks.astype(np.float32))


def picture(points, xy):
    """Descriptors of a picture that shows points at other places, and noise elsewhere."""
    found = np.random.default_rng(1).normal(size=(16, *PATCHES)).astype(np.float32)
    found /= np.linalg.norm(found, axis=0)
    for look, (x, y) in zip(points.descriptors, xy, strict=True):
        found[:, int(y / 10), int(x / 10)] = look
    return found


def test_points_that_look_alike_are_told_apart_by_their_layout(points):
    turned = (points.xy - 130) @ np.array([[0.9, 0.4], [-0.4, 0.9]]) + (170, 130)
    found = points.find(picture(points, turned), (0, 0, *SIZE[::-1]))
    away = np.linalg.norm(found.xy - turned, axis=1)
    assert (away < 10).mean() > 0.9, away.round(1)
    assert found.similarity.mean() > 0.9
    assert found.ambiguous.mean() > 0.7, "each looks like its neighbour"
    alone = points.descriptors[::2], points.xy[::2], turned[::2]
    unique = KeypointSet(points.names[::2], alone[1], alone[0])
    assert not unique.find(picture(unique, alone[2]), (0, 0, *SIZE[::-1])).ambiguous.any()
    mirrored = points.find(picture(points, turned)[..., ::-1], (0, 0, *SIZE[::-1]))
    away = np.linalg.norm(mirrored.xy - (turned * (-1, 1) + (SIZE[1], 0)), axis=1)
    assert (away < 10).mean() > 0.9, "an animal that faces the other way"


def test_a_set_comes_back_as_it_was_saved(points, tmp_path):
    points.save(tmp_path / "points.json")
    again = KeypointSet.load(tmp_path / "points.json")
    assert again.names == points.names
    np.testing.assert_allclose(again.xy, points.xy)
    np.testing.assert_allclose(again.descriptors, points.descriptors, atol=1e-4)
    for text in ("{}", "[]", '{"version": 1, "points": [{"name": "a", "x": 1, "y": NaN}]}', "x"):
        (tmp_path / "points.json").write_text(text)
        with pytest.raises(OmniError, match=r"points\.json"):
            KeypointSet.load(tmp_path / "points.json")


def test_descriptors_are_interpolated_between_the_centres_of_patches():
    values = np.ones((2, 3, 4), np.float32)
    values[1] = np.arange(4)
    xy = np.array([[15.0, 15.0], [20.0, 8.0], [0.0, 0.0]])
    found = sample_descriptors(values, (0, 0, 40, 30), xy)
    np.testing.assert_allclose(found[:, 1] / found[:, 0], [1, 1.5, 0], atol=1e-5)
