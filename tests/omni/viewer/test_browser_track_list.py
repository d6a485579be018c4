"""In a real browser, the track list follows the run, and every edit can be seen and found again."""

import io
import re
import zipfile

import numpy as np
import pytest
from browsing import (
    GROUND,
    SQUARE,
    click,
    download,
    drag,
    export_arrays,
    find_viewer,
    hold_requests,
    open_link,
    press,
    stop_polling,
    url_queries,
    wait_for_rows,
    wait_for_status,
    wait_for_text,
    wait_until_idle,
)

import omni
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.log import EditLog

pytestmark = pytest.mark.slow


def fail_requests(page, route):
    pattern = re.compile(rf"/{route}\?")
    page.route(pattern, lambda request: request.fulfill(status=400, json={"error": "disk full"}))
    return pattern


def test_a_split_needs_two_parts_and_undo_joins_them(page):
    click(page, *SQUARE)
    press(page, "s")
    wait_for_text(page, "#status.error", "starts at t = 0")
    page.fill("#time", "4")
    press(page, "s", "s")
    wait_for_text(page, "#status.error", "split")
    wait_for_rows(page, 2)
    assert len(EditLog(page.run).active) == 1
    press(page, "s")
    wait_for_text(page, "#status.error", "starts at t = 4")
    assert export_arrays(page)["visible"].sum(1).tolist() == [4, 4]

    press(page, "u")
    wait_for_rows(page, 1)
    assert len(url_queries(page)) == 1 and export_arrays(page)["visible"].sum(1).tolist() == [8]


def test_corrected_tracks_stay_listed(page):
    click(page, *SQUARE)
    press(page, "End")
    drag(page, (76, 37), (90, 60))
    (pin,) = wait_for_status(page, "Corrections: 1")
    press(page, "Home")
    click(page, *GROUND)
    wait_for_rows(page, 2)
    press(page, "Escape")
    (pinned,) = wait_for_rows(page, 1)

    open_link(page)
    assert wait_for_rows(page, 1) == [pinned]
    click(page, SQUARE[0] + 0.8, SQUARE[1])
    assert page.text_content("#selection").endswith(pinned) and not url_queries(page)
    np.testing.assert_allclose(export_arrays(page)["tracks"][0, 7], (pin.x, pin.y), atol=0.01)


@pytest.mark.parametrize("page", ["board"], indirect=True)
def test_tensorboard_keeps_the_list_and_needs_no_click(page):
    press(page, "End")
    wait_for_text(page, "#number", "Frame 1008")
    press(page, "Home")
    click(page, *SQUARE)
    press(page, "ArrowRight", "h")
    wait_for_status(page, "Corrections: 1")
    click(page, *GROUND)
    rows = wait_for_rows(page, 2)
    page.tab.reload()
    assert wait_for_rows(find_viewer(page.tab, True), 2) == rows


def test_saved_queries_are_listed_and_can_be_renamed(page, tmp_path):
    (tmp_path / "q.csv").write_text("t,y,x,name\n0,30,55,nose\n0,75,100,tail\n")
    omni.track(page.run, queries=tmp_path / "q.csv", previews=False)
    assert wait_for_rows(page, 2) == ["nose", "tail"]
    click(page, *SQUARE)
    for count, name in enumerate(["snuot", "snout"], 1):
        page.fill("#name", name)
        press(page, "Enter")
        wait_for_status(page, f"Corrections: {count}")
    open_link(page)
    assert wait_for_rows(page, 2) == ["snout", "tail"]
    assert export_arrays(page)["point_names"].tolist() == ["snout", "tail"]


def test_a_stored_marker_is_dragged_and_split_in_place(page):
    stored = omni.Tracks.load(page.run / "tracks.npz")
    row = np.flatnonzero(stored.visible.all(1))[0]
    click(page, *GROUND)
    page.fill("#time", "2")
    start = stored.tracks[row, 2]
    drag(page, start.tolist(), (start + 5).tolist())
    (pin,) = wait_for_status(page, "Corrections: 1")
    assert pin.kind == "pin" and pin.query == tuple(stored.query_points[row])
    wait_for_rows(page, 1)
    press(page, "ArrowRight", "s")
    wait_for_status(page, "Corrections: 2")
    open_link(page)
    wait_for_rows(page, 2)


def test_a_long_list_survives_a_reload_and_is_exported(page):
    points = [f"0,{y},{x}" for y in range(5, 90, 5) for x in range(5, 125, 7)]
    open_link(page, f"#points={';'.join(points)}")
    wait_for_rows(page, len(points))
    page.reload()
    wait_for_rows(page, len(points))
    assert len(export_arrays(page)["tracks"]) == len(points) > 256


def test_a_pin_ends_an_occlusion_and_an_occlusion_ends_at_a_pin(page):
    click(page, *SQUARE)
    press(page, "ArrowRight", "ArrowRight", "h")
    wait_for_status(page, "Corrections: 1")
    page.fill("#time", "5")
    drag(page, (70, 35), (72, 36))
    wait_for_status(page, "Corrections: 2")
    assert np.flatnonzero(~export_arrays(page)["visible"][0]).tolist() == [2, 3, 4]
    page.fill("#time", "1")
    press(page, "h")
    wait_for_status(page, "Corrections: 3")
    assert np.flatnonzero(~export_arrays(page)["visible"][0]).tolist() == [1, 2, 3, 4]


def test_a_point_that_has_left_the_frame_is_neither_shown_nor_split(page):
    edges = omni.load(page.run, device="cpu").tracks([[0, 70, 4], [0, 70, 124]])
    _, y, x = edges.query_points[edges.visible[:, -1].argmin()].tolist()
    click(page, x, y)
    press(page, "h", "ArrowRight", "v")
    wait_for_status(page, "Corrections: 2")
    exported = export_arrays(page)
    assert exported["visible"][0, 1] and not exported["visible"][0, -1]
    assert exported["confidence"][0, -1] == 0
    press(page, "End", "s")
    wait_for_text(page, "#status.error", "not in this frame")


def test_a_double_click_lists_a_point_once(page):
    release = hold_requests(page, "query")
    page.keyboard.down("Control")
    page.locator("#view").dblclick(position={"x": 300, "y": 300})
    page.keyboard.up("Control")
    release()
    wait_until_idle(page)
    assert len(wait_for_rows(page, 1)) == len(url_queries(page))


def test_typed_text_goes_to_its_track_or_is_discarded(page):
    click(page, *SQUARE)
    click(page, *GROUND, "Control")
    click(page, *SQUARE)
    page.locator("#name").press_sequentially("shoulder")  # has the shortcuts S, H, U and L
    click(page, *GROUND)
    (name,) = wait_for_status(page, "Corrections: 1")
    assert name.text == "shoulder" and abs(name.query[2] - SQUARE[0]) < 0.5
    page.locator("#group").press_sequentially("floor")
    press(page, "Escape", "End")
    wait_for_text(page, "#number", "Frame 1008")
    assert wait_for_rows(page, 2)[1] == "shoulder" and not page.input_value("#group")
    assert EditLog(page.run).active == [name]


def test_a_late_response_does_not_take_back_the_selection(page):
    click(page, *GROUND)
    click(page, *SQUARE, "Control")
    click(page, *SQUARE)
    pinned = page.text_content("#selection")
    press(page, "End")
    release = hold_requests(page, "listed")
    with page.expect_request(re.compile("/listed")):
        drag(page, (76, 37), (80, 40))
    press(page, "n")
    reviewed = page.text_content("#selection")
    release()
    wait_for_status(page, "Corrections: 1")
    assert page.text_content("#selection") == reviewed != pinned


def test_errors_stay_and_the_page_recovers(page):
    click(page, *SQUARE)
    pattern = fail_requests(page, "edit")
    press(page, "ArrowRight", "s")
    wait_for_text(page, "#status.error", "^disk full")
    page.wait_for_timeout(500)
    assert page.text_content("#status") == "disk full" and len(wait_for_rows(page, 1)) == 1
    page.unroute(pattern)

    pattern = fail_requests(page, "listed")
    press(page, "h")
    wait_for_text(page, "#status.error", "out of date. disk full")
    page.unroute(pattern)
    wait_for_status(page, "Corrections: 1")
    wait_for_text(page, "#values", "visibility 0%")


def test_no_edit_is_made_where_it_cannot_be_seen(page):
    click(page, *SQUARE)
    page.select_option("#source", "uncorrected")
    wait_until_idle(page)
    drag(page, SQUARE, (60, 60))
    wait_for_text(page, "#status.error", "uncorrected")
    press(page, "Delete")
    page.select_option("#source", "fused")
    page.select_option("#mode", "paint")
    press(page, "Delete", "h")
    page.select_option("#mode", "tracks")
    press(page, "v")
    assert [edit.kind for edit in wait_for_status(page, "Corrections: 1")] == ["show"]


def test_a_track_that_was_rejected_elsewhere_is_not_exported_silently(page):
    click(page, *SQUARE)
    stop_polling(page)
    EditLog(page.run).add(Edit("reject", url_queries(page)[0]))
    page.click("#export")
    wait_for_text(page, "#status.error", "changed elsewhere")
    wait_for_rows(page, 0)
    click(page, *SQUARE)
    wait_for_text(page, "#status.error", "was rejected")


def test_downloads_have_their_format_and_a_corner_pin_takes_the_selection(page):
    open_link(page, "#points=0,10,30;0,10,100;0,85,30;0,85,100;0,30,55")
    wait_for_rows(page, 5)
    assert "shape_of_motion" not in page.locator("#format option").all_text_contents()
    for format, name in (("cotracker", "npz"), ("mosca", "npz"), ("deeplabcut", "csv")):
        assert download(page, format).suggested_filename == f"tracks.{name}"
    page.locator("#list li", has_text="0,30,55").click(modifiers=["Control"])
    corner_pin = download(page, "cornerpin")
    assert corner_pin.suggested_filename == "tracks.nk"
    assert b"CornerPin2D" in corner_pin.path().read_bytes()
    pytest.importorskip("zarr")
    archive = zipfile.ZipFile(io.BytesIO(download(page, "zarr").path().read_bytes()))
    assert "tracks.zarr/zarr.json" in archive.namelist()


def test_links_are_followed_as_far_as_they_are_valid(page):
    page.evaluate("location.hash = 'run=run&frame=1.5&points=0,30,55;0,9,999;x;0,75,100'")
    assert wait_for_rows(page, 2) == ["0,30,55", "0,75,100"]
    assert "Left out 2" in page.text_content("#status")
    assert page.text_content("#number") == "Frame 1003"

    open_link(page, "#run=other&points=0,30,55")
    wait_for_text(page, "#main-pane .notice[data-kind=error]", "other")
    page.select_option("#run", "run")
    find_viewer(page)
    assert not url_queries(page)
