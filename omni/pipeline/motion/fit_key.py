"""The key of a fit, which reading a run needs without any of the code that trains it."""

from collections.abc import Mapping

from omni.config import Config
from omni.preprocess.windows import plan_windows
from omni.storage.stage import FIT
from omni.storage.store import Store

__all__ = ["hash_fit"]


def hash_fit(store: Store, config: Config, keys: Mapping[str, str] | None = None) -> str:
    """Return the key of a fit, with the frames of its windows. `keys` replace the stored ones."""
    spans = [(span[0], span[-1]) for span in plan_windows(store, config)]
    return FIT.key(keys or store.keys, config, spans)
