"""Run every `omni` command of documents on a small generated video, as a new user would.

    python scripts/documented_commands.py README.md docs/own_video.md --folder /tmp/new_user

The `omni` that this Python imports is run, in a folder of its own. Servers are asked for a page and
stopped; commands that need a cluster, an unreachable host or a long fit are only listed. The exit
code is 1 if a command fails.
"""

import argparse
import re
import shlex
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np
from PIL import Image, ImageDraw

from omni.evaluation.synthetic.clip import make_clip
from omni.io.video.writing import write_video
from omni.tracking.keypoint_transfer import KeypointSet

COMPLETE = ("config", "doctor", "weights")
"""Commands that need no argument; the others, named without any, are only mentioned."""

ELSEWHERE = ("srun", "--engine")
"""Words of commands that need a cluster."""

HOSTS = {"gmflow": "s3.eu-central-1.amazonaws.com"}
"""Of weights that machines without the internet, such as those of continuous integration, cannot
get."""

STANDS_FOR = {
    "VIDEO": "clip.mp4",
    "VIDEOS": "clip.mp4",
    "RUN": "runs/clip",
    "RUNS": "runs",
    "runs/VIDEO": "runs/clip",
    "runs/OTHER": "points.json",
    "DATASET": "dataset.npz",
    "LIST.csv": "list.csv",
}
"""What a reader would put in place of the words that documents use."""

PORT = "6123"


def main() -> None:
    """Find the commands, prepare what they read, run them one after the other."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("documents", type=Path, nargs="+")
    parser.add_argument("--folder", type=Path, required=True, help="to work in; made where missing")
    options = parser.parse_args()
    commands = list(
        dict.fromkeys(
            command
            for document in options.documents
            for command in commands_of(document.read_text(encoding="utf-8"))
        )
    )
    prepare(options.folder)
    failed = 0
    for words in commands:
        line = shlex.join(words)
        if set(ELSEWHERE) & set(words):
            print(f"needs a cluster  {line}", flush=True)
            continue
        if {"omnimotion", "omnimotion-cpu"} & set(words):
            print(f"needs RAFT weights and a long fit  {line}", flush=True)
            continue
        if words[1:3] == ("weights", "get") and not is_known(HOSTS.get(words[-1], "localhost")):
            print(f"needs the internet  {line}", flush=True)
            continue
        start = time.monotonic()
        error = attempt(words, options.folder)
        failed += bool(error)
        state = "failed" if error else "ok"
        print(f"{state:6} {time.monotonic() - start:6.1f} s  {line}", flush=True)
        if error:
            print(error, flush=True)
    print(f"{len(commands)} commands, {failed} failed")
    sys.exit(failed > 0)


def is_known(host: str) -> bool:
    """Whether this machine can find a host by its name."""
    try:
        return bool(socket.gethostbyname(host))
    except OSError:
        return False


def commands_of(text: str) -> Iterator[tuple[str, ...]]:
    """The words of each `omni` command in a document, from code blocks and from running text."""
    blocks = re.findall(r"^```sh\n(.*?)^```", text, re.DOTALL | re.MULTILINE)
    spans = re.findall(
        r"`([^`\n]+)`", re.sub(r"^```.*?^```", "", text, flags=re.DOTALL | re.MULTILINE)
    )
    for line in [line for block in blocks for line in block.splitlines()] + spans:
        words = [STANDS_FOR.get(word, word) for word in shlex.split(line, comments=True)]
        if words[:1] not in (["omni"], ["srun"]):
            continue
        if len(words) > 2 or words[-1] in COMPLETE:
            yield tuple(words)


def prepare(folder: Path) -> None:
    """Write the files that the commands name: a video, points, a list, tracks, pictures."""
    folder.mkdir(parents=True, exist_ok=True)
    clip = make_clip("demo", 12, (96, 128), 0)
    write_video(folder / "clip.mp4", clip.video, 24.0)
    clip.save_clip(folder / "dataset.npz", points=8)
    points = np.array([[0, 20.5, 30.5], [4, 40.5, 60.5]], np.float32)
    tracks, visible = clip.track(points)
    for name in ("q.npz", "queries.npz"):
        np.savez(folder / name, query_points=points)
    for name in ("other.npz", "tracks.npz"):
        facts = {"query_points": points, "size": np.array(clip.size)}
        np.savez(folder / name, tracks=tracks.astype(np.float32), visible=visible, **facts)
    (folder / "masks").mkdir(exist_ok=True)
    for t in range(len(clip.video)):
        mask = np.zeros(clip.size, np.uint8)
        mask[30:50, 20 + 2 * t : 40 + 2 * t] = 1
        Image.fromarray(mask).save(folder / "masks" / f"{t:05d}.png")
    (folder / "first.png").write_bytes((folder / "masks" / "00000.png").read_bytes())
    edit = Image.fromarray(clip.video[0])
    ImageDraw.Draw(edit).rectangle((20, 20, 50, 40), (255, 0, 255))
    edit.save(folder / "edit.png")
    looks = np.random.default_rng(0).normal(size=(4, 384)).astype(np.float32)
    corners = np.array([[20, 20], [90, 20], [90, 70], [20, 70]], np.float64)
    KeypointSet(("head", "tail", "paw", "knee"), corners, looks).save(folder / "points.json")
    (folder / "list.csv").write_text("video,frames\nclip.mp4,0-5\n", encoding="utf-8")


def attempt(words: Sequence[str], folder: Path) -> str:
    """Run one command in a folder; returns what it said at last where it failed, else nothing."""
    command = [sys.executable, "-m", "omni.cli", *words[1:]]
    if words[1] in ("board", "view"):
        return serve([*command, "--port", PORT], folder)
    result = subprocess.run(command, cwd=folder, capture_output=True, text=True, encoding="utf-8")
    return result.stderr[-2000:] if result.returncode else ""


def serve(command: Sequence[str], folder: Path) -> str:
    """Ask a server for its page and stop it; returns what went wrong."""
    quiet = [] if "board" in command else ["--no-browser"]
    with open(folder / "server.log", "w+", encoding="utf-8") as log:
        server = subprocess.Popen([*command, *quiet], cwd=folder, stdout=log, stderr=log)
        try:
            for _ in range(120):
                try:
                    with urllib.request.urlopen(f"http://127.0.0.1:{PORT}/") as page:
                        return "" if b"<html" in page.read().lower() else "no page"
                except OSError:
                    time.sleep(0.5)
            log.seek(0)
            return f"no answer: {log.read()[-2000:]}"
        finally:
            server.terminate()
            server.wait()


if __name__ == "__main__":
    main()
