"""Helpers that create trainers and predictors for videos of a single window."""

from omni.field.motion import MotionField
from omni.pipeline.stages.fitting import Fit
from omni.pipeline.stages.long_tracks import track_windows


def make_trainer(store, config, checkpoint, device):
    """Create the trainer of the first window, after computing the long tracks."""
    track_windows(store, config, device)
    return Fit.plan(store, config, checkpoint).make_trainer(store, device)


def get_field(trainer):
    """Return a trainer's field in the form that predictors take."""
    return MotionField.single(trainer.store, trainer.field)
