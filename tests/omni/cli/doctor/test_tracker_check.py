"""`omni doctor --tracker` accepts a correct tracker, and names the convention that one breaks."""

import numpy as np
import pytest
from commands import run_cli

from omni.evaluation.example import track_example


@pytest.fixture
def diagnose(monkeypatch, capsys):
    """Return a function that checks a changed oracle, giving the exit code and the output."""

    def diagnose(change):
        def oracle(video, queries):
            truth = track_example(queries, len(video), video.shape[1:3])
            gap = np.arange(len(video)) - queries[:, :1]
            return change(truth.tracks, truth.visible, gap, queries[:, None, :0:-1])

        monkeypatch.setattr(np, "oracle", oracle, raising=False)
        monkeypatch.setattr("omni.cli.doctor.pipeline.diagnose_pipeline", lambda run: [])
        return run_cli("doctor", "--tracker=numpy:oracle", "--device=cpu"), capsys.readouterr().out

    return diagnose


def test_the_true_tracks_get_a_full_score(diagnose):
    code, output = diagnose(lambda xy, visible, gap, start: (xy, visible))
    assert code == 0 and "100.0 AJ" in output


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda xy, seen, gap, start: (xy - 0.5, seen), "top-left pixel"),
        (lambda xy, seen, gap, start: (np.where(gap[..., None] < 0, start, xy), seen), "backward"),
        (lambda xy, seen, gap, start: (start + (xy - start)[..., ::-1], seen), "axes"),
        (lambda xy, seen, gap, start: (xy, gap == 0), "threshold"),
        (lambda xy, seen, gap, start: (xy, ~seen), "inverted"),
    ],
)
def test_a_wrong_convention_is_named(diagnose, change, cause):
    code, output = diagnose(change)
    assert code == 1 and cause in "".join(output.splitlines()[-2:])
