"""Per-frame explanations of tracks."""

import shutil

import numpy as np
import pytest

import omni
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.explanation import explain_track

pytestmark = pytest.mark.slow

ON_SQUARE = (0.0, 35.0, 55.0)


@pytest.fixture
def run(plate_run, tmp_path):
    """Copy the shared run and its video, so that tests can edit it."""
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    return omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"), device="cpu")


def test_explanation_reports_source_and_invisibility(run):
    explanation = explain_track(run.predictor, run.optional_field, ON_SQUARE)
    assert (
        not explanation.invisible_reason.any()
        and not explanation.pins.any()
        and not explanation.jumps.any()
    )
    assert explain_track(run.without_fit().predictor, None, ON_SQUARE).source[0] == "long tracks"
    assert explanation.select_notable_frames(1) == [0]
    assert {0, run.store.num_frames - 1} < set(explanation.select_notable_frames(9))
    np.testing.assert_array_equal(
        explanation.track.tracks, run.tracks(np.array([ON_SQUARE])).tracks
    )
    exiting = explain_track(run.predictor, run.optional_field, (0.0, 60.0, 1.0))
    assert exiting.invisible_reason[-1] == "out of frame"


def test_explanation_reports_manual_edits(run):
    x, y = run.tracks(np.array([ON_SQUARE])).tracks[0, 5].tolist()
    run.edits.add(Edit("pin", ON_SQUARE, 5, x=x + 30, y=y), Edit("hide", ON_SQUARE, 2, 3))
    explanation = explain_track(run.predictor, run.optional_field, ON_SQUARE)
    assert np.flatnonzero(explanation.pins).tolist() == [5]
    assert explanation.invisible_reason.tolist() == [""] * 2 + ["hidden manually"] * 2 + [""] * 4
    assert explanation.jumps.any() and {0, 5} <= set(explanation.select_notable_frames(9))
