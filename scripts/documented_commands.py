"""Run the `omni` commands and Python examples of Markdown documents on a short generated clip.

    python scripts/documented_commands.py README.md docs/how-to/*.md --folder build/examples

Code blocks, and the commands in the last column of a table, run in order and in this process, with
reduced settings. Servers are started, asked for a page and stopped. A Python block whose title is a
file name is saved as that file instead. The exit code is 1 if an example fails.
"""

import argparse
import io
import re
import shlex
import subprocess
import sys
import time
import traceback
from collections.abc import Iterator
from contextlib import chdir, redirect_stderr, redirect_stdout
from pathlib import Path
from urllib.request import urlopen

import torch
from PIL import Image, ImageDraw

import omni
from omni.cli.main import main as run_cli
from omni.correspondences.imported.external_tracker import resolve_tracker
from omni.errors import OmniError
from omni.io.video.writing import write_video
from omni.preprocess.pretrained.weights import find_weights

# Last on the path, so that an installed wheel takes precedence over the checkout's omni/.
sys.path.append(str(Path(__file__).resolve().parents[1]))
from scripts.synthetic.clip import make_clip

FAST_SETTINGS = (
    "data.resolution=96",
    "optim.warm_start_steps=20",
    "optim.steps=20",
    "output.grid=32",
    "output.render_side=32",
)
CONFIGURABLE_COMMANDS = ("optimize", "track", "batch")
EXAMPLE = re.compile(r"^```(sh|python)\n(.*?)^```|\| `(omni [^`\n]+)` \|$", re.S | re.M)
TUTORIAL_VIDEO = "runs/demo/demo.mp4"


def main() -> None:
    """Create the input files, run each distinct example and report failures."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("documents", type=Path, nargs="+", help="Markdown files, in running order.")
    parser.add_argument("--folder", type=Path, required=True, help="Working folder to create.")
    options = parser.parse_args()
    text = "\n".join(path.read_text(encoding="utf-8") for path in options.documents)
    text = text.replace(TUTORIAL_VIDEO, "clip.mp4")
    examples = dict.fromkeys(extract_examples(text))
    print(f"omni is imported from {Path(omni.__file__).parent}", flush=True)
    write_inputs(options.folder)
    for name, code in re.findall(r'^```python title="(\w+\.py)"\n(.*?)^```', text, re.S | re.M):
        (options.folder / name).write_text(code, encoding="utf-8")
    with chdir(options.folder):
        outcomes = [run_example(language, code) for language, code in examples]
    print(", ".join(f"{outcomes.count(name)} {name}" for name in ("passed", "skipped", "failed")))
    sys.exit("failed" in outcomes)


def extract_examples(text: str) -> Iterator[tuple[str, str]]:
    """Yield (language, code) for each Python block, and each `omni` command of a block or table."""
    for language, block, cell in EXAMPLE.findall(text):
        if language == "python":
            yield language, block
            continue
        for line in (block or cell).replace("\\\n", " ").splitlines():
            if line.startswith("omni "):
                yield "sh", shlex.join(shlex.split(line, comments=True))


def write_inputs(folder: Path) -> None:
    """Write the videos, images and tables that the examples refer to."""
    (folder / "videos").mkdir(parents=True, exist_ok=True)
    frames = make_clip("demo", 8, (192, 256), 0).video
    write_video(folder / "clip.mp4", frames, 24.0)
    for name in ("other.mp4", "videos/first.mp4"):
        write_video(folder / name, frames[1:4], 24.0)
    edit = Image.fromarray(frames[0])
    ImageDraw.Draw(edit).rectangle((20, 20, 50, 40), "magenta")
    edit.save(folder / "edit.png")
    mask = Image.new("L", edit.size)
    ImageDraw.Draw(mask).ellipse((68, 79, 122, 128), 1)
    mask.save(folder / "first.png")
    (folder / "points.csv").write_text("t,y,x\n0,103,95\n4,40,60\n", encoding="utf-8")


def find_missing_requirement(code: str) -> str | None:
    """Return what an example needs that this machine lacks, if anything."""
    if "--engine" in code:
        return "a cluster"
    if "Adapter(" in code:
        return "a trained tracker"
    if named := re.search(r"--tracker (bootstapir|tapir|cotracker3)\b", code):
        try:
            resolve_tracker(named[1], torch.device("cpu"))
        except OmniError:
            return f"the packages and weights of {named[1]}"
    if code.startswith("omni points"):
        try:
            find_weights("dinov2")
        except OmniError:
            return "the DINOv2 weights"
    if code.startswith("omni segment") or "--object" in code:
        try:
            find_weights("sam2")
        except OmniError:
            return "the SAM 2 weights"
    return None


def run_example(language: str, code: str) -> str:
    """Run one example, log it, and return `passed`, `skipped` or `failed`."""
    title = code.splitlines()[-1]
    if requirement := find_missing_requirement(code):
        print(f"skipped (needs {requirement})  {title}", flush=True)
        return "skipped"
    output, start = io.StringIO(), time.monotonic()
    try:
        with redirect_stdout(output), redirect_stderr(output):
            if language == "python":
                exec(code, {})
            else:
                run_command(shlex.split(code)[1:])
    except (Exception, SystemExit) as error:
        if not isinstance(error, SystemExit) or error.code:
            print(f"failed  {title}\n{output.getvalue()}{traceback.format_exc()}", flush=True)
            return "failed"
    print(f"passed {time.monotonic() - start:5.1f} s  {title}", flush=True)
    return "passed"


def run_command(arguments: list[str]) -> None:
    """Run an `omni` command, with fast settings if it accepts any."""
    command = arguments[0]
    if command == "view":
        check_server([*arguments, "--no-browser"])
    elif command == "board":
        check_server(arguments)
    elif command in CONFIGURABLE_COMMANDS and "status" not in arguments:
        run_cli([*arguments, *(word for setting in FAST_SETTINGS for word in ("--set", setting))])
    else:
        run_cli(arguments)


def check_server(arguments: list[str]) -> None:
    """Start a server on a free port, check that it serves the viewer's page, and stop it."""
    command = [sys.executable, "-m", "omni.cli", *arguments, "--port", "0"]
    page = "data/plugin/omni_tracks/markup" if arguments[0] == "board" else "index.html"
    with subprocess.Popen(command, stdout=subprocess.PIPE, encoding="utf-8") as server:
        try:
            url = re.search(r"http://[^/\s]+", server.stdout.readline())[0]
            with urlopen(f"{url}/{page}", timeout=60) as response:
                assert b"<canvas" in response.read(), f"{url}/{page} is not the viewer"
        finally:
            server.terminate()


if __name__ == "__main__":
    main()
