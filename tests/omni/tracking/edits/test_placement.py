"""Stored edits keep their meaning when a run's frames, video or queries change."""

import json
import logging
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import tifffile
from PIL import Image

from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.video.source import open_video
from omni.tracking.edits import log
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.log import EditLog

TAIL = 0.0, 20.0, 30.0
PIN = Edit("pin", TAIL, 6, x=9, y=8)


@pytest.fixture(autouse=True)
def project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("run").mkdir()
    Path("frames").mkdir()
    write_footage()


def write_footage(seed=0, numbers=range(10)):
    frames = np.random.default_rng(seed).integers(0, 255, (12, 32, 48), np.uint8)
    np.save("clip.npy", frames[:10])
    for number in numbers:
        Image.fromarray(frames[number]).save(f"frames/{number:02}.png")


def open_log(frames="", video="clip.npy", **data):
    source = open_video(video, DataConfig(frames=frames, **data))
    return EditLog(Path("run"), RunFrames.from_video(source))


def save_queries(*rows):
    Path("q.csv").write_text("\n".join(["name,t,y,x", *rows]))
    Path("run/request.json").write_text(json.dumps({"options": {"queries": "../q.csv"}}))


def list_active(*arguments, **options):
    return list(map(str, open_log(*arguments, **options).active))


@pytest.mark.parametrize("video", ["clip.npy", "frames"])
def test_edits_stay_in_their_source_frames(video):
    query = 2.0, 20.0, 30.0  # source frame 4
    edits = [replace(PIN, query=query), Edit("hide", query, 3, 5), Edit("name", query, text="a")]
    open_log("2-9", video).add(*edits)
    assert list_active("", video) == [
        "pin 4,20,30 at 8,8,9",
        "hide 4,20,30 from 5 to 7",
        "name 4,20,30 a",
    ]
    assert list_active("0-6", video) == ["hide 4,20,30 from 5 to 6", "name 4,20,30 a"]
    assert list_active("0-8x2", video)[:2] == ["pin 2,20,30 at 4,8,9", "hide 2,20,30 from 3 to 3"]
    assert list_active("0-3", video) == []
    assert open_log("2-9", video).active == edits


def test_a_query_between_two_frames_keeps_its_time():
    open_log("0-8x2").add(Edit("reject", (1.25, 20, 30)))
    assert list_active("0-8x2") == ["reject 1.25,20,30"] and list_active() == ["reject 2.5,20,30"]
    assert list_active("0-2") == []


def test_a_track_whose_start_is_trimmed_starts_at_its_pin_and_remains_one_track():
    open_log().add(PIN, Edit("name", TAIL, text="paw"))
    trimmed = open_log("3-9")
    assert list(map(str, trimmed.active)) == ["pin 3,8,9 at 3,8,9", "name 3,8,9 paw"]
    trimmed.add(Edit("pin", (3, 8, 9), 5, x=4, y=5))
    assert list_active()[-1] == "pin 0,20,30 at 8,5,4"


def test_paint_stays_in_its_source_frame():
    open_log().add_image("paint", 4, np.zeros((32, 48, 4), np.uint8))
    assert list(open_log("3-9").image_paths("paint")) == [1]
    assert not open_log("5-9").image_paths("paint")


def test_edits_outside_the_region_are_kept_without_effect(caplog):
    open_log().add(PIN, Edit("pin", TAIL, 3, x=30, y=21))
    cropped = open_log(region="16,0,32,32")
    assert [edit.first for edit in cropped.active] == [3]
    cropped.warn_about_unusual_edits()
    assert "(1 of them)" in caplog.text
    assert len(open_log().active) == 2


@pytest.mark.parametrize("video", ["clip.npy", "frames"])
@pytest.mark.parametrize("frames", ["", "7-9"])
def test_nothing_passes_to_another_video_not_even_by_name(video, frames):
    save_queries("tail,0,20,30")
    edits = [PIN, Edit("hide", TAIL, 2, 9), Edit("reject", TAIL)]
    open_log(video=video).add(*edits)
    open_log(video=video).add(Edit("name", TAIL, text="undone"))
    open_log(video=video).undo()
    write_footage(seed=1)
    other = open_log(frames, video)
    assert other.active == [] and not other.undo() and not other.redo()
    write_footage(seed=0)
    assert open_log(video=video).active == edits


def test_a_sequence_loses_only_the_edits_of_a_replaced_image():
    open_log(video="frames").add(PIN, replace(PIN, first=3))
    write_footage(numbers=[10, 11])
    write_footage(seed=1, numbers=[3, 5])
    assert open_log(video="frames").active == [PIN]


def test_a_recording_in_stacks_loses_only_the_edits_of_a_replaced_stack():
    frames = np.load("clip.npy")
    Path("stacks").mkdir()
    for part in range(2):
        tifffile.imwrite(f"stacks/{part}.tif", frames[5 * part :][:5])
    open_log(video="stacks").add(PIN, replace(PIN, first=3))
    tifffile.imwrite("stacks/2.tif", frames[:5])
    assert len(open_log(video="stacks").active) == 2
    tifffile.imwrite("stacks/1.tif", frames[:5])
    assert open_log(video="stacks").active == [replace(PIN, first=3)]


def test_undo_and_redo_pass_over_the_changes_of_other_frames():
    early, late = replace(PIN, first=2), replace(PIN, first=8)
    open_log().add(early)
    open_log().add(late)
    trimmed = open_log("0-5")
    assert "(no effect) pin y=20 x=30 of source frame 0 in source frame 8" in str(
        trimmed.history[1]
    )
    assert trimmed.undo().edits == (early,) and not trimmed.undo()
    assert open_log().undo().edits == (late,)
    assert open_log().redo().edits == (late,), "the last change to be undone comes back first"
    open_log().undo()
    assert trimmed.redo().edits == (early,) and not trimmed.redo()
    assert open_log().active == [early]


def test_a_named_track_keeps_its_edits_wherever_its_query_moves(caplog):
    save_queries("nose,0,5,5", "tail,0,20,30")
    open_log().add(PIN)
    for row, query, is_announced in [("0,21,31", (0, 21, 31), False), ("2,9,9", (2, 9, 9), True)]:
        save_queries(f"tail,{row}", "nose,0,20,30")
        assert open_log().active == [replace(PIN, query=query)]
        open_log().warn_about_unusual_edits()
        assert ("to y=9 x=9 of source frame 2" in caplog.text) == is_announced


@pytest.mark.parametrize("rows", [["tip,0,20,30"], ["tail,0,1,1", "tail,0,2,2"], ["tail,x,y,z"]])
def test_without_its_name_a_track_stays_where_it_was(rows):
    save_queries("tail,0,20,30")
    open_log().add(PIN)
    save_queries(*rows)
    assert open_log().active == [PIN]


def test_a_nudged_query_can_be_renamed_and_a_lost_name_is_announced(caplog):
    save_queries("tail,0,20,30")
    open_log().add(PIN)
    save_queries("tail,0,21,30")
    open_log().complete()
    save_queries("tip,0,21,30")
    open_log().warn_about_unusual_edits()
    assert list_active() == ["pin 0,21,30 at 6,8,9"] and not caplog.text
    save_queries("tip,0,23,30")
    open_log().warn_about_unusual_edits()
    assert list_active() == ["pin 0,21,30 at 6,8,9"] and "no query is named tail" in caplog.text


def test_a_new_edit_discards_only_what_could_have_been_redone():
    for frame in (8, 2):
        open_log().add(replace(PIN, first=frame))
    assert open_log().undo() and open_log().undo()
    open_log("0-5").add(replace(PIN, first=3))
    assert open_log().redo() and not open_log().redo()
    assert [edit.first for edit in open_log().active] == [8, 3]


def test_a_track_learns_the_name_that_its_query_gets_later():
    open_log().add(PIN)
    save_queries("tail,0,20,30")
    open_log().complete()
    save_queries("tail,0,21,30")
    assert list_active() == ["pin 0,21,30 at 6,8,9"]


def test_a_label_reaches_only_a_nearby_query_of_that_name():
    open_log().add(PIN, Edit("name", TAIL, text="tail"))
    save_queries("tail,0,21,31")
    assert list_active()[0] == "pin 0,21,31 at 6,8,9"
    save_queries("tail,0,5,5")
    assert open_log().active[0] == PIN


def test_a_split_gives_each_half_its_own_edits():
    edits = open_log()
    edits.add(replace(PIN, first=2), PIN, Edit("hide", TAIL, 8, 9), Edit("show", TAIL, 3, 5))
    edits.add(Edit("group", TAIL, text="g"), Edit("name", TAIL, text="n"))
    edits.add(Edit("split", TAIL, 7, x=1, y=2))
    before = edits.active
    edits.add(Edit("split", TAIL, 4, x=5, y=6))
    by_track = {}
    for edit in edits.active:
        by_track.setdefault(edit.query, []).append((edit.kind, edit.first))
    assert by_track == {
        TAIL: [("pin", 2), ("show", 3), ("group", 0), ("name", 0), ("split", 4)],
        (4, 6, 5): [("pin", 6), ("show", 3), ("group", 0), ("split", 7)],
        (7, 2, 1): [("hide", 8), ("group", 0)],
    }
    assert edits.undo() and edits.active == before


@pytest.mark.parametrize("query", [TAIL, (9.0, 20.0, 30.0)])
def test_a_split_does_not_revive_an_occlusion_that_a_pin_has_ended(query):
    edits = open_log()
    edits.add(Edit("hide", query, 7, 8), Edit("hide", query, 1, 8), Edit("pin", query, 3, x=9, y=8))
    edits.add(Edit("split", query, 5, x=5, y=6))
    (earlier_half,) = [edit.query for edit in edits.active if edit.kind == "pin"]
    assert [edit.query for edit in edits.active if edit.kind == "hide"] == [earlier_half]


def test_the_new_half_of_a_split_outlasts_the_old_one():
    open_log().add(PIN, Edit("split", TAIL, 4, x=5, y=6))
    assert {edit.query for edit in open_log("3-9").active} == {(1, 6, 5)}


def test_simultaneous_edits_wait_for_each_other(monkeypatch):
    write = log.write_atomic
    monkeypatch.setattr(log, "write_atomic", lambda *both: (time.sleep(0.15), write(*both)))
    with ThreadPoolExecutor() as pool:
        list(pool.map(open_log().add, [replace(PIN, first=frame) for frame in (1, 2, 3)]))
    assert sorted(edit.first for edit in open_log().active) == [1, 2, 3]


def write_indexed_log(*changes):
    changes = [{"edits": [vars(edit)], "undone": undone} for edit, undone in changes]
    Path("run/edits.json").write_text(json.dumps({"version": 2, "changes": changes}))


def test_indexed_edits_are_migrated_with_their_redo_history(caplog):
    second, third = replace(PIN, first=2), replace(PIN, first=3)
    write_indexed_log((PIN, False), (second, True), (third, True), (replace(PIN, first=9), True))
    stored = Path("run/edits.json").read_bytes()
    edits = open_log("2-9")
    assert edits.active == [PIN] and Path("run/edits.json").read_bytes() == stored
    edits.complete()
    assert list_active() == ["pin 2,20,30 at 8,8,9"]
    assert [edits.redo().edits, edits.redo().edits, edits.redo()] == [(second,), (third,), None]
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


def test_a_migrated_split_before_the_query_loses_no_pin():
    query = 5.0, 20.0, 30.0
    split = Edit("split", query, 2, x=5, y=6)
    write_indexed_log((split, False), (replace(PIN, query=split.target), False))
    assert open_log().active == [split, replace(PIN, query=query)]


@pytest.mark.parametrize(
    "edit",
    [
        {"kind": "pin", "track": {"frame": {"number": 0}, "y": 1, "x": 1}},
        {"kind": "reject"},
        {"kind": "paint", "frame": {"number": 0}, "text": "../secret.png"},
        {"kind": "reject", "track": {"frame": {"number": 0}, "y": 1, "x": 1}, "path": "/etc"},
        {"kind": "reject", "track": {"frame": {"number": 1e30}, "y": 1, "x": 1}},
    ],
)
def test_an_invalid_stored_edit_is_refused(edit):
    Path("run/edits.json").write_text(json.dumps({"version": 3, "changes": [{"edits": [edit]}]}))
    with pytest.raises(OmniError, match="damaged"):
        print(open_log().active)
