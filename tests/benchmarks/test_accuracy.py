"""The accuracy check: its comparison, gates, records and command line."""

import json
import math
import subprocess
from dataclasses import replace

import numpy as np
import pytest

from benchmarks.accuracy import __main__ as command
from benchmarks.accuracy import documents, variants
from benchmarks.accuracy.comparison import Comparison, Difference, Key, compare_figures
from benchmarks.accuracy.measures import FAULTS, LENGTHS, Ratio, score_sigma
from benchmarks.accuracy.suites import SUITES, Gate, select_suites
from omni.errors import OmniError

SUITE = {suite.name: suite for suite in SUITES}
KEY = Key("", "given", "optimize", "AJ")


def compare(before, after, measure="AJ"):
    """Compare two lists of scores, of the clips a, b, c, ..."""
    key = KEY._replace(measure=measure)
    figures = (
        {key: {chr(ord("a") + k): Ratio(*np.atleast_1d(score)) for k, score in enumerate(scores)}}
        for scores in (before, after)
    )
    return compare_figures(*figures)[key]


def test_the_interval_is_that_of_the_paired_differences():
    """Clips differ by tens of points, but their changes have a standard error of 0.1."""
    rng = np.random.default_rng(0)
    before = rng.uniform(20, 90, 25)
    changes = rng.normal(size=25)
    changes = 1 + 0.5 * (changes - changes.mean()) / changes.std()
    difference = compare(before, before + changes)
    assert difference.change == pytest.approx(1)
    assert difference.interval == pytest.approx((1 - 0.196, 1 + 0.196), abs=0.02)


@pytest.mark.parametrize(("measure", "worst"), [("AJ", ("a", -2)), ("astray", ("b", 4))])
def test_the_worst_clip_is_the_one_that_loses_most(measure, worst):
    assert compare([50, 10, 30], [48, 14, 30], measure).worst == worst


def test_counts_are_pooled_and_one_clip_has_no_interval():
    assert compare([(100, 1), (0, 9)], [(0, 1), (900, 9)]).change == 80
    assert compare([50], [48]) == Difference(50, 48)


@pytest.mark.parametrize(
    ("gate", "passing", "failing"),
    [
        (Gate("AJ", 2), [48, 99], [47.9, math.nan]),
        (Gate("confidently wrong", 1), [0, 51], [51.1, math.nan]),
        (Gate("median px", 20), [0, 60], [60.1, math.nan]),
    ],
)
def test_only_a_loss_beyond_the_tolerance_fails(gate, passing, failing):
    def fails(value):
        differences = {KEY._replace(measure=gate.measure): Difference(50, value)}
        return Comparison(SUITE["demo"], differences).fails(gate)

    assert not any(map(fails, passing))
    assert all(map(fails, failing))
    assert Comparison(SUITE["demo"], {}).fails(gate)


def test_the_gates_are_few_and_tight():
    assert sum(len(suite.gates) for suite in SUITES) <= 48
    for suite in SUITES:
        for gate in suite.gates:
            is_noisy = suite.name == "full_length" or (suite.name, gate.measure) == ("cups", "kept")
            if gate.measure == "sigma loss":
                assert gate.tolerance <= (25 if suite.form == "short" else 10)
            else:
                assert gate.tolerance <= (20 if gate.measure in LENGTHS else 6 if is_noisy else 3)
            assert gate.measure in suite.measures
            assert gate.method in suite.methods
            assert gate.fault in FAULTS


@pytest.mark.parametrize("name", SUITE)
def test_the_gate_of_sigma_fails_if_it_is_doubled_but_not_if_it_is_5_percent_larger(name):
    """The errors have heavy tails, and the suite's recorded median sigma and coverage."""
    suite = SUITE[name]
    (gate,) = (gate for gate in suite.gates if gate.measure == "sigma loss")
    key = Key("", suite.modes[0], gate.method, "median sigma")
    recorded = documents.get_figures(documents.read_record(documents.RECORD), suite)
    coverage = recorded[key._replace(measure="within 2 sigma")]["recorded"].value
    sigma = np.full(4000, recorded[key]["recorded"].value)
    error = np.random.default_rng(0).lognormal(size=len(sigma))
    error *= 2 * sigma / np.percentile(error, coverage)
    seen = np.ones(len(sigma), bool)

    def score(factor):
        scores = score_sigma(error, factor * sigma, seen, seen, ~seen)
        return {key._replace(measure=measure): {"a": own} for measure, own in scores.items()}

    def fails(factor):
        return Comparison(suite, compare_figures(score(1), score(factor))).fails(gate)

    assert gate.fault == "doubled sigma"
    assert fails(2) and not fails(1.05)


def test_the_short_form_is_recorded_and_the_documents_show_the_record():
    entries = documents.read_record(documents.RECORD)
    for suite in (suite for suite in SUITES if suite.form == "short"):
        figures = documents.get_figures(entries, suite)
        comparison = Comparison(suite, compare_figures(figures, figures))
        assert not any(map(comparison.fails, suite.gates))

    lowered = [replace(entry, figures=dict.fromkeys(entry.figures, 0)) for entry in entries]
    for path in documents.DOCUMENTS:
        text = path.read_text(encoding="utf-8")
        assert documents.fill_tables(text, entries) == text != documents.fill_tables(text, lowered)


def test_a_part_of_a_suite_has_no_gates():
    whole, part = select_suites(["davis/d*", "demo"])
    assert whole is SUITE["demo"]
    assert [clip.name for clip in part.clips] == ["dog", "drift-straight"]
    assert not part.gates


def test_only_the_named_suites_include_the_apple():
    def choose(*arguments):
        return {suite.name for suite in command.choose_suites(command.parse_arguments(arguments))}

    assert choose() < choose("--data=x") == set(SUITE) - {"apple"}
    assert choose("--suites", "apple") == {"apple"}


def test_the_long_form_is_compared_with_the_parent_of_the_change(tmp_path, monkeypatch):
    source = tmp_path / "omni" / "module.py"
    source.parent.mkdir()
    for folder in "preprocess", "configs":
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "empty").touch()
    git = ["git", "-C", tmp_path, "-c", "user.name=A", "-c", "user.email=a@example.com"]
    subprocess.run([*git, "init", "-q"], check=True)
    for text in "first", "second":
        source.write_text(text)
        subprocess.run([*git, "add", "."], check=True)
        subprocess.run([*git, "commit", "-qm", text], check=True)
    monkeypatch.setattr(variants, "REPO", tmp_path)

    def read_base(*arguments):
        options = command.parse_arguments([*arguments, f"--work={tmp_path / 'work'}"])
        after = variants.Variant(variants.Checkout.open_current(), tuple(options.set))
        base = command.choose_base(options, command.choose_suites(options), after)
        return base and (base.checkout.folder / "omni" / "module.py").read_text()

    assert read_base() is None
    assert read_base("--data=x") == "first"
    source.write_text("edited")
    assert read_base("--data=x") == "second"
    assert read_base("--base=HEAD~1") == "first"
    assert read_base("--data=x", "--set=seed=1") == "edited"


@pytest.mark.parametrize(
    ("arguments", "fact"),
    [
        ("--suites davis --set seed=1", "bike-packing is missing"),
        ("--suites davis/cat", "davis/dog"),
        ("--set optim.step=1", "optim.steps"),
        ("--base-set optim.step=1", "optim.steps"),
        ("--set seed=1 --base-set seed=1", "the same"),
        ("--base no-such-commit", "no-such-commit"),
    ],
)
def test_invalid_options_are_refused_before_any_work(tmp_path, monkeypatch, arguments, fact):
    monkeypatch.setattr("benchmarks.accuracy.command.NETWORKS", ())
    with pytest.raises(OmniError, match=fact):
        command.main([*arguments.split(), "--work", str(tmp_path)])
    assert not list(tmp_path.iterdir())


def test_the_check_does_not_run_without_its_networks_or_record(tmp_path, monkeypatch):
    with pytest.raises(OmniError, match="dinov2"):
        command.main(["--work", str(tmp_path)])
    monkeypatch.setattr(documents, "RECORD", tmp_path / "record.json")
    documents.RECORD.write_text(json.dumps({"results": [{"suite": "demo"}]}))
    with pytest.raises(OmniError, match="damaged"):
        command.main([])
