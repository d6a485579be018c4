import numpy as np
import pytest
import torch
from safetensors.torch import save_file

from omni.config import FlowConfig
from omni.errors import OmniError
from omni.preprocess.flow import gmflow as provider
from omni.preprocess.flow.gmflow import GmFlow
from omni.preprocess.flow.registry import can_reuse_flow, resolve_provider
from omni.pretrained.gmflow import GMFlow
from omni.pretrained.weights import Weights


@pytest.fixture(scope="module")
def weights(tmp_path_factory):
    """Write random GMFlow weights."""
    torch.manual_seed(0)
    path = tmp_path_factory.mktemp("weights") / "gmflow.safetensors"
    save_file(GMFlow().state_dict(), path)
    return path


@pytest.fixture
def gmflow(weights):
    return GmFlow(Weights(weights, "gmflow", "given"))


@pytest.fixture(scope="module")
def frames():
    return np.random.default_rng(0).integers(0, 256, (3, 34, 50, 3), dtype=np.uint8)


def test_flow_is_rescaled_to_the_frame_size(gmflow, frames, monkeypatch):
    """The network runs at 64 x 96, so its flow vectors must be converted to frame pixels."""
    network = gmflow._network

    def constant_forward(first, second):
        size = 2 * len(first[0]), 2, *(8 * side for side in first[0].shape[-2:])
        assert size[2:] == (64, 96)
        return torch.tensor([9.6, 6.4]).view(2, 1, 1).expand(size)

    monkeypatch.setattr(network, "forward", constant_forward)
    flow = gmflow.estimate(*frames[:2])
    assert flow.shape == (34, 50, 2) and flow.dtype == np.float32
    np.testing.assert_allclose(flow, np.broadcast_to([5.0, 3.4], flow.shape), rtol=1e-5)


def test_both_directions_come_from_one_matching(gmflow, frames, monkeypatch):
    calls, network = [], gmflow._network
    forward = type(network).forward

    def counting_forward(*arguments):
        calls.append(1)
        return forward(network, *arguments)

    monkeypatch.setattr(network, "forward", counting_forward)
    forward_flow = gmflow.estimate(frames[0], frames[1])
    backward_flow = gmflow.estimate(frames[1], frames[0])
    assert len(calls) == 1 and np.abs(forward_flow - backward_flow).max() > 0


def test_flow_is_independent_of_earlier_requests(gmflow, frames, weights):
    """A resumed run requests flows in another order, and must get the same result."""
    gmflow.estimate(frames[1], frames[0], np.ones((34, 50, 2), np.float32))
    fresh = GmFlow(Weights(weights, "gmflow", "given")).estimate(frames[0], frames[1])
    np.testing.assert_array_equal(gmflow.estimate(frames[0], frames[1]), fresh)


def test_batched_flow_matches_individual_pairs(gmflow, frames):
    pairs = [(frames[0], frames[1], None), (frames[2], frames[1], None)]
    batched = gmflow.estimate_batch(pairs)
    for flow, pair in zip(batched, pairs, strict=True):
        gmflow._flows.clear()
        np.testing.assert_allclose(flow, gmflow.estimate(*pair), atol=2e-2)


def test_out_of_memory_halves_the_batch(gmflow, frames, monkeypatch):
    network, batch_sizes = gmflow._network, []
    forward = type(network).forward

    def limited_forward(first, second):
        batch_sizes.append(len(first[0]))
        if batch_sizes[-1] > 1:
            raise torch.OutOfMemoryError("CUDA out of memory")
        return forward(network, first, second)

    monkeypatch.setattr(network, "forward", limited_forward)
    flows = gmflow.estimate_batch([(frames[0], frames[1], None), (frames[1], frames[2], None)])
    assert batch_sizes == [2, 1, 1] and len(flows) == 2


def test_flow_cache_is_bounded(gmflow, frames, monkeypatch):
    monkeypatch.setattr(provider, "MAX_CACHED_FLOWS", 2)
    gmflow.estimate_batch([(frames[0], frames[1], None), (frames[1], frames[2], None)])
    assert len(gmflow._flows) == 2


@pytest.mark.parametrize(
    "size, expected",
    [((256, 256), (320, 320)), ((480, 854), (480, 864)), ((2160, 3840), (480, 864))],
)
def test_small_frames_are_enlarged_and_large_ones_reduced(gmflow, size, expected):
    assert gmflow._matching_size(size) == expected


@pytest.mark.parametrize("content", [b"", b"no weights"])
@pytest.mark.parametrize("suffix", [".pth", ".safetensors"])
def test_corrupt_weights_error_names_the_file(tmp_path, content, suffix):
    path = tmp_path / f"bad{suffix}"
    path.write_bytes(content)
    with pytest.raises(OmniError, match="bad.*does not hold RAFT or GMFlow weights"):
        resolve_provider(FlowConfig("gmflow", weights=str(path)), "cpu")


def test_weights_of_another_network_are_refused(tmp_path):
    path = tmp_path / "other.pth"
    torch.save({"layer": torch.zeros(3)}, path)
    with pytest.raises(OmniError, match="does not hold RAFT or GMFlow"):
        resolve_provider(FlowConfig("gmflow", weights=str(path)), "cpu")


def test_mixed_is_dis_with_gmflow(weights, frames, caplog):
    caplog.set_level("INFO", "omni.preprocess")
    config = FlowConfig("mixed", weights=str(weights))
    mixed = resolve_provider(config, "cpu")
    assert "flow: GMFlow, given weights" in caplog.text
    assert mixed.name.startswith("mixed-gmflow-") and can_reuse_flow(config, mixed.name)
    assert can_reuse_flow(FlowConfig("mixed-gmflow"), mixed.name)
    assert not can_reuse_flow(FlowConfig("mixed"), mixed.name)
    assert not can_reuse_flow(FlowConfig("mixed"), "dis-wide")
    flow = mixed.estimate(*frames[:2])
    assert flow.shape == (34, 50, 2) and np.isfinite(flow).all()


def test_stored_flow_is_reused_only_with_matching_weights(weights, tmp_path):
    config = FlowConfig("gmflow", weights=str(weights))
    name = resolve_provider(config, "cpu").name
    assert name.startswith("gmflow-") and can_reuse_flow(config, name)
    assert can_reuse_flow(FlowConfig("gmflow"), name) and not can_reuse_flow(
        FlowConfig("gmflow"), "dis-wide"
    )
    assert not can_reuse_flow(config, "gmflow-01234567") and not can_reuse_flow(
        FlowConfig("raft"), name
    )
