"""Complete the request of a command, and open and validate its inputs. Nothing is written."""

import logging
import os
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from omni.cluster.api import Cluster
from omni.config import Config, load_config, preset_for, presets
from omni.errors import OmniError
from omni.geometry.queries import check_queries, parse_points
from omni.io.images.numbering import list_sequence_files
from omni.io.protection import ProtectedInputs
from omni.io.tracks.queries import read_valid_queries
from omni.pipeline.inputs import Inputs
from omni.pipeline.motion.matches import check_matches, has_matches
from omni.pipeline.request import OPTIONS, Command, Request, format_option, parse_key
from omni.pipeline.saved_request import IN_MEMORY, SavedRequest, read_request
from omni.pipeline.stages.additions import can_add_network
from omni.pipeline.videos import advise_on_missing_video, open_run_video
from omni.preprocess.flow.registry import flow_weights, settle_provider
from omni.preprocess.objects.clicks import resolve_masks
from omni.runtime.device import choose_device
from omni.storage.layout import RunPaths, see_work_in_progress
from omni.storage.settings import read_settings
from omni.storage.store import Store
from omni.tracking.grid import check_every, check_label, check_output_frame, check_stride

__all__ = ["open_inputs"]

log = logging.getLogger(__name__)

_LAYER_SETTING = "data.remove_fixed_pattern"


@see_work_in_progress()
def open_inputs(
    command: Command,
    video: Path | None,
    folder: Path,
    options: Mapping[str, Any],
    *,
    continues: bool = False,
    cluster: Cluster | None = None,
    device: str | None = None,
) -> Inputs:
    """Resolve the settings of a command, open its video, and validate the other inputs against it.

    Args:
        command: Command that was given.
        video: Video file, folder of frames or pattern. None stands for that of the run.
        folder: Run folder, which need not exist.
        options: The attributes of `Request` that were given.
        continues: Whether the others come from the saved request, instead of having defaults.
        cluster: Cluster to use instead of this machine.
        device: Compute device of this command only.

    Raises:
        OmniError: An input or setting is missing, invalid or inconsistent with the video, a
            resource is unavailable, or the folder holds the run of another video.
    """
    previous = read_request(folder)
    if previous is None:
        if continues or video is None:
            raise OmniError(
                f"{RunPaths(folder).request} is missing or damaged: give the video and all "
                f"options, as in `omni optimize VIDEO -o {folder} [options]`"
            )
        previous = SavedRequest(video, Request())
    request = _complete_request(command, previous.request, options, continues)
    inherited = request.given.keys() - options.keys()

    preset = ""
    if request.config is None:
        preset = previous.preset or preset_for([f"device={device}"] if device else request.settings)
    saved_config = _load_settings(folder, request, preset, inherited)
    if _predates_layer_detection(folder, request, saved_config):
        request = request.update({"overrides": (f"{_LAYER_SETTING}=false",)})
        saved_config = _load_settings(folder, request, preset, inherited)
    config = replace(saved_config, device=device or saved_config.device)

    path = video or previous.video
    weights = (config.flow.weights, config.descriptors.weights)
    protected = ProtectedInputs(path, request.masks, request.queries, request.matches, *weights)
    protected.check_run_folders(folder)
    try:
        source = open_run_video(path, folder, config)
    except OmniError:
        if video is not None or not _is_gone(path):
            raise
        raise OmniError(
            f"the video of {folder} is no longer at {path}, but its preprocessing needs it: "
            f"{advise_on_missing_video(folder)}"
        ) from None
    check_output_frame(config, (source or Store(folder)).num_frames)

    if cluster:
        cluster.connect(folder, config.device)
    on_gpu = cluster.has_gpus if cluster else choose_device(config.device).type != "cpu"
    saved = SavedRequest(path, request, preset)
    inputs = Inputs(command, folder, saved, continues, config, saved_config, source, cluster)
    flow_provider = _choose_flow_provider(inputs, on_gpu, previous.flow_provider)
    saved = replace(saved, flow_provider=flow_provider)
    inputs = replace(inputs, saved=saved, earlier_request=previous.request)
    if command in ("track", "optimize"):
        points, names = _read_points(inputs, inherited)
        inputs = replace(inputs, points=points, point_names=names)
    if command != "preprocess" and request.imports_tracks:
        inputs = replace(inputs, keeps_matches=_check_import(inputs, options))
    inputs = replace(inputs, masks=_read_masks(inputs, previous.request, inherited))
    if command == "optimize" and request.dense:
        _check_dense(inputs, inherited)
    _warn_if_renumbered(inputs, inherited)
    return inputs


def _choose_flow_provider(inputs: Inputs, on_gpu: bool, previous: str) -> str:
    """Return `SavedRequest.flow_provider`. The `previous` choice stays, except for a fallback."""
    flow = inputs.config.flow
    if flow.provider != "auto" or flow.weights:
        return ""
    if previous == "fallback":
        if inputs.keeps_networks or not flow_weights(flow, on_gpu):
            return previous
        if inputs.keeps_frames and not can_add_network(Store(inputs.folder), inputs.config):
            return previous
        return "raft"
    provider = settle_provider(flow, on_gpu, previous).provider
    return "fallback" if on_gpu and not previous and provider == "dis" else provider


def _complete_request(
    command: Command, saved: Request, options: Mapping[str, Any], continues: bool
) -> Request:
    """Take the options that are not given from the saved request, or from the defaults."""
    if not continues:
        # The options of later stages cannot change the result of this command.
        saved = replace(saved, **Request().select(OPTIONS[command]))
    request = saved.update(options)
    request.check()
    return request


def _load_settings(
    folder: Path, request: Request, preset: str, inherited: Collection[str]
) -> Config:
    base = request.config or preset
    if "config" in inherited and base not in presets() and _is_gone(base):
        stored = read_settings(folder)
        _check_substitute("config", base, folder, is_stored=stored is not None)
        base = stored or base
    return load_config(base, request.settings)


def _predates_layer_detection(folder: Path, request: Request, config: Config) -> bool:
    """Return whether only the default would outdate frames that omni 0.1 has stored."""
    is_given = _LAYER_SETTING in map(parse_key, request.overrides)
    stored = read_settings(folder)
    if is_given or config.data.remove_fixed_pattern != "auto" or stored is None:
        return False
    try:
        store = Store(folder)
    except OmniError:
        return False
    is_earlier = bool(store.keys["frames"]) and "fixed_layer" not in store.meta("frames")
    return is_earlier and stored.data.remove_fixed_pattern is False


def _read_points(
    inputs: Inputs, inherited: Collection[str]
) -> tuple[np.ndarray | None, list[str] | None]:
    """Return `Inputs.points` and `Inputs.point_names`."""
    request = inputs.request
    video = inputs.video
    timeline = (video or Store(inputs.folder)).timeline
    region = video.region(inputs.config.data.resolution) if video else Store(inputs.folder).region
    points = parse_points(request.points) if request.points else request.queries
    if points is None:
        return None, None
    if "queries" in inherited and _is_gone(points):
        _check_substitute("queries", points, inputs.folder, is_stored=False)
    with _name_saved_option({"queries", "points"}.intersection(inherited), inputs.folder):
        if isinstance(points, Path | str):
            return read_valid_queries(points, timeline, region, video or Store(inputs.folder))
        return check_queries(points, len(timeline.times), region), None


@contextmanager
def _name_saved_option(names: Collection[str], folder: Path) -> Iterator[None]:
    """Say in an `OmniError` that it concerns a saved option, if `names` holds one."""
    try:
        yield
    except OmniError as error:
        for name in names:
            raise OmniError(f"the saved {format_option(name)} of {folder}: {error}") from None
        raise


def _check_import(inputs: Inputs, options: Collection[str]) -> bool:
    """Check the origin of the imported tracks, and return whether the stored ones stand in."""
    request = inputs.request
    folder = inputs.folder
    name = "matches" if request.tracker is None else "tracker"
    if name not in options:
        is_stored = has_matches(folder, request, inputs.frames_key, inputs.config)
        if name == "tracker" and is_stored:
            return True
        if name == "tracker" and ":" in str(request.tracker):
            raise OmniError(
                f"{folder} needs new tracks from its tracker, but omni runs no code that only a "
                f"run folder names: if you trust it, add --tracker {request.tracker!s:.200} to "
                f"`omni optimize {folder}`, or drop it with `omni optimize VIDEO -o {folder} "
                "[options]`"
            )
        if request.tracker == IN_MEMORY or _is_gone(request.matches):
            _check_substitute(name, getattr(request, name), folder, is_stored)
            return True
    check_matches(request, inputs.video)
    return False


def _read_masks(
    inputs: Inputs, previous: Request, inherited: Collection[str]
) -> dict[int, np.ndarray] | None:
    request = inputs.request
    folder = inputs.folder
    if inputs.video is None:
        if _identify_masks(request) != _identify_masks(previous):
            raise OmniError(
                f"{inputs.saved.video} does not exist, but a change of --masks or --object needs "
                "it: restore the video"
            )
        return None
    if "masks" in inherited and _is_gone(request.masks):
        is_stored = inputs.keeps_frames and Store(folder).has("masks")
        _check_substitute("masks", request.masks, folder, is_stored)
        return None
    device = inputs.config.device
    return resolve_masks(request.masks, request.objects, inputs.video, folder, device) or {}


def _identify_masks(request: Request) -> tuple[object, ...]:
    masks = request.masks
    name = os.path.realpath(masks) if isinstance(masks, Path | str) else type(masks)
    return name, *request.objects


def _is_gone(value: object) -> bool:
    """Return whether an option names a file, folder or pattern that does not exist."""
    if not isinstance(value, Path | str):
        return False
    return not os.path.exists(value) and not list_sequence_files(Path(value))


def _check_substitute(name: str, value: object, folder: Path, is_stored: bool) -> None:
    """Raise `OmniError` for a saved input that is gone, unless the run has stored what it needs."""
    option = format_option(name)
    if not is_stored:
        problem = "was given in Python" if value == IN_MEMORY else f"is no longer at {value}"
        raise OmniError(
            f"the saved {option} of {folder} {problem}, but this command needs it: give {option} "
            f"again, or drop it with `omni optimize VIDEO -o {folder} [options]`"
        )
    if value != IN_MEMORY:
        log.warning("%s no longer exists: using what %s has stored of it", value, folder)


def _check_dense(inputs: Inputs, inherited: Collection[str]) -> None:
    """Raise `OmniError` for a selection of pixels that would be refused only after the fit."""
    request = inputs.request
    timeline = (inputs.video or Store(inputs.folder)).timeline
    check_every(request.every, len(request.frame))
    check_stride(request.grid)
    check_label("--label", request.label)
    with _name_saved_option({"frame"}.intersection(inherited), inputs.folder):
        if len(set(map(timeline.index, request.frame))) < len(request.frame):
            raise OmniError("the frames are repeated: give each --frame once")
    if request.label is None or inputs.masks is None:
        return
    labels = []
    if inputs.masks:
        labels = sorted({0}.union(*(np.unique(mask).tolist() for mask in inputs.masks.values())))
    elif inputs.config.objects.provider != "none":
        return  # automatic labels count on through the video, and are known only after that stage
    if request.label not in labels:
        raise OmniError(
            f"no object can have --label {request.label} (possible: "
            f"{', '.join(map(str, labels)) or 'none'}): choose another, or give --masks or --object"
        )


def _warn_if_renumbered(inputs: Inputs, inherited: Collection[str]) -> None:
    """Warn if saved options hold frame indices, which now stand for other source frames."""
    names = [name for name in ("masks", "objects", "queries", "points") if name in inherited]
    if not names or inputs.video is None:
        return
    try:
        old = Store.open(inputs.folder).timeline
        new = inputs.video.timeline
    except OmniError:  # there are no results to compare with
        return
    if any(a != b for a, b in zip(old.numbers, new.numbers, strict=False)):
        log.warning(
            "the frame indices in the saved %s now count the frames %s instead of %s",
            " and ".join(map(format_option, names)),
            new.describe(),
            old.describe(),
        )
