"""The page in a real browser: alone, and as a tab of TensorBoard."""

import os
import re
import shutil
import subprocess
import sys
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import numpy as np
import pytest
from PIL import Image

import omni

pytestmark = pytest.mark.slow

BROWSER = next(
    filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None
)


ATTACK = """async ([base, method, mode, kind]) => {
    const body = method == "POST" ? '[{"kind": "reject", "query": [0, 35, 55]}]' : undefined;
    const address = base + (body ? "edit?run=run" : "info?run=run");
    const headers = kind ? {"Content-Type": kind} : {};
    try {
        const answer = await fetch(address, {method, mode, body, headers});
        return answer.ok && (await answer.text()).length > 100 ? "read" : "nothing";
    } catch (error) { return "refused"; }
}"""
"""A request of the run's facts, or to reject a track."""

DELAY = """() => {
    const send = window.fetch;
    window.fetch = async (address, options) => {
        if (String(address).includes("draw?")) await new Promise((done) => setTimeout(done, 1000));
        return send(address, options);
    };
}"""
"""What is drawn arrives a second late, as on a busy machine."""


@pytest.fixture(scope="module")
def browser():
    api = pytest.importorskip(
        "playwright.sync_api", reason="needs playwright: pip install playwright"
    )
    if BROWSER is None:
        pytest.skip("needs a browser: apt install chromium")
    with api.sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=BROWSER, args=["--no-sandbox"])


@pytest.fixture(params=["view", "board"])
def page(request, browser, plate_run, tmp_path):
    """The page of a copy of the run, loaded; `page.run` is its folder."""
    folder = shutil.copytree(plate_run.folder, tmp_path / "run")
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    command = [sys.executable, "-m", "omni.cli", request.param, str(folder), "--port", "0"]
    command += ["--no-browser"] * (request.param == "view")
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, env=dict(os.environ)
    )
    address = re.search(r"http://[^ ]+", process.stdout.readline())[0]
    tab = browser.new_page(viewport={"width": 1200, "height": 800})
    if request.param == "view":
        tab.goto(address)
        frame = tab
    else:
        tab.goto(address + "#omni_tracks")
        element = tab.wait_for_selector("iframe", timeout=60000)
        frame = element.content_frame()
    frame.wait_for_selector("#status", timeout=60000)
    settle(frame)
    frame.run, frame.tab = folder, tab
    yield frame
    tab.close()
    process.terminate()
    process.wait()


def settle(frame):
    frame.wait_for_function("document.getElementById('status').textContent === ''", timeout=60000)


def on_screen(frame, x, y):
    """Where a pixel of the video lies on the screen."""
    box = frame.locator("#view").bounding_box()
    scale = min(box["width"] / 128, box["height"] / 96)
    left, top = (box["width"] - 128 * scale) / 2, (box["height"] - 96 * scale) / 2
    return box["x"] + left + x * scale, box["y"] + top + y * scale


def points(frame):
    """The queries in the address, and the frame."""
    address = frame.evaluate("location.hash")
    found = re.search(r"points=([^&]*)", address)[1].replace("%2C", ",").replace("%3B", ";")
    return [tuple(map(float, one.split(","))) for one in found.split(";") if one]


def test_click_scrub_pin_and_undo(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard
    mouse.click(*on_screen(page, 55, 35))
    settle(page)
    ((t, y, x),) = points(page)
    assert t == 0 and abs(x - 55) < 0.3 and abs(y - 35) < 0.3
    track = omni.load(page.run, "cpu").tracks(np.array([[t, y, x]]))
    keys.press("End")
    assert page.locator("#number").text_content().startswith("frame 1008, t,y,x 7,")
    keys.press("ArrowLeft")
    assert page.locator("#number").text_content().startswith("frame 1007, t,y,x 6,")
    x, y = track.tracks[0, 6].tolist()
    mouse.move(*on_screen(page, x, y))
    mouse.down()
    mouse.move(*on_screen(page, x + 6, y + 4), steps=4)
    mouse.up()
    page.wait_for_function("document.getElementById('status').textContent === '1 corrections'")
    (edit,) = omni.pipeline.edit_log.EditLog(page.run).active
    assert edit.kind == "pin" and edit.first == 6 and abs(edit.x - x - 6) < 0.5
    keys.press("u")
    page.wait_for_function("document.getElementById('status').textContent === '0 corrections'")
    assert omni.pipeline.edit_log.EditLog(page.run).active == []


def says(page, text):
    """Wait for a message; returns what corrects the run then."""
    page.wait_for_function(
        f"document.getElementById('status').textContent.endsWith('{text}')", timeout=60000
    )
    return omni.pipeline.edit_log.EditLog(page.run).active


def test_corrections_hit_the_chosen_track_of_the_run_on_screen(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard
    mouse.click(*on_screen(page, 55, 35))
    settle(page)
    keys.down("Control")
    mouse.click(*on_screen(page, 100, 80))
    settle(page)
    keys.up("Control")
    page.evaluate("document.getElementById('run').replaceChildren(new Option('other'))")
    mouse.click(*on_screen(page, 55, 35))
    keys.press("End")
    keys.press("Shift+ArrowRight")
    keys.press("p")
    says(page, "1 corrections")
    keys.press("ArrowLeft")
    keys.press("p")
    first, second = says(page, "2 corrections")
    assert first.query == second.query
    for key, count in (("z", 1), ("z", 0), ("Shift+z", 1), ("z", 0)):
        keys.press(f"Control+{key}")
        says(page, f"{count} corrections")
    assert page.locator("#list li").count() == 2

    keys.press("Delete")
    (rejected,) = says(page, "1 corrections")
    assert abs(rejected.query[2] - 55) < 0.3
    keys.press("Delete")
    says(page, "choose a track first")
    assert page.locator("#list li").count() == 1
    keys.press("u")
    says(page, "0 corrections")

    keys.press("Home")
    mouse.click(*on_screen(page, 55, 35))
    keys.press("ArrowRight")
    for count, key in enumerate("hv", 1):
        keys.press(key)
        assert says(page, f"{count} corrections")[-1].query == rejected.query
    keys.press("s")
    page.wait_for_function("document.querySelectorAll('#list li').length === 3")
    split = omni.pipeline.edit_log.EditLog(page.run).active[-1]
    assert split.kind == "split" and abs(points(page)[-1][2] - split.x) < 0.02


def test_many_tracks_are_named_grouped_coloured_and_rejected_at_once(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard
    mouse.move(*on_screen(page, 5, 60))
    mouse.down()
    mouse.move(*on_screen(page, 35, 90), steps=4)
    mouse.up()
    settle(page)
    count = page.locator("#list li").count()
    assert count > 10
    page.locator("#group").fill("floor")
    page.locator("#group").press("Enter")
    says(page, f"{count} corrections")
    page.locator("#tint").fill("#00ff80")
    says(page, f"{2 * count} corrections")
    assert page.locator("#list").text_content().count("(floor)") == count
    page.locator("#list li").first.click()
    page.locator("#name").fill("corner")
    page.locator("#name").press("Enter")
    edits = says(page, f"{2 * count + 1} corrections")
    assert [sum(e.kind == kind for e in edits) for kind in ("group", "color", "name")] == [
        *(count, count, 1)
    ]
    page.locator("#view").focus()
    mouse.move(*on_screen(page, 1, 1))
    keys.down("Control")
    mouse.down()
    mouse.move(*on_screen(page, 127, 95), steps=4)
    mouse.up()
    keys.up("Control")
    assert page.locator("#list li").count() > count, "exported tracks in the box are taken, too"
    keys.press("Delete")
    says(page, "corrections")
    assert page.locator("#list li").count() == 0
    keys.press("u")
    says(page, "corrections")
    assert page.locator("#list li").count() > count


def test_a_track_on_screen_is_taken_explained_and_doubted(page):
    (query,) = omni.load(page.run, "cpu").store.region.grid_queries(0, 24)[[7]].tolist()
    page.tab.mouse.click(*on_screen(page, query[2] + 0.5, query[1]))
    assert points(page) == [tuple(query)], "and no other one is asked for beside it"
    page.wait_for_function("document.getElementById('why').textContent.startsWith('follows: ')")
    page.locator("#moments summary").click()
    page.wait_for_function("document.querySelector('#moments img').naturalWidth > 500")
    page.locator("#moments summary").click()
    box = page.locator("#graph").bounding_box()
    page.tab.mouse.move(box["x"] + box["width"] - 1, box["y"] + 20)
    assert page.locator("#values").text_content().startswith("frame 1008: x ")
    page.tab.mouse.down()
    assert page.locator("#number").text_content().startswith("frame 1008")
    page.tab.mouse.up()
    page.locator("#view").focus()
    page.tab.keyboard.press("n")
    assert len(points(page)) == 2 or page.locator("#status").text_content() == "nothing is in doubt"


def test_paint_and_masks_are_drawn_seen_on_other_frames_and_saved(page):
    mouse, keys = page.tab.mouse, page.tab.keyboard

    def drag(*places):
        mouse.move(*on_screen(page, *places[0]))
        mouse.down()
        for place in places[1:]:
            mouse.move(*on_screen(page, *place), steps=3)
        mouse.up()
        page.wait_for_function("document.getElementById('status').textContent === ''")

    def color(x, y):
        """On the canvas."""
        page.wait_for_timeout(100)
        x, y = on_screen(page, x, y)
        box = page.locator("#view").bounding_box()
        return page.evaluate(
            "([x, y]) => [...document.getElementById('view').getContext('2d')"
            ".getImageData(x, y, 1, 1).data.slice(0, 3)]",
            [int(x - box["x"]), int(y - box["y"])],
        )

    def is_red(x, y, wait=10):
        for _ in range(1 + 10 * wait):
            red, green, blue = color(x, y)
            if red > 1.5 * max(green, blue, 1):
                return True
        return False

    page.evaluate(DELAY)
    page.locator("#mode").select_option("paint")
    page.locator("#size").fill("8")
    drag((48, 28), (62, 28))
    page.wait_for_timeout(2000)
    assert is_red(55, 28, 0), "what the run showed before the stroke arrived does not replace it"
    page.locator("#view").focus()
    keys.press("End")
    assert is_red(55 + 21, 28 + 7), "the square has moved by 3 and 1 pixels a frame"
    assert not is_red(55, 28, 0)
    page.locator("#save").click()
    says(page, "painted.mp4 is written")
    assert (page.run / "painted.mp4").stat().st_size > 1000
    keys.press("Control+z")
    says(page, "0 corrections")
    assert not is_red(55 + 21, 28 + 7, 1)

    page.locator("#mode").select_option("mask")
    page.locator("#view").focus()
    keys.press("Home")
    page.locator("#tool").select_option("outline")
    drag((42, 22), (68, 22), (68, 48), (42, 48))
    assert is_red(55, 35)
    keys.press("End")
    assert is_red(55 + 21, 35 + 7) and not is_red(30, 70, 0)
    page.locator("#save").click()
    says(page, "masks is written")
    masks = sorted((page.run / "masks").glob("*.png"))
    assert len(masks) == 8 and 300 < (np.array(Image.open(masks[-1])) == 1).sum() < 1500


@pytest.mark.parametrize("page", ["view"], indirect=True)
def test_tracks_are_corrected_while_they_are_fitted(page):
    command = [sys.executable, "-m", "omni.cli", "fit", str(page.run), "--set", "optim.steps=99999"]
    fit = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    try:
        page.wait_for_timeout(100)
        while not (page.run / "lock").exists():
            assert fit.poll() is None
            page.wait_for_timeout(100)
        page.tab.mouse.click(*on_screen(page, 55, 35))
        settle(page)
        page.tab.keyboard.press("End")
        page.tab.keyboard.press("Shift+ArrowRight")
        page.tab.keyboard.press("p")
        (pin,) = says(page, "1 corrections")
        assert fit.poll() is None
    finally:
        fit.terminate()
        fit.wait()
    track = omni.load(page.run, "cpu").tracks(np.array([pin.query]))
    np.testing.assert_allclose(track.tracks[0, 7], [pin.x, pin.y], atol=0.5)


def test_it_works_with_the_keyboard_alone(page):
    page.locator("#view").focus()
    keys = page.tab.keyboard
    keys.press("Shift+ArrowRight")
    keys.press("Enter")
    settle(page)
    assert points(page) == [(0, 48, 72)]
    keys.press("Escape")
    assert points(page) == []


def test_a_hostile_page_in_the_same_browser_neither_reads_nor_changes_a_run(
    browser, page, tmp_path
):
    (tmp_path / "evil").mkdir()
    (tmp_path / "evil" / "index.html").write_text("<p>hello")
    handler = partial(SimpleHTTPRequestHandler, directory=tmp_path / "evil")
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        evil = browser.new_page()
        evil.goto(f"http://127.0.0.1:{server.server_port}/")
        base = page.evaluate("new URL('.', location.href).href")
        assert page.evaluate(ATTACK, [base, "GET", "cors", ""]) == "read", "the page itself may"
        for method, mode, kind in (
            ("GET", "cors", ""),
            ("POST", "no-cors", "text/plain"),
            ("POST", "cors", "application/json"),
        ):
            assert evil.evaluate(ATTACK, [base, method, mode, kind]) != "read", (method, mode)
        evil.close()
        server.shutdown()
    assert not (page.run / "edits.json").exists()
