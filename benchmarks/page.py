"""How fast the page of tracks answers and plays, in a headless browser.

    python benchmarks/page.py runs/clip --grid 20 -o page.json

Of a fitted run: seconds from a click to its track (the first one apart), for 64 points at once, and
frames per second while it plays with the tracks of a grid drawn over it.
"""

import argparse
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import cv2
import numpy as np
from playwright.sync_api import Page, sync_playwright
from record import markdown, write_record

from omni.io.video.writing import write_video
from omni.pipeline.exports import export
from omni.storage.store import Store

CLICKS, SECONDS = 20, 5
READY = "document.getElementById('status')?.textContent === ''"


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure every run; print the table and write the JSON."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("runs", type=Path, nargs="+")
    parser.add_argument("--grid", type=int, default=20, help="stride of the tracks drawn, pixels")
    parser.add_argument("--browser", default=shutil.which("chromium"))
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options = parser.parse_args(arguments)
    rows = []
    for run in options.runs:
        with tempfile.TemporaryDirectory() as folder:
            copy = shutil.copytree(run, Path(folder) / "run")
            store = Store.open(copy)
            size = store.video_size[::-1]
            plate = (cv2.resize(frame, size) for frame in store.frames)
            write_video(copy / "plate.mp4", plate, store.timeline.played)
            export(copy, None, grid=options.grid)
            rows.append(
                {"run": run.name, "size": "x".join(map(str, size)), **measure(copy, options)}
            )
        print(rows[-1], flush=True)
    print(markdown(list(rows[0]), [row.values() for row in rows]))
    if options.out:
        write_record(options.out, results=rows)


def measure(run: Path, options: argparse.Namespace) -> dict[str, object]:
    """One run, served by `omni view`."""
    command = [sys.executable, "-m", "omni.cli", "view", str(run), "--port", "0", "--no-browser"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL, "text": True}
    with subprocess.Popen(command, **pipes) as process, sync_playwright() as playwright:
        address = re.search(r"http://[^ ]+", process.stdout.readline())[0]
        browser = playwright.chromium.launch(executable_path=options.browser, args=["--no-sandbox"])
        page = browser.new_page(viewport={"width": 1280, "height": 720})
        began = time.perf_counter()
        page.goto(address)
        page.wait_for_function(READY, timeout=60000)
        opened = time.perf_counter() - began
        box = page.locator("#view").bounding_box()
        clicks = [click(page, box, share) for share in np.linspace(0.2, 0.8, CLICKS)]
        began = time.perf_counter()
        page.mouse.move(box["x"] + 0.3 * box["width"], box["y"] + 0.3 * box["height"])
        page.mouse.down()
        page.mouse.move(box["x"] + 0.7 * box["width"], box["y"] + 0.7 * box["height"], steps=3)
        page.mouse.up()
        page.wait_for_function(READY, timeout=60000)
        many = time.perf_counter() - began
        page.keyboard.press("Escape")
        page.keyboard.press(" ")
        time.sleep(2)
        before = page.evaluate("window.omniFrames")
        time.sleep(SECONDS)
        rate = (page.evaluate("window.omniFrames") - before) / SECONDS
        browser.close()
        process.terminate()
    row = {"to open": opened, "first click": clicks[0], "median click": np.median(clicks[1:])}
    row |= {"slowest click": max(clicks[1:]), "64 points": many, "frames a second": rate}
    return {name: round(float(value), 2) for name, value in row.items()}


def click(page: Page, box: dict[str, float], share: float) -> float:
    """Seconds from a click to its track."""
    began = time.perf_counter()
    page.mouse.click(box["x"] + share * box["width"], box["y"] + 0.55 * box["height"])
    page.wait_for_function(READY, timeout=60000)
    return time.perf_counter() - began


if __name__ == "__main__":
    main()
