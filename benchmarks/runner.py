"""What all benchmarks of answers beside the truth share: clips, kept run folders, table, record.

A benchmark scores a clip in some ways and yields a row for each, a dict with the names of the way
and numbers, None where one is not defined. Run folders are kept and reused. Numbers are shares,
shown in percent, but for those in FORMATS.
"""

import argparse
import os
import shutil
import sys
from collections.abc import Callable, Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import numpy as np
from record import markdown, write_record

from omni.config import Config, load_config
from omni.config.merging import to_dict
from omni.errors import OmniError
from omni.evaluation.datasets import Clip, load_clips
from omni.evaluation.synthetic.clip import SyntheticClip, make_clip
from omni.evaluation.synthetic.scenes import SCENES
from omni.pipeline.loading import load
from omni.pipeline.run import Run
from omni.pipeline.stages import fit, preprocess_video
from omni.runtime.files import make_folder
from omni.runtime.hashing import digest
from omni.storage.store import Store

__all__ = ["GeneratedClip", "Row", "compare", "fitted", "fork", "prepared", "table"]

Row = dict[str, Any]

FORMATS = {
    "TC": (1, 2),
    "seconds": (1, 1),
    "median": (1, 3),
    "tracks": (1, 3),
    "hidden": (1, 2),
    "cpu_ms": (1, 2),
}
FORMATS |= {"field hidden": (1, 2), "field median": (1, 3)}
FORMATS |= dict.fromkeys(("entries", "places"), (1, 0))
FORMATS |= dict.fromkeys(("psnr", "steady", "speckles"), (1, 1))
"""Factor and decimals of the columns that are no shares."""

FRAMES, SIZE = 32, (192, 256)
"""Of generated scenes."""


@dataclass(frozen=True, kw_only=True)
class GeneratedClip(Clip):
    """A generated clip, whose `scene` provides ground truth for every pixel."""

    scene: SyntheticClip


def compare(
    text: str,
    score: Callable[[Clip, Config, argparse.Namespace], Iterable[Row]],
    by: Sequence[str],
    columns: Sequence[str],
    arguments: Sequence[str] | None = None,
    config: str = "",
    add_options: Callable[[argparse.ArgumentParser], object] = lambda parser: None,
    scenes: Sequence[str] = (),
) -> None:
    """Score every clip, print the table of means and write the record.

    Args:
        text: docstring of the benchmark, described by its first line.
        score: gives the rows of a clip.
        by: names of the ways in the rows.
        columns: of the table; the record holds whatever is in the rows.
        arguments: of the command line.
        config: preset unless the user names another.
        add_options: adds those of the benchmark.
        scenes: generated unless the user names others; without any, clips have to be given.
    """
    parser = argparse.ArgumentParser(description=text.splitlines()[0])
    parser.add_argument(
        "--data", type=Path, nargs="+", default=[], required=not scenes, help="clips"
    )
    if scenes:
        parser.add_argument("--scenes", nargs="*", choices=SCENES, default=scenes, help="generated")
        parser.add_argument("--seed", type=int, default=9001, help="of the scenes")
    parser.add_argument("--runs", type=Path, default=Path("runs/quality"), help="kept run folders")
    parser.add_argument("--config", default=config, help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    add_options(parser)
    options = parser.parse_args(arguments)
    try:
        settings, rows = load_config(options.config, options.set), []
        clips = [generated(scene, options) for scene in getattr(options, "scenes", ())]
        clips += load_clips(options.data, options.runs)
        for clip in clips:
            for row in score(clip, settings, options):
                rows.append({"clip": clip.name, **row})
                print(rows[-1], file=sys.stderr, flush=True)
    except OmniError as error:
        sys.exit(f"{Path(sys.argv[0]).stem}: {error}")
    print(table(rows, by, columns))
    if options.out:
        write_record(options.out, config=to_dict(settings), results=rows)


def table(rows: Sequence[Row], by: Sequence[str], columns: Sequence[str]) -> str:
    """Format a Markdown table with a line per clip and variant, followed by the means."""
    lines = []
    for clip in [*dict.fromkeys(row["clip"] for row in rows), "mean"]:
        mine = [row for row in rows if clip in (row["clip"], "mean")]
        for way in dict.fromkeys(tuple(row[name] for name in by) for row in mine):
            chosen = [row for row in mine if tuple(row[name] for name in by) == way]
            lines.append([clip, *way, *(_cell(name, chosen) for name in columns)])
    return markdown(["clip", *by, *columns], lines)


def _cell(column: str, rows: Sequence[Row]) -> str | None:
    """Format the mean of a column over the rows that define it; return None if none does."""
    values = [row[column] for row in rows if row.get(column) is not None]
    scale, digits = FORMATS.get(column, (100, 1))
    return f"{scale * np.mean(values):.{digits}f}" if values else None


def generated(scene: str, options: argparse.Namespace) -> Clip:
    """The clip of a scene of `omni.evaluation.synthetic`, made once."""
    made = make_clip(scene, FRAMES, SIZE, options.seed)
    path = options.runs / f"{scene}-{options.seed}.npz"
    make_folder(options.runs)
    if not path.is_file():
        made.save_clip(path)
    (clip,) = load_clips([path], options.runs)
    return GeneratedClip(**asdict(clip) | {"name": scene}, scene=made)


def prepared(clip: Clip, cache: Path, config: Config) -> Path:
    """Preprocess a clip once for these settings; returns the run folder.

    A finished one is not entered again: reports add up, and the time of a cache check is not the
    time of preprocessing. So every group of settings has a folder of its own, too.
    """
    settings = to_dict(config)
    used = [settings[name] for name in ("data", "flow", "descriptors", "device")]
    folder = cache / f"{clip.name}-{digest(str(clip.frames.resolve()), *used)}"
    if not Store(folder).has("evidence"):
        preprocess_video(clip.frames, folder, config)
    return folder


def fitted(clip: Clip, cache: Path, config: Config, name: str = "") -> Run:
    """Fit a clip once with these settings. `name` marks another model."""
    base = prepared(clip, cache, config)
    key = digest(base.name, to_dict(config))
    folder = fork(base, cache / "-".join(filter(None, (clip.name, name, key))))
    fit(folder, config)
    return load(folder, config.device)


def fork(folder: Path, other: Path) -> Path:
    """Make (once) a run folder `other` for a fit, sharing the prepared store's files."""
    if not other.is_dir():
        partial = other.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        shutil.copytree(folder / "store", partial / "store", copy_function=os.link)
        for name in ("manifest.json", "report.json"):
            shutil.copy(folder / name, partial)
        partial.rename(other)
    return other
