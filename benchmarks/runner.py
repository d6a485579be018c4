"""Shared command line, run cache and reporting of the benchmarks that score clips.

A benchmark yields rows for each clip. A row is a dict of labels, such as the method, and metrics,
which are None if undefined.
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
from record import format_markdown, write_record

from omni.config import Config, load_config
from omni.config.merging import to_dict
from omni.correspondences.imported.external_tracker import TrackerFunction, describe_tracker
from omni.errors import OmniError
from omni.evaluation.datasets import Clip, load_clips
from omni.pipeline.loading import load
from omni.pipeline.optimize import optimize, preprocess_video
from omni.pipeline.run import Run
from omni.runtime.files import make_folder
from omni.runtime.hashing import digest
from omni.storage.store import Store
from scripts.synthetic.clip import SyntheticClip, make_clip
from scripts.synthetic.scenes import SCENES

__all__ = ["GeneratedClip", "Row", "fit_clip", "run_benchmark"]

Row = dict[str, Any]

COLUMN_FORMATS = {
    "psnr": (1, 1),
    "warping error": (1, 1),
    "changed outside": (1, 0),
    "cpu seconds": (1, 1),
    "median error": (1, 3),
    "median se": (1, 3),
}
"""Scale factor and number of decimals by column. Other columns are shown in percent."""
SCENE_FRAMES = 32
SCENE_SIZE = (192, 256)


@dataclass(frozen=True, kw_only=True)
class GeneratedClip(Clip):
    """A generated clip, whose `scene` provides ground truth for every pixel."""

    scene: SyntheticClip


def run_benchmark(
    description: str,
    score_clip: Callable[[Clip, Config, argparse.Namespace], Iterable[Row]],
    group_by: Sequence[str],
    columns: Sequence[str],
    arguments: Sequence[str] | None = None,
    config: str = "",
    add_options: Callable[[argparse.ArgumentParser], object] = lambda parser: None,
    scenes: Sequence[str] = (),
) -> None:
    """Parse the command line, score every clip, print a table and write the results.

    Args:
        description: Docstring of the benchmark, whose first line is shown in the help.
        score_clip: Function that yields the rows of a clip.
        group_by: Labels by which rows are grouped and averaged.
        columns: Metrics to print. The result file contains all of them.
        arguments: Command-line arguments, by default `sys.argv`.
        config: Default preset.
        add_options: Function that adds the benchmark's own options to the parser.
        scenes: Default synthetic scenes. If empty, `--data` is required.
    """
    parser = argparse.ArgumentParser(description=description.splitlines()[0])
    parser.add_argument(
        "--data", type=Path, nargs="+", default=[], required=not scenes, help="clips"
    )
    if scenes:
        parser.add_argument(
            "--scenes", nargs="*", choices=SCENES, default=scenes, help="scenes to render"
        )
        parser.add_argument("--seed", type=int, default=9001, help="random seed of the scenes")
    parser.add_argument("--runs", type=Path, default=Path("runs/quality"), help="cache folder")
    parser.add_argument("--config", default=config, help="preset or YAML file")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    add_options(parser)
    options = parser.parse_args(arguments)
    try:
        settings, rows = load_config(options.config, options.set), []
        clips = [_generate_clip(scene, options) for scene in getattr(options, "scenes", ())]
        clips += load_clips(options.data, options.runs)
        for clip in clips:
            for row in score_clip(clip, settings, options):
                rows.append({"clip": clip.name, **row})
                print(rows[-1], file=sys.stderr, flush=True)
    except OmniError as error:
        sys.exit(f"{Path(sys.argv[0]).stem}: {error}")
    print(_format_table(rows, group_by, columns))
    if options.out:
        write_record(options.out, config=to_dict(settings), results=rows)


def _format_table(rows: Sequence[Row], group_by: Sequence[str], columns: Sequence[str]) -> str:
    """Format a Markdown table with a line per clip and variant, followed by the means."""
    lines = []
    for clip in [*dict.fromkeys(row["clip"] for row in rows), "mean"]:
        clip_rows = [row for row in rows if clip in (row["clip"], "mean")]
        for labels in dict.fromkeys(tuple(row[name] for name in group_by) for row in clip_rows):
            group = [row for row in clip_rows if tuple(row[name] for name in group_by) == labels]
            lines.append([clip, *labels, *(_format_cell(name, group) for name in columns)])
    return format_markdown(["clip", *group_by, *columns], lines)


def _format_cell(column: str, rows: Sequence[Row]) -> str | None:
    """Format the mean of a column over the rows that define it; return None if none does."""
    values = [row[column] for row in rows if row.get(column) is not None]
    scale, digits = COLUMN_FORMATS.get(column, (100, 1))
    return f"{scale * np.mean(values):.{digits}f}" if values else None


def _generate_clip(scene: str, options: argparse.Namespace) -> Clip:
    """Render a synthetic scene, and cache its frames and ground truth."""
    rendered = make_clip(scene, SCENE_FRAMES, SCENE_SIZE, options.seed)
    path = options.runs / f"{scene}-{options.seed}.npz"
    make_folder(options.runs)
    if not path.is_file():
        rendered.save_clip(path)
    (clip,) = load_clips([path], options.runs)
    return GeneratedClip(**asdict(clip) | {"name": scene}, scene=rendered)


def preprocess_clip(clip: Clip, cache: Path, config: Config) -> Path:
    """Preprocess a clip unless it is cached for these settings, and return the run folder.

    Finished runs are not reopened, because that would add to their recorded preprocessing time.
    """
    settings = to_dict(config)
    relevant = [settings[name] for name in ("data", "flow", "descriptors", "objects", "device")]
    folder = cache / f"{clip.name}-{digest(str(clip.frames.resolve()), *relevant)}"
    if not Store(folder).has("evidence"):
        preprocess_video(clip.frames, folder, config=config)
    return folder


def fit_clip(
    clip: Clip, cache: Path, config: Config, tracker: TrackerFunction | None = None
) -> Run:
    """Fit a clip unless it is cached, optionally under the supervision of another tracker."""
    base = preprocess_clip(clip, cache, config)
    key = digest(base.name, to_dict(config), *([describe_tracker(tracker)] if tracker else []))
    folder = _clone_run(base, cache / f"{clip.name}-{key}")
    optimize(clip.frames, folder, config=config, tracker=tracker, previews=False)
    return load(folder, device=config.device)


def _clone_run(folder: Path, target: Path) -> Path:
    """Copy a preprocessed run to `target` unless it exists, hard-linking the store's files."""
    if not target.is_dir():
        partial = target.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        shutil.copytree(folder / "store", partial / "store", copy_function=os.link)
        for name in ("manifest.json", "report.json"):
            shutil.copy(folder / name, partial)
        partial.rename(target)
    return target
