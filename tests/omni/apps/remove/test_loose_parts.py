"""Completing the mask of the rider of `riders`, to whom something is attached."""

from types import SimpleNamespace

import numpy as np
import pytest
from riders import NUM_FRAMES, REGION, SIZE, make_scene

from omni.apps.remove.loose_parts import add_loose_parts

BLUE = (50, 50, 200)
HAIR = np.s_[26:31, 35:42]


@pytest.mark.parametrize(
    ("box", "color", "speed", "is_added"),
    [
        (HAIR, BLUE, 3, True),
        (HAIR, (230, 180, 20), 3, False),
        (np.s_[26:31, 30:35], BLUE, 3, True),
        (np.s_[26:31, 10:42], BLUE, 3, False),
        (np.s_[26:31, 50:57], BLUE, 0, False),
    ],
    ids=["hair", "fingers of another color", "a piece apart", "a long arm", "a static sign"],
)
def test_only_loose_parts_are_added(box, color, speed, is_added):
    frames, horse, rider, flow = make_scene()
    part = np.zeros(SIZE, bool)
    part[box] = True
    parts = np.stack([np.roll(part, speed * t, 1) for t in range(NUM_FRAMES)]) & ~rider
    frames[parts] = color
    store = SimpleNamespace(frames=frames, size=SIZE, region=REGION, shots=np.zeros(NUM_FRAMES))
    store.labels, store.labels_to_video_size = horse.view(np.uint8), lambda labels: labels
    added = (add_loose_parts(store, flow, dict(enumerate(rider.view(np.uint8))))[5] > 0) & ~rider[5]
    assert added[parts[5]].all() if is_added else not added.any()
    assert not added[horse[5]].any()
