"""Decide what a command does with the results of an earlier release, and say so.

With the video, it repeats the stages whose code has changed, and writes the outputs again. Without
the video it could neither repeat the preprocessing nor refine tracks, so it keeps what nothing but
the upgrade has outdated.
"""

import logging
from collections.abc import Collection, Iterator

import omni
from omni.pipeline.inputs import Inputs
from omni.pipeline.outputs.keys import (
    OutputKey,
    hash_output,
    hash_pixels,
    hash_queries,
    read_key,
)
from omni.pipeline.outputs.track_files import locate_tracks
from omni.pipeline.run import Run
from omni.pipeline.stored import has_usable_fit
from omni.storage.report import confirm_stages, describe_other_versions
from omni.storage.settings import read_settings
from omni.storage.stage import DENSE, FIT, LONG_TRACKS, MATCHES, PREVIEWS, QUALITY, TRACKS, Stage

__all__ = ["announce_upgrade", "confirm_upgrade", "find_kept_stages"]

log = logging.getLogger(__name__)


def find_kept_stages(inputs: Inputs) -> frozenset[Stage]:
    """Return the stages that a command must leave as an earlier release made them.

    Call this before the new settings are saved.
    """
    imports_again = MATCHES in inputs.stages and not inputs.keeps_matches
    if inputs.video is not None or inputs.overwrite or imports_again:
        return frozenset()
    run = Run(inputs.folder, inputs.saved_config, inputs.config.device)
    if FIT not in inputs.stages:
        run = run.without_fit()
    if not run.long_tracks.are_earlier and not _describe_versions(inputs):
        return frozenset()
    return frozenset(_list_upgraded_only(run, inputs)).intersection(inputs.stages)


def announce_upgrade(inputs: Inputs) -> None:
    """Warn if other versions have made stages of a command, and say what becomes of them."""
    if not (versions := _describe_versions(inputs)):
        return
    if inputs.kept:
        kept = ", ".join(s.title for s in inputs.stages if s.title and s in inputs.kept)
        outcome = (
            f"without the video they would come out worse, so they stay ({kept}). To renew them, "
            "restore the video, or add --overwrite"
        )
    else:
        outcome = (
            "because of the upgrade, the stages whose code has changed are computed again, and "
            "the outputs are written again"
        )
    log.warning(
        "%s has results of %s, and this is %s: %s",
        inputs.folder,
        versions,
        omni.__version__,
        outcome,
    )


def confirm_upgrade(inputs: Inputs) -> None:
    """Record which stages a finished command has upgraded, so that no later one announces them."""
    confirm_stages(inputs.folder, _list_records(_list_possible(inputs) - inputs.kept))


def _list_records(stages: Collection[Stage]) -> set[str]:
    """Return the entries of `report.json` that tell which version has made some stages."""
    return {"preprocess" if stage.plan else stage.name for stage in stages}


def _describe_versions(inputs: Inputs) -> str:
    return describe_other_versions(inputs.folder, _list_records(_list_possible(inputs)))


def _list_possible(inputs: Inputs) -> set[Stage]:
    """Return the stages of a command, less the preprocessing if it lacks the video for that."""
    return {stage for stage in inputs.stages if stage.run or inputs.video is not None}


def _list_upgraded_only(run: Run, inputs: Inputs) -> Iterator[Stage]:
    """Yield the stages whose stored results differ from the requested ones only by the release."""
    if not run.long_tracks.exist():
        return
    if FIT in inputs.stages and not has_usable_fit(run.store, run.config, run.long_tracks):
        return
    yield from (LONG_TRACKS, FIT)

    saved_config = read_settings(inputs.folder)

    def is_kept(key: OutputKey, stage: Stage) -> bool:
        expected = hash_output(run, stage)
        return (
            key.version not in ("", expected.version)
            and key.fit == expected.fit
            and stage.key(run.store.keys, saved_config) == expected.stage
        )

    path, stage = locate_tracks(run)
    key = read_key(path)
    if is_kept(key, stage) and key.queries == hash_queries(inputs.points, run.config):
        yield from (TRACKS, QUALITY)
    if is_kept(read_key(run.paths.overlay), PREVIEWS):
        yield PREVIEWS
    key = read_key(run.paths.dense)
    if is_kept(key, DENSE) and key.queries == hash_pixels(inputs.request):
        yield DENSE
