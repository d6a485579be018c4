"""The adapters, with stand-ins that follow a bright block in each tracker's own convention."""

import numpy as np
import pytest
import torch

from omni import CoTrackerAdapter, TapirAdapter
from omni.errors import OmniError

CENTERS = np.array([[20.0, 12.0], [28.0, 16.0], [36.0, 20.0]])
VIDEO = np.zeros((3, 32, 64, 3), np.uint8)
for frame, (x, y) in zip(VIDEO, CENTERS.astype(int), strict=True):
    frame[y - 4 : y + 4, x - 4 : x + 4, 0] = 255
QUERIES = np.array([[1, 16, 28], [0, 12, 20]], np.float32)


def find_centers(images):
    """Return the centroids (T, 2) of images (T, H, W), with pixel centers at integers."""
    sums = images.sum(1), images.sum(2)
    return torch.stack([s @ torch.arange(s.shape[1]).float() / s.sum(1) for s in sums], 1)


def tapir(video, queries):
    assert video.shape == (1, 3, 256, 256, 3) and (video.min(), video.max()) == (-1, 1)
    centers = find_centers(video[0, ..., 0] + 1) + 0.5
    np.testing.assert_allclose(queries[0, :, 1:], centers[[1, 0]].flip(1), atol=0.01)
    assert queries[0, :, 0].tolist() == [1, 0]
    logits = torch.tensor([-5.0, -5.0, -0.5]).expand(1, 2, 3)  # only their product is below 0.5
    return {"tracks": centers.expand(1, 2, 3, 2), "occlusion": logits, "expected_dist": logits}


def cotracker(video, queries, backward_tracking=False):
    assert video.shape == (1, 3, 3, 32, 64) and video.max() == 255 and backward_tracking
    assert video.dtype == queries.dtype == torch.float32
    centers = find_centers(video[0, :, 0])
    np.testing.assert_allclose(queries[0, :, 1:], centers[[1, 0]], atol=0.01)
    assert queries[0, :, 0].tolist() == [1, 0]
    visible = torch.tensor([True, True, False])
    return centers[None, :, None].expand(1, 3, 2, 2), visible[None, :, None].expand(1, 3, 2)


@pytest.mark.parametrize("tracker", [TapirAdapter(tapir), CoTrackerAdapter(cotracker)])
def test_adapters_convert_both_ways(tracker):
    tracks, visible = tracker(VIDEO, QUERIES)
    np.testing.assert_allclose(tracks, [CENTERS, CENTERS], atol=0.01)
    assert visible.tolist() == 2 * [[True, True, False]]


def test_models_that_would_give_wrong_tracks_are_refused():
    class Online(torch.nn.Module):
        # A user's model may name types that it imports only for type checkers.
        def forward(self, video_chunk: Video, is_first_step=False, queries=None): ...  # noqa: F821

    with pytest.raises(OmniError, match="cotracker3_offline"):
        CoTrackerAdapter(Online())
    with pytest.raises(OmniError, match="square"):
        TapirAdapter(tapir, size=(256, 512))


def test_other_weights_have_another_cache_key():
    model = torch.nn.Linear(2, 2)
    key = TapirAdapter(model).cache_key
    assert TapirAdapter(model).cache_key == key != TapirAdapter(model, size=(512, 512)).cache_key
    model.bias.data += 1
    assert TapirAdapter(model).cache_key != key
