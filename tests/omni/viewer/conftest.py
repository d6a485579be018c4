"""A real browser with the viewer open on a copy of the shared run."""

import os
import re
import shutil
import subprocess
import sys
import threading
from contextlib import contextmanager
from urllib.parse import urljoin

import pytest
from browsing import find_viewer
from werkzeug.serving import make_server

from omni.viewer.app import Application

BROWSER = next(
    filter(None, map(shutil.which, ("chromium", "chromium-browser", "google-chrome"))), None
)


@pytest.fixture(scope="module")
def browser():
    api = pytest.importorskip(
        "playwright.sync_api", reason="needs playwright: pip install playwright"
    )
    if BROWSER is None:
        pytest.skip("needs a browser: apt install chromium")
    with api.sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=BROWSER, args=["--no-sandbox"])


@contextmanager
def serve(server, folder):
    """Yield the URL of `omni view`, of `omni board`, or of a thread, which starts much faster."""
    if server == "thread":
        running = make_server("127.0.0.1", 0, Application(folder), threaded=True)
        threading.Thread(target=running.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{running.port}/"
        finally:
            running.shutdown()
        return
    command = [sys.executable, "-m", "omni.cli", server, str(folder), "--port", "0"]
    command += ["--no-browser"] * (server == "view")
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, env=dict(os.environ)
    ) as process:
        try:
            yield re.search(r"http://[^ ]+", process.stdout.readline())[0]
        finally:
            process.terminate()


@pytest.fixture
def page(request, browser, plate_run, tmp_path):
    """Open the viewer on a copy of the run, whose folder is `page.run`, at `page.address`."""
    folder = shutil.copytree(plate_run.folder, tmp_path / "run")
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    server = getattr(request, "param", "thread")
    errors = []
    with (
        serve(server, tmp_path) as url,
        browser.new_page(viewport={"width": 1200, "height": 800}) as tab,
    ):
        tab.on("pageerror", lambda error: errors.append(error))
        while server == "board" and not tab.request.get(urljoin(url, "data/runs")).json():
            tab.wait_for_timeout(100)
        tab.goto(url)
        frame = find_viewer(tab, server == "board")
        frame.run, frame.address = folder, url
        yield frame
    assert not errors
