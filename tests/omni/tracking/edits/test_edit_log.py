"""The effect of manual corrections on tracks, and their storage with undo and redo."""

import json
import shutil
import subprocess
import sys

import numpy as np
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

import omni
from omni import export
from omni.apps.paint import paint_frames
from omni.errors import OmniError
from omni.geometry.coords import length, pixel_centers
from omni.io.tracks.api import Tracks
from omni.storage.lock import lock_run
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.log import EditLog, parse_edit

ON_SQUARE, NEIGHBOR, ON_BACKGROUND = (0.0, 35.0, 55.0), (0.0, 36.0, 56.0), (0.0, 80.0, 100.0)


@pytest.fixture
def run_copy(plate_run, tmp_path):
    """Copy the shared run and its video, so that a test can modify them."""
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    return omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"), device="cpu")


def track_points(run, *queries):
    return run.tracks(np.array(queries, np.float32))


def position_at(tracks, row, t):
    return tracks.tracks[row, t]


@pytest.mark.parametrize("fitted", [True, False])
def test_pin_corrects_only_its_own_track_until_it_is_undone(run_copy, fitted):
    run = run_copy if fitted else run_copy.without_fit()
    queries = ON_SQUARE, NEIGHBOR, ON_BACKGROUND
    before = track_points(run, *queries)
    for offset in ([4, 3], [-5, 2]):  # the second pin replaces the first
        x, y = (position_at(before, 0, 6) + offset).tolist()
        run.edits.add(Edit("pin", ON_SQUARE, 6, x=x, y=y))
        after = track_points(run, *queries)
        np.testing.assert_allclose(after.tracks[0, [0, 6]], [(55, 35), (x, y)], atol=0.01)
        for name, values in after.arrays.items():
            np.testing.assert_array_equal(values[1:], before.arrays[name][1:], name)
    assert run.edits.undo() and run.edits.undo()
    for name, values in track_points(run, *queries).arrays.items():
        np.testing.assert_array_equal(values, before.arrays[name], name)


def test_pin_in_the_query_frame_moves_the_whole_track(run_copy):
    before = track_points(run_copy, ON_SQUARE, NEIGHBOR, ON_BACKGROUND)
    expected = track_points(run_copy, (0.0, 45.0, 65.0))
    run_copy.edits.add(Edit("pin", ON_SQUARE, 0, x=65, y=45))
    after = track_points(run_copy, ON_SQUARE, NEIGHBOR, ON_BACKGROUND)
    np.testing.assert_allclose(after.tracks[0], expected.tracks[0], atol=0.01)
    np.testing.assert_array_equal(after.tracks[1:], before.tracks[1:])


def test_tracks_are_rejected_hidden_shown_and_split(run_copy, tmp_path):
    first = track_points(run_copy, ON_SQUARE, ON_BACKGROUND)
    assert first.visible.all()
    run_copy.edits.add(Edit("hide", ON_SQUARE, 2, 4), Edit("show", ON_SQUARE, 3, 3))
    shown = track_points(run_copy, ON_SQUARE, ON_BACKGROUND)
    assert np.flatnonzero(~shown.visible[0]).tolist() == [2, 4] and shown.visible[1].all()
    assert not shown.visibility[0, 2] and not shown.confidence[0, 2]
    run_copy.edits.undo()

    x, y = position_at(first, 0, 5).tolist()
    run_copy.edits.add(Edit("split", ON_SQUARE, 5, x=x, y=y))
    export(
        run_copy, tmp_path / "split.npz", queries=np.array([ON_SQUARE, ON_BACKGROUND], np.float32)
    )
    split = Tracks.load(tmp_path / "split.npz")
    assert split.visible.sum(1).tolist() == [5, 8, 3], "the new track starts at the split"
    np.testing.assert_allclose(split.query_points[2], [5, y, x], rtol=1e-5)
    export(run_copy, tmp_path / "other.npz", queries=np.array([ON_BACKGROUND], np.float32))
    assert len(Tracks.load(tmp_path / "other.npz").tracks) == 1, "another track was split"
    assert length(position_at(split, 2, 7) - position_at(first, 0, 7)) < 0.5
    run_copy.edits.add(Edit("pin", (5.0, y, x), 7, x=x + 4, y=y + 3))
    np.testing.assert_allclose(
        position_at(track_points(run_copy, (5.0, y, x)), 0, 7), [x + 4, y + 3], atol=0.5
    )

    run_copy.edits.add(Edit("reject", ON_SQUARE))
    assert not track_points(run_copy, ON_SQUARE).visible.any()
    export(
        run_copy, tmp_path / "sparse.npz", queries=np.array([ON_SQUARE, ON_BACKGROUND], np.float32)
    )
    kept = Tracks.load(tmp_path / "sparse.npz").query_points[:, 0].tolist()
    assert kept == [0, 5], "the rejected track is omitted, but its split-off part remains"


def test_a_split_before_the_query_leaves_it_the_later_frames(run_copy):
    query, start = (5.0, 40.0, 70.0), (3.0, 38.0, 64.0)
    run_copy.edits.add(Edit("pin", query, 1, x=50, y=30), Edit("pin", query, 7, x=80, y=45))
    run_copy.edits.add(Edit("split", query, 3, x=64, y=38))
    halves = track_points(run_copy, query, start)
    assert halves.visible[0, 5] and not halves.visible[0, :4].any()
    assert halves.visible[1, 3] and not halves.visible[1, 4:].any()
    np.testing.assert_allclose(halves.tracks[[0, 1], [7, 1]], [(80, 45), (50, 30)], atol=0.01)
    with pytest.raises(OmniError, match="correct the track 3,38,64"):
        run_copy.edits.add(Edit("pin", query, 2, x=50, y=30))


def test_an_export_has_every_part_of_a_track_that_was_split_twice(run_copy, tmp_path):
    for frame in (6, 3):
        run_copy.edits.add(Edit("split", ON_SQUARE, frame, x=55 + 3 * frame, y=35 + frame))
    export(run_copy, tmp_path / "parts.npz", queries=np.array([ON_SQUARE], np.float32))
    assert Tracks.load(tmp_path / "parts.npz").visible.sum(1).tolist() == [3, 3, 2]


def test_a_pin_ends_only_the_occlusion_that_it_lies_in(run_copy):
    run_copy.edits.add(Edit("hide", ON_SQUARE, 1, 3), Edit("hide", ON_SQUARE, 6, 7))
    run_copy.edits.add(Edit("pin", ON_SQUARE, 2, x=61, y=37))
    assert np.flatnonzero(~track_points(run_copy, ON_SQUARE).visible[0]).tolist() == [1, 6, 7]


def test_showing_a_track_neither_improves_it_nor_extends_it(run_copy):
    leaving = (0.0, 70.0, 4.0), (0.0, 70.0, 124.0)
    before = track_points(run_copy, ON_SQUARE, *leaving)
    run_copy.edits.add(Edit("split", ON_SQUARE, 5, x=70, y=40))
    run_copy.edits.add(*(Edit("show", query, 1, 7) for query in (ON_SQUARE, *leaving)))
    after = track_points(run_copy, ON_SQUARE, *leaving)
    assert after.visible[0].sum() == 5
    accuracy = before.confidence[0, :5] / before.visibility[0, :5]
    np.testing.assert_allclose(after.confidence[0, :5], accuracy, rtol=1e-5)
    is_outside = ~run_copy.store.region.contains(after.tracks)
    assert is_outside.any() and not (after.visible | (after.confidence > 0))[is_outside].any()


@pytest.mark.parametrize(
    ("edit", "reason"),
    [
        (Edit("split", NEIGHBOR, 0, x=56, y=36), "starts at t = 0"),
        (Edit("split", ON_SQUARE, 4, x=67, y=39), "was split at t = 4"),
        (Edit("pin", ON_SQUARE, 6, x=67, y=39), "correct the track 4,39,67"),
        (Edit("split", (4, 39, 67), 4, x=67, y=39), "starts at t = 4"),
        (Edit("pin", (4, 39, 67), 2, x=67, y=39), "split off at t = 4"),
        (Edit("pin", ON_BACKGROUND, 2, x=67, y=39), "rejected"),
    ],
)
def test_an_edit_that_could_not_be_seen_is_refused(run_copy, edit, reason):
    run_copy.edits.add(Edit("split", ON_SQUARE, 4, x=67, y=39), Edit("reject", ON_BACKGROUND))
    with pytest.raises(OmniError, match=reason):
        run_copy.edits.add(edit)
    run_copy.edits.add(Edit("pin", ON_SQUARE, 3, x=9, y=9), Edit("split", (4, 39, 67), 5, x=9, y=9))


def test_a_stored_split_at_the_query_leaves_its_track_alone(run_copy):
    log = {"version": 2, "changes": [{"edits": [vars(Edit("split", ON_SQUARE, 0, x=55, y=35))]}]}
    run_copy.paths.edit_log.write_text(json.dumps(log))
    assert track_points(run_copy, ON_SQUARE).visible.all()


@pytest.mark.slow
def test_corrections_apply_to_all_outputs_and_undo_restores_them(run_copy, tmp_path):
    points = np.array([ON_SQUARE, NEIGHBOR, ON_BACKGROUND], np.float32)

    def compute_outputs():
        export(run_copy.folder, tmp_path / "sparse.npz", queries=points)
        export(run_copy.folder, tmp_path / "dense.npz", dense=True, grid=2)
        painted = np.zeros((96, 128, 4), np.uint8)
        painted[30:40, 50:60] = 255, 0, 0, 255
        layers = np.stack(list(paint_frames(run_copy, {0: painted}, layer=True)))
        files = [(tmp_path / f"{name}.npz").read_bytes() for name in ("sparse", "dense")]
        return files, layers, run_copy.at(6.5, points).tracks

    files, layers, subframe_xy = compute_outputs()
    position = position_at(run_copy.tracks(points), 0, 6)
    x, y = (position + [20, 15]).tolist()
    run_copy.edits.add(Edit("pin", ON_SQUARE, 6, x=x, y=y))
    _, pinned_layers, pinned_subframe_xy = compute_outputs()
    dense = Tracks.load(tmp_path / "sparse.npz"), Tracks.load(tmp_path / "dense.npz").to_images()
    np.testing.assert_allclose(position_at(dense[0], 0, 6), [x, y], atol=0.5)
    np.testing.assert_allclose(dense[1]["tracks"][17, 27, 6], [x, y], atol=1)
    assert length(pinned_subframe_xy[0, 0] - subframe_xy[0, 0]) > 5
    # The pin pulls the paint into a tip, so single pixels would lie on its edge.
    pixels = pixel_centers((96, 128))
    alpha, pinned_alpha = layers[6, ..., 3], pinned_layers[6, ..., 3]
    at_origin, at_pin = length(pixels - position) < 4, length(pixels - [x, y]) < 1.5
    assert alpha[at_origin].mean() > 0.9 and not alpha[at_pin].any()
    assert pinned_alpha[at_origin].mean() < 0.5 < pinned_alpha[at_pin].max(), "the paint moves too"
    export(run_copy.folder, tmp_path / "sparse.npz", queries=points, edits=False)
    assert (tmp_path / "sparse.npz").read_bytes() == files[0]

    run_copy.edits.undo()
    for before, after in zip((files, layers, subframe_xy), compute_outputs(), strict=True):
        np.testing.assert_array_equal(after, before)


def test_paint_edit_keeps_the_cached_predictor(run_copy):
    predictor = run_copy.predictor
    run_copy.edits.add_image("paint", 0, np.full((96, 128, 4), 255, np.uint8))
    assert run_copy.predictor is predictor and not predictor.corrections.edits
    run_copy.edits.add(Edit("pin", ON_SQUARE, 6, x=80, y=60))
    assert run_copy.predictor.corrections.edits


def test_corrected_track_is_independent_of_the_requested_times(run_copy, tmp_path):
    run_copy.edits.add(Edit("pin", ON_SQUARE, 6, x=80, y=60))
    full = track_points(run_copy, ON_SQUARE, NEIGHBOR)
    for times in ([6, 7], [1, 4, 6], [6, 2]):
        subset = run_copy.tracks(full.query_points, np.array(times))
        np.testing.assert_allclose(subset.tracks, full.tracks[:, times], atol=1e-3)
        assert subset.timeline.times.tolist() == times


def test_pins_with_rounded_queries_apply_to_the_same_track(run_copy):
    run_copy.edits.add(Edit("pin", ON_SQUARE, 6, x=80, y=60))
    run_copy.edits.add(Edit("pin", (0.0, 35.004, 54.997), 3, x=50, y=70))
    after = track_points(run_copy, ON_SQUARE)
    assert np.abs(after.tracks[0, [6, 3]] - [(80, 60), (50, 70)]).max() < 0.5


def test_names_stay_with_their_tracks(run_copy, tmp_path):
    table = tmp_path / "q.csv"
    table.write_text("t,y,x,name\n0,35,55,nose\n0,80,100,tail\n0,35,90,paw\n")
    run_copy.edits.add(Edit("reject", ON_SQUARE), Edit("split", ON_BACKGROUND, 5, x=95, y=80))
    export(run_copy.folder, tmp_path / "t.csv", queries=table)
    rows = [line.split(",") for line in (tmp_path / "t.csv").read_text().splitlines()]
    header = next(row for row in rows if "track" in row)
    column, track = header.index("name"), header.index("track")
    names = {row[track]: row[column] for row in rows if len(row) == len(header) and row != header}
    assert list(names.values()) == ["tail", "paw", "track_2"]


def test_changes_are_undone_and_redone_in_order(small_store, tmp_path):
    edits = EditLog(shutil.copytree(small_store.run, tmp_path / "run"))
    one, two, three = (Edit("hide", (0.0, 1.5, 2.5), first, 3) for first in range(3))
    assert edits.active == [] and not edits.undo() and not edits.redo()
    edits.add(one, two)
    edits.add(three)
    assert edits.undo() and edits.active == [one, two], "a change is undone as a unit"
    assert edits.undo() and edits.active == [] and not edits.undo()
    assert edits.redo() and edits.redo() and edits.active == [one, two, three]
    assert not edits.redo()
    edits.undo()
    edits.add(one)
    assert not edits.redo(), "a new change discards the redo history"
    assert [change.undone for change in edits.history] == [False, False]
    assert edits.undo() and edits.undo() and edits.active == []
    with pytest.raises(OmniError, match="outside"):
        edits.add(Edit("pin", (0.0, 1.5, 2.5), 90, x=1, y=1))
    with pytest.raises(OmniError, match="outside"):
        edits.add(Edit("pin", (0.0, 1.5, 2.5), 1, x=1e4, y=1))


@pytest.mark.slow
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
                change = getattr(edits, action)()
                assert (change and list(change.edits)) == (source[-1] if source else None)
                if source:
                    target.append(source.pop())
            assert edits.active == [edit for change in done for edit in change]

    check()


@pytest.mark.slow
def test_edits_can_be_added_while_the_run_is_locked(small_store, tmp_path):
    folder = shutil.copytree(small_store.run, tmp_path / "run")
    command = [sys.executable, "-m", "omni.cli", "edit", str(folder), "--reject", "0,1.5,2.5"]
    with lock_run(folder):
        subprocess.run(command, check=True)
    assert EditLog(folder).active == [Edit("reject", (0.0, 1.5, 2.5))]


def test_edits_outside_the_video_are_rejected(run_copy):
    for edit in (Edit("pin", ON_SQUARE, 90, x=5, y=5), Edit("reject", (0.0, 500.0, 5.0))):
        log = {"version": 2, "changes": [{"edits": [vars(edit)]}]}
        run_copy.paths.edit_log.write_text(json.dumps(log))
        with pytest.raises(OmniError, match="outside"):
            track_points(run_copy, ON_SQUARE)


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
        {"kind": "paint", "text": "../secret.png"},
        {"kind": "color", "query": [0, 1, 1], "text": "red"},
        {"kind": "name", "query": [0, 1, 1], "text": "two\nlines"},
        [1, 2],
    ],
)
def test_invalid_edit_is_rejected(broken, tmp_path):
    with pytest.raises(ValueError):
        parse_edit(broken)
    change = {"edits": [broken], "made": "", "undone": False}
    (tmp_path / "edits.json").write_text(json.dumps({"version": 2, "changes": [change]}))
    with pytest.raises(OmniError, match="is damaged"):
        print(EditLog(tmp_path).history)


@pytest.mark.parametrize("version", [1, 4])
def test_other_format_versions_are_rejected(tmp_path, version):
    (tmp_path / "edits.json").write_text(json.dumps({"version": version, "changes": []}))
    with pytest.raises(OmniError, match="unsupported format"):
        print(EditLog(tmp_path).history)
