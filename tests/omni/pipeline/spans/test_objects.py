"""Objects keep their labels, and the appearance model its metric, through the spans of a video."""

import numpy as np
import pytest
from footage import pan
from long_clip import SETTINGS

from omni.pipeline import preprocess_video
from omni.preprocess.objects.inheritance import list_free_labels

COUNT = 25
OPTIONS = [*SETTINGS, "data.span=8", "flow.max_gap=2", "objects.cutouts=0", "effort=full"]


def make_clip(steps):
    """Return frames of a ball that moves by `steps` over still ground, and its masks (T, h, w)."""
    y, x = np.mgrid[:96, :128]
    left = 20 + np.r_[0, np.cumsum(steps)][:, None, None]
    masks = np.hypot(x - left, y - 48) < 14
    ground = np.uint8(pan(len(masks), 0, 0)[..., None] * [0.4, 0.6, 0.4])
    stripes = np.uint8(
        (200 + 50 * np.sin((x - left) / 2) * np.cos(y / 2))[..., None] * [1, 0.2, 0.2]
    )
    return np.where(masks[..., None], stripes, ground), masks


def measure_ious(labels, masks):
    return np.array([(a & b).sum() / (a | b).sum() for a, b in zip(labels, masks, strict=True)])


def test_an_object_keeps_its_label_while_it_rests_for_a_span(sam2, tmp_path):
    frames, masks = make_clip([4] * 10 + [0] * 11 + [4] * 3)
    overrides = [*OPTIONS, "descriptors.provider=none"]
    store = preprocess_video(frames, tmp_path, config="cpu", overrides=overrides).store
    assert len(store.spans) == 4 and np.unique(store.objects).tolist() == [0, 1]
    assert measure_ious(np.asarray(store.objects) == 1, masks).min() > 0.7


def test_a_mask_is_followed_in_both_directions(sam2, tmp_path):
    frames, masks = make_clip([3] * (COUNT - 1))
    options = {
        "masks": {15: np.uint8(7 * masks[15])},
        "overrides": [*OPTIONS, "descriptors.provider=none"],
    }
    store = preprocess_video(frames, tmp_path, config="cpu", **options).store
    assert np.unique(store.objects).tolist() == [0, 7]
    assert measure_ious(np.asarray(store.objects) == 7, masks).min() > 0.7


@pytest.mark.slow
def test_one_metric_describes_all_spans(expose_weights, tmp_path):
    expose_weights("dinov2", "resnet18")
    frames, _ = make_clip([4] * 8 + [-4] * 8)
    overrides = [*OPTIONS, "objects.provider=none"]
    store = preprocess_video(frames, tmp_path, config="cpu", overrides=overrides).store
    assert len(list(tmp_path.rglob("appearance.metric.npz"))) == 1
    first, last = map(store.read_appearance, store.described_frames[[0, -1]])
    assert np.median((first * last).sum(0)) > 0.95


def test_labels_start_again_after_the_last_but_skip_those_in_use():
    assert list_free_labels(254, [1, 3])[:3] == [254, 2, 4]
