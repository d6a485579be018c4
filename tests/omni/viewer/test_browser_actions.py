"""In a real browser, each action applies to what the user saw, and its result can be seen."""

import re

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
    to_screen,
    url_queries,
    wait_for_rows,
    wait_for_status,
    wait_for_text,
    wait_until_idle,
)
from PIL import Image

import omni
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.log import EditLog
from omni.viewer.selection import ObjectSelector

pytestmark = pytest.mark.slow

QUERY = 0, 30, 55
"""The query of `SQUARE`."""


def open_points(page, points="0,30,55", **parameters):
    open_link(page, f"#points={points}" + "".join(f"&{k}={v}" for k, v in parameters.items()))
    find_viewer(page)


def list_selected(page):
    rows = page.locator("#list li[aria-selected=true]").all_text_contents()
    return sorted(row.partition(" · ")[0] for row in rows)


@pytest.mark.parametrize("page", ["board"], indirect=True)
def test_tensorboard_keeps_its_keys_while_the_tab_is_not_shown(page):
    def press_everything():
        page.tab.evaluate("window.taken = []")
        press(page, "Control+z", "h", "Delete", "Backspace", "n")
        assert page.tab.evaluate("taken") == []

    click(page, *SQUARE)
    page.fill("#time", "4")
    drag(page, (67, 34), (70, 40))
    (pin,) = wait_for_status(page, "Corrections: 1")
    page.evaluate("""() => {
        for (const source of [window, parent]) source.addEventListener("keydown", (event) => {
            if (event.defaultPrevented) parent.taken.push(event.key);
        });
    }""")
    tracks = page.tab.get_by_role("tab", name="Tracks")
    for name in ("Scalars", "Time Series", "Images"):
        page.tab.get_by_role("tab", name=name).click()
        page.tab.wait_for_selector("iframe", state="hidden")
        press_everything()
    tracks.click()
    page.tab.wait_for_selector("iframe")
    page.tab.click("settings-button button")
    page.tab.wait_for_selector(".cdk-overlay-backdrop-showing")
    page.tab.evaluate("document.activeElement.blur()")
    press(page, "Control+z", "Delete", "Escape")
    page.tab.wait_for_selector(".cdk-overlay-backdrop", state="detached")

    press(page, "ArrowRight", "h")
    first, hide = wait_for_status(page, "Corrections: 2")
    assert first == pin and (hide.kind, hide.first) == ("hide", 5)
    assert len(EditLog(page.run).history) == 2


def test_each_half_of_a_split_keeps_its_corrections(page):
    open_points(page, frame=5)
    page.fill("#group", "square")
    press(page, "Enter")
    drag(page, (70, 35), (72, 38))
    press(page, "End", "h")
    pin = wait_for_status(page, "Corrections: 3")[1]
    page.fill("#time", "2")
    press(page, "s")
    assert all(row.endswith(" (square)") for row in wait_for_rows(page, 2))
    assert list_selected(page)[0].startswith("2,")
    page.fill("#time", "5")
    wait_for_text(page, "#explanation", "Pinned manually")

    exported = export_arrays(page)
    old, new = exported["query_points"][:, 0].argsort()
    assert np.flatnonzero(exported["visible"][old]).tolist() == [0, 1]
    assert np.flatnonzero(exported["visible"][new]).tolist() == [2, 3, 4, 5, 6]
    np.testing.assert_allclose(exported["tracks"][new, 5], (pin.x, pin.y), atol=0.01)


def test_a_split_before_the_query_keeps_the_clicked_frame(page):
    open_points(page, "5,35,70", frame=2)
    press(page, "s")
    wait_for_rows(page, 2)
    exported = export_arrays(page)
    new, old = exported["query_points"][:, 0].argsort()
    assert np.flatnonzero(exported["visible"][new]).tolist() == [0, 1, 2]
    assert np.flatnonzero(exported["visible"][old]).tolist() == [3, 4, 5, 6, 7]


def test_a_key_applies_to_the_result_of_a_pin_that_is_being_saved(page):
    open_points(page, frame=5)
    release = hold_requests(page, "edit")
    drag(page, (70, 35), (80, 50))
    press(page, "ArrowLeft", "ArrowLeft", "h", "Home")
    page.mouse.click(*to_screen(page, *GROUND))  # neither this frame nor this selection is meant
    release()
    wait_for_text(page, "#selection", r"t,y,x 0,7[45]")
    _, hide = EditLog(page.run).active
    assert hide == Edit("hide", QUERY, 3, 4)


def test_a_split_starts_at_a_pin_that_is_being_saved_and_passes_on_the_selection(page):
    open_points(page, frame=5)
    release = hold_requests(page, "edit")
    drag(page, (70, 35), (80, 50))
    press(page, "s", "End", "h")
    release()
    wait_for_text(page, "#status", "^Corrections")
    edits = {edit.kind: edit for edit in EditLog(page.run).active}
    assert edits["split"].target == pytest.approx((5, 50, 80), abs=0.2)
    assert edits["hide"].query == pytest.approx(edits["split"].target)


def test_keys_apply_to_a_point_that_is_being_tracked(page):
    release = hold_requests(page, "query")
    page.mouse.click(*to_screen(page, *GROUND))
    press(page, "ArrowRight", "h", "Escape")
    page.mouse.click(*to_screen(page, *SQUARE))
    press(page, "Escape")
    release()
    wait_until_saved = "!document.getElementById('status').textContent.endsWith('…')"
    page.wait_for_function(wait_until_saved)
    (hide,) = EditLog(page.run).active
    assert hide.first == 1 and hide.query == pytest.approx((0, *GROUND[::-1]), abs=0.3)
    assert len(wait_for_rows(page, 1)) == 1 and not url_queries(page)


def test_a_correction_is_saved_before_another_run_opens(page):
    open_points(page, frame=2)
    release = hold_requests(page, "edit")
    press(page, "h", "ArrowRight", "v")
    page.select_option("#run", "run")
    release()
    wait_for_text(page, "#number", "Frame 1001")
    assert [edit.kind for edit in EditLog(page.run).active] == ["hide", "show"]


def test_grabbing_a_marker_pauses_playback(page):
    query = omni.load(page.run, device="cpu").tracks([[0, 75, 60]])
    open_points(page, "0,75,60", frame=3)
    page.clock.install()
    page.clock.pause_at(page.evaluate("Date.now() / 1000 + 1"))
    page.mouse.move(*to_screen(page, *query.tracks[0, 3].tolist()))
    press(page, " ")
    assert page.text_content("#play") == "❚❚"
    frame = int(page.input_value("#time"))
    page.mouse.move(*to_screen(page, *query.tracks[0, frame].tolist()))
    page.mouse.down()
    page.clock.run_for(150)
    press(page, "End", " ")
    page.mouse.move(*to_screen(page, 70, 60))
    page.mouse.up()
    (pin,) = wait_for_status(page, "Corrections: 1")
    assert page.text_content("#play") == "▶" and pin.first == frame == int(
        page.input_value("#time")
    )


def test_escape_cancels_a_drag(page):
    open_points(page)
    page.mouse.move(*to_screen(page, *SQUARE))
    page.mouse.down()
    page.mouse.move(*to_screen(page, 70, 60))
    press(page, "Escape")
    page.mouse.up()
    press(page, "Backspace")
    assert wait_for_status(page, "Corrections: 1") == [Edit("reject", QUERY)]


def test_the_warnings_of_an_export_are_shown_beside_it(page):
    open_points(page, "0,10,2;0,10,126;0,85,2;0,85,126")
    expected = {"aftereffects": "frame rate", "cornerpin": "not believe", "colmap": "COLMAP"}
    for format, text in expected.items():
        download(page, format)
        wait_for_text(page, "#export-warnings", text)
        assert page.is_visible("#export-warnings")
    download(page, "npz")
    assert page.is_hidden("#export-warnings") and page.is_hidden("#warnings")


def test_objects_that_the_run_lacks_are_found_on_request(page, monkeypatch):
    for module in "omni.viewer.api", "omni.pipeline.labeling":  # its masks leave nothing to find
        monkeypatch.setattr(f"{module}.lacks_objects", lambda store: not store.has("labels"))
    open_points(page, "0,21,41;0,10,2")
    assert page.is_visible("#find-objects")
    page.click("#find-objects")
    page.wait_for_selector("#find-objects", state="hidden")
    assert omni.load(page.run, device="cpu").store.has("labels")
    assert page.locator("#object-filter option").all_text_contents() == ["all", "0", "1"]


def test_review_stays_within_the_filters(page):
    labels = omni.load(page.run, device="cpu").store.labels
    open_points(page, "0,21,41;0,49,41;0,49,69;0,10,2;0,85,126", selected="")
    page.select_option("#object-filter", "1")
    seen = 0
    while press(page, "n") or page.text_content("#status") != "Nothing left to review":
        t, y, x = map(float, page.text_content("#selection").rpartition(" ")[2].split(","))
        assert labels[int(t), int(y), int(x)] == 1
        seen += 1
    page.select_option("#object-filter", "all")
    press(page, "n")
    assert seen and len(list_selected(page)) == 1


def test_a_reload_keeps_the_selection(page):
    EditLog(page.run).add(Edit("name", (0, 80, 20), text="nose"))
    open_points(page, "0,30,55;0,75,100;0,10,10")
    assert len(list_selected(page)) == 3
    for row in ("0,75,100", "nose"):
        page.locator("#list li", has_text=row).click()
        page.reload()
        wait_for_rows(page, 4)
        assert list_selected(page) == [row]
    page.locator("#list li", has_text="nose").click(modifiers=["Control"])
    page.reload()
    assert len(wait_for_rows(page, 4)) == 4 and not list_selected(page)


def test_undo_says_what_it_undid_and_a_repeated_key_is_one_edit(page):
    open_points(page, frame=2)
    press(page, "h", "h", "ArrowRight", "h")
    assert len(wait_for_status(page, "Corrections: 1")) == 1
    page.select_option("#mode", "paint")
    press(page, "Control+z")
    wait_for_text(page, "#note", "^Undid the occlusion of 0,30,55 from frame 1003$")
    press(page, "u")
    wait_for_text(page, "#note", "Nothing to undo")
    press(page, "Control+y")
    wait_for_text(page, "#note", "Redid the occlusion")


def test_strokes_and_undo_keep_their_order(page):
    page.select_option("#mode", "paint")
    release = hold_requests(page, "draw")
    drag(page, (10, 10), (30, 10))
    drag(page, (10, 40), (30, 40))
    press(page, "Control+z")
    drag(page, (10, 70), (30, 70))
    page.select_option("#tool", "eraser")
    drag(page, (10, 2), (10, 90))
    press(page, "End")
    release()
    wait_until_idle(page)
    ((frame, path),) = EditLog(page.run).image_paths("paint").items()
    alpha = np.array(Image.open(path))[[10, 40, 70], :, 3]
    assert frame == 0 and alpha[:, 28].tolist() == [255, 0, 255] and not alpha[:, 10].any()


def test_a_box_can_be_restored_and_another_started_inside_it(page):
    drag(page, (5, 60), (35, 90))
    rows = wait_for_rows(page, 64)
    click(page, *GROUND)
    wait_for_rows(page, 1)
    wait_for_text(page, "#note", "64 points")
    press(page, "r")
    wait_for_rows(page, 65)
    assert list_selected(page) == rows

    page.reload()
    wait_for_rows(page, 65)
    _, y, x = url_queries(page)[28]
    drag(page, (x, y), (x + 20, y + 20))
    wait_until_idle(page)
    assert len(list_selected(page)) == len(url_queries(page)) == 64 and list_selected(page) != rows
    assert not EditLog(page.run).active


def test_a_click_on_an_object_shows_progress_until_its_mask_is_there(page, monkeypatch):
    monkeypatch.setattr(ObjectSelector, "apply_click", lambda self, run, click, mask, remove: ~mask)
    with page.expect_response(re.compile(r"layer\?.*preview=0")):
        page.select_option("#mode", "mask")
    release = hold_requests(page, "layer")
    with page.expect_request(re.compile(r"layer\?")):
        page.mouse.click(*to_screen(page, *SQUARE))
    wait_for_text(page, "#main-pane .detail", "Segmenting")
    assert page.text_content("#status") == "Segmenting…"
    release()
    wait_until_idle(page)
    wait_for_text(page, "#main-pane .detail", "^Frame")


def test_the_list_takes_the_keyboard_and_shows_the_selected_row_and_color(page):
    points = [f"0,{y},{x}" for y in (60, 70, 80) for x in range(20, 110, 10)]
    open_points(page, ";".join(points), selected="")
    assert page.is_disabled("#color")
    page.focus("#clear")
    press(page, "Tab", "Enter")
    rows = page.locator("#list li")
    assert rows.first.get_attribute("aria-selected") == "true"
    press(page, *["ArrowDown"] * 26, "Control+ArrowUp", "Control+ ")
    assert len(list_selected(page)) == 2
    (last, *_) = rows.last.text_content().partition(" · ")

    page.evaluate("document.getElementById('list').scrollTop = 0")
    _, y, x = map(float, last.split(","))
    click(page, x, y)
    row, box = rows.last.bounding_box(), page.locator("#list").bounding_box()
    assert box["y"] <= row["y"] <= box["y"] + box["height"] - row["height"] + 1
    swatch = rows.last.locator(".swatch").evaluate("element => element.style.background")
    assert page.input_value("#color") == "#" + bytes(map(int, re.findall(r"\d+", swatch))).hex()


def test_messages_and_the_list_write_a_query_alike(page):
    open_points(page, "0,30.123456,55.98765")
    press(page, "s")
    (row,) = wait_for_rows(page, 1)
    wait_for_text(page, "#status.error", f"track {row} ")
