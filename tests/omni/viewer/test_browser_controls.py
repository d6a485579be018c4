"""In a real browser, keys reach the video, and the displays follow the frame and the selection."""

import re
import shutil

import numpy as np
import pytest
from browsing import (
    GROUND,
    SQUARE,
    click,
    drag,
    find_viewer,
    open_link,
    press,
    to_screen,
    wait_for_rows,
    wait_for_status,
    wait_for_text,
    wait_until_idle,
)
from PIL import Image

import omni
from omni.io.video.source import open_video
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.log import EditLog

pytestmark = pytest.mark.slow

MEASURE_RING = """([x, y]) => {
    const context = document.getElementById("view").getContext("2d");
    const { data } = context.getImageData(x - 12, y, 24, 1);
    const isWhite = (i) => data.slice(4 * i, 4 * i + 3).every((value) => value > 220);
    const white = [...Array(24).keys()].filter(isWhite);
    return white.at(-1) - white[0];
}"""
"""Script that returns the diameter of the white ring around a position on the canvas."""


def test_keys_work_after_a_click_on_any_control(page):
    click(page, *SQUARE)
    page.click("#time")
    press(page, "h")
    wait_for_status(page, "Corrections: 1")
    page.click("#split")
    wait_for_status(page, "Corrections: 2")
    for button in ("#split", "#undo"):
        page.click(button)
        page.wait_for_function("!document.getElementById('status').textContent.endsWith('…')")
        edits = EditLog(page.run).active
        press(page, " ")
        assert page.text_content("#play") == "❚❚"
        press(page, " ")
        page.wait_for_timeout(200)
        assert page.text_content("#play") == "▶" and EditLog(page.run).active == edits
    page.focus("#source")
    press(page, "l")
    assert page.input_value("#source") == "fused" and page.text_content("#play") == "❚❚"


def test_a_control_that_is_reached_with_tab_keeps_its_keys(page):
    page.focus("#run")
    press(page, "Tab", "ArrowRight")
    assert page.input_value("#source") == "field" and page.text_content("#number") == "Frame 1001"


def test_the_sidebar_follows_playback_and_the_selection(page):
    EditLog(page.run).add(Edit("pin", (0, 30, 55), 6, x=90, y=60))
    open_link(page, "#run=run&compare=run&compare-source=uncorrected&points=0,30,55")
    wait_for_text(page, "#explanation", "Source")
    wait_for_text(page, "#difference", r"Distance: 0\.0")
    snapshot = "document.getElementById('graph').toDataURL()"
    before = page.evaluate(snapshot)
    press(page, " ")
    page.wait_for_function(
        f"""before => {snapshot} !== before
        && document.getElementById('explanation').textContent === 'Pinned manually.'
        && /Distance: [23]\\d/.test(document.getElementById('difference').textContent)""",
        arg=before,
    )
    press(page, " ", "Home")
    page.hover("#graph")
    click(page, *GROUND)
    wait_for_text(page, "#values", r"Frame 1001: x (99|100)\.")

    for mode in ("paint", "tracks"):
        page.select_option("#mode", mode)
    wait_for_text(page, "#compare-pane .title", "uncorrected")


def test_markers_keep_their_size_after_a_split(page):
    click(page, *SQUARE)
    press(page, "ArrowRight", "ArrowRight", "s")
    wait_for_status(page, "Corrections: 1")
    press(page, "End")
    box, (x, y) = page.locator("#view").bounding_box(), to_screen(page, 76, 37)
    page.wait_for_function(f"at => ({MEASURE_RING})(at) >= 9", arg=[x - box["x"], y - box["y"]])


def test_review_does_not_return_to_the_same_place(page):
    seen = []
    for _ in range(6):
        press(page, "n")
        if page.text_content("#status") == "Nothing left to review":
            break
        seen.append(page.text_content("#selection"))
    assert len(set(seen)) == len(seen) > 1, "the clip is too short for two problems in one track"


def test_the_video_fills_the_width_of_a_phone(page):
    page.set_viewport_size({"width": 390, "height": 800})
    box = page.locator("#view").bounding_box()
    assert box["width"] == 390 and 250 < box["height"] < 800 - box["y"]
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
    click(page, *SQUARE)
    wait_for_rows(page, 1)


def test_two_runs_side_by_side_keep_their_own_corrections(page):
    other = shutil.copytree(page.run, page.run.with_name("second"))
    EditLog(other).add(Edit("pin", (0, 30, 55), 7, x=76, y=57))
    open_link(page, "#run=run&compare=second&frame=7&points=0,30,55")
    wait_for_text(page, "#difference", r"Distance: (19|20)\.")
    wait_until_idle(page)
    drag(page, (76, 37), (76, 47))
    wait_for_status(page, "Corrections: 1")
    wait_for_text(page, "#difference", r"Distance: (9|10)\.")
    assert [edit.y for edit in EditLog(other).active] == [57]
    page.select_option("#run", "second")
    assert wait_for_rows(page, 1) == ["0,30,55"]


def test_an_imported_track_is_replaced_by_that_of_the_run_when_it_is_picked(page):
    run = omni.load(page.run, device="cpu")
    imported = run.tracks([[0, 30, 55]])
    imported.tracks[0, 1:, 1] += 25
    run.paths.matches.write_bytes(imported.to_bytes())
    (page.run / "manifest.json").touch()  # as after an import
    open_link(page, "#frame=7")
    find_viewer(page)
    page.select_option("#stored", "imported")
    wait_until_idle(page)
    click(page, 76, 62)
    assert wait_for_rows(page, 1) == ["0,30,55"]
    shown = float(wait_for_text(page, "#values", r"y ([\d.]+)")[1])
    expected = omni.load(page.run, device="cpu").tracks([[0, 30, 55]]).tracks[0, 7, 1]
    assert shown == pytest.approx(expected, abs=0.1)


def test_a_fit_that_ends_adds_its_sources_and_tracks(page):
    finished = [page.run / "checkpoint.safetensors", page.run / "tracks.npz"]
    aside = [path.rename(page.run.parent / path.name) for path in finished]
    open_link(page, "#points=0,30,55")
    wait_for_text(page, "#main-pane .title", "long tracks")
    wait_for_rows(page, 1)
    press(page, "ArrowRight", "h")
    wait_for_status(page, "Corrections: 1")
    with page.expect_response(re.compile(r"/tracks\?")) as stored:
        for path, target in zip(aside, finished, strict=True):
            path.rename(target)
    assert len(stored.value.body()) > 1000
    page.select_option("#source", "field")
    wait_for_text(page, "#main-pane .title", "field")
    wait_until_idle(page)
    assert len(wait_for_rows(page, 1)) == 1 and "visibility 0%" in page.text_content("#values")


def test_a_drawn_mask_is_saved_and_its_object_is_removed(page):
    page.select_option("#mode", "mask")
    page.select_option("#tool", "brush")
    page.fill("#size", "44")
    with page.expect_response(re.compile("/draw")):
        drag(page, (54, 35), (56, 35))
    page.click("#save")
    wait_for_status(page, "Saved run/masks")
    last = np.array(Image.open(max((page.run / "masks").glob("*.png"))))
    assert last[42, 76] == 1 and last[80, 20] == 0
    page.click("#inpaint")
    wait_for_status(page, "Saved run/clean.mp4")
    square = np.s_[25:45, 45:65]
    (clean, *_), (plate, *_) = map(open_video, (page.run / "clean.mp4", page.run / "plate.mp4"))
    change = np.abs(clean.astype(float) - plate).mean(-1)
    assert change[square].mean() > 3 * change[70:].mean()
