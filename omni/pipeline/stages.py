"""The stages of a run as functions of it; `optimize` runs them all.

Every stage takes an open `Run`, or a folder, which it then opens itself. What is finished with the
same inputs and settings is skipped, so calling a stage again continues it.
"""

import logging
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import torch

from omni import __version__
from omni.config import Config
from omni.errors import reject_options
from omni.evaluation.baselines import predict_baseline
from omni.evaluation.flow_tracks import Method
from omni.field.trainer import Trainer, read_fit_progress
from omni.io.tracks.api import Tracks
from omni.pipeline.arrays import Video, locate_video
from omni.pipeline.checks import keep_preprocessing_settings
from omni.pipeline.edit_log import EditLog
from omni.pipeline.exports import export
from omni.pipeline.inputs import Inputs, Queries, check_matches, open_inputs
from omni.pipeline.loading import create_run, open_locked, open_preprocessed, protect_inputs
from omni.pipeline.previews import visualize
from omni.pipeline.protection import ProtectedInputs, record_inputs
from omni.pipeline.run import Run
from omni.pipeline.settings import resolve_settings
from omni.pipeline.state import hash_supervision
from omni.pipeline.summary import forecast
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import has_unusable_gpu
from omni.runtime.files import reject_folder, remove
from omni.runtime.hashing import digest, digest_files
from omni.runtime.progress import progress_bar
from omni.runtime.provenance import code_revision
from omni.runtime.threads import torch_threads
from omni.storage.layout import RunPaths
from omni.storage.lock import lock_run
from omni.storage.report import record_stage
from omni.storage.store import Store
from omni.tracking.corrections import Edit
from omni.tracking.predictor import TrackPredictor
from omni.tracking.selection.network import SELECTOR_WEIGHTS_PATH
from omni.tracking.supervision import build_long_tracks
from omni.viz.summaries import Summaries

__all__ = [
    "fit",
    "import_matches",
    "make_trainer",
    "optimize",
    "preprocess_video",
    "track",
    "track_baseline",
]

log = logging.getLogger(__name__)

_OPEN_RUN = "an open Run keeps its settings (pass its folder to change them)"


@validate_arguments
def optimize(
    video: Video,
    run: Path | str | None = None,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: Path | str | None = None,
    matches: Path | str | None = None,
    queries: Queries = None,
    refit: bool = False,
) -> Run:
    """One video to tracks of a grid of points: preprocess, fit, export, visualise.

    All of it goes into one run folder, which then answers any point of any frame.

    Preprocessing, chains and fit are skipped where they are finished with the same inputs and
    settings; preprocessing and fit go on where they were interrupted. Tracks and videos are
    written again.

    Args:
        video: A video file, folder of frames or pattern; or a NumPy array or torch tensor of shape
            (T, H, W, 3), (T, 3, H, W) or (T, H, W), which is saved in the run folder.
        run: run folder; default `runs/NAME_OF_VIDEO`.
        config: a Config, a preset's name, or a YAML file; None: the run's own settings if it has
            any, else `default` with a CUDA device and `cpu` without.
        overrides: `section.key=value` texts laid over it.
        masks: folder or video of masks, or one mask; None keeps those given before.
        matches: tracks of another tracker on the same frames, used as further correspondences.
        queries: points whose tracks go to `RUN/tracks.npz`; files as `read_queries` takes them.
        refit: fit once more, with the pins made by hand; as long as they hold, that fit answers.

    Returns:
        The finished run, as `load` gives it.

    Raises:
        OmniError: bad input, settings or environment.
    """
    with locate_video(video, run) as (video, folder):
        settings = resolve_settings(folder, config, overrides)
        inputs = open_inputs(video, folder, settings, masks, queries, matches)
    if settings.device == "auto" and has_unusable_gpu():
        log.warning(
            "an NVIDIA GPU lies idle: torch %s cannot use it; pytorch.org names the build that can",
            torch.__version__,
        )
    with open_locked(folder, lambda folder: create_run(folder, settings)) as opened:
        if inputs.video is not None:
            points = inputs.video.region(0).grid_queries(0, settings.output.grid)
            estimate = forecast(settings, len(inputs.video), len(points), opened.device)
            log.info("after preprocessing: %s", estimate)
        preprocess_video(inputs, opened)
        if matches is not None:
            import_matches(opened, matches)
        if settings.output.source == "fused":
            _integrate_chains(opened)
        fit(opened)
        export(opened, None, queries, edits=False)
        if refit:
            fit(opened, refit=True)
        visualize(opened, inputs.video, precomputed=Tracks.load(opened.paths.tracks))
    return opened


@validate_arguments
def preprocess_video(
    video: Inputs | Path | str,
    run: Run | Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: Path | str | None = None,
) -> Run:
    """Frames, flows, consistency and masks into the run's store; arguments as `optimize`.

    Raises:
        OmniError: as `optimize`.
    """
    from omni.preprocess.pipeline import prepare

    if isinstance(run, Run):
        reject_options(_OPEN_RUN, config=config, set=overrides)
    folder = run.folder if isinstance(run, Run) else Path(run)
    settings = run.config if isinstance(run, Run) else resolve_settings(folder, config, overrides)
    inputs = video if isinstance(video, Inputs) else open_inputs(video, folder, settings, masks)
    with open_locked(run, lambda folder: create_run(folder, settings)) as opened:
        with record_stage(folder, "preprocess") as record:
            if inputs.video is None:
                opened.write_settings()
            else:
                if np.isnan(inputs.video.timeline.fps):
                    log.info(
                        "no frame rate is known: seconds stay empty (--set data.fps=24 sets it)"
                    )
                # Settings whose weights are unavailable must not replace those of a finished run.
                prepare(
                    inputs.video, folder, settings, inputs.masks, on_start=opened.write_settings
                )
            opened.reload()
            plate, frames = opened.paths.plate, opened.store.file("frames")
            if plate.is_file() and plate.stat().st_mtime < frames.stat().st_mtime:
                remove(plate)  # it shows the frames of an earlier store
            record_inputs(folder, inputs.given)
            record["pairs"] = len(opened.store.pairs)
            record["store_bytes"] = sum(f.stat().st_size for f in opened.store.folder.iterdir())
    return opened


@validate_arguments
def fit(
    run: Run | Path | str,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    refit: bool = False,
) -> None:
    """The optimisation alone, on a preprocessed run; continues a checkpoint of the same fit.

    Args:
        run: preprocessed run, or its folder; left alone where its fit is finished.
        config: as in `optimize`; only for a folder, as are `overrides`. Neither may change the
            preprocessing settings.
        overrides: `section.key=value` texts laid over it.
        refit: fit once more in RUN/refit, with the tracks that were pinned by hand. The first fit
            stays, and answers again as soon as one of those pins is undone.

    Raises:
        OmniError: bad settings, no such run, not preprocessed yet, damaged, or in use.
    """
    if isinstance(run, Run):
        reject_options(_OPEN_RUN, config=config, set=overrides)
        opened = run
    else:
        settings = resolve_settings(Path(run), config, overrides)
        if RunPaths(Path(run)).config.is_file():
            settings = keep_preprocessing_settings(settings, resolve_settings(Path(run)), overrides)
        opened = open_preprocessed(Path(run), settings)
    store, settings, device = opened.store, opened.config, opened.device
    matches, folder, pins = opened.matches, opened.folder, list[Edit]()
    if refit:
        folder, pins = opened.paths.refit, [e for e in opened.edits.active if e.kind == "pin"]
        if not pins:
            log.info("no track is pinned: there is nothing to fit again")
            return
    if matches is not None and not settings.sampling.tracks:
        log.warning("imported matches are not used: sampling.tracks is 0")
    checkpoint = RunPaths(folder).checkpoint
    step, finished = read_fit_progress(checkpoint, store, settings, hash_supervision(matches, pins))
    if finished:
        log.info("the fit is finished")
        if config or overrides:  # output settings can change without a new fit
            with lock_run(opened.folder):
                opened.write_settings()
        if refit:
            EditLog(folder).overwrite(pins)
        return
    pinned = opened.tracks(np.array([pin.query for pin in pins])) if pins else None
    with (
        lock_run(opened.folder),
        lock_run(folder),
        torch_threads(settings.threads or torch.get_num_threads()),
        record_stage(opened.folder, folder.name if refit else "fit") as record,
        Summaries(RunPaths(folder).tensorboard, settings, step) as summaries,
    ):
        opened.write_settings()
        remove(RunPaths(opened.paths.refit).edit_log)  # that fit no longer answers
        trainer = make_trainer(store, settings, checkpoint, device, matches, pins, pinned)
        trainer.on_scalars, trainer.on_images = summaries.log_scalars, summaries.log_images
        # Its operations are so small that threads spend their time waiting for each other, and
        # many times more where another process needs a core.
        with torch_threads(settings.threads or 1):
            trainer.run()
        record["steps"] = trainer.step
        if settings.sampling.held_out:
            record["held_out"] = trainer.history
        record["rollbacks"] = trainer.rollbacks
        if trainer.diverged:
            log.warning("the fit stopped at step %d: its loss kept diverging", trainer.step)
    if refit:
        EditLog(folder).overwrite(pins)  # from now on it answers
    opened.reload()


def make_trainer(
    store: Store,
    config: Config,
    checkpoint: Path,
    device: torch.device,
    matches: Tracks | None = None,
    pins: Sequence[Edit] = (),
    pinned: Tracks | None = None,
) -> Trainer:
    """A trainer for a store, supervised by its flows, its integrated chains, imported tracks, and
    tracks through pins.
    """
    needed = config.sampling.tracks or config.render.samples == 1  # layers are found from tracks
    tracks = build_long_tracks(store, matches, pinned) if needed else None
    return Trainer(store, config, checkpoint, device, tracks, hash_supervision(matches, pins))


def import_matches(run: Run | Path | str, path: Path | str) -> None:
    """Copy another tracker's tracks into a preprocessed run, for its later fits and read-outs.

    Raises:
        OmniError: unreadable, or made on other frames.
    """
    with open_locked(run, open_preprocessed) as opened:
        store = opened.store
        ProtectedInputs(path).check_folders([opened.folder], ["matches.npz"])
        tracks = check_matches(path, store.num_frames, store.video_size)
        tracks.save(opened.paths.matches)
        opened.reload()


@validate_arguments
def track(
    video: Video,
    run: Path | str | None = None,
    config: Config | str | None = None,
    overrides: Sequence[str] = (),
    masks: Path | str | None = None,
    queries: Queries = None,
) -> Path:
    """Tracks from the integrated flows alone, without any fit: seconds after preprocessing.

    Arguments as `optimize`; `queries` as `export`. Returns the `.npz` written,
    `RUN/chains.npz`; beside it lies `RUN/overlay.mp4`.

    Raises:
        OmniError: bad input, settings or environment.
    """
    with locate_video(video, run) as (video, folder):
        settings = resolve_settings(folder, config, overrides)
        inputs = open_inputs(video, folder, settings, masks, queries)
    with open_locked(folder, lambda folder: create_run(folder, settings)) as opened:
        preprocess_video(inputs, opened)
        path = _integrate_chains(opened, queries)
        found = Tracks.load(path)
        visualize(opened.without_fit(), inputs.video, None if queries is None else found, found)
        return path


def _integrate_chains(run: Run, queries: Queries = None) -> Path:
    """Write RUN/chains.npz, the tracks of integrated flows alone, unless it holds them already."""
    path, points = run.paths.chains, run.queries(queries)

    def key() -> str:
        # With the file itself, so that one which was damaged or replaced is written again.
        stored = [run.store.manifest[part] for part in ("stages", "video")]
        files = digest_files(path, run.paths.matches, SELECTOR_WEIGHTS_PATH)
        return digest(
            __version__, code_revision(), stored, vars(run.config.tracking), points.tolist(), files
        )

    run.apply_thread_limit()
    if run.report.get("stages", {}).get("chains", {}).get("key") == key():
        log.info("the tracks of flow alone are finished")
        return path
    with record_stage(run.folder, "chains") as record:
        predictor = TrackPredictor(
            run.store, None, run.config.output.chunk, run.matches, run.config.tracking
        )
        with progress_bar("tracks of flow alone", len(points), unit="tracks") as bar:
            tracks = predictor.tracks(points, None, bar.update)
        tracks.save(path)
        record["key"] = key()
        record["visible"] = round(float(tracks.visible.mean()), 4)
        record["median_sigma"] = round(float(np.median(tracks.sigma)), 3)
    return path


@validate_arguments
def track_baseline(
    run: Path | str, path: Path | str, method: Method, queries: Queries = None
) -> None:
    """Write the tracks of a baseline that follows a run's flows (see `omni.evaluation.baselines.predict_baseline`).

    Raises:
        OmniError: not preprocessed, damaged; bad queries; or the file cannot be written.
    """
    protect_inputs(path, run, queries)
    reject_folder(Path(path))
    opened = open_preprocessed(Path(run))
    predict_baseline(opened.store, opened.queries(queries), method).save(path)
