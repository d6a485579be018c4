"""The preprocessing adapts to the available memory."""

from omni.config import load_config
from omni.io.video.writing import write_video
from omni.pipeline.preprocessing import prepare
from scripts.synthetic.clip import make_clip


def test_flow_threads_are_limited_by_memory(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr("omni.pipeline.stages.flow.available_memory", lambda: 0)
    write_video(tmp_path / "clip.mp4", make_clip("demo", 2, (48, 64)).video, 24)
    config = load_config("draft", ["data.resolution=0", "flow.workers=2"])
    prepare(tmp_path / "clip.mp4", tmp_path / "run", config)
    assert "flow threads: using 1" in caplog.text
