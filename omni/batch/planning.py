"""Check the videos and the settings of a batch, and save it for the workers."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch

from omni.batch.jobs import BATCH_FILE, Batch, Task, write_batch
from omni.batch.outcomes import hash_files, read_record
from omni.config import load_config
from omni.correspondences.imported.external_tracker import resolve_tracker
from omni.errors import OmniError
from omni.io.protection import ProtectedInputs
from omni.io.tables.reading import read_table
from omni.pipeline.notices import leaves_out_options, refuse_accidental_loss
from omni.pipeline.runner import plan_command
from omni.pipeline.videos import default_folder
from omni.preprocess.objects.clicks import Click
from omni.runtime.files import remove
from omni.storage.layout import RunPaths, see_work_in_progress

__all__ = ["plan_batch", "read_task_list"]


def read_task_list(path: Path, runs: Path) -> list[Task]:
    """Read clips from a CSV file.

    Args:
        path: File with the column video and optionally run, masks, objects, queries and frames.
            Input paths are relative to this file.
        runs: Parent of the run folders, whose default names derive from the video and frames.

    Raises:
        OmniError: The file is unreadable, empty or malformed, or a column is missing or unknown.
    """
    optional = ("run", "masks", "objects", "queries", "frames")
    table = read_table(
        path,
        lambda header: {*header} - {*optional, ""} == {"video"},
        f"the column video, and no others than {', '.join(optional)}",
    )
    if not table.rows:
        raise OmniError(f"{path} lists no videos: add a row below the header video")
    columns = {name: table.read_texts(table.find_column(name)) for name in table.header if name}
    clips = []
    for row in range(len(table.rows)):
        values = dict.fromkeys(optional, "") | {name: columns[name][row] for name in columns}
        if not values["video"]:
            raise table.error(row, "video is empty: enter its path, or delete the row")
        for name in ("video", "masks", "queries"):
            values[name] = str(path.parent / values[name]) if values[name] else ""
        default = _locate_run(Path(values["video"]), runs, values["frames"])
        values["run"] = str(runs / values["run"] if values["run"] else default)
        for text in values["objects"].split():
            Click.parse(text)
        clips.append(Task(**values))
    return clips


def plan_batch(videos: Sequence[Path], runs: Path, **settings: Any) -> Batch:
    """Validate a batch and save it for the workers.

    Args:
        videos: Video paths or run folders to continue, or one CSV file for `read_task_list`.
        runs: Parent of the run folders, in which the batch is saved.
        **settings: Further attributes of `Batch`.

    Raises:
        OmniError: The settings or the list are invalid, two clips have the same run folder, or a
            clip needs `overwrite`.
    """
    if len(videos) == 1 and videos[0].suffix.lower() == ".csv":
        clips = read_task_list(videos[0], runs)
    else:
        clips = [Task(str(video), str(_locate_run(video, runs))) for video in videos]
    owners: dict[str, Task] = {}
    for clip in clips:
        other = owners.setdefault(clip.run, clip)
        if other != clip:
            raise OmniError(
                f"{other.video} and {clip.video} would share the run folder "
                f"{clip.run}: pass a CSV list with a different name for each in the column run"
            )
    batch = Batch(clips, **settings)
    request = batch.request
    load_config(request.config or "", request.overrides)  # fail here, not in every queued job
    if request.tracker:
        resolve_tracker(request.tracker, torch.device("cpu"))  # downloads it, and loads no model
    paths = [path for clip in clips for path in (clip.video, clip.masks, clip.queries)]
    paths = [path for path in (*map(str, videos), *paths) if not RunPaths(Path(path)).is_run]
    config_file = request.config if Path(str(request.config)).is_file() else None
    protected = ProtectedInputs(*paths, config_file)
    protected.check_folders([runs], [BATCH_FILE])
    protected.check_run_folders(*map(Path, owners))
    for clip in clips:
        _review_run(batch, clip)
    write_batch(runs, batch)
    return batch


def _review_run(batch: Batch, clip: Task) -> None:
    """Reopen a finished clip whose files have changed, and refuse to discard work by accident."""
    paths = RunPaths(Path(clip.run))
    record = read_record(batch, clip)
    if record.state == "done":
        if record.files == hash_files(batch, clip):
            return
        remove(paths.outcome)
    if not paths.is_run or batch.overwrite:
        return
    with see_work_in_progress():
        try:
            inputs = batch.open_clip(clip, "cpu")  # this machine need not have the jobs' device
            plan = plan_command(inputs) if leaves_out_options(inputs) else None
        except OmniError:  # its job reports that, without stopping the others
            return
        if plan:
            refuse_accidental_loss(plan)


def _locate_run(video: Path, runs: Path, frames: str = "") -> Path:
    if RunPaths(video).is_run:
        return video
    name = default_folder(video, None).name
    return runs / (f"{name}-{frames}" if frames else name)
