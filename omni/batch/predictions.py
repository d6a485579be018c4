"""Compute and cache the predictions of a benchmark on one clip.

    RUN/predictions/METHOD-MODE-KEY.npz    tracks
    RUN/predictions/METHOD-MODE-KEY.json   time per stage

KEY hashes the inputs, the weights, and the declarations of all stages that lead to the tracks. It
needs no stored stage, so a prediction stays valid after the flow and the fit are deleted.
"""

import json
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, cast, get_args

import numpy as np

import omni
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
from omni.io.video.source import VideoSource, open_video
from omni.pipeline.full_flow import open_full_flow
from omni.pipeline.motion.correspondences import compute_long_tracks
from omni.pipeline.optimize import fit, preprocess_video
from omni.pipeline.run import Run
from omni.runtime.device import choose_device
from omni.runtime.files import make_folder, read_json, write_atomic
from omni.runtime.hashing import digest, digest_files
from omni.runtime.threads import limit_cores
from omni.storage.layout import RunPaths
from omni.storage.stage import DENSE, UNFITTED_TRACKS
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = [
    "Experiment",
    "PredictionCache",
    "define_experiment",
    "predict_clip",
    "predict_queries",
    "predict_tracks",
]


@dataclass(frozen=True)
class Experiment:
    """The JSON-serializable description of a benchmark that all its workers share.

    Attributes:
        settings: Resolved configuration.
        methods: Names from METHODS.
        modes: Query modes.
        resolved: The `device` type, and the providers of `flow`, `descriptors`, `appearance` and
            `objects`, with their weights.
    """

    settings: dict[str, Any]
    methods: list[str]
    modes: list[Mode]
    resolved: dict[str, str]

    @cached_property
    def config(self) -> Config:
        """Parsed settings."""
        return parse_config(self.settings, "the benchmark")


def define_experiment(config: Config, methods: Sequence[str], modes: Sequence[Mode]) -> Experiment:
    """Resolve the `auto` settings; see `Experiment` for the arguments.

    Raises:
        OmniError: No method or mode, an unknown one, or the device or weights are unavailable.
    """
    from omni.preprocess.descriptors import descriptor_weights, resnet_weights
    from omni.preprocess.flow.registry import resolve_provider
    from omni.preprocess.objects.stage import segmentation_weights

    for option, given, known in (("methods", methods, METHODS), ("modes", modes, get_args(Mode))):
        if not given or not set(given) <= set(known):
            raise OmniError(f"invalid --{option} {list(given)}: choose from {', '.join(known)}")
    device = choose_device(config.device)
    weights = descriptor_weights(config.descriptors)
    if weights is None:
        config = replace(config, descriptors=replace(config.descriptors, provider="none"))
    resnet = resnet_weights(config)
    segmentation = segmentation_weights(config.objects)
    resolved = {
        "device": device.type,
        "flow": resolve_provider(config.flow, str(device)).name,
        "descriptors": weights.name if weights else "none",
        "appearance": resnet.name if resnet else "none",
        "objects": segmentation.name if segmentation else "none",
    }
    return Experiment(to_dict(config), [*dict.fromkeys(methods)], [*dict.fromkeys(modes)], resolved)


class PredictionCache:
    """The predictions of an experiment on one clip.

    Args:
        experiment: Settings, methods and modes.
        video: Path of the video.
        truth: Path of the ground truth, from which the queries are drawn.
        masks: Folder of input masks; empty for none.
        folder: Run folder, which need not exist.

    Raises:
        OmniError: The video or ground truth is unreadable, or their lengths differ.
    """

    def __init__(self, experiment: Experiment, video: str, truth: str, masks: str, folder: Path):
        self.experiment = experiment
        self.folder = folder
        self.truth = load_truth(truth)
        source = open_video(video, experiment.config.data)
        length = self.truth.tracks.shape[1]
        if len(source) != length:
            raise OmniError(
                f"{len(source)} frames are read from {video}, but its ground truth has {length}: "
                "use the whole clip, without data.start, data.stop, data.stride or data.frames"
            )
        files = sorted(Path(masks).iterdir()) if masks else []
        labels = [file.name for file in files], digest_files(*files)
        self._input_key = digest(source.fingerprint, experiment.resolved, labels)

    def locate(self, method: str, mode: Mode) -> Path:
        """Return the path of a prediction, which may not exist yet."""
        points = sample_queries(self.truth, mode).query_points.tolist()
        stage = DENSE if method in FITTED_METHODS else UNFITTED_TRACKS
        config = self.experiment.config
        config = replace(config, flow=replace(config.flow, provider="auto"))  # see `resolved`
        inputs = omni.__version__, self._input_key, points, self.truth.size
        key = stage.hash_declarations(config, inputs)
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
    return predict_baseline(open_full_flow(run), query_points, cast(Baseline, method))


def _predict_dense(run: Run, query_points: np.ndarray) -> Tracks:
    """Move each query (N, 3) like the dense track of the pixel that contains it."""
    size = run.store.video_size
    frames = np.rint(query_points[:, 0]).astype(int)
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
    points = sample_queries(truth, mode).query_points.copy()
    size = store.video_size
    if size != truth.size:
        points[:, :0:-1] = rescale(points[:, :0:-1], truth.size, size)
    # Manual annotations can lie slightly outside the frame.
    clamped = np.clip(points, 0, np.array([store.num_frames - 1, *size], np.float32))
    return replace(track(clamped), query_points=points)


def predict_clip(experiment: Experiment, video: str, truth: str, masks: str, folder: Path) -> None:
    """Compute the missing predictions of a clip, and fit it only if one of them needs that.

    The caller holds the lock of the run folder. See `PredictionCache` for the arguments.

    Raises:
        OmniError: Invalid input, or the run folder holds another video, imported matches or the
            flow of other weights.
    """
    cache = PredictionCache(experiment, video, truth, masks, folder)
    config = experiment.config
    if RunPaths(folder).matches.exists():
        raise OmniError(f"{folder} holds another tracker's matches: choose another folder with -o")
    missing = cache.list_missing()
    with limit_cores(config.threads):
        run = _preprocess_clip(experiment, config, video, masks, folder).uncorrected()
        if any(method == "track" for method, _ in missing):
            compute_long_tracks(run.store, run.config)  # outside the time of a prediction
        for method, mode in missing:
            if method not in FITTED_METHODS:
                _predict(run, cache, method, mode)
        if remaining := [pair for pair in missing if pair[0] in FITTED_METHODS]:
            fit(run)
            for method, mode in remaining:
                _predict(run, cache, method, mode)


def _preprocess_clip(
    experiment: Experiment, config: Config, video: str, masks: str, folder: Path
) -> Run:
    """Preprocess a clip as in an empty folder, whatever `auto` chose for an earlier command."""
    from omni.preprocess.flow.registry import resolve_provider, settle_provider

    device = choose_device(config.device)
    config = replace(config, flow=settle_provider(config.flow, device.type != "cpu"))
    if masks:  # unlike a user's masks, the ground truth may have no objects
        has_objects = _shows_objects(masks, open_video(video, config.data))
    else:
        has_objects = experiment.resolved["objects"] != "none"
    if not has_objects:
        masks = ""
        config = replace(config, objects=replace(config.objects, provider="none"))
    run = preprocess_video(video, folder, config=config, masks=masks or None, overwrite=True)
    # A run keeps the flow of any variant of its provider, such as a plugin with other weights.
    stored = run.store.meta("flow")["provider"]
    if stored != resolve_provider(config.flow, str(device)).name:
        raise OmniError(f"{folder} holds the flow of {stored}: choose another folder with -o")
    return run


def _shows_objects(masks: str, source: VideoSource) -> bool:
    frames = load_masks(masks, source).values()
    return any(((labels != 0) & (labels != UNKNOWN_LABEL)).any() for labels in frames)


def _predict(run: Run, cache: PredictionCache, method: str, mode: Mode) -> None:
    """Compute, time and save one prediction."""
    start = time.monotonic()
    cpu_start = time.process_time()
    tracks = predict_queries(partial(predict_tracks, run, method), run.store, cache.truth, mode)
    elapsed = {"seconds": time.monotonic() - start, "cpu_seconds": time.process_time() - cpu_start}
    report = run.report.get("stages", {}) | run.report.get("preprocessing", {})
    # The total of the preprocessing would include the stages that other settings have needed.
    parts = {} if method == "lk" else {"preprocess": list(run.store.manifest["stages"])}
    # The long tracks count as a part of the fit, which is all of it for `track`.
    if method in (*FITTED_METHODS, "track"):
        parts["fit"] = ["long_tracks"] if method == "track" else ["long_tracks", "fit"]

    def add_up(stages: list[str], clock: str) -> float | None:
        values = [report.get(stage, {}).get(clock) for stage in stages]
        return None if None in values else round(sum(values), 2)

    times = {
        clock: {name: add_up(stages, clock) for name, stages in parts.items()}
        | {"predict": round(seconds, 2)}
        for clock, seconds in elapsed.items()
    }
    cache.save(method, mode, tracks, times)
