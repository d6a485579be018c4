"""Between key frames, the field moves with confident long tracks."""

import numpy as np
import torch

from omni.tracking.trackers.anchoring import anchor_field
from omni.tracking.trackers.fusion import Estimate


def make_estimate(x, support):
    xy = torch.tensor([x]).float()[..., None].expand(-1, -1, 2)
    return Estimate(xy, torch.ones(1, len(x)), torch.tensor([support]).float())


def test_the_field_keeps_only_its_offsets_in_the_key_frames():
    tracks = make_estimate([0, 5, 10, 5, 0], support=[1, 1, 1, 0, 1])
    field = make_estimate([0, 0.25, 0.5, 0.75, 1], support=[1, 0, 0, 0, 1])
    anchored = anchor_field(field, tracks, np.arange(5), np.array([0, 4]), scale=1)
    assert anchored.xy[0, :, 0].tolist() == [0, 5.25, 10.5, 0.75, 1]
    assert anchored.support.tolist() == [[1, 1, 1, 0, 1]]
