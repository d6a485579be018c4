"""Recognize the results that an earlier release has computed from a run's present inputs.

Such a result has another key than this release would give it, but queries still read it. A key that
the earlier declaration reproduces proves that only the code has changed since.

At each release, bring `_EARLIER_LONG_TRACKS` up to date with the declaration of `LONG_TRACKS`.
"""

from collections.abc import Mapping

from omni.config import Config
from omni.storage.recipe import Recipe
from omni.storage.stage import LONG_TRACKS

__all__ = ["list_earlier_long_track_keys"]


def _declare(inputs: str, tracking: str, version: int) -> Recipe:
    """Declare the long tracks by names alone, so that no later change to a stage reaches them."""
    windows = Recipe("windows", (Recipe("evidence"),), ("model.window",))
    settings = "seed", "sampling.num_tracks", "sampling.tracker"
    return Recipe(
        "long_tracks",
        (windows, *map(Recipe, inputs.split())),
        (*settings, *(f"tracking.{name}" for name in tracking.split())),
        version,
    )


_EARLIER_LONG_TRACKS = (
    _declare(  # before the appearance model
        "chained descriptors surfaces objects cutouts matches",
        "smoothing redetection reconstruction",
        version=10,
    ),
    _declare(  # 0.1.0 and 0.2.0
        "chained descriptors surfaces objects cutouts appearance matches",
        "smoothing static_scene reconstruction small_motion membership rigid_objects redetection "
        "imported_tracks",
        version=16,
    ),
)


def list_earlier_long_track_keys(keys: Mapping[str, str], config: Config) -> set[str]:
    """Return the keys that earlier code gave the long tracks; see `Recipe.key`."""
    return {
        Recipe(stage.name, stage.inputs, stage.settings, version).key(keys, config)
        for stage in (*_EARLIER_LONG_TRACKS, LONG_TRACKS)
        for version in range(1, stage.version + 1)
    } - {LONG_TRACKS.key(keys, config)}
