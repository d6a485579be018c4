import numpy as np

from omni.geometry.coords import length
from omni.tracking.selection.candidates import LAYER
from omni.tracking.selection.network import Selection

MAX_TRACK_ERROR = 1.5


def fuse_layer_tracks(selected, volume, frames, xy, video):
    v = np.clip(
        volume.visibility
        + 1.5 * (length(volume.xy - selected.xy) < 2) * (selected.visibility - 0.5),
        0,
        1,
    )
    selected.update(
        np.arange(len(v)),
        volume.error < MAX_TRACK_ERROR,
        Selection(volume.xy, v, v, volume.sigma + 0.01, np.full(selected.source.shape, LAYER)),
    )
