"""Bring another tracker's tracks into a run, unless they are in another coordinate system.

A run keeps them in `matches.npz`, in original pixels and with their source frame numbers.
"""

import logging
import textwrap
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.imported.conversion import (
    Layout,
    check_against_flow,
    read_matches,
    require_agreement,
)
from omni.correspondences.imported.external_tracker import (
    TrackerFunction,
    describe_tracker,
    discard_batches,
    hash_tracker_inputs,
    resolve_tracker,
    run_tracker,
)
from omni.correspondences.imported.verification import verify_tracks
from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.pipeline.request import Request
from omni.pipeline.saved_request import IN_MEMORY
from omni.runtime.device import choose_device
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import read_output_key, record_output, record_stage
from omni.storage.stage import MATCHES, TRACKER
from omni.storage.store import Store

__all__ = ["check_matches", "has_matches", "import_matches", "load_matches"]

log = logging.getLogger(__name__)


def check_matches(request: Request, video: VideoSource | None) -> None:
    """Make the checks of `import_matches` that need no preprocessing, and raise its errors."""
    if request.tracker is not None:
        resolve_tracker(request.tracker, torch.device("cpu"))  # loads no model yet
    elif video is not None:
        read_matches(request.matches, _get_layout(request), video.timeline, video.size)


def has_matches(folder: Path, request: Request, frames_key: str, config: Config) -> bool:
    """Return whether a run has imported tracks from the file or tracker that a request names."""
    origin = _hash_origin(request, frames_key, config)
    return read_output_key(RunPaths(folder).matches).startswith(origin)


def load_matches(folder: Path) -> Tracks | None:
    """Load the imported tracks of a run, if it has any."""
    path = RunPaths(folder).matches
    return Tracks.load(path) if path.is_file() else None


def import_matches(
    store: Store,
    config: Config,
    request: Request,
    video: VideoSource | None = None,
    keep: bool = False,
) -> None:
    """Import the tracks of a request's file or tracker, and report on them.

    Args:
        store: Preprocessed video.
        config: Settings of the run.
        request: Request with `matches` or a `tracker`.
        video: Source video, whose frames a tracker receives instead of the stored ones.
        keep: Whether to use the tracks that the run has; see `has_matches`.

    Raises:
        OmniError: The tracks are unreadable, lie outside the video in space or time, or contradict
            confident optical flow; or the tracker fails. The run keeps the tracks that it had.
    """
    folder = store.run
    path = RunPaths(store.run).matches
    origin = _hash_origin(request, store.keys["frames"], config)
    with lock_run(folder):
        if keep:
            log.info("the imported tracks are up to date")
        elif request.tracker is not None:
            tracker = resolve_tracker(request.tracker, choose_device(config.device))
            _import_from_tracker(tracker, origin, store, config, video)
        else:
            layout = _get_layout(request)
            tracks = read_matches(request.matches, layout, store.timeline, store.video_size)
            check_against_flow(request.matches, tracks, store)
            replace(tracks, output_guard=None).save(path)
            record_output(path, origin)
        with record_stage(folder, MATCHES.name) as record:
            record |= _report(Tracks.load(path), store)


def _get_layout(request: Request) -> Layout:
    return Layout(request.matches_size, request.matches_order, request.matches_frames)


def _hash_origin(request: Request, frames_key: str, config: Config) -> str:
    """Hash what a saved request tells about imported tracks, without its file or its code."""
    source = request.matches if request.tracker is None else request.tracker
    name = Path(source).name if isinstance(source, Path | str) else IN_MEMORY
    if request.tracker is None:
        return MATCHES.key({}, config, name, frames_key, vars(_get_layout(request)))
    return TRACKER.key({"frames": frames_key}, config, name)


def _import_from_tracker(
    tracker: TrackerFunction, origin: str, store: Store, config: Config, video: VideoSource | None
) -> None:
    """Call a tracker and save its tracks, unless they are up to date."""
    path = RunPaths(store.run).matches
    key = origin + hash_tracker_inputs(tracker, store, config)
    if read_output_key(path) == key:
        log.info("reusing the tracks of %s", describe_tracker(tracker))
        return
    tracks = run_tracker(tracker, store, config, choose_device(config.device), video)
    try:
        advice = "check its coordinates, or leave out --tracker"
        require_agreement(verify_tracks(tracks, store), describe_tracker(tracker), advice)
    except OmniError:
        discard_batches(store)  # a repaired tracker must be called again
        raise
    tracks.save(path)
    record_output(path, key)
    discard_batches(store)


def _report(tracks: Tracks, store: Store) -> dict[str, float | None]:
    """Log how much of the tracks is used, and return the entries of `report.json`."""
    verdict = verify_tracks(tracks, store)
    log.log(
        logging.INFO if verdict.used >= 0.8 * verdict.total else logging.WARNING,
        "imported tracks: %d of %d are used; %d of %d compared agree with confident optical flow%s",
        verdict.used,
        verdict.total,
        verdict.agreeing,
        verdict.compared,
        "" if verdict.noise is None else f"; their noise is about {verdict.noise:g} px",
    )
    missing = np.flatnonzero(~np.isin(store.timeline.numbers, tracks.timeline.numbers))
    if len(missing):
        log.warning(
            "the imported tracks cover %d of %d frames, and the other frames (%s) use optical "
            "flow alone: give --matches with all frames to cover them",
            store.num_frames - len(missing),
            store.num_frames,
            textwrap.shorten(store.timeline.format_frames(missing.tolist()), 60),
        )
    counts = {name: getattr(verdict, name) for name in ("total", "used", "compared", "agreeing")}
    return counts | {"noise_px": verdict.noise, "covered_frames": store.num_frames - len(missing)}
