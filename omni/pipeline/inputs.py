"""What a command is given, opened and checked before anything is written."""

import logging
import re
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np

from omni.config import Config, load_config
from omni.core.tracks import check_queries
from omni.errors import OmniError
from omni.evaluation.truth import load_prediction
from omni.io.images.numbering import list_sequence_files
from omni.io.masks import load_masks
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_queries
from omni.io.video.source import VideoSource, open_configured_video
from omni.pipeline.protection import ProtectedInputs
from omni.pipeline.settings import resolve_settings
from omni.pipeline.state import RunStage, RunState, get_source_record
from omni.runtime.files import read_json
from omni.storage.layout import RunPaths

__all__ = [
    "Inputs",
    "Queries",
    "check_matches",
    "check_output_frame",
    "default_folder",
    "find_other_video",
    "open_inputs",
    "open_source_video",
]

Queries = Path | str | np.ndarray | None
"""Points to track: (N, 3) t, y, x in original pixels, a file of them, or None: the usual grid."""

log = logging.getLogger(__name__)

_RUNS = Path("runs")


@dataclass(frozen=True)
class Inputs:
    """A video and its masks, ready to be read.

    Attributes:
        video: None where it is gone, and the run was preprocessed to the end before.
        masks: selected index to (H, W) uint8 labels, None without.
        given: The masks, queries and matches as passed in, for `record_inputs`.
    """

    video: VideoSource | None
    masks: dict[int, np.ndarray] | None
    given: dict[str, object] = field(default_factory=dict)


def default_folder(video: Path | str, run: Path | str | None) -> Path:
    """The run folder of a video: that given, else in `runs`, named after the path of the video.

    `clip.mp4` has `runs/clip`, `shots/010/plate.####.exr` has `runs/shots-010-plate`; of a video
    elsewhere the name and that of its folder count.

    >>> default_folder("shots/010/plate.####.exr", None).name
    'shots-010-plate'
    """
    if run is not None:
        return Path(run)
    path = Path(video).absolute()
    here = Path.cwd()
    parts = path.relative_to(here).parts if path.is_relative_to(here) else path.parts[-2:]
    stem = re.sub(r"[#%*?].*", "", Path(parts[-1]).stem) if parts else ""
    names = (re.sub(r"[^\w.-]+", "_", name).strip(". -_") for name in (*parts[:-1], stem))
    return _RUNS / ("-".join(name for name in names if name) or "video")


def open_inputs(
    video: Path | str,
    folder: Path,
    config: Config,
    masks: Path | str | None = None,
    queries: Queries = None,
    matches: Path | str | None = None,
) -> Inputs:
    """Open everything that a command names.

    Args:
        video: as `omni.io.video.source.open_video` takes it.
        folder: of the run, which need not exist.
        config: its settings.
        masks: object masks of some or all frames.
        queries: points to track, only checked.
        matches: tracks of another tracker, only checked.

    Raises:
        OmniError: anything is missing, unreadable or does not fit the video; or the folder holds
            the run of another one.
    """
    weights = config.flow.weights, config.descriptors.weights
    ProtectedInputs(video, masks, queries, matches, *weights).check_run_folders(folder)
    path = Path(video)
    if _is_finished_without(path, folder, config):
        if masks is not None:
            raise OmniError(f"{path} does not exist, but --masks needs it: restore the video")
        log.warning("%s is gone: continuing with its frames in %s", path, folder)
        return Inputs(None, None)
    source = open_configured_video(path, config.data)
    if other := find_other_video(source, folder):
        raise OmniError(
            f"{folder} holds the run of another video, {other}, not of {source.path}: choose "
            "another folder with -o, or delete it"
        )
    check_output_frame(config, source.num_frames)
    labels = None if masks is None else load_masks(masks, source)
    if queries is not None:
        points = queries if isinstance(queries, np.ndarray) else read_queries(queries)[0]
        check_queries(points, source.num_frames, source.region(config.data.resolution))
    if matches is not None:
        check_matches(matches, source.num_frames, source.size)
    return Inputs(source, labels, {"masks": masks, "queries": queries, "matches": matches})


def check_output_frame(config: Config, num_frames: int) -> None:
    """Check before any work that the frame whose grid is exported is one of the video.

    Raises:
        OmniError: there is no such frame.
    """
    if config.output.frame >= num_frames:
        raise OmniError(
            f"output.frame is {config.output.frame}, but the frames that are read are 0 to "
            f"{num_frames - 1}: choose one of them"
        )


def check_matches(path: Path | str, num_frames: int, size: tuple[int, int]) -> Tracks:
    """Another tracker's tracks, which cover the frames of a video of a `size` (H, W).

    Raises:
        OmniError: unreadable, or made on other frames.
    """
    tracks = load_prediction(path, size)
    found = tracks.tracks.shape[1]
    if found != num_frames:
        raise OmniError(
            f"{path} holds tracks over {found} frames but the video has {num_frames}: track the "
            "same frames"
        )
    return tracks.resized(size)


def _is_finished_without(video: Path, folder: Path, config: Config) -> bool:
    """Return whether the video is gone but was fully preprocessed with the same settings."""
    paths = RunPaths(folder)
    if video.exists() or list_sequence_files(video) or not paths.config.is_file():
        return False
    before = load_config(str(paths.config))
    return (
        all(getattr(before, k) == getattr(config, k) for k in ("data", "flow", "descriptors"))
        and get_source_record(read_json(paths.manifest)).get("name") == video.name
        and RunState(paths, config).is_complete(RunStage.PREPROCESS)
    )


def find_other_video(source: VideoSource, folder: Path) -> str | None:
    """Return the name of a run's video, unless that is `source` or an earlier version of it."""
    manifest = read_json(RunPaths(folder).manifest)
    recorded = get_source_record(manifest)
    name = recorded.get("name")
    if not isinstance(name, str) or recorded.get("fingerprint") == source.fingerprint:
        return None
    if "video" not in manifest:  # no frames were ever stored, so there is no work to lose
        return None
    same_path = (
        name == source.path.name and recorded.get("place", source.path_hash) == source.path_hash
    )
    return None if same_path else name


def open_source_video(folder: Path, video: Path | str | None = None) -> VideoSource:
    """The footage that a run was made from.

    Args:
        folder: of the run.
        video: where the footage is, if it has been moved.

    Raises:
        OmniError: it is not there, or another one.
    """
    made_from = get_source_record(read_json(RunPaths(folder).manifest))
    recorded = made_from.get("path", made_from.get("name", ""))
    found = Path(video or folder / str(recorded))
    try:
        source = open_configured_video(found, resolve_settings(folder).data)
    except OmniError:
        if video:
            raise
        raise OmniError(f"the video of {folder} is not at {found}: name it with --video") from None
    if made_from.get("fingerprint", source.fingerprint) != source.fingerprint:
        raise OmniError(f"{found} is not the video of {folder}: name that with --video")
    return source
