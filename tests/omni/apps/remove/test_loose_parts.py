"""Completing the mask of the rider of `riders`, to whom something is attached."""

from types import SimpleNamespace

import numpy as np
import pytest
from riders import NUM_FRAMES, REGION, SIZE, make_scene

from omni.apps.remove.loose_parts import add_loose_parts

BLUE = (50, 50, 200)
HAIR = np.s_[26:31, 35:42]


def add_parts(box, color, speed=3, paint=lambda frames: None):
    """Return the masks (T, H, W) of a part at `box`, of what is added, and of the horse."""
    frames, horse, rider, flow = make_scene()
    paint(frames)
    part = np.zeros(SIZE, bool)
    part[box] = True
    parts = np.stack([np.roll(part, speed * t, 1) for t in range(NUM_FRAMES)]) & ~rider
    frames[parts] = color
    store = SimpleNamespace(frames=frames, size=SIZE, region=REGION, shots=np.zeros(NUM_FRAMES))
    store.video_size = SIZE
    store.labels, store.labels_to_video_size = horse.view(np.uint8), lambda labels: labels
    masks = add_loose_parts(store, flow, dict(enumerate(rider.view(np.uint8))))
    return parts, (np.array([*masks.values()]) > 0) & ~rider, horse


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
    parts, added, horse = (masks[5] for masks in add_parts(box, color, speed))
    assert added[parts].all() if is_added else not added.any()
    assert not added[horse].any()


@pytest.mark.parametrize(("width", "is_added"), [(3, True), (9, False)], ids=["arm", "saddle"])
def test_what_rests_on_another_object_is_a_part_only_if_it_is_thin(width, is_added):
    def paint_water(frames):  # so that the color alone does not tell
        frames[:, 80:] = BLUE

    box = np.s_[38:50, 57 : 57 + width]
    parts, added, horse = (masks[5] for masks in add_parts(box, BLUE, paint=paint_water))
    assert added[:46][parts[:46]].all() if is_added else added[parts].mean() < 0.2
    assert not added[horse].any()


def test_an_antenna_is_followed_past_bars_of_its_color():
    def paint_bars(frames):
        frames[:, :23, 59:72:3] = BLUE

    parts, added, _ = add_parts(np.s_[16:24, 48], BLUE, paint=paint_bars)
    assert added[parts].all()
    assert not added[:, :10].any()
