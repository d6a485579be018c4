import cv2
import numpy as np
import pytest

from omni.cli import main
from omni.config import FlowConfig
from omni.errors import OmniError
from omni.preprocess.flow.registry import can_reuse_flow, resolve_provider

PLUGIN_SOURCE = '''
import numpy as np

class Still:
    """Minimal flow provider that returns zero flow."""

    name, workers, batch = "still-1", 1, 4

    def estimate(self, image1, image2, flow_init=None):
        return np.zeros((*image1.shape[:2], 2), np.float32)

    def estimate_batch(self, pairs):
        return [self.estimate(*pair) for pair in pairs]

def make(config, device):
    return Still()

def fail(config, device):
    raise ValueError("no license")
'''


@pytest.fixture
def plugin(tmp_path):
    """Write a package that registers two flow providers."""
    (tmp_path / "stillflow.py").write_text(PLUGIN_SOURCE)
    info = tmp_path / "stillflow-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: stillflow\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(
        "[omni.flow]\nstill = stillflow:make\nbroken = stillflow:fail\n"
    )
    return tmp_path


def test_plugin_provides_flow(plugin, tmp_path, monkeypatch, capsys, caplog):
    caplog.set_level("INFO", "omni.preprocess")
    monkeypatch.syspath_prepend(plugin)
    frames = tmp_path / "frames"
    frames.mkdir()
    for t, image in enumerate(np.random.default_rng(0).integers(0, 256, (3, 32, 40, 3), np.uint8)):
        cv2.imwrite(str(frames / f"{t}.png"), image)

    def preprocess(provider):
        command = ["preprocess", str(frames), "-o", str(tmp_path / provider), "--config", "cpu"]
        main([*command, "--set", f"flow.provider={provider}", "--set", "threads=1"])

    preprocess("still")
    assert "flow: still-1 (stillflow:make)" in caplog.text
    known = "auto, dis, raft, search, broken, still"
    for provider, message in (
        ("broken", "ValueError: no license"),
        ("other", known),
    ):
        with pytest.raises(SystemExit, match="2"):
            preprocess(provider)
        stderr = capsys.readouterr().err
        assert message in stderr and "Traceback" not in stderr


def test_unknown_provider_is_rejected():
    with pytest.raises(OmniError, match="unknown flow provider 'nothing'"):
        resolve_provider(FlowConfig("nothing"), "cpu")


def test_stored_plugin_flow_is_reused_without_the_plugin():
    assert can_reuse_flow(FlowConfig("still"), "still-1")
    assert can_reuse_flow(FlowConfig("still"), "still")
    assert not can_reuse_flow(FlowConfig("still"), "stillness-1")
    assert not can_reuse_flow(FlowConfig("dis"), "still-1")
    assert not can_reuse_flow(FlowConfig("auto"), "still-1")
