"""A run that went on without a network gets it later, and loses nothing in exchange."""

import numpy as np
import pytest
import torch
from footage import pan
from random_weights import make_dinov2, save_resnet
from torchvision.models.optical_flow import raft_large

from omni.errors import OmniError
from omni.pipeline.optimize import preprocess_video
from omni.pipeline.saved_request import read_request
from omni.preprocess.pretrained import weights as published
from omni.storage.layout import RunPaths
from omni.storage.stage import APPEARANCE, DESCRIPTORS, OBJECTS
from omni.storage.store import Store

SETTINGS = """
    device=cpu data.resolution=48 flow.resolution=0 flow.workers=1 flow.max_gap=1 objects.cutouts=0
    objects.static_surfaces=false flow.raft_resolution=128 effort=full
""".split()
STAGES = {"descriptors", "appearance", "objects"}


@pytest.fixture
def preprocess(tmp_path, monkeypatch):
    """Return a function that repeats a command with an empty cache, and some networks on offer."""
    np.save(tmp_path / "clip.npy", pan(3)[..., None].repeat(3, -1).astype(np.uint8))
    torch.manual_seed(0)
    torch.save(make_dinov2().state_dict(), tmp_path / "dinov2.pth")
    save_resnet(tmp_path)  # SAM 2 needs no file, because a static scene never loads it
    monkeypatch.setattr(published.Weights, "name", property(lambda w: get_name(w.network)))
    get_name = published.published_name

    def preprocess(*offered, **options):
        def download(network, _):
            if network not in offered:
                raise OmniError(f"{network} could not be downloaded")
            return tmp_path / f"{network}.pth"

        monkeypatch.setattr(published, "_download", download)
        video, folder = tmp_path / "clip.npy", tmp_path / "run"
        store = preprocess_video(video, folder, config="cpu", overrides=SETTINGS, **options).store
        assert not store.pending
        return set(filter(store.has, STAGES))

    return preprocess


def test_each_repetition_adds_what_has_become_available(preprocess):
    assert preprocess() == preprocess() == set()
    assert preprocess("dinov2") == {"descriptors"}
    assert preprocess("sam2") == {"descriptors", "objects"}
    assert preprocess("dinov2", "resnet18") == STAGES
    assert preprocess() == STAGES


def test_objects_do_not_cost_the_appearance_model(preprocess, caplog):
    assert preprocess("dinov2", "resnet18") == {"descriptors", "appearance"}
    assert preprocess("dinov2", "sam2") == {"descriptors", "appearance"}
    assert "resnet18 could not be downloaded" in caplog.text
    assert preprocess("dinov2", "resnet18", "sam2") == STAGES


@pytest.mark.parametrize("stage", [OBJECTS, DESCRIPTORS, APPEARANCE], ids=lambda stage: stage.name)
def test_an_upgrade_drops_a_stage_without_weights_only_with_overwrite(
    stage, preprocess, tmp_path, monkeypatch
):
    assert preprocess("dinov2", "resnet18", "sam2") == STAGES
    manifest = Store(tmp_path / "run").manifest
    monkeypatch.setitem(vars(stage), "version", stage.version + 1)
    with pytest.raises(OmniError, match=f"{stage.name}.*--overwrite"):
        preprocess()
    assert Store(tmp_path / "run").manifest == manifest
    assert stage.name not in preprocess(overwrite=True)


def test_a_command_that_does_not_fit_leaves_a_fitted_run_alone(preprocess, tmp_path):
    assert preprocess("dinov2") == {"descriptors"}
    RunPaths(tmp_path / "run").checkpoint.touch()
    assert preprocess("dinov2", "resnet18", "sam2") == {"descriptors"}


@pytest.mark.parametrize("starts_on_gpu", [True, False])
@pytest.mark.slow
def test_raft_replaces_only_the_flow_that_stood_in_for_it(
    starts_on_gpu, preprocess, tmp_path, monkeypatch
):
    def use_gpu():
        monkeypatch.setattr(
            "omni.pipeline.validation.choose_device", lambda _: torch.device("cuda")
        )

    def has_raft():
        stored = Store.open(tmp_path / "run").meta("flow")["provider"].startswith("raft")
        assert stored == (read_request(tmp_path / "run").flow_provider == "raft")
        return stored

    torch.save(raft_large().state_dict(), tmp_path / "raft-large.pth")
    if starts_on_gpu:
        use_gpu()
    networks = "dinov2", "resnet18"
    stages = preprocess(*networks)
    use_gpu()
    assert preprocess("raft-large") == stages and not has_raft()
    assert preprocess("raft-large", *networks) == stages and has_raft() == starts_on_gpu
    assert preprocess() == stages and has_raft() == starts_on_gpu
