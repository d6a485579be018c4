"""The accuracy check: its figures, tolerances, verdicts and records."""

import json
import math
from dataclasses import replace

import numpy as np
import pytest

from benchmarks.accuracy import __main__ as command
from benchmarks.accuracy.clips import assemble_full_length
from benchmarks.accuracy.figures import (
    Figure,
    Key,
    compute_figures,
    estimate_noise,
    has_fallen,
    read_figures,
)
from benchmarks.accuracy.suites import SUITES
from benchmarks.accuracy.tables import fill_tables
from omni.errors import OmniError
from omni.evaluation.truth import load_truth
from omni.io.tracks.api import Tracks

SUITE = {suite.name: suite for suite in SUITES}
ONE_FIGURE = replace(SUITE["demo"], metrics=["AJ"], methods=["dense"])
KEY = Key("demo", "given", "AJ", "dense")


def make_rows(**scores):
    return [
        {"clip": clip, "mode": "given", "method": "dense", "AJ": score}
        for clip, score in scores.items()
    ]


def test_every_figure_is_recorded_and_the_documents_show_the_record():
    recorded = read_figures(command.RECORD)
    assert recorded.keys() == {
        Key(suite.name, mode, metric, method)
        for suite in SUITES
        for mode in suite.modes
        for metric in suite.metrics
        for method in suite.methods
    }
    lowered = {key: replace(figure, value=figure.value - 1) for key, figure in recorded.items()}
    for path in command.DOCUMENTS:
        text = path.read_text(encoding="utf-8")
        assert fill_tables(text, recorded) == text != fill_tables(text, lowered)


def test_a_figure_is_the_mean_of_the_clips_that_define_it():
    assert compute_figures(ONE_FIGURE, make_rows(a=0.5, b=None, c=0.7)) == {KEY: pytest.approx(60)}
    assert math.isnan(compute_figures(ONE_FIGURE, make_rows(a=None))[KEY])


def test_the_noise_of_one_clip_is_its_standard_deviation():
    seeds = [make_rows(a=score) for score in (0.79, 0.80, 0.81)]
    assert estimate_noise(ONE_FIGURE, seeds) == {KEY: pytest.approx(1)}


def test_the_noise_of_a_mean_falls_with_the_root_of_the_number_of_clips():
    """Each of four clips has a standard deviation of the root of 2."""
    seeds = [make_rows(a=0.5, b=0.6, c=0.7, d=0.8), make_rows(a=0.52, b=0.62, c=0.68, d=0.82)]
    assert estimate_noise(ONE_FIGURE, seeds) == {KEY: pytest.approx(math.sqrt(2 / 4))}


@pytest.mark.parametrize(
    ("metric", "noise", "passing", "failing"),
    [
        ("AJ", 0.2, [79, 80, 99], [78.5, math.nan]),
        ("AJ", 0, [79.6], [79.4]),
        ("hidden ends", 1, [0, 85], [86, math.nan]),
    ],
)
def test_only_a_loss_beyond_the_noise_fails(metric, noise, passing, failing):
    key, recorded = KEY._replace(metric=metric), Figure(80, noise, "commit", {})
    assert not any(has_fallen(key, value, recorded) for value in passing)
    assert all(has_fallen(key, value, recorded) for value in failing)


def test_the_ends_of_full_length_clips_are_pooled(tmp_path):
    """Of three visible ends, one has no error, one is 3 px off, and one is reported occluded."""
    clips = tmp_path / "clips"
    rows, ends = [], {"a": [(0, True), (3, True), (50, True)], "b": [(0, False)]}
    for name, points in ends.items():
        head, rest, count = tmp_path / "heads" / name, tmp_path / "rests" / name, len(points)
        (head / "frames").mkdir(parents=True), rest.mkdir(parents=True)
        for path in (head / "frames/0.jpg", head / "frames/1.jpg", rest / "2.jpg", rest / "3.jpg"):
            path.touch()
        xy, known = np.full((count, 4, 2), 100, np.float32), np.arange(count) < 2
        visible = np.ones((count, 2), bool)
        np.savez(head / "truth.npz", tracks=xy[:, :2], visible=visible, size=(512, 512))
        np.savez(rest / "last.npz", last_xy=xy[:, 0], last_visible=known, last_known=known)
        assemble_full_length(head, rest, clips / name)
        xy[:, -1, 0] += [2 * error for error, _ in points]
        seen = np.repeat([[flag] for _, flag in points], 4, 1)
        arrays = {"query_points": np.float32([[0, 100, 100]] * count), "size": np.array([512, 512])}
        Tracks.from_arrays(name, arrays | {"tracks": xy, "visible": seen}).save(head / "t.npz")
        rows.append({"clip": name, "mode": "first", "method": "dense", "tracks": head / "t.npz"})
    assert load_truth(clips / "a/truth.npz").annotated.sum(0).tolist() == [3, 3, 0, 2]
    suite = replace(SUITE["full_length"], methods=["dense"])
    figures = compute_figures(suite, [row | {"dataset": clips} for row in rows])
    assert {key.metric: value for key, value in figures.items()} == pytest.approx(
        {
            "last AJ": 100 * (2 * 1 / 4 + 3 * 2 / 3) / 5,
            "last delta_avg": 100 * (2 * 2 / 3 + 3) / 5,
            "last OA": 100 * 2 / 3,
            "hidden ends": 1,
        }
    )


@pytest.fixture
def check(tmp_path, monkeypatch):
    """Return a function that runs the command on one figure, given its value for each seed."""
    monkeypatch.setattr(command, "RECORD", tmp_path / "accuracy.json")
    monkeypatch.setattr(command, "DOCUMENTS", ())
    monkeypatch.setattr(command, "NETWORKS", ())

    def check(values, *options, reused=(), fit="a"):
        suite = replace(ONE_FIGURE, num_seeds=len(values))
        monkeypatch.setattr(command, "SUITES", [suite])
        origin = {"reused": reused, "code": {"preprocess": "a", "fit": fit}}
        rows = [[row | origin for row in make_rows(a=value / 100)] for value in values]
        monkeypatch.setattr(command, "track_suite", lambda _, __, seed: rows[seed])
        return command.main(options)

    return check


def test_the_command_fails_for_a_loss_and_records_one_only_on_request(check, capsys):
    assert check([80]) == 1 and "not recorded" in capsys.readouterr().out
    with pytest.raises(OmniError, match="--noise"):
        check([80], "--record")
    assert check([80, 80.2, 79.8], "--record", "--noise") == 0
    assert check([79]) == 0 and "79.0 (80.0 -1.1)\n" in capsys.readouterr().out
    assert check([78]) == 1 and "FAILED: AJ of dense tracks" in capsys.readouterr().out
    assert check([78], "--record") == 1 and read_figures(command.RECORD)[KEY].value == 80
    assert check([78], "--record", "--allow-lower") == 0
    figure = read_figures(command.RECORD)[KEY]
    assert (figure.value, figure.noise) == (78, 0.2)


def test_a_reused_fit_is_reported_if_it_is_not_the_recorded_one(check, capsys):
    check([80, 80], "--record", "--noise")
    for fit in "ab":
        check([80], reused=["fit"], fit=fit)
        assert ("fit of UNRECORDED code" in capsys.readouterr().out) == (fit == "b")


def test_the_check_does_not_run_without_its_networks_data_or_record(tmp_path, monkeypatch):
    for options, fact in {
        (): "dinov2",
        ("--suites", "davis"): "--data",
        ("--data", str(tmp_path)): "bike-packing is missing",
        ("--set", "optim.step=1"): "optim.steps",
    }.items():
        with pytest.raises(OmniError, match=fact):
            command.main([*options, "--work", str(tmp_path)])
    monkeypatch.setattr(command, "RECORD", tmp_path / "record.json")
    command.RECORD.write_text(json.dumps({"results": [{"suite": "demo"}]}))
    with pytest.raises(OmniError, match="damaged"):
        command.main([])
