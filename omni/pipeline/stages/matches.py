"""Bring another tracker's tracks into a run, unless they are in another coordinate system.

A run keeps them in `matches.npz`, in original pixels and with their source frame numbers.
"""

import logging
from dataclasses import dataclass, replace
from pathlib import Path

import numpy as np
import torch

from omni.config import Config
from omni.correspondences.external_tracker import (
    TrackerFunction,
    describe_tracker,
    discard_batches,
    hash_tracker_inputs,
    resolve_tracker,
    run_tracker,
)
from omni.correspondences.imported.conversion import (
    Layout,
    Matches,
    check_against_flow,
    is_given,
    read_matches,
    require_agreement,
)
from omni.correspondences.imported.verification import verify_tracks
from omni.errors import OmniError, reject_options
from omni.io.protection import ProtectedInputs, record_inputs
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.runtime.device import choose_device
from omni.runtime.files import remove
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.options import InputFile, SavedOptions
from omni.storage.report import read_output_key, record_output, record_stage, reset_timing
from omni.storage.stage import MATCHES
from omni.storage.store import Store

__all__ = ["OtherTracker", "import_matches", "load_matches"]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class OtherTracker:
    """Where the imported tracks of a run come from. By default, it keeps those that it has.

    Attributes:
        matches: Tracks to import; see `Matches`.
        tracker: Tracker to call instead, unless the run has the tracks of its `cache_key`.
        layout: How to read `matches`.
    """

    matches: Matches = None
    tracker: TrackerFunction | str | None = None
    layout: Layout = Layout()

    def check(self, video: VideoSource | None) -> None:
        """Make the checks of `import_matches` that need no preprocessing, and raise its errors."""
        if is_given(self.matches):
            reject_options("--matches already gives the tracks", tracker=self.tracker)
            if video is not None:
                read_matches(self.matches, self.layout, video.timeline, video.size)
        else:
            options = {f"matches_{name}": value for name, value in vars(self.layout).items()}
            reject_options("no tracks are given with --matches", **options)
        if self.tracker is not None:
            resolve_tracker(self.tracker, torch.device("cpu"))  # loads no model yet


def load_matches(folder: Path) -> Tracks | None:
    """Load the imported tracks of a run, if it has any."""
    path = RunPaths(folder).matches
    return Tracks.load(path) if path.is_file() else None


def import_matches(
    store: Store, config: Config, other: OtherTracker, video: VideoSource | None = None
) -> None:
    """Replace, drop or keep the imported tracks of a run, and report on them.

    Args:
        store: Preprocessed video.
        config: Settings of the run.
        other: Origin of the tracks.
        video: Source video, whose frames a tracker receives instead of the stored ones.

    Raises:
        OmniError: The tracks are unreadable, lie outside the video in space or time, or contradict
            confident optical flow; or the tracker fails. The run keeps the tracks that it had.
    """
    folder, path = store.run, RunPaths(store.run).matches
    with lock_run(folder):
        if is_given(other.matches):
            ProtectedInputs(other.matches).check_folders([folder], [path.name])
            tracks = read_matches(other.matches, other.layout, store.timeline, store.video_size)
            check_against_flow(other.matches, tracks, store)
            record_inputs(folder, {"matches": other.matches})
            replace(tracks, output_guard=None).save(path)
        elif other.tracker is not None:
            _import_from_tracker(store, config, other, video)
        elif other.matches is not None:
            remove(path)
            discard_batches(store)
            reset_timing(folder, MATCHES.name)
        if other.matches is not None or other.tracker is not None:
            options = SavedOptions.read(folder)
            options.matches = InputFile.describe(other.matches, folder)
            options.layout = other.layout.size, other.layout.order, other.layout.frames
            options.tracker = other.tracker if isinstance(other.tracker, str) else ""
            options.write(folder)
        if (stored := load_matches(folder)) is not None:
            with record_stage(folder, MATCHES.name) as record:
                record |= _report(stored, store)


def _import_from_tracker(
    store: Store, config: Config, other: OtherTracker, video: VideoSource | None
) -> None:
    """Call a tracker and save its tracks, unless they are up to date."""
    assert other.tracker is not None
    path, device = RunPaths(store.run).matches, choose_device(config.device)
    tracker = resolve_tracker(other.tracker, device)
    key = hash_tracker_inputs(tracker, store, config)
    if other.matches is None and read_output_key(path) == key:  # "none" asks for a new call
        log.info("reusing the tracks of %s", describe_tracker(tracker))
        return
    tracks = run_tracker(tracker, store, config, device, video)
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
        *(verdict.used, verdict.total, verdict.agreeing, verdict.compared),
        "" if verdict.noise is None else f"; their noise is about {verdict.noise:g} px",
    )
    missing = np.flatnonzero(~np.isin(store.timeline.numbers, tracks.timeline.numbers))
    if len(missing):
        log.warning(
            "the imported tracks cover %d of %d frames, and the other frames (%.60s) use optical "
            "flow alone: give --matches or --tracker again to cover them",
            *(store.num_frames - len(missing), store.num_frames),
            store.timeline.format_frames(missing.tolist()),
        )
    counts = {name: getattr(verdict, name) for name in ("total", "used", "compared", "agreeing")}
    return counts | {"noise_px": verdict.noise, "covered_frames": store.num_frames - len(missing)}
