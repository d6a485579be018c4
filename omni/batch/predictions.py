"""Compute and cache the predictions of a benchmark on one clip.

    RUN/predictions/METHOD-MODE-KEY.npz    tracks; KEY hashes inputs, settings, weights and code
    RUN/predictions/METHOD-MODE-KEY.json   time per stage
    RUN/provenance.json                    hashes of the code and inputs behind the store and fit

A run folder normally keeps finished work across code changes, and keeps masks and `auto` choices
from earlier commands. A measurement must not depend on that history, so this module discards
whatever a run in an empty folder would not reproduce.
"""

import json
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path, PurePath
from typing import Any, cast, get_args

import numpy as np
import torch
from pydantic import TypeAdapter, ValidationError

import omni.preprocess
from omni.config import Config, parse_config
from omni.config.merging import to_dict
from omni.errors import OmniError
from omni.evaluation.baselines import predict_baseline
from omni.evaluation.choices import FITTED_METHODS, METHODS, Baseline, Mode
from omni.evaluation.lucas_kanade import track_lucas_kanade
from omni.evaluation.metrics import sample_queries
from omni.evaluation.truth import Truth, load_truth
from omni.geometry.coords import rescale
from omni.io.masks import load_masks
from omni.io.tracks.api import Tracks
from omni.io.video.source import open_configured_video
from omni.pipeline.inputs import open_inputs
from omni.pipeline.optimize import fit
from omni.pipeline.run import Run
from omni.pipeline.stages.preprocessing import preprocess
from omni.runtime.device import choose_device
from omni.runtime.files import make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest, digest_files
from omni.runtime.threads import torch_threads
from omni.storage.layout import RunPaths
from omni.storage.report import reset_timing
from omni.storage.store import Store

__all__ = [
    "Experiment",
    "PredictionCache",
    "define_experiment",
    "predict_clip",
    "predict_queries",
    "predict_tracks",
]

_UNHASHED_SOURCES = ("apps", "cli", "config", "viewer", "viz")
_PREDICT_SOURCES = ("tracking", "evaluation", "pipeline/outputs", "pipeline/run.py")
_FIT_SOURCES = (
    "correspondences",
    "field",
    "pipeline/optimize.py",
    "pipeline/stages/correspondences.py",
    "pipeline/stages/fitting.py",
)
_IGNORED_SOURCES = {
    "preprocess": (*_UNHASHED_SOURCES, *_PREDICT_SOURCES, *_FIT_SOURCES),
    "fit": (*_UNHASHED_SOURCES, *_PREDICT_SOURCES),
    "predict": _UNHASHED_SOURCES,
}
"""Paths within omni that cannot change each stage's result. All others, such as a new module, can.
"fit" includes the long tracks. The settings are hashed by their values instead."""

_FIT_SETTINGS = ("seed", "model", "sampling", "loss", "optim")
"""Settings that do not affect the methods without a fit."""

_SOURCE_SUFFIXES = (".py", ".json", ".safetensors")


@dataclass(frozen=True)
class Experiment:
    """The JSON-serializable description of a benchmark that all its workers share.

    Attributes:
        settings: Resolved configuration.
        methods: Names from METHODS.
        modes: Query modes.
        resolved: The `device` type, and the `flow`, `descriptors` and `objects` providers with
            their weights.
        code: Hash of the source code of each stage.
        reuse: Stages to keep even if other code computed them.
    """

    settings: dict[str, Any]
    methods: list[str]
    modes: list[Mode]
    resolved: dict[str, str]
    code: dict[str, str]
    reuse: list[str]

    @cached_property
    def config(self) -> Config:
        """Parsed settings."""
        return parse_config(self.settings, "the benchmark")


def define_experiment(
    config: Config, methods: Sequence[str], modes: Sequence[Mode], reuse: Sequence[str]
) -> Experiment:
    """Resolve the `auto` settings and hash the source code; see `Experiment` for the arguments.

    Raises:
        OmniError: No method or mode, an unknown one, or the device or weights are unavailable.
    """
    from omni.preprocess.descriptors import descriptor_weights
    from omni.preprocess.flow.registry import resolve_provider
    from omni.preprocess.objects.stage import segmentation_weights

    for option, given, known in (("methods", methods, METHODS), ("modes", modes, get_args(Mode))):
        if not given or not set(given) <= set(known):
            raise OmniError(f"invalid --{option} {list(given)}: choose from {', '.join(known)}")
    device, weights = choose_device(config.device), descriptor_weights(config.descriptors)
    if weights is None:
        config = replace(config, descriptors=replace(config.descriptors, provider="none"))
    segmentation = segmentation_weights(config.objects)
    resolved = {
        "device": device.type,
        "flow": resolve_provider(config.flow, str(device)).name,
        "descriptors": weights.name if weights else "none",
        "objects": segmentation.name if segmentation else "none",
    }
    code = {stage: _hash_sources(ignored) for stage, ignored in _IGNORED_SOURCES.items()}
    return Experiment(
        to_dict(config),
        [*dict.fromkeys(methods)],
        [*dict.fromkeys(modes)],
        resolved,
        code,
        [*reuse],
    )


def _hash_sources(ignored: Sequence[str]) -> str:
    sources = _find_sources().items()
    files = (file for name, file in sources if not any(map(name.is_relative_to, ignored)))
    return digest(sorted(digest_files(*files)))


def _find_sources() -> dict[PurePath, Path]:
    """Find the source and data files of omni, by their paths within the installed package."""
    # In a checkout, `omni.preprocess` lies outside the folder of `omni`.
    folders = {"": Path(omni.__path__[0]), "preprocess": Path(omni.preprocess.__path__[0])}
    return {
        PurePath(name, file.relative_to(folder)): file
        for name, folder in folders.items()
        for file in folder.rglob("*")
        if file.suffix in _SOURCE_SUFFIXES
    }


class PredictionCache:
    """The predictions of an experiment on one clip.

    Args:
        experiment: Settings, methods and modes.
        video: Path of the video.
        truth: Path of the ground truth, from which the queries are drawn.
        masks: Folder of input masks; empty for none.
        folder: Run folder, which need not exist.

    Attributes:
        code: Hash of the code behind each stage, which is older than the experiment's if reused.
        outdated: The stages "preprocess" and "fit", if other code computed them and they are not
            reused.
        input_key: Hash of the inputs and settings of preprocessing.

    Raises:
        OmniError: The video or ground truth is unreadable, or their lengths differ.
    """

    def __init__(self, experiment: Experiment, video: str, truth: str, masks: str, folder: Path):
        self.experiment, self.folder, self.truth = experiment, folder, load_truth(truth)
        source = open_configured_video(video, experiment.config.data)
        length = self.truth.tracks.shape[1]
        if len(source) != length:
            raise OmniError(
                f"{len(source)} frames are read from {video}, but its ground truth has {length}: "
                "use the whole clip, without data.start, data.stop, data.stride or data.frames"
            )
        provenance = _read_provenance(folder)
        reused = {stage: provenance[stage] for stage in experiment.reuse if stage in provenance}
        self.code = experiment.code | reused
        self.outdated = [
            stage
            for stage in ("preprocess", "fit")
            if provenance.get(stage, self.code[stage]) != self.code[stage]
        ]
        settings = {k: v for k, v in experiment.settings.items() if k not in ("threads", "device")}
        self._fit_settings = [settings.pop(name) for name in _FIT_SETTINGS]
        settings["flow"] = settings["flow"] | {"workers": 0, "provider": ""}  # see `resolved`
        files = sorted(Path(masks).iterdir()) if masks else []
        labels = [file.name for file in files], digest_files(*files)
        self.input_key = digest(source.fingerprint, settings, experiment.resolved, labels)

    def locate(self, method: str, mode: Mode) -> Path:
        """Return the path of a prediction, which may not exist yet."""
        points = sample_queries(self.truth, mode).query_points.tolist()
        fitted = (self.code["fit"], self._fit_settings) if method in FITTED_METHODS else ()
        code = self.code["preprocess"], self.code["predict"]
        key = digest(self.input_key, code, fitted, points, self.truth.size)
        return RunPaths(self.folder).predictions / f"{method}-{mode}-{key}.npz"

    def load(self, method: str, mode: Mode) -> tuple[Tracks, dict[str, Any]] | None:
        """Load a prediction and its times; return None if either is missing or damaged."""
        path = self.locate(method, mode)
        times = read_json(path.with_suffix(".json"))
        try:
            return (Tracks.load(path), times) if isinstance(times, dict) else None
        except OmniError:
            return None

    def save(self, method: str, mode: Mode, tracks: Tracks, times: dict[str, Any]) -> None:
        """Save a prediction and its times."""
        path = self.locate(method, mode)
        make_folder(path.parent)
        replace(tracks, output_guard=None).save(path)  # the run writes its own file
        write_atomic(path.with_suffix(".json"), json.dumps(times).encode())

    def list_required(self) -> list[tuple[str, Mode]]:
        """List the experiment's (method, mode) pairs, without modes that yield no queries."""
        modes = [
            mode for mode in self.experiment.modes if len(sample_queries(self.truth, mode).tracks)
        ]
        return [(method, mode) for mode in modes for method in self.experiment.methods]

    def list_missing(self) -> list[tuple[str, Mode]]:
        """List the (method, mode) pairs that remain to be computed."""
        return [pair for pair in self.list_required() if self.load(*pair) is None]


def predict_tracks(run: Run, method: str, query_points: np.ndarray) -> Tracks:
    """Track queries (N, 3) t, y, x with one of METHODS; FITTED_METHODS need a fitted run.

    Raises:
        OmniError: Unknown method, or queries outside the video.
    """
    if method == "optimize":
        return run.tracks(query_points)
    if method == "dense":
        return _predict_dense(run, query_points)
    if method == "field":
        return run.tracks(query_points, source="field")
    if method == "track":
        return run.without_fit().predictor.tracks(query_points)
    if method == "lk":
        return track_lucas_kanade(run.video, query_points)
    return predict_baseline(run.store, query_points, cast(Baseline, method))


def _predict_dense(run: Run, query_points: np.ndarray) -> Tracks:
    """Move each query (N, 3) like the dense track of the pixel that contains it."""
    size, frames = run.store.video_size, np.rint(query_points[:, 0]).astype(int)
    y, x = np.minimum(query_points[:, 1:].astype(int), np.subtract(size, 1)).T
    masks = {t: np.zeros(size, np.uint8) for t in np.unique(frames).tolist()}
    for t, mask in masks.items():
        mask[y[frames == t], x[frames == t]] = 1
    # `Run.dense` returns each pixel once, in this order.
    _, rows = np.unique(np.column_stack([frames, y, x]), axis=0, return_inverse=True)
    pixels = run.dense(list(masks), masks=masks).subset(rows)
    offset = (query_points - pixels.query_points)[:, None, :0:-1]
    return replace(pixels, tracks=pixels.tracks + offset, query_points=query_points)


def predict_queries(
    track: Callable[[np.ndarray], Tracks], store: Store, truth: Truth, mode: Mode
) -> Tracks:
    """Sample the queries of a mode, and track them with a function of queries in video pixels."""
    points, size = sample_queries(truth, mode).query_points.copy(), store.video_size
    if size != truth.size:
        points[:, :0:-1] = rescale(points[:, :0:-1], truth.size, size)
    # Manual annotations can lie slightly outside the frame.
    clamped = np.clip(points, 0, np.array([store.num_frames - 1, *size], np.float32))
    return replace(track(clamped), query_points=points)


def predict_clip(experiment: Experiment, video: str, truth: str, masks: str, folder: Path) -> None:
    """Compute the missing predictions of a clip, running only the stages that they need.

    The caller holds the lock of the run folder. See `PredictionCache` for the arguments.

    Raises:
        OmniError: Invalid input, or the run folder holds another video or imported matches.
    """
    cache, config = PredictionCache(experiment, video, truth, masks, folder), experiment.config
    if RunPaths(folder).matches.exists():
        raise OmniError(f"{folder} holds another tracker's matches: choose another folder with -o")
    threads = config.threads or torch.get_num_threads()
    config = replace(config, flow=replace(config.flow, workers=config.flow.workers or threads))
    missing = cache.list_missing()
    with torch_threads(threads):
        _update_store(config, cache, video, masks)
        run = Run(folder, config).uncorrected()
        for method, mode in missing:
            if method not in FITTED_METHODS:
                _predict(run, cache, method, mode)
        if remaining := [pair for pair in missing if pair[0] in FITTED_METHODS]:
            _update_fit(run, cache)
            for method, mode in remaining:
                _predict(run, cache, method, mode)


def _update_store(config: Config, cache: PredictionCache, video: str, masks: str) -> None:
    """Discard outdated preprocessing, and compute the missing part."""
    folder, code, previous = cache.folder, cache.code, _read_provenance(cache.folder)
    # First, because it refuses the run of another video before anything is discarded.
    inputs = open_inputs(video, folder, config)
    if masks and inputs.video:  # unlike a user's masks, the ground truth may have no objects
        inputs = replace(inputs, masks=load_masks(masks, inputs.video), sources={"masks": masks})
    if previous.get("preprocess", code["preprocess"]) != code["preprocess"]:
        paths = RunPaths(folder)
        for path in (*_list_fit_files(paths), paths.manifest, paths.store, paths.report):
            remove(path)
    store = Store.create(folder)
    if previous.get("predict") != code["predict"]:
        for path in store.folder.glob("*.npz"):  # intermediate results of tracking
            remove(path)
    stages = store.manifest["stages"]
    outdated = {"masks"} & stages.keys() if not masks else set()
    if "flow" in stages and store.meta("flow")["provider"] != cache.experiment.resolved["flow"]:
        outdated.add("flow")
    if cache.experiment.resolved["objects"] == "none" and not masks:
        outdated |= {"objects"} & stages.keys()  # preprocessing would keep them without weights
    for name in outdated:
        del stages[name]
        store.update_manifest()
    _update_provenance(folder, preprocess=code["preprocess"], predict=code["predict"])
    preprocess(inputs, config)


def _update_fit(run: Run, cache: PredictionCache) -> None:
    """Discard an outdated fit, and start or resume the current one."""
    code = cache.code["fit"]
    if _read_provenance(run.folder).get("fit", code) != code:
        for path in _list_fit_files(run.paths):
            remove(path)
        reset_timing(run.folder, "long_tracks")
        reset_timing(run.folder, "fit")
    _update_provenance(run.folder, fit=code)
    fit(run)


def _list_fit_files(paths: RunPaths) -> list[Path]:
    return [paths.long_tracks, paths.warm_start, paths.checkpoint, paths.windows]


def _predict(run: Run, cache: PredictionCache, method: str, mode: Mode) -> None:
    """Compute, time and save one prediction."""
    start, cpu_start = time.monotonic(), time.process_time()
    tracks = predict_queries(partial(predict_tracks, run, method), run.store, cache.truth, mode)
    elapsed = {"seconds": time.monotonic() - start, "cpu_seconds": time.process_time() - cpu_start}
    report = run.report.get("stages", {})
    needed = {"preprocess": method != "lk", "fit": method in FITTED_METHODS}
    stages = [stage for stage, is_needed in needed.items() if is_needed]
    times = {
        clock: {stage: report.get(stage, {}).get(clock) for stage in stages}
        | {"predict": round(seconds, 2)}
        for clock, seconds in elapsed.items()
    }
    for clock, by_stage in times.items():
        if by_stage.get("fit") is not None:
            by_stage["fit"] = round(
                by_stage["fit"] + report.get("long_tracks", {}).get(clock, 0), 2
            )
    cache.save(method, mode, tracks, times)


def _read_provenance(folder: Path) -> dict[str, str]:
    """Read the hashes behind a run's stages; return {} if they are missing or invalid."""
    try:
        return TypeAdapter(dict[str, str]).validate_python(read_json(RunPaths(folder).provenance))
    except ValidationError:
        return {}


def _update_provenance(folder: Path, **hashes: str) -> None:
    write_atomic(
        RunPaths(folder).provenance, json.dumps(_read_provenance(folder) | hashes).encode()
    )
