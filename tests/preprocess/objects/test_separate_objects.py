"""Test that objects are told apart from each other and from static occluders."""

import numpy as np
import pytest
import torch
from footage import SIZE, pan

from omni.preprocess.objects.discovery import _comes_apart, discover_objects
from omni.preprocess.objects.motion import MotionEvidence
from omni.preprocess.objects.proposals import Proposal, _is_group
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import find_weights

Y, X = np.indices(SIZE)
PILLAR, BOX = abs(X - 60) < 6, (abs(X - 74) < 9) & (abs(Y - 40) < 9)
FLOOR_PARALLAX = np.dstack([np.maximum(0, Y - 70) / 50, 0 * Y])


def make_evidence(parts, scene=0 * FLOOR_PARALLAX):
    """Return the exact evidence of (mask, velocity) pairs in front of a scene's parallax."""
    velocity, moving = scene.astype(np.float32), np.any([mask for mask, _ in parts], 0)
    for mask, value in parts:
        velocity[mask] = value
    return MotionEvidence(moving, moving, moving, velocity)


@pytest.mark.parametrize(
    ("mask", "velocity", "scene", "expected"),
    [
        (PILLAR, (2, 0), FLOOR_PARALLAX, True),
        (PILLAR, (2, 0), 0 * FLOOR_PARALLAX, False),
        (PILLAR, (2, 0), FLOOR_PARALLAX[..., ::-1], False),
        (BOX, (2, 0), FLOOR_PARALLAX, False),
        (abs(Y - 40) < 9, (2, 0), FLOOR_PARALLAX, False),
    ],
    ids=["pillar", "person before a tripod", "person before a crane", "car", "train"],
)
def test_static_occluder_crosses_the_frame_and_follows_the_parallax(
    mask, velocity, scene, expected
):
    assert make_evidence([(mask, velocity)], scene).is_static_occluder(mask) == expected


def test_dominant_part_excludes_an_object_behind_the_occluder():
    evidence = make_evidence([(BOX, (-1, 1)), (PILLAR, (2, 0))])
    assert np.array_equal(evidence.dominant_part(PILLAR | BOX), PILLAR)


def make_pair(gap):
    """Return the masks of two squares that are `gap` pixels apart."""
    return [(abs(Y - 40) < 10) & (X >= x) & (X < x + 20) for x in (20, 40 + gap)]


@pytest.mark.parametrize(
    ("gap", "velocities", "expected"),
    [
        (8, 5 * [(-2, 0)], True),
        (0, 5 * [(0, 2)], True),
        (8, 5 * [(2, 0)], False),
        (0, 2 * [(-2, 0)] + 3 * [(2, 0)], False),
    ],
    ids=["apart", "sliding past", "split by an occluder", "swinging limb"],
)
def test_mask_is_a_group_if_its_parts_keep_moving_differently(gap, velocities, expected):
    a, b = make_pair(gap)
    evidence = {t: make_evidence([(a, (2, 0)), (b, v)]) for t, v in enumerate(velocities)}
    proposals = [Proposal(t, part, 1.0) for t in evidence for part in (a, b) if not gap]
    assert _comes_apart(dict.fromkeys(evidence, a | b), proposals, evidence) == expected


@pytest.mark.parametrize(
    ("velocity", "quality", "expected"),
    [((-2, 0), 0.9, True), ((2, 0), 0.9, False), ((-2, 0), 0.7, False)],
    ids=["neighbor", "rider", "limb"],
)
def test_candidate_yields_to_a_better_part_with_its_own_motion(velocity, quality, expected):
    a, b = make_pair(0)
    evidence = make_evidence([(a, (2, 0)), (b, velocity)])
    assert _is_group(a | b, 0.8, [(a | b, 0.8), (b, quality)], evidence) == expected


@pytest.mark.slow
@pytest.mark.parametrize(("speed", "count"), [(3, 2), (0, 1)], ids=["parting", "attached"])
def test_balls_that_touch_share_a_label_only_if_they_stay_together(sam2, speed, count):
    frames, evidence, balls = pan(5, 0, 0)[..., None] * [0.5, 0.6, 0.5], {}, {}
    for t in range(5):
        balls[t] = [
            np.hypot(X - 40 - 2 * t, Y - 48 - side * (13 + speed * t)) < 14 for side in (-1, 1)
        ]
        frames[t, balls[t][0] | balls[t][1]] = 200, 30, 20
        velocities = (2, -speed * bool(t)), (2, speed * bool(t))
        evidence[t] = make_evidence(list(zip(balls[t], velocities, strict=True)))
    network = Sam2(find_weights("sam2").path, torch.device("cpu"), 224)
    objects = discover_objects(Segmenter(frames.astype(np.uint8), lambda: network), evidence, [], 4)
    assert len(objects) == count
    for true in balls[4] if count == 2 else [balls[4][0] | balls[4][1]]:
        assert max((o[4] & true).sum() / (o[4] | true).sum() for o in objects) > 0.7
