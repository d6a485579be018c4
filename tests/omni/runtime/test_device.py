import os
import sys

import pytest
import torch

from omni.runtime.device import has_unusable_gpu


@pytest.mark.skipif(torch.cuda.is_available(), reason="this torch uses the GPU")
@pytest.mark.parametrize("answer, idle", [("GPU 0: NVIDIA RTX 4090", True), ("No devices", False)])
def test_a_gpu_that_torch_cannot_use_is_noticed(tmp_path, monkeypatch, answer, idle):
    """The driver's own program tells of the GPU; here a script stands in its place."""
    program = tmp_path / "nvidia-smi"
    program.write_text(f"#!{sys.executable}\nprint({answer!r})\n", encoding="utf-8")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    assert has_unusable_gpu() == idle
