"""Matching, saving and loading named keypoints."""

import json

import numpy as np
import pytest

from omni.apps.keypoints.transfer import KeypointSet, sample_descriptors
from omni.errors import OmniError

SIZE = (240, 320)
PATCHES = (24, 32)


@pytest.fixture
def points():
    """Create twelve keypoints in six pairs of similar appearance."""
    rng = np.random.default_rng(0)
    descriptors = np.repeat(rng.normal(size=(6, 16)), 2, axis=0) + 0.1 * rng.normal(size=(12, 16))
    descriptors /= np.linalg.norm(descriptors, axis=1, keepdims=True)
    names = tuple(f"part {n}" for n in range(12))
    return KeypointSet(
        names, rng.uniform((60, 60), (200, 160), (12, 2)), descriptors.astype(np.float32)
    )


def make_descriptor_map(points, xy):
    """Place the keypoints' descriptors at `xy` in a map of random descriptors."""
    features = np.random.default_rng(1).normal(size=(16, *PATCHES)).astype(np.float32)
    features /= np.linalg.norm(features, axis=0)
    for descriptor, (x, y) in zip(points.descriptors, xy, strict=True):
        features[:, int(y / 10), int(x / 10)] = descriptor
    return features


def test_layout_disambiguates_similar_keypoints(points):
    rotated = (points.xy - 130) @ np.array([[0.9, 0.4], [-0.4, 0.9]]) + (170, 130)
    match = points.find(make_descriptor_map(points, rotated), (0, 0, *SIZE[::-1]))
    error = np.linalg.norm(match.xy - rotated, axis=1)
    assert (error < 10).mean() > 0.9, error.round(1)
    assert match.similarity.mean() > 0.9
    assert match.ambiguous.mean() > 0.7, "each keypoint has a similar twin"
    subset = points.descriptors[::2], points.xy[::2], rotated[::2]
    unique = KeypointSet(points.names[::2], subset[1], subset[0])
    assert not unique.find(
        make_descriptor_map(unique, subset[2]), (0, 0, *SIZE[::-1])
    ).ambiguous.any()
    mirrored = points.find(make_descriptor_map(points, rotated)[..., ::-1], (0, 0, *SIZE[::-1]))
    error = np.linalg.norm(mirrored.xy - (rotated * (-1, 1) + (SIZE[1], 0)), axis=1)
    assert (error < 10).mean() > 0.9, "mirrored objects match too"


def test_save_load_round_trip_and_invalid_files(points, tmp_path):
    points.save(tmp_path / "points.json")
    loaded = KeypointSet.load(tmp_path / "points.json")
    assert loaded.names == points.names
    np.testing.assert_allclose(loaded.xy, points.xy)
    np.testing.assert_allclose(loaded.descriptors, points.descriptors, atol=1e-4)
    for text in ("{}", "[]", '{"version": 1, "points": [{"name": "a", "x": 1, "y": NaN}]}', "x"):
        (tmp_path / "points.json").write_text(text)
        with pytest.raises(OmniError, match=r"points\.json"):
            KeypointSet.load(tmp_path / "points.json")


@pytest.mark.parametrize("descriptors", [[], [[]], [[1], [1, 0]], [[np.nan]], [[1e300]]])
def test_invalid_descriptors_are_rejected(descriptors, tmp_path):
    points = [{"name": "a", "x": 1, "y": 2, "descriptor": values} for values in descriptors]
    path = tmp_path / "points.json"
    path.write_text(json.dumps({"version": 1, "points": points}))
    with pytest.raises(OmniError, match=r"points\.json"):
        KeypointSet.load(path)


def test_descriptors_are_interpolated_between_patch_centers():
    values = np.ones((2, 3, 4), np.float32)
    values[1] = np.arange(4)
    xy = np.array([[15.0, 15.0], [20.0, 8.0], [0.0, 0.0]])
    sampled = sample_descriptors(values, (0, 0, 40, 30), xy)
    np.testing.assert_allclose(sampled[:, 1] / sampled[:, 0], [1, 1.5, 0], atol=1e-5)
