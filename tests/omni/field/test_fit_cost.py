import pytest
from training_helpers import CPU, override

from omni.config import load_config, presets
from omni.field.cost import estimate_fit_cost


@pytest.mark.parametrize("preset", presets())
def test_the_cost_grows_with_the_video(preset, monkeypatch):
    clock = iter(range(1000))
    monkeypatch.setattr("omni.field.cost.time.perf_counter", lambda: next(clock))
    monkeypatch.setattr("omni.field.cost.PROBE_POINTS", {"cpu": 16})
    config = override(load_config(preset), model=dict(window=100, hash_log2_size=10))
    short, long, large = (
        estimate_fit_cost(config, count, (side, side), CPU)
        for count, side in ((100, 256), (960, 256), (100, 512))
    )
    assert long.seconds == pytest.approx(12 * short.seconds, rel=0.1), "12 windows overlap"
    assert long.checkpoint_bytes == pytest.approx(12 * short.checkpoint_bytes, rel=0.1)
    assert large.seconds == pytest.approx(4 * short.seconds) and short.position_seconds > 0
