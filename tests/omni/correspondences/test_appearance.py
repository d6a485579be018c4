"""Photometric features of tracks."""

import cv2
import numpy as np

from omni.correspondences.appearance import compute_appearance_features, compute_distinctness


def test_distinctness_is_low_for_uniform_and_repetitive_texture():
    rng = np.random.default_rng(0)
    row, column = np.mgrid[:256, :256]
    checkerboard = np.where((row // 8 + column // 8) % 2, 200, 60)
    noise = np.kron(rng.integers(0, 256, (64, 64)), np.ones((4, 4)))
    frames = np.stack([np.full((256, 256), 90), checkerboard, noise])[..., None].repeat(3, 3)
    queries = np.tile([[128.5, 128.5]], (3, 1)).astype(np.float32)
    plain, repeated, unique = compute_distinctness(frames.astype(np.uint8), queries, np.arange(3))
    assert plain == 0 and repeated < 5 < 20 < unique


def test_patch_comparison_compensates_rotation():
    """The second frame is the first, rotated by 90 degrees about the point."""
    rng = np.random.default_rng(0)
    noise = cv2.resize(rng.integers(0, 256, (64, 64, 3), np.uint8), (255, 255))
    frames = np.stack([noise, np.rot90(noise)])
    xy = np.full((1, 2, 1, 2), 127.5, np.float32)
    known, query = np.ones((1, 2), bool), np.zeros(1, int)
    # Counterclockwise on the screen, where y points down.
    rotated, unrotated = (
        compute_appearance_features(
            frames, xy, query, known, np.array([[1, factor]], np.complex64)
        )[0, 1, 0]
        for factor in (-1j, 1)
    )
    assert rotated[1] < 0.5 and rotated[2] > 0.99
    assert unrotated[1] > 10 and unrotated[2] < 0.7


def test_candidates_are_compared_with_the_query_and_the_nearest_reliable_frame():
    """Each frame has four uniform stripes, so each error is a difference of two gray levels."""
    rng, points = np.random.default_rng(0), np.arange(3)
    levels, stripe = rng.integers(100, 125, (9, 4)), rng.integers(0, 4, (3, 9, 5))
    frames = np.tile(levels.repeat(16, 1)[:, None, :, None], (1, 64, 1, 3)).astype(np.uint8)
    xy = np.stack(np.broadcast_arrays(16 * stripe + 8, 32), -1).astype(np.float32)
    query, reliable = np.array([0, 4, 8]), np.tile(np.isin(np.arange(9), [1, 6]), (3, 1))
    features = compute_appearance_features(
        frames, xy, query, reliable, np.ones((3, 9), np.complex64)
    )
    sampled, nearest = levels[np.arange(9)[:, None], stripe], [1, 6, 1, 1, 6, 6, 1, 6, 6]
    from_query = abs(sampled - sampled[points, query, 0][:, None, None])
    expected = [from_query, from_query, 0 * sampled, abs(sampled - sampled[:, nearest, :1])]
    np.testing.assert_allclose(features, np.stack(expected, -1), atol=1e-4)
