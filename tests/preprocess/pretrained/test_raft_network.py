import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from torchvision.models import optical_flow

from omni.preprocess.pretrained.raft import FlowNetwork
from omni.preprocess.pretrained.weights import read_weights

PIXELS = [(8, 8), (20, 100), (64, 64), (90, 31), (120, 120)]
"""Rows and columns of the reference flow."""
REFERENCE_FLOW = {
    "small": [
        [8.0903, -28.088],
        [5.717, -19.37],
        [19.1494, -20.7139],
        [19.8467, 5.5857],
        [-10.6526, -13.8462],
    ],
    "large": [
        [21.1869, -11.3126],
        [30.1659, 7.9371],
        [33.1303, 7.2256],
        [22.4748, -0.7153],
        [8.1686, 4.0975],
    ],
}
"""Flow at `PIXELS` after four updates of `make_fixed_network`, on a CPU with torch 2.15. Without
oneDNN it differs by at most 0.00015 px.
"""


def make_images(count=2, size=(128, 128)):
    torch.manual_seed(1)
    return torch.rand(count, 3, *size) * 2 - 1


def predict(network, first, second, updates=2):
    source, target = network.encode(torch.cat([first, second])).chunk(2)
    start = torch.zeros_like(source[:, :2])
    return network(source, target, network.encode_context(first), start, updates)


@pytest.fixture(scope="module", params=["small", "large"])
def network(request):
    torch.manual_seed(0)
    plain = getattr(optical_flow, f"raft_{request.param}")(weights=None)
    return FlowNetwork(plain.state_dict(), request.param).eval()


def test_flow_matches_torchvision(network):
    first, second = make_images(), make_images().flip(-1)
    with torch.no_grad():
        expected = network.raft(first, second, num_flow_updates=2)[-1]
        actual = predict(network, first, second)
    torch.testing.assert_close(actual, expected, atol=1e-3, rtol=0)


def make_fixed_network(variant):
    """Initialize a network from NumPy's `RandomState`, which is stable across versions."""
    rng, state = np.random.RandomState(5), {}
    empty = getattr(optical_flow, f"raft_{variant}")(weights=None).state_dict()
    for name, value in sorted(empty.items()):
        if name.endswith(("running_var", "num_batches_tracked")):
            state[name] = torch.ones_like(value)
            continue
        fan_in = max(1, value[0].numel()) if value.dim() > 1 else 100
        values = rng.standard_normal(tuple(value.shape)) * np.sqrt(1.5 / fan_in)
        if name.endswith("weight") and value.dim() == 1:
            values += 1  # scale of a normalization layer
        state[name] = torch.from_numpy(values.astype(np.float32))
    return FlowNetwork(state, variant).eval()


@pytest.mark.parametrize("variant", list(REFERENCE_FLOW))
def test_fixed_network_gives_the_reference_flow(variant):
    row, column = np.mgrid[:128, :128]
    waves = [
        np.sin(0.21 * (column - 3 * time) + 0.13 * channel * (row + 2 * time))
        for time in (0, 1)
        for channel in (1, 2, -3)
    ]
    first, second = torch.tensor(np.array(waves), dtype=torch.float32).reshape(2, 1, 3, 128, 128)
    with torch.no_grad():
        flow = predict(make_fixed_network(variant), first, second, updates=4)[0].movedim(0, -1)
    actual = flow.numpy()[tuple(np.transpose(PIXELS))]
    np.testing.assert_allclose(actual, REFERENCE_FLOW[variant], atol=1e-3)


@pytest.mark.slow
def test_mixed_precision_keeps_correlation_exact(network, monkeypatch):
    block, dtypes = network.raft.corr_block, set()
    index_pyramid = block.index_pyramid

    def record_dtypes(positions):
        dtypes.update(level.dtype for level in block.corr_pyramid)
        return index_pyramid(positions)

    monkeypatch.setattr(block, "index_pyramid", record_dtypes)
    first, second = make_images(1), make_images(1).flip(-1)
    with torch.no_grad():
        exact = predict(network, first, second)
        with torch.autocast("cpu", torch.bfloat16):
            mixed = predict(network, first, second)
    assert dtypes == {mixed.dtype} == {torch.float32}
    assert 0 < (mixed - exact).abs().mean() < 0.05 * exact.abs().mean()


def test_weights_in_half_precision_are_read(network, tmp_path):
    variant, path = "large" if network.raft.mask_predictor else "small", tmp_path / "w.safetensors"
    state = network.raft.state_dict()
    save_file({n: v.half() if v.is_floating_point() else v for n, v in state.items()}, path)
    loaded = FlowNetwork(read_weights(path), variant).raft.state_dict()
    for name, value in state.items():
        assert loaded[name].dtype == value.dtype
        assert torch.equal(value.half(), loaded[name].half()), name
