"""The Python API accepts equivalent types and raises OmniError for invalid arguments."""

import shutil

import numpy as np
import pytest
import torch

import omni
from omni.config import DescriptorConfig, FlowConfig
from omni.preprocess.descriptors import descriptor_weights

QUERY = [[0, 30.5, 12.5]]


@pytest.fixture
def run(small_store, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(small_store.run, "run")
    return omni.load("run", device=torch.device("cpu"))


@pytest.mark.parametrize("queries", [QUERY, torch.tensor(QUERY, requires_grad=True)])
def test_export_accepts_lists_and_tensors(run, scene, queries):
    omni.export(run, "a.npz", queries=queries, times=range(1, 3))
    expected = [2 * scene.track(np.array([6.25, 15.25]), 0, t) for t in (1, 2)]
    np.testing.assert_allclose(omni.Tracks.load("a.npz").tracks[0], expected, atol=0.5)


def test_config_file_may_be_a_path(tmp_path):
    (tmp_path / "a.yaml").write_text("seed: 7")
    assert omni.load_config(tmp_path / "a.yaml").seed == 7


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda run: run.tracks([[0, 1, 2], [0, 1]]), "rectangular array"),
        (lambda run: run.tracks([[0, np.nan, 1]]), "finite"),
        (lambda run: run.tracks(QUERY, 2), "times must have shape"),
        (lambda run: run.tracks(QUERY).subset([3]), "invalid index"),
        (lambda run: run.velocity(QUERY, [5.01]), "beyond the video"),
        (lambda run: run.at(np.nan), "time must be a finite number"),
        (lambda run: run.dense(stride=0), "stride is 0"),
        (lambda run: run.dense(stride=1.5), "stride must be an integer"),
        (lambda run: run.dense(frame=6), "no frame 6"),
        (lambda run: omni.fit(run, config="cpu"), "request.json is missing"),
        (lambda run: omni.export(run, "a.csv", queries=QUERY, names="a"), "names must be a list"),
        (lambda _: omni.track("a.mp4", overrides="seed=1"), "overrides must be a list"),
        (lambda _: omni.load(None), "run must be .*a path"),
        (lambda _: omni.load("run", device="gpu"), "not one of auto"),
        (lambda _: omni.load_config(omni.Config(flow=FlowConfig(pairs="all"))), "flow.pairs"),
        (lambda _: descriptor_weights(DescriptorConfig("none", "a.pth")), "does not use"),
    ],
)
def test_invalid_arguments_raise_omni_error(run, call, message):
    with pytest.raises(omni.OmniError, match=message):
        call(run)
