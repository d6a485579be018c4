"""Each mechanism has one switch, which outdates the stages that it affects and no others."""

import pytest

from benchmarks.mechanisms import SWITCHES
from omni.config import Config, load_config
from omni.storage import stage

STAGES = """
    frames key_frames flow surfaces objects cutouts long_tracks fit unfitted_tracks tracks
""".split()

FIRST_AFFECTED = {
    "data.remove_fixed_pattern": "frames",
    "flow.key_frame_motion": "key_frames",
    "flow.fill_flat_regions": "flow",
    "flow.zero_static_background": "flow",
    "flow.detect_overlays": "flow",
    "flow.pool_noise": "flow",
    "flow.match_light": "flow",
    "flow.align_jumps": "flow",
    "flow.test_rest": "flow",
    "objects.static_surfaces": "surfaces",
    "objects.complete_masks": "objects",
    "objects.cutouts": "cutouts",
    "tracking.static_scene": "long_tracks",
    "tracking.small_motion": "long_tracks",
    "tracking.membership": "long_tracks",
    "tracking.rigid_objects": "long_tracks",
    "tracking.redetection": "long_tracks",
    "tracking.imported_tracks": "long_tracks",
    "tracking.refinement": "unfitted_tracks",
    "tracking.small_objects": "unfitted_tracks",
    "tracking.color_check": "unfitted_tracks",
    "tracking.extrapolation": "unfitted_tracks",
}


def test_every_mechanism_has_one_switch():
    assert SWITCHES.keys() == FIRST_AFFECTED.keys()
    assert len({switch.mechanism for switch in SWITCHES.values()}) == len(SWITCHES)


@pytest.mark.parametrize("key", FIRST_AFFECTED)
def test_a_switch_outdates_its_stage_and_the_later_ones(key):
    outdated = [name for name in STAGES if getattr(stage, name.upper()).depends_on(key)]
    assert outdated == STAGES[STAGES.index(FIRST_AFFECTED[key]) :]
    assert load_config("", [f"{key}={SWITCHES[key].off}"]) != Config()
