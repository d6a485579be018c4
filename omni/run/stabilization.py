"""Stabilize a run: select the tracks to lock onto and render the stabilized frames."""

import logging
from collections.abc import Iterator
from functools import cache

import numpy as np

from omni.field import LongTracks
from omni.store import Store
from omni.system import map_in_order
from omni.tracking import Links, Tracks
from omni.warping import Model, Transforms, hold_still, still_picture, still_pixels

__all__ = ["lock_background", "lock_target", "render_stabilized"]

log = logging.getLogger(__name__)

MAX_CHAINS = 4000
"""Maximum number of flow chains used to estimate the camera motion."""

LOST_SIGMA_FRACTION = 0.04
"""A target counts as lost where the median sigma of its points exceeds this fraction of the short
side of the frame (docs/experiments/measurement.md)."""


def lock_background(store: Store, chains: LongTracks, frame: int, model: Model) -> Transforms:
    """Estimate the transforms that remove the camera motion; see `Run.transforms`."""
    some = slice(None, None, -(-len(chains.xy) // MAX_CHAINS))
    xy = store.region.original(chains.xy[some].numpy())
    seen = chains.seen[some].numpy() > 0
    sigma = np.where(seen, chains.sigma[some].numpy() / store.region.scale, np.inf)
    return hold_still(xy, seen, sigma, frame, model)


def lock_target(store: Store, tracks: Tracks, frame: int, model: Model) -> Transforms:
    """Estimate the transforms that remove the motion of tracked points; see `Run.transforms`."""
    transforms = hold_still(tracks.tracks, tracks.visible, tracks.sigma, frame, model)
    lost = ~(np.median(tracks.sigma, axis=0) < LOST_SIGMA_FRACTION * min(store.region.extent))
    if lost.any():
        log.warning(
            "the stabilization target is lost in %d of %d frames, first in frame %g, and may drift "
            "there: select a few points with --points and correct them with `omni edit --pin`",
            lost.sum(),
            len(lost),
            store.timeline.numbers[lost.argmax()],
        )
    return transforms


def render_stabilized(
    store: Store, plates: np.ndarray, transforms: Transforms, camera: Transforms | None
) -> Iterator[tuple[np.ndarray, np.ndarray]]:
    """Warp all frames, keeping moving objects out of the filled borders; see `still_picture`."""
    links, region = Links(store), store.region
    background = cache(lambda t: region.laid(still_pixels(t, links, region.extent), True))
    return map_in_order(
        lambda t: still_picture(t, plates, transforms, camera, background), range(len(plates))
    )
