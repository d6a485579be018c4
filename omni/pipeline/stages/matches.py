"""Bring another tracker's tracks into a run, unless they are in another coordinate system.

A run keeps them in `matches.npz`, in original pixels and with their source frame numbers.
"""

import logging
from dataclasses import replace
from pathlib import Path

import numpy as np
import torch

from omni.correspondences.imported.calling import (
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
from omni.correspondences.imported.verification import (
    verify_tracks,
)
from omni.errors import OmniError, reject_options
from omni.io.protection import ProtectedInputs, record_inputs
from omni.io.tracks.api import Tracks
from omni.io.video.source import VideoSource
from omni.pipeline.loading import open_locked, open_preprocessed
from omni.pipeline.run import Run
from omni.runtime.files import remove
from omni.runtime.hashing import digest, digest_files
from omni.storage.report import record_stage, reset_timing
from omni.storage.store import Store

__all__ = ["check_matches", "import_matches"]

log = logging.getLogger(__name__)


def check_matches(
    matches: Matches,
    tracker: TrackerFunction | str | None,
    layout: Layout,
    video: VideoSource | None,
) -> None:
    """Make the checks of `import_matches` that need no preprocessing, and raise its errors."""
    if is_given(matches):
        reject_options("--matches already gives the tracks", tracker=tracker)
        if video is not None:
            read_matches(matches, layout, video.timeline, video.size)
    else:
        options = {f"matches_{name}": value for name, value in vars(layout).items()}
        reject_options("no tracks are given with --matches", **options)
    if tracker is not None:
        resolve_tracker(tracker, torch.device("cpu"))  # loads no model yet


def import_matches(
    run: Run | Path | str,
    matches: Matches = None,
    tracker: TrackerFunction | str | None = None,
    layout: Layout | None = None,
    video: VideoSource | None = None,
) -> None:
    """Replace, drop or keep the imported tracks of a preprocessed run, and report on them.

    Args:
        run: Open run or run folder.
        matches: Tracks to import; see `Matches`.
        tracker: TrackerFunction to call instead, unless the run has the tracks of its `cache_key`.
        layout: How to read `matches`.
        video: Source video, whose frames the tracker receives.

    Raises:
        OmniError: The tracks are unreadable, have another scale, axis order or time, or contradict
            confident optical flow; or the tracker fails. The run keeps the tracks that it had.
    """
    with open_locked(run, open_preprocessed) as opened:
        store, path, layout = opened.store, opened.paths.matches, layout or Layout()
        tracks, key = None, ""
        if is_given(matches):
            ProtectedInputs(matches).check_folders([opened.folder], [path.name])
            tracks = read_matches(matches, layout, store.timeline, store.video_size)
            check_against_flow(matches, layout, tracks, store)
            record_inputs(opened.folder, {"matches": matches})
        elif tracker is not None:
            function = resolve_tracker(tracker, opened.device)
            key = hash_tracker_inputs(function, store, opened.config)
            recorded = opened.report.get("stages", {}).get("matches", {}).get("tracker")
            if matches is None and recorded == digest(key, digest_files(path)):
                log.info("reusing the tracks of %s", describe_tracker(function))
            else:
                tracks = _run_checked_tracker(function, opened, video)
        elif matches is not None:
            remove(path)
            discard_batches(store)
            reset_timing(opened.folder, "matches")
        if tracks is not None:
            replace(tracks, output_guard=None).save(path)
        opened.state.reload()
        if (stored := opened.state.load_matches()) is not None:
            with record_stage(opened.folder, "matches") as record:
                record |= _report(stored, store)
                if key:
                    record["tracker"] = digest(key, digest_files(path))
        if key:
            discard_batches(store)


def _run_checked_tracker(tracker: TrackerFunction, run: Run, video: VideoSource | None) -> Tracks:
    tracks = run_tracker(tracker, run.store, run.config, run.device, video)
    try:
        advice = "check its coordinates, or leave out --tracker"
        require_agreement(verify_tracks(tracks, run.store), describe_tracker(tracker), advice)
    except OmniError:
        discard_batches(run.store)  # a repaired tracker must be called again
        raise
    return tracks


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
