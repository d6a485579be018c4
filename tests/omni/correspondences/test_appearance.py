"""The metric that is learned from a video, the search in its descriptors, and their stage."""

from contextlib import nullcontext

import numpy as np
import pytest
import torch
from random_weights import make_dinov2, provide_resnet, save_resnet

import omni
from omni.correspondences.appearance.examples import Examples, choose_excerpts
from omni.correspondences.appearance.metric import Metric
from omni.correspondences.appearance.products import multiply
from omni.correspondences.appearance.search import DescriptorMap
from omni.correspondences.sources import REDETECTED
from omni.geometry.coords import length, pixel_centers
from omni.pipeline.optimize import preprocess_video
from omni.preprocess.features import Backbone, Features
from omni.preprocess.pretrained.resnet import ResNet
from scripts.synthetic.clip import make_clip

CELLS = 20, 30
SETTINGS = "threads=1 flow.workers=1 objects.provider=none descriptors.stride=2 effort=full".split()


def test_the_metric_ignores_the_channels_that_change_along_a_track():
    torch.manual_seed(0)
    identity = torch.randn(140, *CELLS)
    frames = [
        Features(torch.randn(4, 2, 3), torch.cat([identity, 10 * torch.randn(60, *CELLS)]))
        for _ in range(8)
    ]
    uv = np.float32(pixel_centers(CELLS).reshape(-1, 1, 2) / CELLS[::-1]).repeat(6, axis=1)
    metric = Metric.fit([(Examples(uv, np.ones(uv.shape[:2], bool)), frames[:6])])

    def count_found(first, second):
        best = (first.flatten(1).T @ second.flatten(1)).argmax(1)
        return (best == torch.arange(len(best))).float().mean()

    assert count_found(frames[6].fine, frames[7].fine) < 0.1
    assert count_found(*map(metric.describe, frames[6:])) == 1


def test_the_examples_of_a_long_video_are_few_and_span_no_cut():
    shots = np.arange(20_000) // 777
    excerpts = choose_excerpts(np.arange(20_000), shots)
    assert sum(map(len, excerpts)) <= 48 and excerpts[-1][0] > 19_000
    assert all(np.ptp(shots[frames]) == 0 and np.ptp(frames) < 64 for frames in excerpts)


class Waves:
    """Stands in for a store whose descriptors vary smoothly, and repeat after `period` pixels."""

    size = 80, 120

    def __init__(self, period=np.inf):
        self._period = period
        self._frequencies = np.random.default_rng(0).normal(size=(2, 256)) / 8

    def describe(self, xy):
        phase = (xy % self._period) @ self._frequencies
        return np.float32(np.concatenate([np.cos(phase), np.sin(phase)], -1) / 16)

    def read_appearance(self, t):
        return self.describe(4 * pixel_centers(CELLS)).transpose(2, 0, 1)


def test_a_search_finds_points_to_a_fraction_of_a_cell_and_notices_their_twins():
    xy = np.random.default_rng(1).uniform(10, 50, (50, 2))
    unique, periodic = Waves(), Waves(period=60)
    peaks = DescriptorMap(unique, 0).search(unique.describe(xy))
    assert length(peaks.xy - xy).max() < 1 and (length(peaks.xy - xy) < peaks.spread).all()
    assert DescriptorMap(unique, 0).search_elsewhere(unique.describe(xy), xy).max() < 0.6
    assert DescriptorMap(periodic, 0).search_elsewhere(periodic.describe(xy), xy).min() > 0.9


def test_the_cells_of_the_fine_features_are_centered(tmp_path):
    """With constant weights, the features are symmetric about the cell that contains a spot."""
    weights = save_resnet(tmp_path)
    state = torch.load(weights.path)
    for name, values in state.items():
        if values.dim() == 4:
            values.fill_(1 / values[0].numel())
        elif name == "layer2.1.bn2.bias":  # gives the unit vectors something to differ from
            values[0] = 1
    torch.save(state, weights.path)
    image = np.full((200, 200, 3), 124, np.uint8)
    image[96:104, 96:104] = 255
    response = ResNet(weights, "cpu").extract_layers(image, (25, 25))[-1].numpy()
    response = response - response[3, 3]
    center = np.average(pixel_centers((25, 25))[5:-5, 5:-5], (0, 1), response[5:-5, 5:-5])
    np.testing.assert_allclose(8 * center, 100, atol=1)


@pytest.fixture
def preprocess(tmp_path):
    """Return a function that preprocesses a small clip with random networks into a store."""
    torch.manual_seed(0)
    np.save(tmp_path / "clip.npy", make_clip("demo", 8, (48, 64)).video)
    torch.save(make_dinov2().state_dict(), tmp_path / "dinov2.pth")
    resnet = save_resnet(tmp_path)

    def preprocess(name, *settings, has_resnet=True):
        settings = [*SETTINGS, f"descriptors.weights={tmp_path / 'dinov2.pth'}", *settings]
        with provide_resnet(resnet) if has_resnet else nullcontext():
            video, folder = tmp_path / "clip.npy", tmp_path / name
            return preprocess_video(video, folder, config="cpu", overrides=settings).store

    return preprocess


def test_the_stage_resumes_to_the_same_bytes_with_any_threads(preprocess, monkeypatch):
    monkeypatch.setattr("omni.correspondences.appearance.examples.MAX_EXAMPLE_FRAMES", 2)
    expected = preprocess("whole", "threads=2").file("appearance").read_bytes()
    extract, calls = Backbone.extract, []

    def count_calls(self, image):
        calls.append(1)
        if len(calls) == 4:
            raise KeyboardInterrupt
        return extract(self, image)

    monkeypatch.setattr(Backbone, "extract", count_calls)
    with pytest.raises(KeyboardInterrupt):
        preprocess("resumed")
    assert preprocess("resumed").file("appearance").read_bytes() == expected
    assert len(calls) == 4 + 2 + 1  # the examples again, and the one frame that was missing
    assert preprocess("resumed", has_resnet=False).appearance_channels and len(calls) == 7


def test_damaged_descriptors_are_computed_again(preprocess):
    path = preprocess("run").file("appearance")
    expected = path.read_bytes()
    path.write_bytes(expected[:-1])
    assert preprocess("run").file("appearance").read_bytes() == expected


def test_without_resnet_a_run_warns_and_gains_its_model_later(preprocess, caplog):
    offline = preprocess("run", has_resnet=False)
    assert "omni weights get resnet18" in caplog.text
    assert not offline.appearance_channels and not offline.pending
    flow_key = offline.keys["flow"]
    store = preprocess("run")
    assert store.appearance_channels and store.keys["flow"] == flow_key


@pytest.mark.parametrize("settings", [["descriptors.stride=100"], ["data.stop=2"]])
def test_one_described_frame_is_enough(preprocess, settings):
    store = preprocess("run", *settings)
    assert np.isfinite(store.read_appearance(store.described_frames[0])).all()
    assert np.isfinite(omni.load(store.run).tracks([[0, 20, 30]]).tracks).all()


def test_plain_chains_need_no_model(preprocess):
    assert not preprocess("run", "sampling.tracker=chains").appearance_channels


def test_no_point_is_found_in_a_frame_of_another_video(expose_weights, tmp_path):
    """That frame has no descriptors, and those on both sides of it show most points."""
    expose_weights("dinov2", "resnet18")
    video = make_clip("gallop", 9, (96, 128)).video.copy()
    video[4] = make_clip("demo", 2, (96, 128)).video[0]
    settings = "threads=1 flow.workers=1 descriptors.provider=dinov2 descriptors.stride=5".split()
    run = omni.track(video, tmp_path, config="draft", overrides=settings, previews=False)
    visible = omni.Tracks.load(run.paths.unfitted_tracks).visible
    assert 4 not in run.store.described_frames
    assert visible[:, 4].mean() < 0.02 and visible[:, 6].mean() > 0.4


@pytest.mark.slow
def test_the_legs_of_a_galloping_animal_are_found_again_and_survive_the_fit(
    expose_weights, tmp_path
):
    expose_weights("dinov2", "resnet18")
    clip = make_clip("gallop", 28, (192, 256))
    np.save(tmp_path / "clip.npy", clip.video)
    np.save(tmp_path / "masks.npy", clip.segmentation)
    y, x = clip.segmentation[0].nonzero()
    on_legs = y > np.percentile(y, 68)
    queries = np.float32(np.c_[0 * y, y + 0.5, x + 0.5][on_legs][::4])
    truth, is_visible = clip.track(queries)

    def count_within(tracks):
        return (length(tracks.tracks - truth) < 8)[is_visible].mean()

    options = {"config": "cpu", "masks": tmp_path / "masks.npy", "previews": False}
    settings = ["threads=1", "flow.workers=1", "objects.provider=none"]
    inputs = tmp_path / "clip.npy", tmp_path / "run"
    by_flow = omni.track(*inputs, overrides=[*settings, "tracking.redetection=false"], **options)
    without = count_within(by_flow.tracks(queries))
    run = omni.optimize(*inputs, overrides=[*settings, "tracking.redetection=true"], **options)
    unfitted = count_within(run.without_fit().tracks(queries))
    tracks = run.tracks(queries)
    assert unfitted > without and count_within(tracks) > unfitted - 0.005

    is_recovered = (run.predictor.select(queries).source == REDETECTED).any(-1) & is_visible
    is_covered = np.abs(tracks.tracks - truth) < 2 * tracks.sigma[..., None]
    assert is_recovered.sum() > 50 and is_covered[is_recovered].mean() > 0.85


@pytest.mark.parametrize("shape", [(5, 7, 3), (1, 1, 1), (0, 7, 3), (5, 0, 3)])
def test_products_equal_those_of_pytorch_in_any_layout(shape):
    rows, inner, columns = shape
    first, second = torch.randn(inner, rows).T, torch.randn(inner, columns)
    torch.testing.assert_close(multiply(first, second), first @ second)
