"""The trained trackers that `--tracker` knows by name.

Their code and weights come from the authors, through the cache of `omni.preprocess.pretrained`.
"""

import importlib
import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, cached_property
from types import ModuleType
from typing import Any

import numpy as np
import torch

from omni.correspondences.imported.adapters import CoTrackerAdapter, TapirAdapter
from omni.preprocess.pretrained.weights import (
    PUBLISHED,
    find_code,
    find_weights,
    read_weights,
    wrap_load_errors,
)
from omni.runtime.isolation import isolate
from omni.runtime.packages import explain_missing_packages
from omni.runtime.seeding import PrivateGenerator

__all__ = ["NAMED_TRACKERS", "NamedTracker"]

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class _Recipe:
    """How to build a model from its authors' package.

    Attributes:
        module: Module of the package that defines the model.
        build: Returns the model, given that module.
        adapter: Turns the model into a tracker.
        submodule: Part of the model that the weights belong to; by default, all of it.
        requirements: Modules of the extra `trackers` that the code needs.
        unused_imports: Modules that it imports only for functions that omni never calls.
    """

    module: str
    build: Callable[[ModuleType], Any]
    adapter: type[TapirAdapter | CoTrackerAdapter]
    submodule: str = ""
    requirements: tuple[str, ...] = ()
    unused_imports: tuple[str, ...] = ()


def _define_tapir(**options: object) -> _Recipe:
    return _Recipe(
        module="torch.tapir_model",
        build=lambda module: module.TAPIR(**options),
        adapter=TapirAdapter,
        requirements=("einshape",),
        unused_imports=("tree",),  # dm-tree, for online tracking
    )


NAMED_TRACKERS = {
    "bootstapir": _define_tapir(pyramid_level=1),
    "tapir": _define_tapir(pyramid_level=0, extra_convs=False),
    "cotracker3": _Recipe(
        module="predictor",
        build=lambda module: module.CoTrackerPredictor(checkpoint=None, window_len=60),
        adapter=CoTrackerAdapter,
        submodule="model",
    ),
}
"""The recipe of each tracker. The names are also keys of `PUBLISHED`."""


class NamedTracker:
    """A published tracker. Its files are fetched at once, and its model is built at the first call.

    Args:
        name: A key of `NAMED_TRACKERS`.
        device: Device on which the model runs.

    Attributes:
        cache_key: Identifies the code and the weights.

    Raises:
        OmniError: A package is missing, or a download fails.
    """

    def __init__(self, name: str, device: torch.device) -> None:
        self.__name__ = name
        self._device = device
        self._recipe = NAMED_TRACKERS[name]

        with explain_missing_packages(f"--tracker {name}", "trackers"):
            for module in self._recipe.requirements:
                importlib.import_module(module)

        _warn_about_license(name)
        find_code(name)
        code = PUBLISHED[name].code
        self._weights = find_weights(name)
        assert code is not None
        self._module = code.import_module(self._recipe.module, self._recipe.unused_imports)
        self.cache_key = f"{self._weights.name}-{code.digest}"

    @isolate  # unlike a user's function, it must not depend on the caller's modes of torch
    def __call__(self, video: np.ndarray, queries: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Track queries (N, 3) in a video (T, H, W, 3); return positions and visibility.

        Raises:
            OmniError: The cached weights belong to another network.
        """
        return self._adapter(video, queries)

    @cached_property
    def _adapter(self) -> TapirAdapter | CoTrackerAdapter:
        name = self.__name__
        path = self._weights.path
        with PrivateGenerator():
            model = self._recipe.build(self._module)
        with wrap_load_errors(path, name, f"delete the file and run `omni weights get {name}`"):
            model.get_submodule(self._recipe.submodule).load_state_dict(read_weights(path))
        return self._recipe.adapter(model.to(self._device).eval())


@cache
def _warn_about_license(name: str) -> None:
    """Warn once per process if a tracker's license forbids commercial use."""
    terms = PUBLISHED[name].license
    if "-NC-" in terms:
        log.warning(
            "%s is licensed under %s, for non-commercial use only: otherwise, use "
            "--tracker bootstapir (Apache-2.0)",
            name,
            terms,
        )
