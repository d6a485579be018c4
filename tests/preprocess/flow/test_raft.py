"""The RAFT provider, with stand-ins for the network that need no pretrained weights."""

import threading

import cv2
import numpy as np
import pytest
from flow_images import FixedNetwork, make_texture, translate

from omni.config import load_config
from omni.preprocess import pipeline
from omni.preprocess.flow import raft
from omni.preprocess.flow.raft import RaftFlow
from omni.storage.codec import decode_flow


class PyramidNetwork(FixedNetwork):
    """Coarse-to-fine flow. Like RAFT, it loses a small object that moves unlike the rest."""

    def predict(self, pairs):
        self.inputs += pairs
        return [self._search(*pair) for pair in pairs]

    def _search(self, first, second, flow_init):
        grays = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in (first, second)]
        start = np.zeros((*first.shape[:2], 2), np.float32) if flow_init is None else flow_init
        flags = cv2.OPTFLOW_USE_INITIAL_FLOW
        return cv2.calcOpticalFlowFarneback(*grays, start.copy(), 0.5, 2, 15, 5, 5, 1.1, flags)


OBJECT = np.s_[44:84, 180:220]
INTERIOR = np.s_[56:72, 192:208]


def make_pan(distance):
    """Return two frames, in which the camera follows an object, and a drifted initial flow."""
    background = make_texture((128, 256 + distance))
    frames = [background[:, :256].copy(), background[:, distance:].copy()]
    flow_init = np.full((128, 256, 2), (-distance, 0), np.float32)
    for frame in frames:
        frame[OBJECT] = make_texture((40, 40), 1)
    flow_init[OBJECT] = 5, -3
    return *frames, flow_init


def test_a_small_object_under_a_fast_pan_is_tracked():
    """Without pre-warping, neither the network nor the refinement removes the drift."""
    flow = RaftFlow(PyramidNetwork()).estimate(*make_pan(120))
    assert np.median(np.linalg.norm(flow[INTERIOR], axis=-1)) < 0.2
    assert np.median(np.linalg.norm(flow[:30, 140:] - (-120, 0), axis=-1)) < 0.2


def test_nearby_frames_reach_the_network_unwarped_with_their_initial_flow():
    pair, network = make_pan(20), FixedNetwork(-20, 0)
    RaftFlow(network).estimate(*pair)
    np.testing.assert_equal(network.inputs, [pair])


def test_the_initial_flow_is_kept_where_the_network_loses_an_object():
    first, second, flow_init = make_pan(40)
    flow_init[OBJECT] = 0
    flow = RaftFlow(FixedNetwork(-40, 0)).estimate(first, second, flow_init)
    assert np.abs(flow[INTERIOR]).max() < 0.2


def test_predictions_are_refined_to_subpixel_accuracy_despite_a_change_of_exposure():
    image, network = make_texture((96, 128)), FixedNetwork(3, 1)
    darker = cv2.convertScaleAbs(translate(image, 4.25, 0), alpha=0.5)
    flow = RaftFlow(network).estimate(image, darker)
    assert np.abs(flow[20:-20, 20:-20] - (4.25, 0)).mean() < 0.05
    np.testing.assert_array_equal(network.inputs[0][1], darker)


def preprocess_pan(provider, folder, monkeypatch):
    """Preprocess five 128 x 192 frames that move 6 px each, at half that size."""
    frames = [make_texture((128, 256))[:, 6 * t : 6 * t + 192] for t in range(5)]
    np.save(folder / "pan.npy", frames)
    monkeypatch.setattr("omni.preprocess.job.resolve_provider", lambda *_: provider)
    settings = ["data.resolution=64", "descriptors.provider=none", "objects.provider=none"]
    return pipeline.prepare(folder / "pan.npy", folder / "run", load_config("cpu", settings))


def test_the_network_sees_the_frames_at_its_own_resolution(tmp_path, monkeypatch):
    network = PyramidNetwork()
    store = preprocess_pan(RaftFlow(network), tmp_path, monkeypatch)
    first, _, flow_init = network.inputs[-2]
    assert first.shape == (128, 192, 3) and store.pairs[-2].tolist() == [0, 4]
    assert np.median(flow_init[..., 0]) == pytest.approx(-24, abs=0.2)
    assert np.median(decode_flow(store.flow[len(store.pairs) - 2])[..., 0]) == pytest.approx(
        -12, abs=0.1
    )


def test_the_network_runs_on_a_batch_while_the_host_refines_another(tmp_path, monkeypatch):
    network, second_batch, sharpen = FixedNetwork(0, 0), threading.Event(), raft.sharpen_flow
    network.batch, predict, sizes = 4, network.predict, []

    def record_batch(pairs):
        sizes.append(len(pairs))
        if sizes.count(4) == 2:
            second_batch.set()
        return predict(pairs)

    def sharpen_after_second_batch(*arguments):
        assert 4 not in sizes or second_batch.wait(10)
        return sharpen(*arguments)

    network.predict = record_batch
    monkeypatch.setattr(raft, "sharpen_flow", sharpen_after_second_batch)
    preprocess_pan(RaftFlow(network, workers=2), tmp_path, monkeypatch)
    assert sizes[-3:] == [4, 4, 2]
