"""Per-frame explanations of tracks."""

import shutil

import numpy as np
import pytest
from PIL import Image

import omni
from omni.pipeline.outputs.previews import explain
from omni.tracking.edits.corrections import Edit

pytestmark = pytest.mark.slow

ON_SQUARE = (0.0, 35.0, 55.0)


@pytest.fixture
def run(plate_run, tmp_path):
    """Copy the shared run and its video, so that tests can edit it."""
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    return omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"), "cpu")


def test_explanation_reports_source_and_invisibility(run):
    explanation = run.explain(ON_SQUARE)
    assert (
        not explanation.invisible_reason.any()
        and not explanation.pins.any()
        and not explanation.jumps.any()
    )
    assert run.without_fit().explain(ON_SQUARE).source[0] == "flow chain"
    assert explanation.select_key_frames(1) == [0]
    assert {0, run.store.num_frames - 1} < set(explanation.select_key_frames(9))
    np.testing.assert_array_equal(
        explanation.track.tracks, run.tracks(np.array([ON_SQUARE])).tracks
    )
    exiting = run.explain((0.0, 60.0, 1.0))
    assert "out of frame" in exiting.invisible_reason.tolist()
    assert str(exiting).splitlines()[-1].endswith("not visible: out of frame")


def test_explanation_reports_manual_edits(run, tmp_path):
    x, y = run.tracks(np.array([ON_SQUARE])).tracks[0, 5].tolist()
    run.edits.add(Edit("pin", ON_SQUARE, 5, x=x + 30, y=y), Edit("hide", ON_SQUARE, 2, 3))
    explanation = explain(run, ON_SQUARE, tmp_path / "why.png")
    assert np.flatnonzero(explanation.pins).tolist() == [5]
    assert explanation.invisible_reason.tolist() == [""] * 2 + ["hidden manually"] * 2 + [""] * 4
    assert explanation.jumps.any() and {0, 5} <= set(explanation.select_key_frames(9))
    assert len(str(explanation).splitlines()) >= 4
    with Image.open(tmp_path / "why.png") as image:
        assert image.width % 256 == image.height % 256 == 0


def test_explanation_reports_a_pinned_neighbor(run):
    neighbor = (0.0, 35.0, 56.0)
    before = run.explain(neighbor)
    x, y = run.tracks(np.array([ON_SQUARE])).tracks[0, 5].tolist()
    run.edits.add(Edit("pin", ON_SQUARE, 5, x=x + 30, y=y))
    after = run.explain(neighbor)
    moved = (after.track.tracks != before.track.tracks)[0].any(1)
    assert moved[5] and not moved[0]
    assert set(after.source[moved]) == {"pinned neighbor"}
    assert after.runner_up[moved].tolist() == before.source[moved].tolist()
    assert after.source[~moved].tolist() == before.source[~moved].tolist()
