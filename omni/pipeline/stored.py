"""Read the long tracks and the fit that a run has stored, whichever release has made them.

An upgrade alone never makes a reader compute or rewrite them. `omni.pipeline.plan` has the
rules for the commands that process a run.
"""

import logging
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import chain

import numpy as np
import torch

from omni.config import Config, parse_config
from omni.correspondences.long_tracks import LongTracks
from omni.correspondences.passes import decode_long_tracks
from omni.errors import DamagedError, OmniError
from omni.field.checkpoint import load_checkpoint
from omni.field.loading import LoadedFit, is_fit_finished, load_fit
from omni.pipeline.motion.correspondences import (
    LongTrackFiles,
    assemble_files,
    compute_long_tracks,
    locate_long_tracks,
)
from omni.pipeline.motion.fit_key import hash_fit
from omni.runtime.threads import locked_property
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run, wait_for_turn
from omni.storage.releases import list_earlier_long_track_keys
from omni.storage.report import describe_other_versions
from omni.storage.results import WindowResults
from omni.storage.settings import read_settings
from omni.storage.stage import FIT, LONG_TRACKS
from omni.storage.store import Store

__all__ = ["LongTrackReader", "has_usable_fit", "open_fit"]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class _EarlierLongTracks:
    """The long tracks of an earlier release, of which the files `indices` have all frames."""

    files: WindowResults[LongTracks]
    indices: range

    def read(self, span: range) -> LongTracks:
        frames = {index: self.files.windows[index] for index in self.indices}
        tracks = assemble_files(frames, self.files.read, span)
        assert tracks is not None
        return tracks


class LongTrackReader:
    """Reads the long tracks of a run for its queries, and first computes any that are missing.

    Those that an earlier release has finished with the same inputs and settings are not missing.
    """

    def __init__(self, store: Store, config: Config):
        self._store = store
        self._config = config

    def read(self, span: range) -> LongTracks:
        """Call `LongTrackFiles.read`.

        Raises:
            OmniError: `compute_long_tracks` fails, or the run now has other long tracks.
        """
        try:
            return self._files.read(span)
        except DamagedError:  # the file has changed since the first query
            return self._complete().read(span)

    def exist(self) -> bool:
        """Return whether they can be read without computing any."""
        return self.are_earlier or not locate_long_tracks(self._store, self._config).list_missing()

    @property
    def are_earlier(self) -> bool:
        """Whether an earlier release has made them, and this one would make others."""
        return self._earlier is not None

    @locked_property
    def _earlier(self) -> _EarlierLongTracks | None:
        return None if self._store.spans else _find_earlier_long_tracks(self._store, self._config)

    @locked_property
    def _files(self) -> LongTrackFiles | _EarlierLongTracks:
        if self._store.spans:  # checking all files would cost more than most queries
            return locate_long_tracks(self._store, self._config)
        return self._earlier or self._complete()

    def _complete(self) -> LongTrackFiles:
        tracks = locate_long_tracks(self._store, self._config)
        if not tracks.list_missing():
            return tracks
        with wait_for_turn(self._store.run):
            return self._compute(tracks) if tracks.list_missing() else tracks

    def _compute(self, tracks: LongTrackFiles) -> LongTrackFiles:
        """Compute the missing files, unless they would replace the tracks of a later command."""
        folder = self._store.run
        with lock_run(folder):
            saved = locate_long_tracks(Store.open(folder), read_settings(folder) or self._config)
            is_outdated = saved.files.key != tracks.files.key
            if is_outdated and len(saved.list_missing()) < len(saved.files.windows):
                raise OmniError(
                    f"{folder} has been tracked with other settings or inputs than this open run "
                    "has: open it again with omni.load"
                )
            log.info("computing the long tracks of %s, which later queries reuse", folder)
            return compute_long_tracks(self._store, self._config)


def _find_earlier_long_tracks(store: Store, config: Config) -> _EarlierLongTracks | None:
    """Open them by the frames that their files list, because the plan may have changed since."""
    folder = RunPaths(store.run.absolute()).long_tracks
    keys = list_earlier_long_track_keys(store.keys, config)
    if (files := WindowResults.find(folder, keys, decode_long_tracks)) is None:
        return None
    spans = files.windows
    shots = store.shots
    first = 0
    if len(store.key_frames) < store.num_frames:  # only the last files, which ascend, count frames
        first = len(spans) - 1
        while first and spans[first - 1][0] < spans[first][0]:
            first -= 1
    covered = np.fromiter(chain(*spans[first:]), int)
    tracked = np.flatnonzero(shots[:-1] == shots[1:])  # a shot of one frame has no tracks
    if not np.isin(covered, store.span).all() or not np.isin([tracked, tracked + 1], covered).all():
        return None
    if not first and not _has_both_passes(spans, shots):
        return None
    return _EarlierLongTracks(files, range(first, len(spans)))


def _has_both_passes(spans: Sequence[Sequence[int]], shots: np.ndarray) -> bool:
    """Return whether the backward pass has repeated all windows but the last of each shot."""
    single = [span for span, count in Counter(map(tuple, spans)).items() if count == 1]
    return len(single) == len({shots[span[0]] for span in spans})


def open_fit(
    store: Store, config: Config, device: torch.device, long_tracks: LongTrackReader
) -> LoadedFit | None:
    """Call `load_fit`, and warn with the true reason if the fit is out of date."""
    folder = store.run
    fit = load_fit(RunPaths(folder).checkpoint, store, device)
    if fit and fit.finished and not _is_usable(fit.key, fit.config, store, config, long_tracks):
        reason = "its inputs or settings changed"
        versions = describe_other_versions(folder, [FIT.name])
        if versions and _has_same_settings(fit.config, config, store):
            reason = f"of the upgrade from {versions}"
        log.warning(
            "the fit of %s is out of date because %s: run `omni fit %s`", folder, reason, folder
        )
    return fit


def has_usable_fit(store: Store, config: Config, long_tracks: LongTrackReader) -> bool:
    """Return whether a run has a finished fit that nothing but an upgrade has outdated."""
    checkpoint = RunPaths(store.run).checkpoint
    try:
        state = load_checkpoint(checkpoint)
        trained_with = parse_config(state.get("config"), str(checkpoint))
    except OmniError:
        return False
    key = hash_fit(store, config) if store.spans else state["key"]
    return (
        state["frames_key"] == store.hash_up_to(0)["frames"]
        and is_fit_finished(checkpoint, key)
        and _is_usable(key, trained_with, store, config, long_tracks)
    )


def _is_usable(
    key: str, trained_with: Config, store: Store, config: Config, long_tracks: LongTrackReader
) -> bool:
    if long_tracks.are_earlier:
        return _has_same_settings(trained_with, config, store)
    if key == hash_fit(store, config):
        return True
    # Only the code of the fit has changed if its release has made the present long tracks too.
    made_fit = describe_other_versions(store.run, [FIT.name])
    return (
        bool(made_fit)
        and made_fit == describe_other_versions(store.run, [LONG_TRACKS.name])
        and _has_same_settings(trained_with, config, store)
        and long_tracks.exist()
    )


def _has_same_settings(first: Config, second: Config, store: Store) -> bool:
    return FIT.key(store.keys, first) == FIT.key(store.keys, second)
