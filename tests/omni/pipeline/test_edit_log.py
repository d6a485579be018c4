"""Corrections by hand: what they change, what they leave alone, and how they are kept."""

import json
import shutil
import subprocess
import sys

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import omni
from omni.errors import OmniError
from omni.geometry.coords import length
from omni.io.tracks.api import Tracks
from omni.pipeline.edit_log import EditLog, parse_edit
from omni.pipeline.exports import export
from omni.pipeline.stages import fit
from omni.storage.lock import lock_run
from omni.tracking.corrections import Edit

ON_SQUARE, BESIDE_IT, ELSEWHERE = (0.0, 35.0, 55.0), (0.0, 36.0, 56.0), (0.0, 80.0, 100.0)


@pytest.fixture
def copied(plate_run, tmp_path):
    """The run in a folder of its own, beside its footage."""
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    return omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"), "cpu")


def tracks_of(run, *queries):
    return run.tracks(np.array(queries, np.float32))


def at(tracks, row, t):
    return tracks.tracks[row, t]


@pytest.mark.slow
def test_a_pin_moves_its_track_and_those_on_the_same_surface(copied):
    queries = ON_SQUARE, BESIDE_IT, ELSEWHERE, (0.0, 35.0, 90.0)
    before = tracks_of(copied, *queries)
    x, y = (at(before, 0, 6) + [4, 3]).tolist()
    copied.edits.add(Edit("pin", ON_SQUARE, 6, x=x, y=y))
    after = tracks_of(copied, *queries)
    assert np.abs(at(after, 0, 6) - [x, y]).max() < 0.5
    np.testing.assert_allclose(at(after, 0, 0), at(before, 0, 0), atol=0.01)
    moved = at(after, 1, 6) - at(before, 1, 6)
    assert moved @ [4, 3] > 5 and np.linalg.norm(moved) < 5.1, "its neighbour moves along"
    for row in (2, 3):
        np.testing.assert_allclose(after.tracks[row], before.tracks[row], atol=0.3)


@pytest.mark.slow
def test_a_pin_in_the_frame_of_the_query_moves_the_whole_track(copied):
    before = tracks_of(copied, ON_SQUARE, BESIDE_IT, ELSEWHERE)
    there = tracks_of(copied, (0.0, 45.0, 65.0))
    copied.edits.add(Edit("pin", ON_SQUARE, 0, x=65, y=45))
    after = tracks_of(copied, ON_SQUARE, BESIDE_IT, ELSEWHERE)
    np.testing.assert_allclose(after.tracks[0], there.tracks[0], atol=0.01)
    np.testing.assert_array_equal(after.tracks[1:], before.tracks[1:])


@pytest.mark.slow
def test_tracks_are_rejected_hidden_shown_and_split(copied, tmp_path):
    first = tracks_of(copied, ON_SQUARE, ELSEWHERE)
    assert first.visible.all()
    copied.edits.add(Edit("hide", ON_SQUARE, 2, 4), Edit("show", ON_SQUARE, 3, 3))
    shown = tracks_of(copied, ON_SQUARE, ELSEWHERE)
    assert np.flatnonzero(~shown.visible[0]).tolist() == [2, 4] and shown.visible[1].all()
    assert not shown.visibility[0, 2] and not shown.confidence[0, 2]
    copied.edits.undo()

    x, y = at(first, 0, 5).tolist()
    copied.edits.add(Edit("split", ON_SQUARE, 5, x=x, y=y))
    export(copied, tmp_path / "split.npz", np.array([ON_SQUARE, ELSEWHERE], np.float32))
    split = Tracks.load(tmp_path / "split.npz")
    assert split.visible.sum(1).tolist() == [5, 8, 3], "the other point is hidden before"
    np.testing.assert_allclose(split.query_points[2], [5, y, x], rtol=1e-5)
    export(copied, tmp_path / "other.npz", np.array([ELSEWHERE], np.float32))
    assert len(Tracks.load(tmp_path / "other.npz").tracks) == 1, "another track was split"
    assert length(at(split, 2, 7) - at(first, 0, 7)) < 0.5
    copied.edits.add(Edit("pin", (5.0, y, x), 7, x=x + 4, y=y + 3))
    np.testing.assert_allclose(at(tracks_of(copied, (5.0, y, x)), 0, 7), [x + 4, y + 3], atol=0.5)

    copied.edits.add(Edit("reject", ON_SQUARE))
    assert not tracks_of(copied, ON_SQUARE).visible.any()
    export(copied, tmp_path / "some.npz", np.array([ON_SQUARE, ELSEWHERE], np.float32))
    kept = Tracks.load(tmp_path / "some.npz").query_points[:, 0].tolist()
    assert kept == [0, 5], "the track is left out, and the one that a split added is not"


@pytest.mark.slow
def test_whatever_is_read_heeds_corrections_and_is_as_before_without_them(copied, tmp_path):
    points = np.array([ON_SQUARE, BESIDE_IT, ELSEWHERE], np.float32)

    def everything():
        export(copied.folder, tmp_path / "some.npz", points)
        export(copied.folder, tmp_path / "dense.npz", dense=True, grid=2)
        painted = np.zeros((96, 128, 4), np.uint8)
        painted[30:40, 50:60] = 255, 0, 0, 255
        layers = np.stack(list(copied.paint({0: painted}, layer=True)))
        files = [(tmp_path / f"{name}.npz").read_bytes() for name in ("some", "dense")]
        return files, layers, copied.at(6.5, points).tracks

    files, layers, between = everything()
    place = at(copied.tracks(points), 0, 6)
    x, y = (place + [20, 15]).tolist()
    copied.edits.add(Edit("pin", ON_SQUARE, 6, x=x, y=y))
    _, moved, later = everything()
    dense = Tracks.load(tmp_path / "some.npz"), np.load(tmp_path / "dense.npz")
    np.testing.assert_allclose(at(dense[0], 0, 6), [x, y], atol=0.5)
    np.testing.assert_allclose(dense[1]["tracks"][17, 27, 6], [x, y], atol=1)
    assert length(later[0, 0] - between[0, 0]) > 5
    pixels = tuple(np.stack([place, [x, y]]).astype(int).T[::-1])
    assert (layers[6, ..., 3][pixels] > 0.5).tolist() == [True, False]
    assert (moved[6, ..., 3][pixels] > 0.5).tolist() == [False, True], "paint goes along"
    export(copied.folder, tmp_path / "some.npz", points, edits=False)
    assert (tmp_path / "some.npz").read_bytes() == files[0]

    copied.edits.undo()
    for before, after in zip((files, layers, between), everything(), strict=True):
        np.testing.assert_array_equal(after, before)


@pytest.mark.slow
def test_what_is_painted_makes_nothing_be_read_anew(copied):
    predictor = copied.predictor
    copied.edits.add_image("paint", 0, np.full((96, 128, 4), 255, np.uint8))
    assert copied.predictor is predictor and not predictor.corrections.edits
    copied.edits.add(Edit("pin", ON_SQUARE, 6, x=80, y=60))
    assert copied.warper().predictor.corrections.edits


@pytest.mark.slow
def test_a_corrected_track_does_not_depend_on_the_times_asked_for(copied, tmp_path):
    copied.edits.add(Edit("pin", ON_SQUARE, 6, x=80, y=60))
    every = tracks_of(copied, ON_SQUARE, BESIDE_IT)
    for times in ([6, 7], [1, 4, 6], [6, 2]):
        some = copied.tracks(every.query_points, np.array(times))
        np.testing.assert_allclose(some.tracks, every.tracks[:, times], atol=1e-3)
        assert some.timeline.times.tolist() == times


@pytest.mark.slow
def test_pins_of_one_track_belong_together_though_its_query_was_rounded(copied):
    copied.edits.add(Edit("pin", ON_SQUARE, 6, x=80, y=60))
    copied.edits.add(Edit("pin", (0.0, 35.004, 54.997), 3, x=50, y=70))
    after = tracks_of(copied, ON_SQUARE)
    assert np.abs(after.tracks[0, [6, 3]] - [(80, 60), (50, 70)]).max() < 0.5


@pytest.mark.slow
def test_names_stay_with_their_tracks(copied, tmp_path):
    table = tmp_path / "q.csv"
    table.write_text("t,y,x,name\n0,35,55,nose\n0,80,100,tail\n0,35,90,paw\n")
    copied.edits.add(Edit("reject", ON_SQUARE), Edit("split", ELSEWHERE, 5, x=95, y=80))
    export(copied.folder, tmp_path / "t.csv", table)
    names = [line.split(",") for line in (tmp_path / "t.csv").read_text().splitlines()]
    head = next(row for row in names if "track" in row)
    column, track = head.index("name"), head.index("track")
    found = {row[track]: row[column] for row in names if len(row) == len(head) and row != head}
    assert list(found.values()) == ["tail", "paw", "track_2"]


@pytest.mark.slow
def test_a_refit_answers_as_long_as_its_pins_hold(plate_run, tmp_path):
    folder = shutil.copytree(plate_run.folder, tmp_path / "run")
    run, points = omni.load(folder, "cpu"), np.array([ON_SQUARE, ELSEWHERE], np.float32)
    before, fitted = run.tracks(points), (folder / "checkpoint.pt").read_bytes()
    x, y = (at(before, 0, 6) + [5, 4]).tolist()
    run.edits.add(Edit("pin", ON_SQUARE, 6, x=x, y=y))
    fit(folder, refit=True)
    refitted = omni.load(folder, "cpu")
    assert refitted.checkpoint == folder / "refit" / "checkpoint.pt"
    assert (folder / "checkpoint.pt").read_bytes() == fitted
    run.edits.undo()
    for one in (run, refitted, omni.load(folder, "cpu")):
        assert (one.tracks(points).tracks == before.tracks).all()
    run.edits.redo()
    assert (run.tracks(points).tracks == refitted.tracks(points).tracks).all()
    assert run.checkpoint.parent.name == "refit"
    (folder / "refit" / "edits.json").unlink()  # as where the fit was killed at its very end
    assert run.checkpoint.parent == folder
    fit(folder, refit=True)
    assert run.checkpoint.parent.name == "refit"


def test_changes_are_undone_and_made_again_in_order(small_store, tmp_path):
    edits = EditLog(shutil.copytree(small_store.run, tmp_path / "run"))
    one, two, three = (Edit("hide", (0.0, 1.5, 2.5), first, 3) for first in range(3))
    assert edits.active == [] and not edits.undo() and not edits.redo()
    edits.add(one, two)
    edits.add(three)
    assert edits.undo() and edits.active == [one, two], "what was made together goes together"
    assert edits.undo() and edits.active == [] and not edits.undo()
    assert edits.redo() and edits.redo() and edits.active == [one, two, three]
    assert not edits.redo()
    edits.undo()
    edits.add(one)
    assert not edits.redo(), "another change was made since"
    assert [change.undone for change in edits.history] == [False, False]
    assert edits.undo() and edits.undo() and edits.active == []
    with pytest.raises(OmniError, match="lies outside"):
        edits.add(Edit("pin", (0.0, 1.5, 2.5), 90, x=1, y=1))
    with pytest.raises(OmniError, match="lies outside"):
        edits.add(Edit("pin", (0.0, 1.5, 2.5), 1, x=1e4, y=1))


def test_undo_and_redo_agree_with_a_two_stack_model(small_store, tmp_path):
    folder = shutil.copytree(small_store.run, tmp_path / "run")

    @settings(max_examples=40, deadline=None)
    @given(st.lists(st.sampled_from(["add", "add two", "undo", "redo"]), min_size=5, max_size=20))
    @example(["add", "undo", "add", "undo", "redo", "redo"])
    def check(actions):
        (folder / "edits.json").unlink(missing_ok=True)
        done, undone = [], []
        for step, action in enumerate(actions):
            edits = EditLog(folder)
            if action.startswith("add"):
                change = [Edit("name", (0, 1, 2), text=f"{word}{step}") for word in action.split()]
                edits.add(*change)
                done, undone = [*done, change], []
            else:
                source, target = (done, undone) if action == "undo" else (undone, done)
                assert getattr(edits, action)() == bool(source)
                if source:
                    target.append(source.pop())
            assert edits.active == [edit for change in done for edit in change]

    check()


def test_corrections_are_made_while_another_process_works_in_the_run(small_store, tmp_path):
    folder = shutil.copytree(small_store.run, tmp_path / "run")
    command = [sys.executable, "-m", "omni.cli", "edit", str(folder), "--reject", "0,1.5,2.5"]
    with lock_run(folder):
        subprocess.run(command, check=True)
    assert EditLog(folder).active == [Edit("reject", (0.0, 1.5, 2.5))]


@pytest.mark.slow
def test_corrections_of_another_video_are_refused(copied):
    for edit in (Edit("pin", ON_SQUARE, 90, x=5, y=5), Edit("reject", (0.0, 500.0, 5.0))):
        copied.edits.overwrite([edit])
        with pytest.raises(OmniError, match="lies outside"):
            tracks_of(copied, ON_SQUARE)


@pytest.mark.parametrize(
    "broken",
    [
        {},
        {"kind": "pin"},
        {"kind": "erase", "query": [0, 1, 1]},
        {"kind": "pin", "query": [0, 1]},
        {"kind": "pin", "query": [0, 1, float("nan")]},
        {"kind": "pin", "query": [0, 1, 1], "x": "1"},
        {"kind": "pin", "query": [0, 1, 1], "path": "/etc"},
        [1, 2],
    ],
)
def test_what_is_no_edit_is_refused(broken, tmp_path):
    with pytest.raises(ValueError):
        parse_edit(broken)
    change = {"edits": [broken], "made": "", "undone": False}
    for version, changes in ((1, {"edits": [broken]}), (2, {"changes": [change]})):
        (tmp_path / "edits.json").write_text(json.dumps({"version": version} | changes))
        with pytest.raises(OmniError, match="is damaged or of another version"):
            print(EditLog(tmp_path).history)


def test_edits_of_version_1_are_read(tmp_path):
    pin = {"kind": "pin", "query": [0, 1.5, 2.5], "first": 3, "last": 0, "x": 4.25, "y": 5}
    split = {"kind": "split", "query": [0, 1.5, 2.5], "first": 3}
    (tmp_path / "edits.json").write_text(json.dumps({"version": 1, "edits": [pin, split]}))
    first, second = EditLog(tmp_path).active
    assert first == Edit("pin", (0.0, 1.5, 2.5), 3, 0, 4.25, 5.0)
    assert (second.kind, second.first) == ("hide", 3) and second.last > 1e9
