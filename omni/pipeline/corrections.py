"""Carry a run's manual corrections through a command that may change its frames or its queries."""

import logging
from contextlib import suppress
from itertools import count
from pathlib import Path

from omni.errors import DamagedError, OmniError
from omni.io.video.source import VideoSource, open_video, select_frames, select_region
from omni.pipeline.inputs import Inputs, hash_frames
from omni.runtime import files
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_manifest, read_source_record
from omni.storage.report import read_report
from omni.storage.settings import read_settings
from omni.tracking.edits.frames import RunFrames
from omni.tracking.edits.log import EditLog

__all__ = ["prepare_corrections", "settle_corrections"]

log = logging.getLogger(__name__)


def prepare_corrections(inputs: Inputs) -> None:
    """Make the corrections independent of the run's selected frames, before these can change.

    Raises:
        OmniError: Without `overwrite`, they would be left behind with the video they were made on.
    """
    folder = inputs.folder
    if inputs.video is None or not RunPaths(folder).edit_log.exists():
        return
    earlier = _read_earlier_frames(folder, inputs.video)
    edits = EditLog(folder, earlier)
    try:
        changes = edits.read_changes()
    except OmniError as error:
        if inputs.keeps_frames:
            return  # whatever needs the corrections reports it
        if not inputs.overwrite:
            raise OmniError(
                f"the manual corrections of {folder} cannot be matched with its frames ({error}). "
                f"`omni {inputs.command} ... --overwrite` moves them to another file"
            ) from None
        return _move_aside(folder)

    frames = RunFrames.from_video(inputs.video)
    made_on = [edit.source_frame for c in changes if not c.undone for edit in c.edits]
    if earlier is not None:
        made_on = [earlier.complete(frame) for frame in made_on if earlier.is_same_video(frame)]
    left_behind = sum(not frames.is_same_video(frame) for frame in made_on)
    if left_behind and not inputs.overwrite:
        raise OmniError(
            f"the video has changed since {left_behind} of the manual corrections of {folder} "
            "were made: restore it, start another run with `omni optimize VIDEO -o NEW_RUN`, or "
            f"go on without them by `omni {inputs.command} ... --overwrite`"
        )
    if earlier is not None:
        edits.complete()


def settle_corrections(inputs: Inputs) -> None:
    """Let the corrections learn the names of new queries, and say which ones do not apply."""
    edits = EditLog(inputs.folder)
    with suppress(OmniError):  # whatever needs the corrections reports it
        if inputs.video is not None:
            edits.complete()
        edits.warn_about_unusual_edits()


def _read_earlier_frames(folder: Path, video: VideoSource) -> RunFrames | None:
    """Describe the frames that a run has before a command, or return None if they are unknown."""
    recorded = None
    with suppress(DamagedError):
        recorded = RunFrames.from_manifest(read_manifest(folder))
    if recorded and recorded.video:
        return recorded
    # The manifest is damaged or of omni 0.2, so only the video can tell the hashes of the frames.
    if (config := read_settings(folder)) is None:
        return recorded
    data = config.data
    fingerprint = read_source_record(folder).get("fingerprint")
    with suppress(OmniError):
        source = open_video(video.path, data, video.is_seekable, fingerprint)
        if recorded and len(source) > len(recorded):  # images have been appended
            source = select_frames(source.media, source.frames[: len(recorded)], data.colorspace)
            source = select_region(source, data.region)
        key = read_report(folder).get("preprocessing", {}).get("frames", {}).get("key")
        if source.fingerprint == fingerprint if fingerprint else hash_frames(source, config) == key:
            return RunFrames.from_video(source)
    return recorded


def _move_aside(folder: Path) -> None:
    backups = (folder / f"edits-discarded-{number}.json" for number in count(1))
    backup = next(path for path in backups if not path.exists())
    files.replace(RunPaths(folder).edit_log, backup)
    log.warning("the manual corrections do not fit the run: moved them to %s", backup)
