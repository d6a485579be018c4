"""Shapes and dispatch of the unreduced `omnimotion` preset, on PyTorch's fake CUDA tensors.

These have no values, so any size is cheap. Unlike those of `devices.py`, they pass through CUDA's
autocast and through the choice between cuDNN and the native kernels.
"""

from contextlib import contextmanager

import pytest
import torch
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.utils._python_dispatch import TorchDispatchMode
from torchvision.models.optical_flow import raft_large

from omni.cli.doctor.workload import make_batch, make_field
from omni.config import load_config
from omni.field.model.encodings import _frequencies
from omni.field.training.objective import compute_losses
from omni.geometry.coords import _cached_tensor, processing_size
from omni.preprocess.flow.raft import NETWORK_BATCH_PAIRS
from omni.preprocess.flow.raft_inference import choose_input_size
from omni.preprocess.pretrained.raft import FlowNetwork

pytestmark = [
    pytest.mark.simulated,
    pytest.mark.skipif(not torch.backends.cuda.is_built(), reason="needs a CUDA build of torch"),
]

CONFIG = load_config("omnimotion")
CUDA = torch.device("cuda", 0)


class Recorder(TorchDispatchMode):
    """Lists the first argument of each operation by its name."""

    def __init__(self):
        super().__init__()
        self.inputs = {}

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        self.inputs.setdefault(func.overloadpacket.__name__, []).extend(args[:1])
        return func(*args, **(kwargs or {}))


def clear_cached_tensors():
    """Keep fake tensors apart from those of the other tests."""
    _frequencies.cache_clear()
    _cached_tensor.cache_clear()


@contextmanager
def make_fake(module, device, autocast=False):
    """Replace the tensors of a module by fake ones, and yield `Recorder.inputs`."""
    with FakeTensorMode(allow_non_fake_inputs=True), Recorder() as recorder:
        for layer in module.modules():
            for tensors in (layer._parameters, layer._buffers):
                for name, real in tensors.items():
                    if real is not None:
                        fake = torch.empty(real.shape, dtype=real.dtype, device=device)
                        tensors[name] = fake.requires_grad_(real.requires_grad)
        torch.set_autocast_enabled("cuda", autocast)  # `torch.autocast` asks for a driver
        clear_cached_tensors()
        try:
            yield recorder.inputs
        finally:
            clear_cached_tensors()
            torch.set_autocast_enabled("cuda", False)


@pytest.mark.parametrize("video_size", [(804, 1920), (375, 1242)], ids=["cinema", "KITTI"])
def test_raft_keeps_large_batches_from_cudnn(video_size):
    size = choose_input_size(video_size, CONFIG.flow.raft_resolution)
    size = [-(-side // 8) * 8 for side in size]
    network = FlowNetwork(raft_large().state_dict(), CONFIG.flow.raft).eval()
    with make_fake(network, CUDA, autocast=True) as inputs, torch.no_grad():
        images = torch.empty(NETWORK_BATCH_PAIRS, 3, *size, device=CUDA)
        features, context = network.encode(images), network.encode_context(images)
        start = torch.zeros_like(context[:, :2])
        flow = network(features, features, context, start, CONFIG.flow.updates)
    assert flow.shape == (NETWORK_BATCH_PAIRS, 2, *size) and flow.dtype == torch.float32
    assert {tensor.dtype for tensor in inputs["convolution"]} == {torch.float16}
    assert "cudnn_grid_sampler" not in inputs
    assert all(len(t) > 2**16 and t.dtype == torch.float32 for t in inputs["grid_sampler_2d"])


def test_a_step_of_a_whole_window_needs_no_compiler():
    size = processing_size((1080, 1920), CONFIG.data.resolution)
    field = make_field(CONFIG, CONFIG.model.window, size, torch.device("cpu"))
    with make_fake(field, CUDA) as inputs:
        terms, _ = compute_losses(field, make_batch(CONFIG, field))
    assert all(term.is_cuda and term.shape == () for term in terms.values())
    assert "cudnn_grid_sampler" not in inputs
    with make_fake(field, "meta") as inputs:  # on CUDA, a backward pass asks for a driver
        sum(compute_losses(field, make_batch(CONFIG, field))[0].values()).backward()
    assert all(p.grad.shape == p.shape for p in field.parameters())
    # Torch 2.14 computes batches of outer products with Triton.
    assert all(tensor.shape[-1] > 1 for tensor in inputs.get("bmm", ()))
