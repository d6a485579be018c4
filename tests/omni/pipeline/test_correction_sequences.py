"""Whatever a user does, every output has the active pins in their source frames, and no other.

A seeded random user edits, undoes, selects other frames and interrupts commands. A model that knows
only source frames says which pins must be seen after each step.
"""

import itertools
import json
import os
import random
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
from commands import run_cli
from footage import pan
from PIL import Image

import omni
from omni.pipeline import is_preprocessed
from omni.storage.layout import RunPaths

SETTINGS = """threads=1 flow.workers=1 data.resolution=24 sampling.num_tracks=50 optim.steps=1
optim.warm_start_steps=1 tracking.refinement=false tracking.small_objects=false""".split()
FRAMES = pan(7)[:, :24, :32].astype(np.uint8)
SELECTIONS = "0-6", "0-3", "2-6", "1-4", "3-6", "0-6x2", "1-5x2"
NOSE = "nose"
"""The saved query, which starts in the first selected frame."""


@dataclass(eq=False)
class Pin:
    track: str | tuple[int, float, float]
    frame: int
    y: float
    x: float
    undone_at: int = 0


class User:
    def __init__(self, seed, monkeypatch):
        self.random = random.Random(seed)
        self.monkeypatch = monkeypatch
        self.pins = []
        self.clock = itertools.count(1)
        self.is_written = True

    @property
    def frames(self):
        """The run's source frames, of which an interrupted command may have left none."""
        manifest = json.loads(RunPaths(Path("run")).manifest.read_text())
        numbers = manifest["video"]["frames"]["numbers"] if "frames" in manifest["stages"] else []
        return list(map(int, numbers))

    def find_start(self, track, frames):
        """Return the source point at which a track starts, or None."""
        if track == NOSE:
            return frames[0], 12, 20
        applied = (p for p in self.pins if p.track == track and not p.undone_at)
        starts = [track, *((pin.frame, pin.y, pin.x) for pin in applied)]
        return next((start for start in starts if start[0] in frames), None)

    def pin(self):
        if not (frames := self.frames):
            return self.select_frames()
        tracks = [pin.track for pin in self.pins if not pin.undone_at]
        tracks = [track for track in tracks if self.find_start(track, frames)]
        new = self.random.choice(frames[:2]), self.random.randrange(24), self.random.randrange(16)
        track = self.random.choice([NOSE, new, *tracks])
        start, y, x = self.find_start(track, frames)
        query = NOSE if track == NOSE else f"{frames.index(start)},{y},{x}"
        step = next(self.clock)  # no two pins are alike, and no track passes one by chance
        pin = Pin(track, self.random.choice(frames), 1.25 + step % 20, 22.25 + step // 20)
        target = f"{frames.index(pin.frame)},{pin.y},{pin.x}"
        assert run_cli("edit", "run", "--pin", f"{query}:{target}") == 0
        self.pins = [*(p for p in self.pins if not (p.undone_at and p.frame in frames)), pin]
        self.is_written = False

    def undo(self):
        run_cli("edit", "run", "--undo")
        if pins := [p for p in self.pins if p.frame in self.frames and not p.undone_at]:
            pins[-1].undone_at = next(self.clock)
            self.is_written = False

    def redo(self):
        run_cli("edit", "run", "--redo")
        if pins := [p for p in self.pins if p.frame in self.frames and p.undone_at]:
            max(pins, key=lambda pin: pin.undone_at).undone_at = 0
            self.is_written = False

    def select_frames(self):
        assert run_cli("optimize", "run", "--frames", self.random.choice(SELECTIONS)) == 0
        self.is_written = True

    def write_files(self):
        assert run_cli("optimize", "run") == 0
        self.is_written = True

    def interrupt(self):
        """Press Ctrl-C just after a file has been replaced."""
        options = self.random.choice([[], ["--frames", self.random.choice(SELECTIONS)]])
        names = ["tracks.npz", "dense.npz"]
        names += ["config.yaml", "frames.npy", "manifest.json", "flow.npy"] * bool(options)
        pending = {self.random.choice(names)}
        replace = os.replace

        def replace_and_stop(source, target):
            replace(source, target)
            if Path(target).name in pending:
                pending.clear()
                raise KeyboardInterrupt

        with self.monkeypatch.context() as patch:
            patch.setattr(os, "replace", replace_and_stop)
            code = run_cli("optimize", "run", *options)
        assert code == (0 if pending else 130)
        self.is_written = bool(pending)

    def check_outputs(self):
        frames = self.frames
        active = {(p.track, p.frame): p for p in self.pins if p.frame in frames and not p.undone_at}
        sparse = {(pin, pin.frame) for pin in active.values()}
        dense = {i for i in sparse if self.find_start(i[0].track, frames)[0] == frames[0]}
        commands = {
            "export run": sparse,
            "convert run/tracks.npz": sparse,
            "convert run/dense.npz": dense,
            self.random.choice(["convert run/tracks.npz", "convert run/dense.npz", "export run"])
            + " --no-edits": set(),
        }
        is_ready = is_preprocessed(Path("run"))
        for command, expected in commands.items():
            code = run_cli(*command.split(), "-o", "out.npz")
            file = command.split()[1]
            has_frames = is_ready and (file == "run" or read_frames(file) == frames)
            assert code == 0 or (code == 2 and not has_frames), command
            if code == 0:
                assert self.find_pins("out.npz") == expected, command
        if self.is_written:
            assert self.find_pins("run/tracks.npz") == sparse
            assert self.find_pins("run/dense.npz") == dense
        return len(sparse), len(dense)

    def find_pins(self, path):
        """Return every pin through which a track of a file passes, with that source frame."""
        tracks = omni.Tracks.load(path).tracks
        return {
            (pin, frame)
            for pin in self.pins
            for frame, xy in zip(read_frames(path), tracks.swapaxes(0, 1), strict=True)
            if (np.abs(xy - (pin.x, pin.y)).max(1) < 1e-3).any()
        }


def read_frames(path):
    return np.load(path)["frame_numbers"].astype(int).tolist()


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 6))]
)
def test_every_output_has_the_active_pins_in_their_source_frames(seed, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    video = "frames" if seed % 2 else "clip.npy"
    np.save("clip.npy", FRAMES)
    os.mkdir("frames")
    for t, frame in enumerate(FRAMES):
        Image.fromarray(frame).save(f"frames/{t}.png")
    Path("q.csv").write_text(f"name,t,y,x\n{NOSE},0,12,20\n")
    options = {"config": "draft", "overrides": SETTINGS, "previews": False}
    omni.optimize(video, "run", queries="q.csv", dense=True, **options)

    user = User(seed, monkeypatch)
    steps = [user.pin] * 9 + [user.undo] * 4 + [user.redo] * 3 + [user.write_files]
    steps += [user.select_frames, user.interrupt] * 4
    user.random.shuffle(steps)
    seen = []
    for step in [user.pin, *steps]:
        step()
        seen.append(user.check_outputs())
    assert (np.max(seen, axis=0) >= 2).all(), "the steps never had several pins to check"
