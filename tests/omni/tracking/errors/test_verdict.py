"""The checks decide provisionally, and the error model overrules them only where it is sure."""

import numpy as np
import pytest
import torch
from scipy.stats import multivariate_t

from omni.correspondences import verdict as long_tracks
from omni.correspondences.interface import Selection
from omni.correspondences.sources import IMPORTED, OWN, RIGID, SURFACE
from omni.tracking.errors.evidence import Checks
from omni.tracking.errors.model import Prediction
from omni.tracking.errors.verdict import apply_checks, judge_tracks
from omni.tracking.interface import TrackEstimate
from omni.tracking.result import finish_tracks


@pytest.mark.parametrize(
    ("source", "finding", "is_visible", "is_lost"),
    [
        (OWN, "is_off_object", False, False),
        (SURFACE, "is_off_object", False, False),
        (IMPORTED, "is_off_object", True, False),
        (RIGID, "is_contradicted", False, False),
        (OWN, "is_contradicted", True, True),
    ],
)
def test_evidence_hides_or_loses_a_position_by_its_source(source, finding, is_visible, is_lost):
    ones = torch.ones(1, 1)
    estimate = TrackEstimate.from_positions(torch.zeros(1, 1, 2), ones, ones)
    estimate.source[:] = source
    checks = Checks.make_empty(estimate)
    getattr(checks, finding)[:] = True
    judged = apply_checks(estimate, checks)
    assert (judged.visibility.item() > 0.5, judged.lost.item()) == (is_visible, is_lost)

    selection = Selection(np.zeros((1, 1, 2)), *np.ones((3, 1, 1)), np.full((1, 1), source))
    evidence = long_tracks.Evidence(*np.zeros((3, 1, 1), bool))
    getattr(evidence, finding)[:] = True
    long_tracks.judge_selection(selection, evidence)
    assert selection.visibility.item() == pytest.approx(judged.visibility.item())


def judge(visibility, confidence, finding=None, sigma=1.0, guess_sigma=0.0, may_hide=True):
    """Judge a position whose provisional sigma is 2 px, at twice the reference size."""
    ones = torch.ones(1, 1)
    tracks = TrackEstimate.from_positions(torch.zeros(1, 1, 2), visibility * ones, 2 * ones)
    tracks.aspect[:], tracks.correlation[:] = 2, 0.5
    checks = Checks.make_empty(tracks)
    checks.is_excused[:] = not may_hide
    if finding:
        getattr(checks, finding)[:] = True
    prediction = Prediction(*torch.tensor([[sigma], [confidence], [guess_sigma]]))
    judged = judge_tracks(prediction, apply_checks(tracks, checks), checks, 2.0)
    return finish_tracks(judged, elapsed=ones, size=(512, 512))


@pytest.mark.parametrize(
    ("visibility", "confidence", "is_visible"),
    [(0.9, 0.2, True), (0.9, 0.01, False), (0.1, 0.3, False), (0.1, 0.7, True)],
)
def test_the_model_overrules_only_where_it_is_sure(visibility, confidence, is_visible):
    assert judge(visibility, confidence).visible.item() == is_visible


@pytest.mark.parametrize("sigma", [0.2, 3, 8, 22])
def test_confidence_and_sigma_describe_one_distribution(sigma):
    judged = judge(0.8, 0.6, sigma=sigma)
    reported = judged.sigma.item() / 2
    steps = multivariate_t(shape=np.eye(2), df=2, seed=0).rvs(200_000)
    errors = np.linalg.norm(steps, axis=1)
    errors *= 2 * reported / np.quantile(errors, 0.9)
    assert judged.confidence.item() == pytest.approx(0.8 * (errors < 6).mean(), abs=0.01)


@pytest.mark.parametrize("finding", ["is_off_object", "is_contradicted", "is_missing"])
def test_the_model_never_shows_what_a_check_has_refuted(finding):
    assert not judge(0.9, 0.99, finding).visible


def test_nothing_is_hidden_by_its_appearance_if_that_is_not_checked():
    assert judge(0.9, 0.01, may_hide=False).visible


def test_a_guess_is_visible_but_not_believed():
    judged = judge(0.9, 0.99, guess_sigma=50)
    assert judged.visible and judged.confidence < 0.1 and 100 < judged.sigma < 101


def test_an_error_far_beyond_the_measured_one_has_no_direction():
    measured, guessed = judge(1, 0.9, sigma=0.5), judge(1, 0.9, guess_sigma=50)
    assert measured.sigma < 2 and measured.aspect == 2
    assert (guessed.aspect.item(), guessed.correlation.item()) == pytest.approx((1, 0), abs=0.03)
