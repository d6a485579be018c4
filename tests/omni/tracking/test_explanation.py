"""Why a track is where it is."""

import shutil

import numpy as np
import pytest
from PIL import Image

import omni
from omni.pipeline.previews import explain
from omni.tracking.corrections import Edit

pytestmark = pytest.mark.slow

ON_SQUARE = (0.0, 35.0, 55.0)


@pytest.fixture
def copied(plate_run, tmp_path):
    """The run in a folder of its own, beside its footage."""
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    return omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"), "cpu")


def test_each_frame_says_what_is_followed_and_why_it_is_hidden(copied):
    found = copied.explain(ON_SQUARE)
    assert not found.invisible_reason.any() and not found.pins.any() and not found.jumps.any()
    assert found.source[0] == "flow chain" and found.select_key_frames(9)[0] == 0
    np.testing.assert_array_equal(found.track.tracks, copied.tracks(np.array([ON_SQUARE])).tracks)
    leaves = copied.explain((0.0, 60.0, 1.0))
    assert "outside the picture" in leaves.invisible_reason.tolist()
    assert str(leaves).splitlines()[-1].endswith("hidden: outside the picture")


def test_pins_and_what_was_hidden_by_hand_are_told(copied, tmp_path):
    x, y = copied.tracks(np.array([ON_SQUARE])).tracks[0, 5].tolist()
    copied.edits.add(Edit("pin", ON_SQUARE, 5, x=x + 30, y=y), Edit("hide", ON_SQUARE, 2, 3))
    found = explain(copied, ON_SQUARE, tmp_path / "why.png")
    assert np.flatnonzero(found.pins).tolist() == [5]
    assert found.invisible_reason.tolist() == ["", "", "by hand", "by hand", "", "", "", ""]
    assert found.jumps.any() and {0, 5} <= set(found.select_key_frames(9))
    assert len(str(found).splitlines()) >= 4
    with Image.open(tmp_path / "why.png") as picture:
        assert picture.width % 256 == picture.height % 256 == 0


def test_a_track_that_the_pin_of_another_one_moved_says_so(copied):
    beside = (0.0, 35.0, 56.0)
    before = copied.explain(beside)
    x, y = copied.tracks(np.array([ON_SQUARE])).tracks[0, 5].tolist()
    copied.edits.add(Edit("pin", ON_SQUARE, 5, x=x + 30, y=y))
    after = copied.explain(beside)
    moved = (after.track.tracks != before.track.tracks)[0].any(1)
    assert moved[5] and not moved[0]
    assert set(after.source[moved]) == {"pinned neighbour"}
    assert after.runner_up[moved].tolist() == before.source[moved].tolist()
    assert after.source[~moved].tolist() == before.source[~moved].tolist()
