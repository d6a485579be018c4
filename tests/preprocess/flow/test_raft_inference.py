"""Loading RAFT and running it in batches, with random weights."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from torchvision.models.optical_flow import raft_small

from omni.config import FlowConfig, load_config
from omni.errors import OmniError
from omni.pipeline.preprocessing import prepare
from omni.preprocess.flow.raft import RaftFlow
from omni.preprocess.flow.raft_inference import choose_input_size
from omni.preprocess.flow.registry import can_reuse_flow, resolve_provider, settle_provider
from omni.preprocess.flow.tensors import download, upload
from omni.preprocess.pretrained.weights import published_name


@pytest.fixture(scope="module")
def network():
    torch.manual_seed(0)
    return raft_small(weights=None).eval()


@pytest.fixture(scope="module")
def weights(network, tmp_path_factory):
    path = tmp_path_factory.mktemp("weights") / "small.pth"
    torch.save(network.state_dict(), path)
    return path


def load_small_raft(weights, resolution=128):
    config = FlowConfig("raft", weights=str(weights), updates=3, raft_resolution=resolution)
    return resolve_provider(config, "cpu").network


def predict(network, first, second, flow_init=None):
    return predict_batch(network, [(first, second, flow_init)])[0]


def predict_batch(network, pairs):
    zero = np.zeros((*pairs[0][0].shape[:2], 2), np.float32)
    columns = zip(*((a, b, zero if init is None else init) for a, b, init in pairs), strict=True)
    keys = [(a.tobytes(), b.tobytes()) for a, b, _ in pairs]
    return download(network.predict(*(upload(arrays, network.device) for arrays in columns), keys))


def make_images(size):
    rng = np.random.default_rng(0)
    return rng.integers(0, 256, (2, *size, 3), dtype=np.uint8)


def test_split_network_equals_torchvision_forward(network, weights):
    first, second = make_images((128, 136))
    batches = (torch.from_numpy(i).movedim(-1, 0)[None] / 127.5 - 1 for i in (first, second))
    with torch.no_grad():
        expected = network(*batches, num_flow_updates=3)[-1][0].movedim(0, -1).numpy()
    raft = load_small_raft(weights)
    np.testing.assert_allclose(predict(raft, first, second), expected, atol=1e-3)
    cached = predict(raft, first, second)  # from cached features
    np.testing.assert_allclose(cached, expected, atol=1e-3)


@pytest.mark.parametrize("size", [(128, 128), (67, 50), (256, 300)])
def test_initial_flow_and_result_are_in_pixels_of_the_given_images(weights, size):
    """Random weights barely change the flow, so the initial flow dominates."""
    images, raft = make_images(size), load_small_raft(weights)
    flow = predict(raft, *images, np.full((*size, 2), (32, -16), np.float32))
    assert flow.shape == (*size, 2) and flow.dtype == np.float32
    difference = flow - predict(raft, *images)
    np.testing.assert_allclose(np.median(difference, axis=(0, 1)), [32, -16], rtol=0.25)


@pytest.mark.parametrize(
    ("size", "expected"),
    [((100, 120), (160, 192)), ((320, 384), (160, 192)), ((70, 76), (144, 152))],
    ids=["enlarged", "reduced", "at most doubled, and padded"],
)
def test_the_network_runs_at_its_own_resolution(weights, size, expected):
    raft, shapes = load_small_raft(weights, 160), set()
    raft._network.raft.feature_encoder.register_forward_pre_hook(
        lambda _, inputs: shapes.add(inputs[0].shape[2:])
    )
    predict(raft, *make_images(size))
    assert shapes == {expected}


def test_a_panorama_gets_fewer_rows():
    assert choose_input_size((1000, 10000), 480) == (240, 2400)


def test_safetensors_hold_the_same_weights(network, weights, tmp_path):
    path = tmp_path / "small.safetensors"
    save_file(network.state_dict(), path)
    pair = make_images((128, 128))
    np.testing.assert_array_equal(
        predict(load_small_raft(path), *pair), predict(load_small_raft(weights), *pair)
    )


@pytest.mark.parametrize("content", [b"", b"no weights"])
@pytest.mark.parametrize("suffix", [".pth", ".safetensors"])
def test_corrupt_weights_error_names_the_file(tmp_path, content, suffix):
    path = tmp_path / f"bad{suffix}"
    path.write_bytes(content)
    with pytest.raises(OmniError, match="bad.*RAFT"):
        load_small_raft(path)


def test_weights_of_another_network_are_refused(tmp_path):
    path = tmp_path / "other.pth"
    torch.save({"layer": torch.zeros(3)}, path)
    with pytest.raises(OmniError, match="does not hold"):
        load_small_raft(path)


def test_missing_weights_file_is_named(tmp_path):
    with pytest.raises(OmniError, match="nowhere.pth"):
        load_small_raft(tmp_path / "nowhere.pth")


RAFT_SMALL = "raft_small_C_T_V2-01064c6d.pth"
"""File name in the torch.hub cache."""


@pytest.fixture
def offline(tmp_path, monkeypatch):
    """Block network access, and return the path of an empty torch.hub cache."""
    monkeypatch.setenv("TORCH_HOME", str(tmp_path))
    monkeypatch.setenv("https_proxy", "http://127.0.0.1:9")
    return tmp_path / "hub" / "checkpoints"


def test_unavailable_weights_error_gives_a_remedy(offline):
    with pytest.raises(OmniError, match="omni weights get.* flow.weights"):
        resolve_provider(FlowConfig("raft"), "cpu")


def test_user_weights_take_precedence_over_cached_weights(offline, weights, caplog):
    """The two are different networks, distinguished by their names."""
    caplog.set_level("INFO", "omni.preprocess")
    offline.mkdir(parents=True)
    torch.manual_seed(1)
    cached = offline / RAFT_SMALL
    torch.save(raft_small(weights=None).state_dict(), cached)

    def resolve(**flow):
        caplog.clear()
        return resolve_provider(FlowConfig("raft", **flow), "cpu").name, caplog.text

    first, log = resolve(raft="small")
    assert first.startswith("raft-small-") and "RAFT-small, cache weights" in log
    second, log = resolve(raft="small", weights=str(weights))
    assert second.startswith("raft-small-") and second != first and "given weights" in log
    assert not can_reuse_flow(FlowConfig("raft", raft="small"), second)
    assert not can_reuse_flow(FlowConfig("raft", weights=str(weights), raft="small"), first)


def test_batched_flow_matches_individual_pairs(weights):
    rng = np.random.default_rng(2)
    frames = rng.integers(0, 256, (3, 50, 67, 3), dtype=np.uint8)
    flow_init = rng.normal(size=(50, 67, 2)).astype(np.float32)
    pairs = [(frames[0], frames[1], flow_init), (frames[1], frames[2], None)]
    raft = load_small_raft(weights)
    batched = predict_batch(raft, pairs)
    for flow, pair in zip(batched, pairs, strict=True):
        alone = predict(raft, *pair)
        assert flow.shape == (50, 67, 2)
        np.testing.assert_allclose(flow, alone, atol=2e-3)
    np.testing.assert_array_equal(alone, predict(raft, *pairs[1]))


@pytest.mark.parametrize("provider", ["auto", "raft"])
def test_given_weights_select_raft(weights, provider):
    config = settle_provider(FlowConfig(provider, weights=str(weights)), on_gpu=False)
    name = resolve_provider(config, "cpu").name
    assert name.startswith("raft-small-") and can_reuse_flow(config, name)
    assert not can_reuse_flow(config, "dis-wide")
    assert not can_reuse_flow(replace(config, updates=20), name)
    assert not can_reuse_flow(replace(config, raft_resolution=256), name)


@pytest.mark.parametrize("provider", ["dis", "search"])
def test_unused_weights_are_rejected(weights, provider):
    with pytest.raises(OmniError, match="flow.weights"):
        resolve_provider(FlowConfig(provider, weights=str(weights)), "cpu")


def test_raft_settings_are_rejected_where_auto_selects_dis():
    with pytest.raises(OmniError, match="DIS on a CPU: set flow.provider=raft"):
        resolve_provider(FlowConfig(raft="small"), "cpu")


def test_finished_flow_is_kept_only_for_its_own_provider():
    assert can_reuse_flow(FlowConfig("raft"), f"{published_name('raft-large')}-12updates-480px")
    assert not can_reuse_flow(FlowConfig("dis"), "search")
    assert not can_reuse_flow(
        FlowConfig("raft", raft="small"), "raft-large-0123abcd-12updates-480px"
    )
    assert not can_reuse_flow(FlowConfig("dis"), "raft-large-0123abcd-12updates-480px")
    assert not can_reuse_flow(FlowConfig("raft"), "dis-wide")


@pytest.mark.parametrize("provider", ["raft", "auto"])
def test_stored_flow_is_reused_with_a_warning_if_its_weights_are_missing(
    tmp_path, caplog, provider
):
    flow = settle_provider(FlowConfig(provider, weights=str(tmp_path / "gone.pth")), on_gpu=False)
    assert can_reuse_flow(flow, "raft-small-0123abcd-12updates-480px")
    assert "gone.pth" in caplog.text and "raft-small-0123abcd" in caplog.text
    assert not can_reuse_flow(flow, "dis-wide")


def test_out_of_memory_halves_the_batch_size_permanently(weights, monkeypatch, caplog):
    frames = np.random.default_rng(3).integers(0, 256, (6, 64, 64, 3), dtype=np.uint8)
    pairs = [(frames[t], frames[t + 1], None) for t in range(5)]
    raft = load_small_raft(weights)
    provider = RaftFlow(raft)
    expected, provider.batch = predict_batch(raft, pairs), 5
    monkeypatch.setattr("omni.preprocess.flow.raft.sharpen_flow", lambda a, b, flow, init: flow)
    forward, counts = raft._network.forward, []

    def limited_forward(features, *rest):
        counts.append(len(features))
        if len(features) > 2:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return forward(features, *rest)

    monkeypatch.setattr(raft._network, "forward", limited_forward)
    for _ in range(2):
        for flow, reference in zip(provider.estimate_batch(pairs), expected, strict=True):
            np.testing.assert_allclose(flow, reference, atol=2e-3)
    assert counts == [5, 2, 2, 1, 2, 2, 1]
    assert caplog.text.count("out of memory: continuing with RAFT batches of 2 pairs") == 1


def test_one_pair_too_large_for_memory_fails_after_dropping_the_cached_frames(weights, monkeypatch):
    raft, cache_sizes = load_small_raft(weights), []
    frames = np.random.default_rng(3).integers(0, 256, (4, 64, 64, 3), dtype=np.uint8)
    predict(raft, *frames[:2])

    def failing_forward(*_):
        cache_sizes.append(len(raft._cache))
        raise torch.OutOfMemoryError("CUDA out of memory")

    monkeypatch.setattr(raft._network, "forward", failing_forward)
    with pytest.raises(torch.OutOfMemoryError):
        RaftFlow(raft).estimate(*frames[2:])
    assert cache_sizes == [4, 2]


def test_an_overflow_in_half_precision_is_repeated_in_single_precision(weights, caplog):
    raft, images = load_small_raft(weights), make_images((64, 64))
    expected = predict(raft, *images)
    raft.clear_cache()
    raft._precision.dtype = torch.bfloat16  # as on a GPU
    raft._network.raft.feature_encoder.register_forward_hook(
        lambda _, inputs, features: features * torch.inf if features.itemsize == 2 else features
    )
    for _ in range(2):
        np.testing.assert_array_equal(predict(raft, *images), expected)
    assert caplog.text.count("continuing in float32") == 1


def test_weights_that_give_no_finite_flow_are_refused(network, tmp_path):
    state = network.state_dict() | {"update_block.flow_head.conv2.bias": torch.full((2,), np.nan)}
    torch.save(state, tmp_path / "nan.pth")
    with pytest.raises(OmniError, match="not finite.*nan.pth"):
        predict(load_small_raft(tmp_path / "nan.pth"), *make_images((64, 64)))


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_half_precision_on_a_gpu_is_close_to_the_cpu(weights):
    first, second = make_images((128, 160))
    exact, half = (
        resolve_provider(FlowConfig("raft", weights=str(weights), raft="small"), device).network
        for device in ("cpu", "cuda")
    )
    expected = predict(exact, first, second)
    actual = predict_batch(half, [(first, second, None)] * 3)
    error = np.linalg.norm(np.array(actual) - expected, axis=-1).mean()
    assert error < 0.05 * np.linalg.norm(expected, axis=-1).mean()


def test_each_frame_of_a_long_clip_is_encoded_once(weights, tmp_path, monkeypatch):
    raft, calls = load_small_raft(weights), []
    for name in ("encode", "encode_context"):
        monkeypatch.setattr(raft._network, name, lambda x, name=name: calls.append(name) or x)
    monkeypatch.setattr(raft._network, "forward", lambda features, *_: 0 * features[:, :2])
    monkeypatch.setattr("omni.preprocess.flow.raft.sharpen_flow", lambda a, b, flow, init: flow)
    # Of several workers, one that falls behind may find its frame evicted from the cache.
    monkeypatch.setattr("omni.pipeline.stages.flow.resolve_provider", lambda *_: RaftFlow(raft, 1))
    texture = np.random.default_rng(0).integers(0, 150, (32, 32, 3), np.uint8)
    np.save(tmp_path / "clip.npy", [texture + t for t in range(100)])
    settings = "data.resolution=0 flow.key_frame_motion=0 descriptors.provider=none"
    config = load_config("cpu", [*settings.split(), "objects.provider=none"])
    assert len(prepare(tmp_path / "clip.npy", tmp_path / "run", config).pairs) == 2 * (99 + 96 + 84)
    assert calls.count("encode") == calls.count("encode_context") == 100
