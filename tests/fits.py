"""Helpers that create trainers, fitted runs and predictors for preprocessed videos."""

from dataclasses import replace

import torch

from omni.config import Config, load_config
from omni.correspondences.imported.conversion import Layout
from omni.correspondences.passes import open_pass, plan_passes, track_pass
from omni.correspondences.scene.analysis import SceneAnalysis
from omni.field.motion import MotionField
from omni.pipeline.loading import open_preprocessed
from omni.pipeline.motion.correspondences import compute_long_tracks
from omni.pipeline.motion.fit_key import hash_fit
from omni.pipeline.motion.fitting import Fit, fit_field
from omni.pipeline.motion.matches import import_matches
from omni.pipeline.request import Request
from omni.pipeline.run import Run
from omni.pipeline.saved_request import SavedRequest, write_request
from omni.preprocess.windows import plan_windows
from omni.storage.settings import save_settings
from omni.storage.store import Store
from omni.tracking.factory import PredictorFactory
from omni.tracking.visibility.rules import VisibilityRules


def track_samples(store, config, matches=None):
    """Compute the long tracks of a video as one window, without storing them."""
    (window,) = plan_passes(store.span, [store.span], 0)
    return track_pass(open_pass(window, store, config, matches), store).tracks


def plan_fit(store, config, checkpoint, device="cpu"):
    """Compute the long tracks on a device, and return the fit that learns from them."""
    long_tracks = compute_long_tracks(store, replace(config, device=str(device)))
    windows = plan_windows(store, config)
    return Fit(config, checkpoint.absolute(), windows, long_tracks, hash_fit(store, config))


def make_trainer(store, config, checkpoint, device):
    """Create the trainer of the first window."""
    return plan_fit(store, config, checkpoint, device).make_trainer(store, device)


def fit_run(store, config):
    """Fit all windows of a store on the CPU, and return its run."""
    device, run = torch.device("cpu"), Run(store.run, config, "cpu")
    fit = plan_fit(store, config, run.paths.checkpoint)
    for index in range(len(fit.windows)):
        fit.make_trainer(store, device, index).run()
    return run


def get_field(trainer):
    """Return a trainer's field in the form that predictors take."""
    return MotionField.single(trainer.store, trainer.field)


def make_factory(store, config=None, matches=None, device="cpu"):
    """Create the predictor factory of a store as one window, without storing its long tracks."""
    scene = SceneAnalysis(store)
    return PredictorFactory(
        scene=scene,
        spans=[store.span],
        read_long_tracks=lambda _: track_samples(store, config or Config(), matches),
        original_frames=None,
        rules=VisibilityRules(scene, matches, torch.device(device)),
        device=torch.device(device),
    )


def make_query_config(chunk=4096, source="fused"):
    """Return the settings for queries in a store that has no video."""
    settings = ["tracking.refinement=false", f"output.chunk={chunk}", f"output.source={source}"]
    return load_config(Config(), settings)


def make_predictor(store, field=None, chunk=4096, source="fused", config=None, matches=None):
    """Build the sparse predictor of `make_factory`."""
    factory = make_factory(store, config, matches, "cpu" if field is None else field.device)
    return factory.build(make_query_config(chunk, source), field)


def get_tracker(run):
    """Return the tracker that locates the queries of a run."""
    return run.get_predictor_factory().get_tracker(run.config, run.optional_field)


def import_into(run, matches=None, tracker=None, layout=None):
    """Import another tracker's tracks into an open run or a run folder."""
    run = run if isinstance(run, Run) else open_preprocessed(run)
    options = {f"matches_{name}": value for name, value in vars(layout or Layout()).items()}
    import_matches(run.store, run.config, Request(matches=matches, tracker=tracker, **options))
    run.reload()


def fit_store(folder, config):
    """Run the stages of `omni fit` on a store that was written without a video."""
    save_settings(folder, config)
    store = Store.open(folder)
    compute_long_tracks(store, config)
    fit_field(store, config)


def start_run(video, folder, preset, settings):
    """Leave a run that stopped before its first stage, which an application then continues."""
    folder.mkdir(parents=True, exist_ok=True)
    save_settings(folder, load_config(preset, settings))
    write_request(folder, SavedRequest(video, Request(config=preset, overrides=tuple(settings))))
