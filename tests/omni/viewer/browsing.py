"""Operate the viewer in a browser, on the 128 x 96 plate of the shared run."""

import re

import numpy as np
import pytest

from omni.tracking.edits.log import EditLog

standalone_and_in_tensorboard = pytest.mark.parametrize("page", ["view", "board"], indirect=True)

SQUARE = 55, 30
"""Position (x, y) in frame 0 of a point that moves by (3, 1) per frame."""
GROUND = 100, 75


def find_viewer(tab, is_embedded=False):
    """Return the frame that holds the viewer, once it has loaded its run."""
    frame = tab.wait_for_selector("iframe", timeout=60000).content_frame() if is_embedded else tab
    frame.wait_for_selector("#main-pane .notice[hidden]", state="attached", timeout=60000)
    wait_until_idle(frame)
    frame.tab = tab
    return frame


def wait_until_idle(frame):
    frame.wait_for_function("document.getElementById('status').textContent === ''", timeout=60000)


def to_screen(frame, x, y, canvas="#view"):
    """Convert video coordinates to screen coordinates."""
    box = frame.locator(canvas).bounding_box()
    scale = min(box["width"] / 128, box["height"] / 96)
    left, top = (box["width"] - 128 * scale) / 2, (box["height"] - 96 * scale) / 2
    return box["x"] + left + x * scale, box["y"] + top + y * scale


def url_queries(frame):
    """Return the queries in the viewer's URL."""
    url = frame.evaluate("location.hash")
    text = re.search(r"points=([^&]*)", url)[1].replace("%2C", ",").replace("%3B", ";")
    return [tuple(map(float, query.split(","))) for query in text.split(";") if query]


def wait_for_status(page, text):
    """Wait for a status message, then return the run's active edits."""
    page.wait_for_function(
        f"document.getElementById('status').textContent === '{text}'", timeout=60000
    )
    return EditLog(page.run).active


def wait_for_text(page, selector, pattern):
    """Wait until an element's text matches a regular expression, and return the match."""
    element = page.locator(selector).filter(has_text=re.compile(pattern))
    return re.search(pattern, element.text_content(timeout=60000))


def wait_for_marker(page, canvas, x, y):
    """Wait for the white ring of a selected track around a position in the 128 x 96 plate."""
    box, (x, y) = page.locator(canvas).bounding_box(), to_screen(page, x, y, canvas)
    page.wait_for_function(
        """([canvas, x, y]) => new Uint32Array(document.querySelector(canvas).getContext("2d")
            .getImageData(x - 12, y - 12, 24, 24).data.buffer).includes(0xffffffff)""",
        arg=[canvas, x - box["x"], y - box["y"]],
    )


def click(page, x, y, *keys):
    """Click a position in the video with some keys held, and wait for its track."""
    for key in keys:
        page.tab.keyboard.down(key)
    page.tab.mouse.click(*to_screen(page, x, y))
    for key in keys:
        page.tab.keyboard.up(key)
    page.wait_for_function("!document.getElementById('status').textContent.endsWith('…')")


def drag(page, start, end):
    """Drag between two positions (x, y) in the video."""
    page.tab.mouse.move(*to_screen(page, *start))
    page.tab.mouse.down()
    page.tab.mouse.move(*to_screen(page, *end), steps=3)
    page.tab.mouse.up()


def press(page, *keys):
    for key in keys:
        page.tab.keyboard.press(key)


def wait_for_rows(page, count):
    """Wait until the track list has so many rows, and return their labels."""
    page.wait_for_function(f"document.querySelectorAll('#list li').length === {count}")
    return sorted(row.partition(" · ")[0] for row in page.locator("#list li").all_text_contents())


def open_link(page, fragment=""):
    """Load the page anew, as in another tab."""
    page.goto("about:blank")
    page.goto(page.address + fragment)


def download(page, format):
    """Export in a format, and return the download."""
    page.select_option("#format", format)
    with page.tab.expect_download() as result:
        page.click("#export")
    return result.value


def export_arrays(page):
    return np.load(download(page, "npz").path())


def stop_polling(page):
    """Keep the page from noticing a change of the run by itself, as between two polls."""
    page.evaluate("Object.defineProperty(document, 'hidden', {value: true})")


def hold_requests(page, route):
    """Keep the requests of a route from the server, and return a function that lets them pass."""
    held = []
    pattern = re.compile(rf"/{route}\?")
    page.route(pattern, lambda request: held.append(request), times=1)

    def release():
        while not held:
            page.wait_for_timeout(20)
        held[0].continue_()

    return release
