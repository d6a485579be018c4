"""Test that objects are told apart from each other and from static occluders."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from footage import SIZE, pan

from omni.preprocess.objects.discovery import discover_parts
from omni.preprocess.objects.grouping import group_parts
from omni.preprocess.objects.motion import MotionEvidence
from omni.preprocess.objects.parts import FIRST_PROMPTED_LABEL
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
    ("first_label", "frames", "count"),
    [
        (FIRST_PROMPTED_LABEL, 9 * [(0, (2, 0))], 1),
        (FIRST_PROMPTED_LABEL, 7 * [(0, (2, 0))] + 2 * [(9, (6, 0))], 2),
        (FIRST_PROMPTED_LABEL, 9 * [(0, (0, 2))], 2),
        (FIRST_PROMPTED_LABEL, 7 * [(0, (2, 0))] + 2 * [(9, (2, 0))], 1),
        (FIRST_PROMPTED_LABEL, 3 * [(0, (2, 0))] + 6 * [(0, (0, 2))], 1),
        (1, 9 * [(0, (2, 0))], 2),
        (FIRST_PROMPTED_LABEL - 1, 9 * [(0, (2, 0))], 1),
    ],
    ids=[
        "attached",
        "let go",
        "sliding past",
        "split by a pole",
        "nodding",
        "rigid and held",
        "a shirt",
    ],
)
def test_parts_share_an_object_only_if_they_stay_attached(first_label, frames, count):
    labels = []
    evidence = []
    for gap, velocity in frames:
        a, b = make_pair(gap)
        labels.append(a * first_label + b * (first_label + 1))
        evidence.append(make_evidence([(a, (2, 0)), (b, velocity)]))
    arguments = [*range(9)], labels.__getitem__, evidence.__getitem__, 8
    assert len(group_parts(*arguments, rate=lambda t, mask: 0.85)) == count
    if first_label < FIRST_PROMPTED_LABEL:
        assert len(group_parts(*arguments, rate=lambda t, mask: 0.97)) == 2, "a mug is no shirt"


def test_hair_stays_with_a_body_although_it_touches_only_the_face():
    hair, face, trunk = (
        (abs(X - 60) < radius) & (Y >= top) & (Y < bottom)
        for radius, top, bottom in [(6, 8, 16), (6, 16, 28), (18, 28, 80)]
    )
    labels = hair + 2 * face + FIRST_PROMPTED_LABEL * trunk
    evidence = make_evidence([(labels > 0, (2, 0))])
    groups = group_parts([*range(9)], lambda t: labels, lambda t: evidence, 8, lambda t, mask: 0.97)
    assert groups == [[1, 2, FIRST_PROMPTED_LABEL]]


def test_a_sleeve_that_cannot_join_a_rigid_hand_does_not_join_the_kettle_instead():
    hand, kettle = ((abs(Y - 20) < 12) & (X >= x) & (X < x + 24) for x in (20, 54))
    sleeve = (Y < 32) & (X >= 44) & (X < 54)
    labels = hand + 2 * kettle + FIRST_PROMPTED_LABEL * sleeve
    evidence = make_evidence([(labels > 0, (2, 0))])
    groups = group_parts([*range(9)], lambda t: labels, lambda t: evidence, 8, lambda *_: 0.97)
    assert sorted(groups) == [[1], [2], [FIRST_PROMPTED_LABEL]]


def test_a_kettle_with_a_spout_is_examined_again_when_the_sleeve_joins_it():
    hand, kettle = ((abs(Y - 20) < 12) & (X >= x) & (X < x + 24) for x in (20, 54))
    sleeve, spout = (Y < 32) & (X >= 44) & (X < 54), (abs(Y - 20) < 2) & (abs(X - 82) < 5)
    labels = hand + 2 * kettle + FIRST_PROMPTED_LABEL * sleeve + (FIRST_PROMPTED_LABEL + 1) * spout
    evidence = make_evidence([(labels > 0, (2, 0))])
    groups = group_parts([*range(9)], lambda t: labels, lambda t: evidence, 8, lambda *_: 0.8)
    assert sorted(groups) == [[1], [2, FIRST_PROMPTED_LABEL + 1], [FIRST_PROMPTED_LABEL]]


@pytest.mark.parametrize(
    ("is_smooth", "gaps", "count"),
    [(True, 9 * [0], 1), (False, 9 * [0], 2), (True, 6 * [0] + 3 * [9], 2)],
    ids=["one surface", "with an edge", "look-alikes that part"],
)
def test_parts_that_meet_without_an_edge_are_one_object(is_smooth, gaps, count):
    labels, evidence = [], []
    for first, second in map(make_pair, gaps):
        labels.append(first + 2 * second)
        sliding = make_evidence([(first, (2, 0)), (second, (0, 2))])
        evidence.append(replace(sliding, smooth=np.full(SIZE, is_smooth)))
    groups = group_parts([*range(9)], labels.__getitem__, evidence.__getitem__, 8, lambda *_: 0.97)
    assert len(groups) == count


def test_fingers_that_are_seen_briefly_do_not_join_the_cup_in_them():
    cup, _ = make_pair(0)
    fingers = (abs(Y - 40) < 6) & (X >= 40) & (X < 50)
    labels = [cup + FIRST_PROMPTED_LABEL * fingers * (t < 3) for t in range(9)]
    evidence = make_evidence([(cup | fingers, (2, 0))])
    groups = group_parts([*range(9)], labels.__getitem__, lambda t: evidence, 8, lambda *_: 0.97)
    assert groups == [[1], [FIRST_PROMPTED_LABEL]]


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
    parts = discover_parts(Segmenter(frames.astype(np.uint8), lambda: network), evidence, [], 4)
    objects = [part.masks for part in parts]
    assert len(objects) == count
    for true in balls[4] if count == 2 else [balls[4][0] | balls[4][1]]:
        assert max((o[4] & true).sum() / (o[4] | true).sum() for o in objects) > 0.7
