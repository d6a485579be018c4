"""The key of a fit, which reading a run needs without any of the code that trains it."""

from omni.config import Config
from omni.field.windows import plan_windows
from omni.pipeline.stages.correspondences import locate_long_tracks
from omni.storage.stage import FIT
from omni.storage.store import Store

__all__ = ["hash_fit"]


def hash_fit(store: Store, config: Config) -> str:
    """Return the key of a fit, with its windows and the segments of its long tracks."""
    plans = plan_windows(store, config), locate_long_tracks(store, config).files.windows
    spans = [[(int(span[0]), int(span[-1])) for span in plan] for plan in plans]
    return FIT.key(store.keys, config, spans)
