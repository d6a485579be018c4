"""In a real browser, an open page follows its runs when a command gives them other frames."""

import shutil

import pytest
from browsing import (
    drag,
    find_viewer,
    open_link,
    press,
    stop_polling,
    url_queries,
    wait_for_rows,
    wait_for_status,
    wait_for_text,
)

from omni.pipeline.optimize import preprocess_video
from omni.storage.lock import lock_run
from omni.storage.manifest import read_manifest, write_manifest
from omni.tracking.edits.log import EditLog

pytestmark = pytest.mark.slow

LINK = "#run=run&frame=5&points=0,75,100;4,34,67&selected=4,34,67"


def trim(run):
    """Leave a run with the frames 1004 to 1008, and with the fit and tracks of all eight."""
    settings = ["flow.workers=1", "data.frames=1004-1008"]
    preprocess_video(run.parent / "plate", run, config="draft", overrides=settings, overwrite=True)


def wait_for_trimmed_run(page):
    """Check that the page of `LINK` has kept its source frame and the point that is in the run."""
    assert wait_for_rows(page, 1) == ["1,34,67"] and url_queries(page) == [(1, 34, 67)]
    assert page.get_attribute("#time", "max") == "4"
    assert page.text_content("#number").startswith("Frame 1006")
    assert page.text_content("#selection") == "Frame 1005, t,y,x 1,34,67"


def test_a_page_and_its_link_keep_their_source_frames(page):
    open_link(page, LINK)
    find_viewer(page)
    link = page.evaluate("location.hash")
    trim(page.run)
    wait_for_text(page, "#note", "frames 1004 to 1008.*left out: 1")
    wait_for_trimmed_run(page)
    wait_for_text(page, "#warnings", "has no fit")
    drag(page, (70, 35), (75, 45))
    (pin,) = wait_for_status(page, "Corrections: 1")
    assert (pin.query, pin.first) == ((1, 34, 67), 2)

    open_link(page, link)
    wait_for_trimmed_run(page)


@pytest.mark.parametrize("action", ["pin", "export"])
def test_an_action_between_two_polls_is_refused(page, action):
    open_link(page, LINK)
    wait_for_text(page, "#explanation", "Source")  # the last request, which would notice too
    stop_polling(page)
    trim(page.run)
    if action == "pin":
        press(page, "Shift+ArrowRight", "p", "h")
    else:
        page.dispatch_event("#export", "click")  # a real click may focus the page, which then polls
    wait_for_text(page, "#warnings", "Not (saved|exported): the run’s frames have changed")
    wait_for_trimmed_run(page)
    assert not EditLog(page.run).history


def test_a_page_waits_for_preprocessing(page):
    open_link(page, LINK)
    find_viewer(page)
    manifest = read_manifest(page.run)
    with lock_run(page.run):
        write_manifest(page.run, manifest | {"source": {"fingerprint": "other"}, "stages": {}})
        wait_for_text(page, "#main-pane .notice[data-kind=loading]", "being preprocessed")
        write_manifest(page.run, manifest)
    wait_for_text(page, "#selection", "4,34,67")
    assert page.text_content("#number") == "Frame 1006" and len(url_queries(page)) == 2


def test_the_compared_run_is_followed_too(page):
    other = shutil.copytree(page.run, page.run.with_name("second"))
    open_link(page, f"{LINK}&compare=second")
    wait_for_text(page, "#difference", r"Distance: 0\.0")
    trim(other)
    wait_for_text(page, "#compare-pane .detail", "not in this run: 1 · Frame 1006")
    assert float(wait_for_text(page, "#difference", r"Distance: ([\d.]+)")[1]) < 2
    press(page, "Home")
    wait_for_text(page, "#compare-pane .notice", "1004 to 1008")
