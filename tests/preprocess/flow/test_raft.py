"""The RAFT provider, with stand-ins for the network that need no pretrained weights."""

from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
import torch
from flow_images import FixedNetwork, make_texture, translate

from omni.config import load_config
from omni.io.video.source import open_video
from omni.pipeline.job import Job
from omni.pipeline.plan import Plan
from omni.pipeline.preprocessing import complete_store, list_stages_up_to, prepare
from omni.pipeline.stages import consistency
from omni.preprocess.flow import compute, tensors
from omni.preprocess.flow.raft import RaftFlow
from omni.storage.codec import decode_flow
from omni.storage.store import Store


class PyramidNetwork(FixedNetwork):
    """Coarse-to-fine flow. Like RAFT, it loses a small object that moves unlike the rest."""

    def search(self, first, second, flow_init):
        grays = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in (first, second)]
        flags = cv2.OPTFLOW_USE_INITIAL_FLOW
        return cv2.calcOpticalFlowFarneback(*grays, flow_init.copy(), 0.5, 2, 15, 5, 5, 1.1, flags)


OBJECT = np.s_[44:84, 180:220]
INTERIOR = np.s_[56:72, 192:208]


def make_pan(distance):
    """Return two frames, in which the camera follows an object, and a drifted initial flow."""
    background = make_texture((128, 256 + distance))
    frames = [background[:, :256].copy(), background[:, distance:].copy()]
    flow_init = np.full((128, 256, 2), (-distance, 0), np.float32)
    for frame in frames:
        frame[OBJECT] = make_texture((40, 40), 1)
    flow_init[OBJECT] = 5, -3
    return *frames, flow_init


@pytest.fixture(params=["compiled loops", "tensors"])
def make_provider(request):
    """Return a factory of providers that refine as on a CPU, or as on a GPU."""

    def make(network):
        provider = RaftFlow(network)
        provider.refines_on_host = request.param == "compiled loops"
        return provider

    return make


def test_a_small_object_under_a_fast_pan_is_tracked(make_provider):
    """Without pre-warping, neither the network nor the refinement removes the drift."""
    flow = make_provider(PyramidNetwork()).estimate(*make_pan(120))
    assert np.median(np.linalg.norm(flow[INTERIOR], axis=-1)) < 0.2
    assert np.median(np.linalg.norm(flow[:30, 140:] - (-120, 0), axis=-1)) < 0.2


def test_nearby_frames_reach_the_network_unwarped_with_their_initial_flow():
    pair, network = make_pan(20), FixedNetwork(-20, 0)
    RaftFlow(network).estimate(*pair)
    np.testing.assert_equal(network.inputs, [pair])


def test_the_initial_flow_is_kept_where_the_network_loses_an_object(make_provider):
    first, second, flow_init = make_pan(40)
    flow_init[OBJECT] = 0
    flow = make_provider(FixedNetwork(-40, 0)).estimate(first, second, flow_init)
    assert np.abs(flow[INTERIOR]).max() < 0.2


def test_predictions_are_refined_to_subpixel_accuracy_despite_a_change_of_exposure(make_provider):
    image, network = make_texture((96, 128)), FixedNetwork(3, 1)
    darker = cv2.convertScaleAbs(translate(image, 4.25, 0), alpha=0.5)
    flow = make_provider(network).estimate(image, darker)
    assert np.abs(flow[20:-20, 20:-20] - (4.25, 0)).mean() < 0.05
    np.testing.assert_array_equal(network.inputs[0][1], darker)


def preprocess_pan(provider, folder, monkeypatch):
    """Preprocess five 128 x 192 frames that move 6 px each, at half that size."""
    frames = [make_texture((128, 256))[:, 6 * t : 6 * t + 192] for t in range(5)]
    return preprocess(frames, provider, folder, monkeypatch)


def preprocess(frames, provider, folder, monkeypatch):
    np.save(folder / "clip.npy", frames)
    monkeypatch.setattr("omni.pipeline.stages.flow.resolve_provider", lambda *_: provider)
    settings = ["data.resolution=64", "descriptors.provider=none", "objects.provider=none"]
    return prepare(folder / "clip.npy", folder / "run", load_config("cpu", settings))


def test_the_workers_of_a_cluster_load_the_provider_that_auto_stands_for(tmp_path, monkeypatch):
    requested = []

    def load(config, device):
        requested.append(config.provider)
        network = FixedNetwork(0, 0)
        network.name = "raft-small-0123abcd-6updates-480px"
        return RaftFlow(network)

    for module in ("omni.pipeline.stages.flow", "omni.preprocess.flow.remote"):
        monkeypatch.setattr(f"{module}.resolve_provider", load)
    executor = ThreadPoolExecutor(1)
    executor.jobs = 1
    cluster = SimpleNamespace(has_gpus=True, queued=False, open_executor=lambda gpu: executor)
    np.save(tmp_path / "clip.npy", 2 * [make_texture((32, 48))])
    config = load_config("cpu", ["flow.provider=auto", "data.resolution=0", "flow.resolution=0"])
    video = open_video(tmp_path / "clip.npy")
    job = Job(
        video,
        Store.create(tmp_path / "run"),
        config,
        list_stages_up_to(None),
        cluster=cluster,
        flow_provider="raft",
    )
    store = complete_store(Plan(job))
    assert requested == ["raft", "raft"] and np.abs(decode_flow(store.flow[0])).max() < 0.1


def test_the_network_sees_both_frames_in_the_same_light(tmp_path, monkeypatch):
    monkeypatch.setattr(compute.MovingLight, "misleads", lambda *_: True)
    monkeypatch.setattr(compute, "match_lighting", lambda source, target, flow: target // 2)
    network = PyramidNetwork()
    preprocess_pan(RaftFlow(network), tmp_path, monkeypatch)
    assert all(second.mean() < 0.7 * first.mean() for first, second, _ in network.inputs)


def test_the_network_sees_the_frames_at_its_own_resolution(tmp_path, monkeypatch):
    network = PyramidNetwork()
    store = preprocess_pan(RaftFlow(network), tmp_path, monkeypatch)
    first, _, flow_init = network.inputs[-2]
    assert first.shape == (128, 192, 3) and store.pairs[-2].tolist() == [0, 4]
    assert np.median(flow_init[..., 0]) == pytest.approx(-24, abs=0.2)
    assert np.median(decode_flow(store.flow[len(store.pairs) - 2])[..., 0]) == pytest.approx(
        -12, abs=0.1
    )


@pytest.mark.parametrize(
    ("module", "step"), [(compute, "compose"), (consistency, "check_consistency")]
)
def test_batches_of_flows_shrink_when_memory_runs_out(module, step, tmp_path, monkeypatch, caplog):
    def preprocess_in_batches(name):
        provider = RaftFlow(PyramidNetwork(), workers=2)
        provider.refines_on_host = False
        provider._max_batch = 8
        (tmp_path / name).mkdir()
        return preprocess_pan(provider, tmp_path / name, monkeypatch)

    unlimited = getattr(module, step)

    def limited(flows, *arguments):
        if len(flows) > 1:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return unlimited(flows, *arguments)

    # Every device name but "cpu" gets the batches of a GPU.
    monkeypatch.setattr("omni.pipeline.job.Job.device", "cpu:0")
    expected = preprocess_in_batches("ample")
    monkeypatch.setattr(module, step, limited)
    store = preprocess_in_batches("scarce")

    assert "out of memory" in caplog.text
    for k in range(len(expected.pairs)):
        assert np.abs(decode_flow(store.flow[k]) - decode_flow(expected.flow[k])).mean() < 0.01
        assert np.mean(store.consistency[k] == expected.consistency[k]) > 0.99


def test_a_blurred_motion_boundary_is_restored(make_provider):
    first, second, truth = make_pan(6)
    truth[OBJECT] = 0
    blurred = cv2.GaussianBlur(truth, (0, 0), 6)
    flow = make_provider(FixedNetwork(*blurred)).estimate(first, second)
    before, after = (np.linalg.norm(f - truth, axis=-1)[OBJECT] > 1 for f in (blurred, flow))
    assert before.mean() > 0.4 and after.mean() < 0.05


def test_pairs_of_a_batch_do_not_affect_each_other(make_provider, monkeypatch):
    monkeypatch.setattr("omni.preprocess.flow.raft.NETWORK_BATCH_PAIRS", 2)
    clean = make_texture((48, 64))
    noisy = np.uint8(np.clip(clean + np.random.default_rng(0).normal(0, 25, clean.shape), 0, 255))
    pairs = [
        (clean, translate(clean, 2, 0), None),
        (noisy, translate(clean, 3, 0), np.full((48, 64, 2), (3, 0), np.float32)),
        (clean, translate(clean, 22, 0), np.full((48, 64, 2), (21, 0), np.float32)),
    ]
    provider = make_provider(FixedNetwork(1, 0))
    provider.batch = 3
    for flow, pair in zip(provider.estimate_batch(pairs), pairs, strict=True):
        assert np.abs(flow - provider.estimate(*pair)).mean() < 0.01


@pytest.mark.parametrize("size", [(2, 2), (1, 40), (9, 5), (40, 40)])
def test_tiny_and_blank_frames_give_finite_flow(make_provider, size):
    blank = np.zeros((*size, 3), np.uint8)
    flow = make_provider(FixedNetwork(0, 0)).estimate(blank, blank)
    np.testing.assert_allclose(flow, np.zeros((*size, 2)), atol=1e-3)


@pytest.mark.parametrize(
    ("on_device", "on_host"),
    [
        (lambda x: tensors.median_filter(x, 3), lambda x: cv2.medianBlur(x, 3)),
        (lambda x: tensors.median_filter(x, 5), lambda x: cv2.medianBlur(x, 5)),
        (
            lambda x: tensors.resize(x, (14, 22)),
            lambda x: cv2.resize(x, (22, 14), interpolation=cv2.INTER_AREA),
        ),
    ],
    ids=["median 3", "median 5", "shrinking"],
)
def test_the_filters_of_a_device_equal_those_of_opencv(on_device, on_host):
    image = np.random.default_rng(0).random((20, 31, 3), np.float32)
    (result,) = tensors.download(on_device(tensors.upload([image], "cpu")))
    np.testing.assert_allclose(result, on_host(image), atol=1e-5)


def test_both_refinements_give_the_same_flow():
    first, second, truth = make_pan(6)
    provider = RaftFlow(FixedNetwork(*cv2.GaussianBlur(truth, (0, 0), 6)))
    expected, provider.refines_on_host = provider.estimate(first, second), False
    difference = np.linalg.norm(provider.estimate(first, second) - expected, axis=-1)
    assert np.median(difference[OBJECT]) < 0.05 and np.mean(difference > 1) < 0.005


def test_a_flat_object_moves_and_a_plain_wall_rests(make_provider, tmp_path, monkeypatch):
    frames = np.tile(make_texture((64, 192)), (4, 1, 1, 1))
    frames[:, :, 110:] = 120
    for t, frame in enumerate(frames):
        frame[12:52, 10 + 5 * t : 60 + 5 * t] = 250, 20, 20
    store = preprocess(frames, make_provider(FixedNetwork(0, 2)), tmp_path, monkeypatch)
    flow = decode_flow(store.flow[store.pairs.tolist().index([0, 1])])
    assert np.abs(flow[20:44, 18:52] - (5, 0)).max() < 0.3 and not flow[:, 130:].any()
