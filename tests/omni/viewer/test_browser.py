"""Test the viewer in a real browser, standalone and as a TensorBoard tab."""

import re
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urljoin

import numpy as np
import pytest
from browsing import (
    hold_requests,
    standalone_and_in_tensorboard,
    to_screen,
    url_queries,
    wait_for_marker,
    wait_for_status,
    wait_for_text,
    wait_until_idle,
)
from PIL import Image

import omni
from omni.io.video.writing import write_video
from omni.pipeline.optimize import preprocess_video
from omni.storage.lock import is_locked
from omni.tracking.edits.log import EditLog

pytestmark = pytest.mark.slow

ATTACK = """async ([base, run, method, mode, kind]) => {
    const body = method == "POST" ? '[{"kind": "reject", "query": [0, 35, 55]}]' : undefined;
    const url = base + (body ? "edit?run=" : "info?run=") + run;
    const headers = kind ? {"Content-Type": kind} : {};
    try {
        const response = await fetch(url, {method, mode, body, headers});
        return response.ok && (await response.text()).length > 100 ? "read" : "nothing";
    } catch (error) { return "refused"; }
}"""
"""Script that tries to read a run's metadata (GET) or to reject a track (POST)."""


@standalone_and_in_tensorboard
def test_click_scrub_pin_and_undo(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard
    mouse.click(*to_screen(page, 55, 35))
    wait_until_idle(page)
    ((t, y, x),) = url_queries(page)
    assert t == 0 and abs(x - 55) < 0.3 and abs(y - 35) < 0.3
    track = omni.load(page.run, device="cpu").tracks(np.array([[t, y, x]]))
    keys.press("End")
    assert page.locator("#number").text_content().startswith("Frame 1008, t,y,x 7,")
    keys.press("ArrowLeft")
    assert page.locator("#number").text_content().startswith("Frame 1007, t,y,x 6,")
    x, y = track.tracks[0, 6].tolist()
    mouse.move(*to_screen(page, x, y))
    mouse.down()
    mouse.move(*to_screen(page, x + 6, y + 4), steps=4)
    mouse.up()
    wait_for_status(page, "Corrections: 1")
    (edit,) = EditLog(page.run).active
    assert edit.kind == "pin" and edit.first == 6 and abs(edit.x - x - 6) < 0.5
    keys.press("u")
    wait_for_status(page, "Corrections: 0")
    assert EditLog(page.run).active == []


def test_tensorboard_shows_the_first_frame_only_until_its_scripts_have_started(browser, plate_run):
    command = [sys.executable, "-m", "omni.cli", "board", str(plate_run.folder), "--port", "0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            url = re.search(r"http://[^ ]+", process.stdout.readline())[0]
            with browser.new_page(java_script_enabled=False) as tab:
                tab.goto(url)
                assert tab.locator("img").is_visible()
                tab.goto(urljoin(url, "#scalars"))
                assert tab.locator("img").is_hidden()
            with browser.new_page() as tab:
                while not tab.request.get(urljoin(url, "data/runs")).json():
                    tab.wait_for_timeout(100)
                tab.goto(url)
                tab.wait_for_selector("img#omni_tracks", state="detached", timeout=60000)
        finally:
            process.terminate()


def test_corrections_apply_to_the_selected_track(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard
    mouse.click(*to_screen(page, 55, 35))
    wait_until_idle(page)
    keys.down("Control")
    mouse.click(*to_screen(page, 100, 80))
    wait_until_idle(page)
    keys.up("Control")
    page.evaluate("document.getElementById('run').replaceChildren(new Option('other'))")
    mouse.click(*to_screen(page, 55, 35))
    keys.press("End")
    keys.press("Shift+ArrowRight")
    keys.press("p")
    wait_for_status(page, "Corrections: 1")
    keys.press("ArrowLeft")
    keys.press("p")
    first, second = wait_for_status(page, "Corrections: 2")
    assert first.query == second.query
    for key, count in (("z", 1), ("z", 0), ("Shift+z", 1), ("z", 0)):
        keys.press(f"Control+{key}")
        wait_for_status(page, f"Corrections: {count}")
    assert page.locator("#list li").count() == 2

    keys.press("Delete")
    (rejected,) = wait_for_status(page, "Corrections: 1")
    assert abs(rejected.query[2] - 55) < 0.3
    keys.press("Delete")
    wait_for_status(page, "Select a track first")
    assert page.locator("#list li").count() == 1
    keys.press("u")
    wait_for_status(page, "Corrections: 0")

    keys.press("Home")
    mouse.click(*to_screen(page, 55, 35))
    keys.press("ArrowRight")
    for count, key in enumerate("hv", 1):
        keys.press(key)
        assert wait_for_status(page, f"Corrections: {count}")[-1].query == rejected.query
    keys.press("s")
    page.wait_for_function("document.querySelectorAll('#list li').length === 3")
    split = EditLog(page.run).active[-1]
    assert split.kind == "split"
    assert abs(float(wait_for_text(page, "#selection", r"t,y,x 1,.*,(.*)")[1]) - split.x) < 0.02


def test_bulk_group_color_and_reject(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard
    mouse.move(*to_screen(page, 5, 60))
    mouse.down()
    mouse.move(*to_screen(page, 35, 90), steps=4)
    mouse.up()
    wait_until_idle(page)
    count = page.locator("#list li").count()
    assert count > 10
    page.locator("#group").fill("floor")
    page.locator("#group").press("Enter")
    wait_for_status(page, f"Corrections: {count}")
    page.locator("#color").fill("#00ff80")
    wait_for_status(page, f"Corrections: {2 * count}")
    assert page.locator("#list").text_content().count("(floor)") == count
    page.locator("#list li").first.click()
    page.locator("#name").fill("corner")
    page.locator("#name").press("Enter")
    edits = wait_for_status(page, f"Corrections: {2 * count + 1}")
    assert [sum(e.kind == kind for e in edits) for kind in ("group", "color", "name")] == [
        *(count, count, 1)
    ]
    page.locator("#view").focus()
    mouse.move(*to_screen(page, 1, 1))
    keys.down("Control")
    mouse.down()
    mouse.move(*to_screen(page, 127, 95), steps=4)
    mouse.up()
    keys.up("Control")
    assert page.locator("#list li").count() > count, "exported tracks in the box are selected too"
    selected = page.locator("#list li").count()
    keys.press("Delete")
    wait_for_status(page, f"Corrections: {len(edits) + selected}")
    assert page.locator("#list li").count() == 0
    keys.press("u")
    wait_for_status(page, f"Corrections: {len(edits)}")
    assert page.locator("#list li").count() > count


@standalone_and_in_tensorboard
def test_select_explain_and_review_a_stored_track(page):
    (query,) = omni.load(page.run, device="cpu").store.region.grid_queries(0, 24)[[7]].tolist()
    page.tab.mouse.click(*to_screen(page, query[2] + 0.1, query[1]))
    assert url_queries(page) == [tuple(query)], "the click must not create a new query"
    page.wait_for_function(
        "document.getElementById('explanation').textContent.startsWith('Source: ')"
    )
    page.locator("#contact-sheet summary").click()
    page.wait_for_function("document.querySelector('#contact-sheet img').naturalWidth > 500")
    page.locator("#contact-sheet summary").click()
    box = page.locator("#graph").bounding_box()
    page.tab.mouse.move(box["x"] + box["width"] - 1, box["y"] + 20)
    assert page.locator("#values").text_content().startswith("Frame 1008: x ")
    page.tab.mouse.down()
    assert page.locator("#number").text_content().startswith("Frame 1008")
    page.tab.mouse.up()
    page.locator("#view").focus()
    page.tab.keyboard.press("n")
    assert (
        len(url_queries(page)) == 2
        or page.locator("#status").text_content() == "Nothing left to review"
    )


@standalone_and_in_tensorboard
def test_draw_propagate_and_save_paint_and_masks(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard

    def drag(*positions):
        mouse.move(*to_screen(page, *positions[0]))
        mouse.down()
        for position in positions[1:]:
            mouse.move(*to_screen(page, *position), steps=3)
        mouse.up()

    def color(x, y):
        """Return the canvas color at a video position."""
        page.evaluate("new Promise(requestAnimationFrame)")
        x, y = to_screen(page, x, y)
        box = page.locator("#view").bounding_box()
        return page.evaluate(
            "([x, y]) => [...document.getElementById('view').getContext('2d')"
            ".getImageData(x, y, 1, 1).data.slice(0, 3)]",
            [int(x - box["x"]), int(y - box["y"])],
        )

    def is_red(x, y):
        red, green, blue = color(x, y)
        return red > 1.5 * max(green, blue, 1)

    def wait_for_layer(number):
        wait_for_text(page, "#main-pane .detail", f"^(Refining.*)?Frame {number}")

    release = hold_requests(page.tab, "draw")
    with page.tab.expect_response(re.compile(r"layer\?.*preview=0")):
        page.locator("#mode").select_option("paint")
        page.locator("#size").fill("8")
        drag((48, 28), (62, 28))
    assert is_red(55, 28), "a stale layer must not replace the new stroke"
    release()
    wait_until_idle(page)
    assert is_red(55, 28)
    page.locator("#view").focus()
    keys.press("End")
    wait_for_layer(1008)
    assert is_red(55 + 21, 28 + 7), "the square moves by (3, 1) pixels per frame"
    assert not is_red(55, 28)
    page.locator("#save").click()
    wait_for_status(page, "Saved run/painted.mp4")
    assert (page.run / "painted.mp4").stat().st_size > 1000
    keys.press("Control+z")
    wait_for_status(page, "Corrections: 0")
    wait_for_layer(1008)
    assert not is_red(55 + 21, 28 + 7)

    page.locator("#mode").select_option("mask")
    page.locator("#view").focus()
    keys.press("Home")
    page.locator("#tool").select_option("outline")
    drag((42, 22), (68, 22), (68, 48), (42, 48))
    wait_until_idle(page)
    assert is_red(55, 35)
    keys.press("End")
    wait_for_layer(1008)
    assert is_red(55 + 21, 35 + 7) and not is_red(30, 70)
    page.locator("#save").click()
    wait_for_status(page, "Saved run/masks")
    masks = sorted((page.run / "masks").glob("*.png"))
    assert len(masks) == 8 and 300 < (np.array(Image.open(masks[-1])) == 1).sum() < 1500


def test_clicks_select_extend_and_trim_an_object(sam2, page):
    mouse, keys = page.tab.mouse, page.tab.keyboard

    def await_mask(action):
        """Perform an action, and return the saved mask once the viewer has fetched it."""
        with page.tab.expect_response(re.compile(r"layer\?.*preview=1"), timeout=120000):
            action()
        return EditLog(page.run).read_masks()[0] == 1

    def drag_box():
        mouse.move(*to_screen(page, 39, 19))
        mouse.down()
        mouse.move(*to_screen(page, 71, 51), steps=3)
        mouse.up()

    # The plate is noise, so show the viewer two distinct objects instead.
    frame = np.full((96, 128, 3), 150, np.uint8)
    frame[20:50, 40:70], frame[60:85, 90:115] = (0, 60, 200), (0, 160, 40)
    write_video(page.run / "plate.mp4", [frame] * 8, 24.0)
    blue, green = frame[..., 2] == 200, frame[..., 2] == 40
    with page.tab.expect_response(re.compile(r"layer\?")):
        page.locator("#mode").select_option("mask")
    page.locator("#view").focus()
    x, y = to_screen(page, 100, 70)
    pixel = {"x": x, "y": y, "width": 1, "height": 1}
    before = page.tab.screenshot(clip=pixel)
    assert (await_mask(lambda: mouse.click(x, y)) ^ green).sum() < 100
    assert any(page.tab.screenshot(clip=pixel) != before for _ in range(20))
    both = await_mask(drag_box)
    assert (both ^ (blue | green)).sum() < 200
    keys.down("Alt")
    assert (await_mask(lambda: mouse.click(x, y)) ^ blue).sum() < 100
    keys.up("Alt")
    np.testing.assert_array_equal(await_mask(lambda: keys.press("Control+z")), both)


def test_pin_while_a_fit_is_running(page):
    command = [sys.executable, "-m", "omni.cli", "fit", str(page.run), "--set", "optim.steps=99999"]
    fit = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        page.wait_for_timeout(100)
        while not is_locked(page.run):
            assert fit.poll() is None
            page.wait_for_timeout(100)
        page.tab.mouse.click(*to_screen(page, 55, 35))
        wait_until_idle(page)
        page.tab.keyboard.press("End")
        page.tab.keyboard.press("Shift+ArrowRight")
        page.tab.keyboard.press("p")
        (pin,) = wait_for_status(page, "Corrections: 1")
        assert fit.poll() is None
    finally:
        fit.terminate()
        fit.wait()
    track = omni.load(page.run, device="cpu").tracks(np.array([pin.query]))
    np.testing.assert_allclose(track.tracks[0, 7], [pin.x, pin.y], atol=0.5)


def test_keyboard_only_operation(page):
    page.locator("#view").focus()
    keys = page.tab.keyboard
    keys.press("Shift+ArrowRight")
    keys.press("Enter")
    wait_until_idle(page)
    assert url_queries(page) == [(0, 48, 72)]
    keys.press("Escape")
    assert url_queries(page) == []


@standalone_and_in_tensorboard
def test_other_origins_cannot_read_or_change_a_run(browser, page, tmp_path):
    (tmp_path / "evil").mkdir()
    (tmp_path / "evil" / "index.html").write_text("<p>hello")
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path / "evil")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        evil = browser.new_page()
        evil.goto(f"http://127.0.0.1:{server.server_port}/")
        base = page.evaluate("new URL('.', location.href).href")
        run = page.input_value("#run")
        assert page.evaluate(ATTACK, [base, run, "GET", "cors", ""]) == "read", (
            "same-origin reads work"
        )
        for method, mode, kind in (
            ("GET", "cors", ""),
            ("POST", "no-cors", "text/plain"),
            ("POST", "cors", "application/json"),
        ):
            assert evil.evaluate(ATTACK, [base, run, method, mode, kind]) != "read", (method, mode)
        evil.close()
        server.shutdown()
    assert not (page.run / "edits.json").exists()


@pytest.mark.parametrize("page", ["board"], indirect=True)
def test_tab_follows_the_theme_and_fits_a_laptop(page):
    page.tab.set_viewport_size({"width": 1366, "height": 768})
    for theme, system, color in (("Dark", "light", 48), ("Light", "dark", 255)):
        page.tab.emulate_media(color_scheme=system)
        page.tab.click("app-header-dark-mode-toggle button")
        page.tab.get_by_role("menuitem", name=theme).click()
        page.wait_for_function(
            "color => getComputedStyle(document.body).backgroundColor === color",
            arg=f"rgb({color}, {color}, {color})",
        )
    assert (
        page.locator("header :is(input, select, button):not(fieldset:has(legend) *)").count() == 0
    )
    assert page.locator("#view").bounding_box()["height"] > 450
    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_empty_loading_and_error_states(page):
    def wait_for_notice(kind):
        return page.wait_for_selector(f"#main-pane .notice[data-kind={kind}]").text_content()

    hidden = page.run.rename(page.run.with_name("hidden"))
    (hidden / "request.json").unlink()
    (hidden / "manifest.json").rename(hidden / "manifest")
    page.goto(page.address)
    assert "omni optimize" in wait_for_notice("empty")

    held = []
    page.route(re.compile("/info"), lambda route: held.append(route))
    with page.expect_request(re.compile("/info")):  # a new run is opened without a reload
        (hidden / "manifest").rename(hidden / "manifest.json")
    wait_for_notice("loading")
    while not held:
        page.wait_for_timeout(50)
    held[0].fulfill(status=400, json={"error": "the store is damaged"})
    assert "the store is damaged" in wait_for_notice("error")
    page.unroute(re.compile("/info"))
    page.click("#main-pane .notice button")
    page.wait_for_selector("#main-pane .notice", state="hidden")
    assert page.text_content("#main-pane .title") == "hidden · fused"


@standalone_and_in_tensorboard
def test_two_sources_side_by_side(page):
    page.select_option("#compare-run", page.input_value("#run"))
    wait_for_text(page, "#compare-pane .title", "run · field")
    page.wait_for_selector("#compare-pane .notice", state="hidden")
    page.tab.mouse.click(*to_screen(page, 48, 28, "#compare-view"))
    wait_until_idle(page)
    ((t, y, x),) = url_queries(page)
    assert t == 0 and abs(x - 48) < 0.5 and abs(y - 28) < 0.5
    page.tab.keyboard.press("End")
    for canvas in ("#view", "#compare-view"):
        wait_for_marker(page, canvas, 48 + 21, 28 + 7)

    page.select_option("#compare-source", "uncorrected")
    page.tab.mouse.move(*to_screen(page, 69, 35))
    page.tab.mouse.down()
    page.tab.mouse.move(*to_screen(page, 99, 75), steps=2)
    page.tab.mouse.up()
    wait_for_status(page, "Corrections: 1")
    wait_for_text(page, "#difference", r"Distance: (48|49|50|51)\.")
    wait_for_marker(page, "#compare-view", 69, 35)
    page.select_option("#compare-source", "flow")
    wait_for_text(page, "#difference", r"Distance: 0\.")
    page.select_option("#compare-run", "")
    assert page.locator("#compare-pane").is_hidden()


def test_runs_of_different_length_and_size_share_a_timeline(page, tmp_path):
    """The second run has half the size, lacks the first three frames and has two more."""
    (tmp_path / "half").mkdir()
    for number in range(1004, 1011):
        image = Image.open(tmp_path / "plate" / f"shot.{min(number, 1008)}.png")
        image.resize((64, 48)).save(tmp_path / "half" / f"shot.{number}.png")
    preprocess_video(
        tmp_path / "half", tmp_path / "small", config="draft", overrides=["flow.workers=1"]
    )
    page.select_option("#compare-run", "small")  # waits until the list of runs is updated
    wait_for_text(page, "#compare-pane .notice", "1004 to 1010")
    assert page.get_attribute("#time", "max") == "9"
    page.tab.mouse.click(*to_screen(page, 55, 35))
    wait_for_text(page, "#compare-pane .detail", "not in this run: 1")

    page.fill("#time", "3")
    page.tab.mouse.click(*to_screen(page, 55, 30))
    wait_for_text(page, "#difference", r"Distance: 0\.0")
    page.fill("#time", "7")
    wait_for_text(page, "#compare-pane .detail", "^Frame 1008")
    wait_for_marker(page, "#compare-view", 55 + 12, 30 + 4)
    assert float(wait_for_text(page, "#difference", r"Distance: ([\d.]+)")[1]) < 3
    page.fill("#time", "9")
    page.reload()  # the URL restores the comparison
    wait_for_text(page, "#main-pane .notice", "1001 to 1008")
    wait_for_text(page, "#compare-pane .detail", "^Frame 1010")


def test_display_options_playback_export_and_text(page):
    def assert_redraws(action, *arguments):
        snapshot = "document.getElementById('view').toDataURL()"
        before = page.evaluate(snapshot)
        action(*arguments)
        page.wait_for_function(f"before => {snapshot} !== before", arg=before)

    keys = page.tab.keyboard
    assert_redraws(keys.press, "End")
    for scheme in ("group", "sigma", "label", "speed", "visibility", "position", "priority"):
        assert_redraws(page.select_option, "#color-by", scheme)
    page.check("#stabilize-trails")
    assert_redraws(page.check, "#show-ellipses")
    assert_redraws(page.select_option, "#object-filter", "1")
    page.focus("#view")
    for key in "+0ml":
        assert_redraws(keys.press, key)
    keys.press("k")

    page.tab.mouse.click(*to_screen(page, 55, 35))
    wait_until_idle(page)
    page.select_option("#format", "nuke")
    with page.expect_download() as download:
        page.click("#export")
    assert b"Tracker4" in download.value.path().read_bytes()

    page.select_option("#mode", "paint")
    page.select_option("#tool", "text")
    with page.expect_response(re.compile("/draw")) as upload:
        page.tab.mouse.click(*to_screen(page, 64, 48))
    assert [edit["kind"] for edit in upload.value.json()["edits"]] == ["paint"]
