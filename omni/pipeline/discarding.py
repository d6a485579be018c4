"""Refuse a command that would discard finished work by accident.

An option that is given says what the user wants. One that is left out may just be forgotten, so it
must not cost anything without `--overwrite`. Nor must a missing video.
"""

import logging
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import omni
from omni.config import Config
from omni.config.merging import flatten_settings
from omni.errors import OmniError
from omni.pipeline.inputs import Inputs
from omni.pipeline.outputs.keys import hash_pixels, hash_queries, read_key
from omni.pipeline.outputs.track_files import refuse_unrefined
from omni.pipeline.request import (
    DATA_OPTIONS,
    DENSE_OPTIONS,
    IMPORT_OPTIONS,
    Request,
    format_option,
    parse_key,
)
from omni.pipeline.saved_request import IN_MEMORY, SavedRequest, read_request
from omni.runtime import files
from omni.storage import stage as stages
from omni.storage.layout import RunPaths
from omni.storage.manifest import read_source_record
from omni.storage.report import read_output_key, reset_timing
from omni.storage.settings import read_settings
from omni.storage.stage import Stage
from omni.storage.store import Store
from omni.tracking.factory import needs_original_frames

__all__ = ["check_discards", "discard_unwanted"]

log = logging.getLogger(__name__)

_UNKNOWN_REQUEST = Request(
    config=IN_MEMORY, masks=IN_MEMORY, queries=IN_MEMORY, matches=IN_MEMORY, dense=True
)
"""Stands in for a damaged request, which may have had any option."""


def check_discards(inputs: Inputs) -> None:
    """Raise `OmniError` if a command needs `--overwrite`."""
    folder = inputs.folder
    if not inputs.continues:
        saved = read_request(folder)
        previous = saved or SavedRequest(inputs.saved.video, _UNKNOWN_REQUEST)
        losses = [*_find_lost_by_settings(previous, inputs), *_find_lost_files(previous, inputs)]
        options = ", ".join(dict.fromkeys(option for option, _ in losses))
        results = ", ".join(dict.fromkeys(result for _, result in losses))
        if losses and saved:
            raise OmniError(
                f"{folder} was made with {options}, and leaving that out would discard {results}: "
                f"continue with the saved options by `omni {inputs.command} {folder} [options]`, "
                "or add --overwrite (overwrite=True in Python)"
            )
        if losses:
            raise OmniError(
                f"{RunPaths(folder).request} is missing or damaged, and this command would discard "
                f"{results}: repeat the options of the run ({options}), or add --overwrite"
            )
    if inputs.video is None:
        _check_refinement(inputs)


def discard_unwanted(inputs: Inputs) -> None:
    """Remove the results that no stage would replace, although they no longer belong to the run.

    Call this before the new settings are saved.
    """
    paths = RunPaths(inputs.folder)
    request = inputs.request
    if paths.matches.exists() and (not request.imports_tracks or _changes_video(inputs)):
        files.remove(paths.matches)
        reset_timing(paths.folder, stages.MATCHES.name)
        log.info("removed the imported tracks of the earlier request: %s", paths.matches)
    if not request.dense and read_output_key(paths.dense):
        files.remove(paths.dense)
        files.remove(paths.dense_video)
        log.info("removed the dense tracks of the earlier request: %s", paths.dense)


def _check_refinement(inputs: Inputs) -> None:
    """Refuse before any work what writing the tracks without the video would refuse after it."""
    paths = RunPaths(inputs.folder)
    config = inputs.config
    has_fit = stages.FIT in inputs.stages
    if not needs_original_frames(config, has_fit):
        return
    points = hash_queries(inputs.points, config)
    outputs = {
        stages.TRACKS: (
            (paths.tracks, stages.TRACKS, points)
            if has_fit
            else (paths.unfitted_tracks, stages.UNFITTED_TRACKS, points)
        ),
        stages.DENSE: (paths.dense, stages.DENSE, hash_pixels(inputs.request)),
    }
    keys = Store(inputs.folder).keys
    for writer, (path, stage, queries) in outputs.items():
        if writer in inputs.stages and writer not in inputs.kept:
            recorded = read_key(path)
            if (recorded.stage, recorded.version) != (stage.key(keys, config), omni.__version__):
                refuse_unrefined(path, queries)


def _find_lost_by_settings(previous: SavedRequest, inputs: Inputs) -> Iterator[tuple[str, str]]:
    """Yield each left-out option that changes a setting, with each result that depends on it."""
    results = _list_results(RunPaths(inputs.folder))
    for key in _list_changed_settings(previous, inputs):
        if _find_override(inputs.request, key):
            continue
        option = _find_override(previous.request, key)
        if not option and previous.request.config and not inputs.request.config:
            option = f"--config {Path(str(previous.request.config)).name}"
            option = option.removesuffix(f" {IN_MEMORY}")
        if option:
            yield from ((option, name) for stage, name in results if stage.depends_on(key))


def _list_changed_settings(previous: SavedRequest, inputs: Inputs) -> list[str]:
    """List the keys of the settings whose meaning for this video changes."""
    new = flatten_settings(_spell_out(inputs.saved_config, inputs.saved.flow_provider))
    if (config := read_settings(inputs.folder)) is None:
        return list(new)
    old = flatten_settings(_spell_out(config, previous.flow_provider or inputs.saved.flow_provider))
    changed = [key for key in new if new[key] != old[key]]
    if inputs.keeps_frames:  # as when --frames selected the whole video
        return [key for key in changed if not stages.FRAMES.depends_on(key)]
    return changed


def _spell_out(config: Config, flow_provider: str) -> Config:
    """Replace each provider `auto` by the one that it selects."""
    flow = config.flow
    if flow.provider == "auto":
        flow = replace(flow, provider="dis" if flow_provider in ("dis", "fallback") else "raft")
    descriptors = config.descriptors
    if descriptors.provider == "auto":
        descriptors = replace(descriptors, provider="dinov2")
    objects = config.objects
    if objects.provider == "auto":
        objects = replace(objects, provider="sam2")
    return replace(config, flow=flow, descriptors=descriptors, objects=objects)


def _find_override(request: Request, key: str) -> str:
    """Return the option that sets a setting or its section, as on the command line, or else ""."""
    for name in DATA_OPTIONS:
        if key == f"data.{name}" and getattr(request, name):
            return f"--{name} {getattr(request, name)}"
    for text in reversed(request.overrides):
        if f"{key}.".startswith(f"{parse_key(text)}."):
            return f"--set {text}"
    return ""


def _list_results(paths: RunPaths) -> list[tuple[Stage, str]]:
    """List the stages that have files, finished or not, with their names for messages."""
    preprocessing = stages.list_preprocessing()
    results = [(stage, "the preprocessing") for stage in preprocessing if _has_stage(paths, stage)]
    if any(paths.long_tracks.glob("*.npz")):
        results.append((stages.LONG_TRACKS, "the long tracks"))
    if paths.checkpoint.exists() or paths.warm_start.exists() or any(paths.windows.glob("*")):
        results.append((stages.FIT, "the fit"))
    outputs = {
        stages.UNFITTED_TRACKS: paths.unfitted_tracks,
        stages.TRACKS: paths.tracks,
        stages.DENSE: paths.dense,
    }
    return results + [(stage, path.name) for stage, path in outputs.items() if path.exists()]


def _has_stage(paths: RunPaths, stage: Stage) -> bool:
    return any(paths.store.glob(f"{stage.name}*"))


def _find_lost_files(previous: SavedRequest, inputs: Inputs) -> Iterator[tuple[str, str]]:
    """Yield each other left-out option with the result that it has made."""
    paths = RunPaths(inputs.folder)
    request = inputs.request
    # An option whose alternative is given is replaced rather than left out.
    left_out = previous.request.update(request.given).given.keys() - request.given.keys()
    results: dict[str, str] = {}
    if _has_stage(paths, stages.MASKS):
        results |= dict.fromkeys(("masks", "objects"), "the preprocessing")
    if paths.matches.exists() or any(paths.store.glob("tracker-*")):
        results |= dict.fromkeys(IMPORT_OPTIONS, "the imported tracks")
    unfitted = [paths.unfitted_tracks] if inputs.command == "track" else []
    for path in [*unfitted, paths.tracks]:
        if path.exists() and not read_key(path).is_grid:
            results |= dict.fromkeys(("queries", "points"), path.name)
    if paths.dense.exists() or any(paths.folder.glob(f".{paths.dense.name}.partial/*.npy")):
        results |= dict.fromkeys(("dense", *DENSE_OPTIONS), paths.dense.name)
    for name, result in results.items():
        if name in left_out:
            yield format_option(name), result


def _changes_video(inputs: Inputs) -> bool:
    """Return whether the content or the selection of the frames differs from the run's."""
    recorded = read_source_record(inputs.folder).get("fingerprint")
    return inputs.video is not None and recorded not in (None, inputs.video.fingerprint)
