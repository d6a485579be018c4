"""The checks decide provisionally, and the error model overrules them only where it is sure."""

from dataclasses import fields

import numpy as np
import pytest
import torch
from scipy.stats import multivariate_t

from omni.correspondences import verdict as long_tracks
from omni.correspondences.interface import Selection
from omni.correspondences.sources import IMPORTED, LONG_TRACKS, OWN, RIGID, SURFACE
from omni.tracking.errors.evidence import Checks, Evidence
from omni.tracking.errors.model import Prediction
from omni.tracking.errors.patches import PatchComparison
from omni.tracking.errors.rivals import Departures, RivalDistances
from omni.tracking.errors.verdict import judge_tracks
from omni.tracking.extrapolation import Extrapolation
from omni.tracking.interface import SourceEvidence, TrackEstimate
from omni.tracking.refinement.refiner import AlignmentEvidence
from omni.tracking.result import finish_tracks

SIZE = 512, 512


def make_zeros(record, *shape):
    is_mask = {"is_contradicted", "shows_shadows"}
    types = (torch.bool if field.name in is_mask else None for field in fields(record))
    return record(*(torch.zeros(shape, dtype=dtype) for dtype in types))


class FixedModel:
    def __init__(self, *prediction):
        self.prediction = Prediction(*torch.tensor(prediction)[:, None])

    def stack(self, features):
        return features

    def __call__(self, features):
        return self.prediction


def decide(visibility, predicted, finding=None, sigma=1.0, guess_sigma=0.0, **options):
    """Judge a position whose provisional sigma is 2 px, at twice the reference size."""
    ones = torch.ones(1, 1)
    tracks = TrackEstimate.from_positions(torch.zeros(1, 1, 2), visibility * ones, 2 * ones)
    tracks.aspect[:], tracks.correlation[:] = 2, 0.5
    tracks.source[:] = options.get("source", LONG_TRACKS)
    evidence = Evidence(
        tracks,
        torch.zeros(1, 2),
        torch.zeros(1).bool(),
        *(make_zeros(record, 1) for record in (Extrapolation, Departures)),
        *(make_zeros(record, 1, 1) for record in (RivalDistances, SourceEvidence)),
        *(make_zeros(record, 1, 1) for record in (AlignmentEvidence, PatchComparison)),
        Checks.make_empty(tracks),
    )
    evidence.sources.chain_sigma[:] = 4
    evidence.texture.cornerness[:] = 8
    evidence.alignment.gain[:] = options.get("gain", 0)
    evidence.rivals.layer[:] = options.get("layer_distance", 0)
    if finding:
        (vars(evidence.checks) | vars(evidence.patches))[finding][:] = True
    return judge_tracks(FixedModel(sigma, predicted, guess_sigma), evidence, SIZE)


def judge(*arguments, **options):
    return finish_tracks(decide(*arguments, **options), elapsed=torch.ones(1, 1), size=SIZE)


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
    judged = decide(1, 1.0, finding, source=source)
    assert (judged.visibility.item() > 0.5, judged.lost.item()) == (is_visible, is_lost)

    selection = Selection(np.zeros((1, 1, 2)), *np.ones((3, 1, 1)), np.full((1, 1), source))
    evidence = long_tracks.Evidence(*np.zeros((3, 1, 1), bool))
    getattr(evidence, finding)[:] = True
    long_tracks.judge_selection(selection, evidence)
    assert selection.visibility.item() == pytest.approx(judged.visibility.item())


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
    assert judge(0.9, 0.01, "is_excused").visible


def test_a_guess_is_visible_but_not_believed():
    judged = judge(0.9, 0.99, guess_sigma=50)
    assert judged.visible and judged.confidence < 0.1 and 100 < judged.sigma < 101


def test_two_sigmas_reach_the_other_layer_whatever_the_model_says():
    judged = judge(0.9, 0.99, sigma=0.1, layer_distance=40)
    assert judged.visible and judged.sigma.item() == pytest.approx(20, abs=0.1)


@pytest.mark.parametrize(
    ("options", "low", "high"),
    [({}, 15, 25), ({"gain": 1}, 2, 3), ({"source": RIGID}, 4, 5), ({"source": SURFACE}, 0, 0.1)],
    ids=["unmeasured", "aligned corner", "rigid object", "resting surface"],
)
def test_a_known_error_limits_the_predicted_one(options, low, high):
    assert low < judge(0.9, 0.99, sigma=10.0, **options).sigma < high


def test_an_error_far_beyond_the_measured_one_has_no_direction():
    measured, guessed = judge(1, 0.9, sigma=0.5), judge(1, 0.9, guess_sigma=50)
    assert measured.sigma < 2 and measured.aspect == 2
    assert (guessed.aspect.item(), guessed.correlation.item()) == pytest.approx((1, 0), abs=0.03)
