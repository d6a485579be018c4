"""torch's precision settings, in each of the ways that a caller can choose them."""

from contextlib import ExitStack

import pytest
import torch
from torch import backends
from torchvision.models.optical_flow import raft_small

from omni.config import FlowConfig
from omni.preprocess.flow.registry import resolve_provider
from omni.runtime.isolation import as_caller, isolate, without_cudnn

OPERATIONS = backends.cuda.matmul, backends.mkldnn.matmul, backends.mkldnn.conv, backends.mkldnn.rnn
SCOPES = backends, backends.cudnn, *OPERATIONS
CHOICES = [
    "pass",
    "backends.fp32_precision = 'tf32'",
    "backends.fp32_precision = 'ieee'",
    "backends.fp32_precision = backends.cuda.matmul.fp32_precision = 'tf32'",
    "backends.cudnn.fp32_precision = 'tf32'",
    "backends.cuda.matmul.fp32_precision = 'tf32'",
    "backends.mkldnn.matmul.fp32_precision = 'bf16'",
    "backends.mkldnn.conv.fp32_precision = backends.mkldnn.rnn.fp32_precision = 'bf16'",
    "backends.cuda.matmul.allow_tf32 = True",
    "torch.set_float32_matmul_precision('medium')",
    "torch.set_float32_matmul_precision('high'); backends.mkldnn.matmul.fp32_precision = 'bf16'",
]


@pytest.fixture(autouse=True)
def reset_precision():
    yield
    torch.set_float32_matmul_precision("highest")
    for scope in SCOPES:
        scope.fp32_precision = "none"


def read_precision():
    try:
        legacy = torch.get_float32_matmul_precision()
    except RuntimeError:
        legacy = "mixed"
    scopes = *SCOPES, backends.cudnn.conv, backends.cudnn.rnn
    return [legacy, *(scope.fp32_precision for scope in scopes)]


def read_inheritance():
    """Read the settings, also under other generic ones, which reveal the inherited values."""
    generic, readings = backends.fp32_precision, []
    for value in (generic, "ieee", "none", generic):
        backends.fp32_precision = value
        readings.append(read_precision())
    return readings


@pytest.mark.parametrize("choice", CHOICES)
def test_a_call_has_full_precision_and_restores_the_callers(choice):
    exec(choice)
    before = read_inheritance()

    @isolate
    def call():
        with as_caller():
            assert read_precision() == before[0]
        assert {operation.fp32_precision for operation in OPERATIONS} <= {"none", "ieee"}
        assert torch.get_float32_matmul_precision() == "highest"
        assert not backends.cuda.matmul.allow_tf32

    call()
    assert read_inheritance() == before


def test_cudnn_returns_after_overlapping_uses():
    first, second = ExitStack(), ExitStack()  # as in two threads
    first.enter_context(without_cudnn())
    second.enter_context(without_cudnn())
    first.close()
    assert not backends.cudnn.enabled
    second.close()
    assert backends.cudnn.enabled


@pytest.mark.parametrize("refines_on_host", [True, False])
def test_raft_runs_with_the_new_settings(refines_on_host, tmp_path):
    torch.save(raft_small().state_dict(), path := tmp_path / "raft.pth")
    raft = resolve_provider(FlowConfig("raft", weights=str(path), updates=1), "cpu")
    raft.refines_on_host = refines_on_host
    backends.fp32_precision = "ieee"
    before = read_precision()
    image = torch.randint(255, (64, 64, 3), dtype=torch.uint8).numpy()
    assert raft.estimate(image, image).shape == (64, 64, 2)
    assert read_precision() == before and backends.cudnn.enabled
