import pytest


@pytest.fixture
def float32(monkeypatch):
    """Run the networks in full precision on any processor, as the references were."""
    monkeypatch.setattr("omni.preprocess.pretrained.precision.has_bfloat16", lambda: False)
    monkeypatch.setattr("omni.preprocess.pretrained.precision.has_int8", lambda: False)
