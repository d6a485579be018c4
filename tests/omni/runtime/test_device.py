import os
import sys

import pytest
import torch

from omni.runtime.device import has_unusable_gpu


@pytest.mark.skipif(torch.cuda.is_available(), reason="this torch uses the GPU")
@pytest.mark.skipif(sys.platform == "win32", reason="needs an executable script")
@pytest.mark.parametrize(
    "output, expected", [("GPU 0: NVIDIA RTX 4090", True), ("No devices", False)]
)
def test_unusable_gpu_is_detected(tmp_path, monkeypatch, output, expected):
    """Replace nvidia-smi with a script that prints `output`."""
    program = tmp_path / "nvidia-smi"
    program.write_text(f"#!{sys.executable}\nprint({output!r})\n", encoding="utf-8")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}{os.pathsep}{os.environ['PATH']}")
    assert has_unusable_gpu() == expected
