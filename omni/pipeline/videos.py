"""Match videos with their run folders, and open them."""

import hashlib
import logging
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np

from omni.config import Config, DataConfig
from omni.config.merging import flatten_settings
from omni.errors import DamagedError, OmniError
from omni.io.images.numbering import list_sequence_files
from omni.io.images.tone_curve import ToneCurve
from omni.io.video.relocation import find_input
from omni.io.video.source import VideoSource, open_video, select_frames, select_region
from omni.runtime.files import atomic_path, find_recorded, make_folder, read_json, remove
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_manifest, read_source_record
from omni.storage.recipe import Stage
from omni.storage.report import describe_other_versions
from omni.storage.settings import read_settings, resolve_settings
from omni.storage.stage import (
    CUTOUTS,
    FIT,
    FLOW,
    FOR_TRACKING_ONLY,
    LONG_TRACKS,
    list_preprocessing,
)
from omni.storage.store import Store
from omni.tracking.edits.frames import RunFrames

if TYPE_CHECKING:  # The command line looks for a video before it loads PyTorch and SciPy.
    from omni.io.video.arrays import VideoData

__all__ = [
    "advise_on_missing_video",
    "default_folder",
    "explain_unfinished",
    "find_other_video",
    "is_preprocessed",
    "locate_video",
    "open_run_video",
    "open_selected_video",
    "open_source_video",
    "open_tracked_video",
]

log = logging.getLogger(__name__)

_DEFAULT_RUNS_FOLDER = Path("runs")


def default_folder(video: Path | str, run: Path | str | None) -> Path:
    """Return `run` if given, otherwise a folder in `runs/` named after the video's path.

    For a video outside the working directory, only its name and parent folder are used.

    Examples:
        >>> default_folder("shots/010/plate.####.exr", None).name
        'shots-010-plate'
    """
    if run is not None:
        return Path(run)
    path = Path(video).absolute()
    cwd = Path.cwd()
    parts = path.relative_to(cwd).parts if path.is_relative_to(cwd) else path.parts[-2:]
    stem = re.sub(r"[#%*?].*", "", Path(parts[-1]).stem) if parts else ""
    names = (re.sub(r"[^\w.-]+", "_", name).strip(". -_") for name in (*parts[:-1], stem))
    return _DEFAULT_RUNS_FOLDER / ("-".join(name for name in names if name) or "video")


@contextmanager
def locate_video(video: VideoData, run: Path | str | None) -> Iterator[tuple[Path, Path]]:
    """Yield the path of a video and its run folder; save frames as `RUN/array-HASH.npy`.

    Validate the remaining inputs inside the block: if it fails, a newly saved copy is removed.
    The copy lets the run be resumed, reopened and edited like that of any other file.

    Raises:
        OmniError: The frames are invalid or cannot be saved.
    """
    if isinstance(video, str | os.PathLike):
        yield Path(video), default_folder(Path(video), run)
        return
    from omni.io.video.arrays import convert_frames

    frames = convert_frames(video)
    checksum = hashlib.sha256(f"{frames.shape} {frames.dtype}".encode())
    checksum.update(frames.data)
    name = f"array-{checksum.hexdigest()[:12]}.npy"
    folder = default_folder(name, run)
    path = folder / name
    had_folder = folder.exists()
    had_copy = path.exists()
    if not had_copy:
        make_folder(folder)
        with atomic_path(path) as temporary:
            np.save(temporary, frames)
    try:
        yield path, folder
    except OmniError:
        with suppress(OSError):
            if not had_copy:
                remove(path)
            if not had_folder:
                folder.rmdir()
        raise


def open_run_video(path: Path, folder: Path, config: Config) -> VideoSource | None:
    """Open the video of a new or existing run, or return None if it is gone but not needed.

    Logs a warning if it has changed since the run was made.

    Raises:
        OmniError: The video is unreadable, or the folder holds the run of another video.
    """
    if _can_resume_without_video(path, folder, config):
        log.warning("%s no longer exists: using the frames stored in %s", path, folder)
        return None
    source = _open_in_run_coordinates(path, folder, config.data)
    if other := find_other_video(source, folder):
        raise OmniError(
            f"{folder} holds the run of another video, {other}, not of {source.path}: choose "
            "another folder with -o"
        )
    _warn_if_time_is_last(source)
    return source


def _open_in_run_coordinates(path: Path, folder: Path, data: DataConfig) -> VideoSource:
    """Open a video to be processed in a run folder, which need not exist.

    A run that has stored the border around the clean aperture keeps it, because its points, region,
    masks and corrections refer to those coordinates. Other changes of the reading are announced.

    Raises:
        OmniError: The video is unreadable, or the run's frame indices would change their meaning.
    """
    source = open_video(path, replace(data, region=""))
    stored = source
    if read_source_record(folder).get("fingerprint") not in (None, source.fingerprint):
        with suppress(OmniError):  # the run is of another video
            stored = open_source_video(folder, path)
    if stored.media.is_sequence and not source.media.is_sequence:
        raise OmniError(
            f"{folder} holds only the first page of each stack in {path}, as an earlier omni read "
            "them: to track all pages, choose a new folder with -o"
        )
    if stored.media.files != source.media.files and {*stored.media.files} == {*source.media.files}:
        raise OmniError(
            f"{folder} holds the frames of {path} in the wrong order, as an earlier omni read "
            "their names: choose a new folder with -o"
        )
    if stored.media.is_as_before:
        _warn_about_new_reading(folder, stored, source)
    if source.is_cropped and not stored.is_cropped:
        log.warning(
            "%s keeps its coordinates, which include the border around the clean aperture of %s: "
            "for those of a video player, choose a new folder with -o",
            folder,
            path,
        )
        source = select_frames(source.media.keep_border(), source.frames, data.colorspace)
    return select_region(source, data.region)


def _warn_about_new_reading(folder: Path, stored: VideoSource, source: VideoSource) -> None:
    """Say why the frames that an earlier release has stored are replaced."""
    if stored.tone_map != source.tone_map or source.media.conversion:
        change = "HDR and other color spaces are tracked as they look"
    elif not source.media.info and len(stored.media) != len(source.media):
        change = f"all frames of {source.path} are read"
    else:
        return
    log.warning(
        "since the upgrade of omni, %s, so the results in %s are out of date", change, folder
    )


def is_preprocessed(folder: Path, video: VideoSource | None = None, needs: Stage = FLOW) -> bool:
    """Return whether a folder holds intact preprocessing, of `video` if that is given.

    Args:
        folder: Run folder, which need not exist.
        video: Video to compare the stored frames with.
        needs: FLOW for all planned stages except `FOR_TRACKING_ONLY`. CUTOUTS includes those.

    Raises:
        OmniError: The run was written in an unsupported format.
    """
    recorded = read_source_record(folder).get("fingerprint")
    if video is not None and recorded not in (None, video.fingerprint):
        return False
    try:
        store = Store(folder)
        if store.pending - {stage.name for stage in FOR_TRACKING_ONLY if needs != CUTOUTS}:
            return False
        store.check()
    except DamagedError:
        return False
    return True


def _can_resume_without_video(video: Path, folder: Path, config: Config) -> bool:
    """Return whether the video is gone but was fully preprocessed with the same settings."""
    if video.exists() or list_sequence_files(video) or not (saved := read_settings(folder)):
        return False
    if saved.sampling.tracker == "full":  # any other tracker needs only less of the preprocessing
        config = replace(config, sampling=saved.sampling)
    if saved.effort == "full":  # and so does any other effort
        config = replace(config, effort=saved.effort)
    return (
        _list_preprocessing_settings(saved) == _list_preprocessing_settings(config)
        and read_source_record(folder).get("name") == video.name
        and is_preprocessed(folder, needs=CUTOUTS)
        and (store := Store(folder)).num_frames == store.total_frames
    )


def _list_preprocessing_settings(config: Config) -> list[object]:
    """List the values that the store depends on. Files of weights may have moved with the run."""
    values: list[object] = [config.data.fps]
    for key, value in flatten_settings(config).items():
        if any(stage.depends_on(key) for stage in list_preprocessing()):
            values.append(Path(value).name if key.endswith(".weights") else value)
    return values


def find_other_video(source: VideoSource, folder: Path) -> str | None:
    """Return the name of a run's video, unless that is `source` or an earlier version of it.

    A video is recognized by its content wherever it is, and a new version, which is announced, by
    its place.
    """
    recorded = read_source_record(folder)
    name = recorded.get("name")
    if not isinstance(name, str) or recorded.get("fingerprint") == source.fingerprint:
        return None
    if "video" not in read_json(RunPaths(folder).manifest):
        return None  # no frames were ever stored, so there is no work to lose
    with suppress(OmniError):  # the fingerprint covers the frames that the run has selected
        open_source_video(folder, source.path)
        return None
    beside = os.path.realpath(find_recorded(recorded.get("path"), folder))
    if os.path.realpath(source.path) != beside and recorded.get("place") != source.path_hash:
        return name
    if not _has_only_grown(source, folder):
        log.warning(
            "%s has changed on disk, so the results in %s are out of date", source.path, folder
        )
    return None


def _has_only_grown(source: VideoSource, folder: Path) -> bool:
    """Return whether images have been appended to those of a run."""
    with suppress(OmniError):
        if (frames := RunFrames.from_manifest(read_manifest(folder))) and frames.images:
            images = RunFrames.from_video(source).images
            return len(images) > len(frames) and images[: len(frames)] == frames.images
    return False


def open_source_video(
    folder: Path,
    video: Path | str | None = None,
    remedy: str = "give the path of that video with --video",
) -> VideoSource:
    """Call `open_selected_video`, and leave out the frames that the run has not finished."""
    source = open_selected_video(folder, video, remedy)
    with suppress(OmniError):
        if spans := read_manifest(folder).get("spans"):
            return replace(source, frames=source.frames[: spans[-1][1] + 1])
    return source


@contextmanager
def explain_unfinished(folder: Path) -> Iterator[None]:
    """Add to an `OmniError` of the block where the finished frames of a run end, if any follow."""
    try:
        yield
    except OmniError as error:
        if not is_preprocessed(folder) or (store := Store(folder)).num_frames == store.total_frames:
            raise
        last = store.timeline.numbers[-1]
        raise OmniError(f"{error} ({folder} is finished only up to frame {last:g})") from None


def open_selected_video(
    folder: Path,
    video: Path | str | None = None,
    remedy: str = "give the path of that video with --video",
) -> VideoSource:
    """Open the source video of a run and verify its fingerprint.

    Args:
        folder: Run folder.
        video: Path of the video, if it has moved.
        remedy: What an error recommends.

    Raises:
        OmniError: The video is missing, or differs from the one that was preprocessed.
    """
    record = read_source_record(folder)
    path = Path(video or find_input(record.get("path", record.get("name", "")), folder))
    try:
        is_seekable = record.get("seekable") is True and "fingerprint" in record
        data = resolve_settings(folder).data
        source = open_video(path, data, is_seekable, record.get("fingerprint"))
    except OmniError:
        if video:
            raise
        raise OmniError(f"the video of {folder} is not at {path}: {remedy}") from None
    if record.get("fingerprint", source.fingerprint) != source.fingerprint:
        change = "" if video else "has changed on disk, and "
        raise OmniError(f"{path} {change}is not the video of {folder}: {remedy}")
    return source


def advise_on_missing_video(folder: Path) -> str:
    """Say how a run gets its video back in a command without --video, and what that costs."""
    advice = (
        "put that video back. If it has moved, you can also repeat the command that made the run "
        f"with the new path, as in `omni optimize NEW_PATH -o {folder} [the same options]`"
    )
    if versions := describe_other_versions(folder, [LONG_TRACKS.name, FIT.name]):
        return f"{advice}, but that upgrades the run from {versions} and computes results again"
    return advice


def open_tracked_video(
    folder: Path, data: DataConfig, video: VideoSource | None = None, store: Store | None = None
) -> VideoSource:
    """Open a run's video, unless it is given, without any pattern that preprocessing removed.

    It gets its tone curve too if it has more than 8 bits, which is when that reveals more.

    Raises:
        OmniError: The video is missing, or differs from the one that was preprocessed.
    """
    video = video or open_source_video(folder, remedy=advise_on_missing_video(folder))
    store = store or Store(folder)
    record = store.meta("frames").get("curve")
    if store.has_removed_layer(data.remove_fixed_pattern):
        from omni.preprocess.fixed_layer.removal import remove_fixed_layer

        curve = ToneCurve.from_record(record) if record else video.contrast_enhanced().curve
        return remove_fixed_layer(replace(video, curve=curve), RunPaths(folder).store)
    if not record or record["noise"] is None:
        return video
    return replace(video, curve=ToneCurve.from_record(record))


def _warn_if_time_is_last(source: VideoSource) -> None:
    """Announce the axis order of an array whose frames are so narrow that it may be (H, W, T)."""
    shape = len(source.media), *source.size
    if source.path.suffix.lower() in (".npy", ".npz") and shape[2] < min(shape[:2]):
        log.warning(
            "reading the array as %d frames of height %d and width %d. If its last axis is time, "
            "as in MATLAB, move that axis first",
            *shape,
        )
