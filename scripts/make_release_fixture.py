"""Archive a tiny run with all that users store, which every later release must open whole.

    python scripts/make_release_fixture.py tests/data/releases

Run it once for each release, with that release installed, and never change the archive afterward.
It needs the pretrained weights. `tests/test_releases.py` opens every archive in the folder:

    clip.mp4       the generated video
    run/           its run, with key frames, objects, two windows, dense tracks and corrections
    queries.csv    its saved queries (since 0.2.0)
    points.json    its keypoint file
    export.npz     its plain export (since 0.2.0)
    answers.npz    what the release has answered and read
"""

import argparse
import shutil
import sys
import tempfile
from contextlib import chdir
from pathlib import Path

import numpy as np

import omni
from omni.apps.keypoints import save_points
from omni.io.video.writing import write_video
from omni.tracking.edits.edit import Edit

# Last on the path, so that an installed release takes precedence over the checkout's omni/.
sys.path.append(str(Path(__file__).resolve().parents[1]))
from scripts.synthetic.clip import make_clip

NUM_FRAMES = 32
SIZE = 48, 64
SETTINGS = """
    device=cpu threads=1 data.resolution=0 model.window=4 model.grid_nodes=8
    flow.key_frame_motion=6
    sampling.num_tracks=200 optim.warm_start_steps=30 optim.steps=20
    output.grid=16 output.render_side=16 output.render_frames=2
""".split()
QUERIES = (0, 24, 30), (0, 10, 50), (0, 38, 12), (12, 30, 44), (31, 14, 20)


def add_corrections(run: omni.Run) -> None:
    """Make one correction of every kind, and leave one that is undone."""
    pinned, hidden, split, rejected, named = QUERIES
    for query, name in zip(QUERIES[:3], ("nose", "Schnäuzchen", "=tail"), strict=True):
        run.edits.add(Edit("name", query, text=name))
    run.edits.add(Edit("group", pinned, text="head"), Edit("color", pinned, text="#ff8000"))
    run.edits.add(Edit("pin", pinned, first=10, x=36, y=28))
    run.edits.add(Edit("hide", hidden, first=15, last=31), Edit("show", hidden, first=20, last=31))
    run.edits.add(Edit("split", split, first=18, x=16, y=36))
    run.edits.add(Edit("reject", rejected))
    run.edits.add(Edit("pin", named, first=24, x=23, y=17))
    run.edits.add(Edit("pin", (0, 6.25, 10.25), first=8, x=14, y=9))  # none of the queries
    mask = np.zeros(SIZE, np.uint8)
    mask[16:32, 22:40] = 1
    run.edits.add_image("mask", 0, mask)
    run.edits.add_image("paint", 0, mask[..., None] * np.uint8([255, 0, 255, 255]))
    run.edits.add(Edit("pin", hidden, first=5, x=48, y=12))
    run.edits.undo()


def write_files() -> None:
    """Write the contents of the archive into the working directory."""
    write_video(Path("clip.mp4"), make_clip("slow", NUM_FRAMES, SIZE).video, 24.0, crf=12)
    rows = [f"{t},{y},{x},{'paw' if t == 31 else ''}\n" for t, y, x in QUERIES]
    Path("queries.csv").write_text("".join(["t,y,x,name\n", *rows]))
    options = {"queries": "queries.csv", "dense": True, "grid": 4}
    run = omni.optimize("clip.mp4", "run", config="cpu", overrides=SETTINGS, **options)
    add_corrections(run)
    run = omni.optimize(run)  # writes the corrections into its files
    for name in ("overlay", "dense"):  # these animations would take 2 MB
        for path in run.paths.tensorboard.glob(f"events.*.{name}-*"):
            path.unlink()
    omni.export(run, "export.npz")
    save_points(run, "points.json")
    long_tracks = run.long_tracks.read(range(NUM_FRAMES))
    corrected = run.tracks(QUERIES)
    np.savez_compressed(
        "answers.npz",
        queries=QUERIES,
        tracks=corrected.tracks,
        visible=corrected.visible,
        field=run.uncorrected().tracks(QUERIES, source="field").tracks,
        long_tracks=long_tracks.xy.numpy(),
        steps=run.fitted.step,
    )


def main() -> None:
    """Write `VERSION.tar.xz`."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("out", type=Path, help="Folder of the archives.")
    stem = parser.parse_args().out.absolute() / omni.__version__
    with tempfile.TemporaryDirectory() as folder, chdir(folder):
        write_files()
        print(shutil.make_archive(str(stem), "xztar"))


if __name__ == "__main__":
    main()
