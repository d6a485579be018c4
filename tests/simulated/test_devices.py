"""Check that results on simulated CUDA devices (`devices.py`) match those on the CPU."""

import shutil
import sys
from dataclasses import replace
from importlib.machinery import ModuleSpec
from types import ModuleType

import cv2
import numpy as np
import pytest
import torch
from fits import get_field, make_trainer
from footage import pan
from random_weights import make_dinov2
from safetensors.torch import save_file
from simulated import devices as simulation
from simulated.devices import MEMORY_BYTES, WAITS, simulated
from torch.func import functional_call
from torchvision.models.optical_flow import raft_large
from tqdm import tqdm
from werkzeug.test import Client

import omni
from omni.config import FlowConfig, load_config
from omni.errors import OmniError
from omni.field.checkpoint import load_field
from omni.field.cost import estimate_fit_cost
from omni.field.model.encodings import GridEncoding, TcnnGridEncoding, make_grid_encoding
from omni.field.update import CapturedUpdate
from omni.pipeline.settings import resolve_settings
from omni.pipeline.stages import preprocess_video
from omni.preprocess.descriptors import load_feature_extractor
from omni.preprocess.flow.gmflow import GmFlow
from omni.preprocess.flow.registry import resolve_provider
from omni.pretrained.gmflow import GMFlow
from omni.pretrained.weights import Weights
from omni.runtime.device import choose_device
from omni.storage.store import Store
from omni.viewer.app import Application

pytestmark = pytest.mark.simulated

TOLERANCE_PX = 0.01
"""Allowed difference between devices in the tracks from one checkpoint."""

SMALL_SETTINGS = """
    threads=1 flow.provider=dis flow.workers=1 flow.max_gap=2 sampling.num_tracks=200
    sampling.color_rays=64 optim.warm_start_steps=4 optim.steps=8 optim.evaluate_every=4
    output.grid=12 output.render_frames=1 output.render_side=16 data.resolution=0
""".split()


every_model = pytest.mark.parametrize("preset", ["default", "omnimotion"])


def reduce_preset(preset, **optim):
    """Load a preset at the smallest size that exercises its components."""
    config = load_config(preset)
    return replace(
        config,
        model=replace(
            config.model, bands=1, grid_nodes=8, couplings=3, hidden=8, hash_log2_size=10
        ),
        sampling=replace(config.sampling, track_rays=16, flow_rays=8, color_rays=32),
        optim=replace(config.optim, **{"warm_start_steps": 2, "steps": 4} | optim),
    )


@pytest.fixture(scope="module", autouse=True)
def devices():
    with simulated(), pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.initialization.initial_field.TRANSFER_STEPS", 2)
        yield


@pytest.fixture(scope="module")
def clip(tmp_path_factory):
    """Write six 48 x 64 frames of a square that moves over a panning background."""
    folder, frames = tmp_path_factory.mktemp("clip"), pan(6)[:, :48, :64]
    square = frames[0, 30:44, 40:54][::-1].copy()
    for t, frame in enumerate(frames):
        frame[10 + t : 24 + t, 8 + 4 * t : 22 + 4 * t] = square
        color = np.dstack([frame, frame, 255 - frame]).astype(np.uint8)
        cv2.imwrite(str(folder / f"{t}.png"), color)
    return folder


@pytest.fixture(scope="module")
def weights(tmp_path_factory):
    """Write random weights files, and return them by network name."""
    folder = tmp_path_factory.mktemp("weights")
    torch.manual_seed(0)
    networks = {"dinov2": make_dinov2(), "gmflow": GMFlow()}
    for name, network in networks.items():
        save_file(network.state_dict(), folder / f"{name}.safetensors")
    return {name: Weights(folder / f"{name}.safetensors", name, "given") for name in networks}


@pytest.fixture(scope="module", params=["cuda", "cuda:1"])
def run(request, clip, weights, tmp_path_factory):
    """Optimize a run on a simulated device."""
    settings = [f"device={request.param}", f"descriptors.weights={weights['dinov2'].path}"]
    folder = tmp_path_factory.mktemp("run") / "run"
    return omni.optimize(clip, folder, "cpu", [*SMALL_SETTINGS, *settings])


@pytest.fixture(scope="module")
def on_cpu(run, tmp_path_factory):
    """Open a copy of the run on the CPU."""
    return omni.load(shutil.copytree(run.folder, tmp_path_factory.mktemp("copy") / "run"), "cpu")


def assert_tracks_close(tracks, expected):
    np.testing.assert_allclose(tracks.tracks, expected.tracks, atol=TOLERANCE_PX)
    # Rounding can flip a threshold on which the uncertainty of a point depends.
    assert np.isclose(tracks.sigma, expected.sigma, rtol=0.01).mean() > 0.999
    np.testing.assert_allclose(tracks.visibility, expected.visibility, atol=0.01)


def test_layers_and_shadows_are_exported_on_cuda(run, tmp_path):
    masks = np.zeros((6, 48, 64), np.uint8)
    for t, mask in enumerate(masks):
        mask[10 + t : 24 + t, 8 + 4 * t : 22 + 4 * t] = 1
    np.save(tmp_path / "masks.npy", masks)
    options = {"with_shadow": True, "device": str(run.device)}
    manifest = omni.export_layers(run.folder, tmp_path / "out", tmp_path / "masks.npy", **options)
    assert [len(layer["canonical"]) for layer in manifest["layers"]] == [1, 1]


def test_cuda_run_gives_the_same_results_on_the_cpu(run, on_cpu):
    assert run.device.type == "cuda" and on_cpu.store.descriptors is not None
    assert_tracks_close(omni.Tracks.load(run.folder / "tracks.npz"), on_cpu.tracks(run.queries()))
    assert_tracks_close(run.at(2.5), on_cpu.at(2.5))
    assert_tracks_close(run.dense(0), on_cpu.dense(0))


def test_the_motion_field_on_cuda_equals_that_on_the_cpu(run, on_cpu):
    results = []
    for field in (run.field, on_cpu.field):
        xy = torch.tensor([[14.0, 16.0], [50.5, 30.0]], requires_grad=True)
        moved = field(xy, 0, [[3], [4.5]])
        assert moved.device == field.device
        tracks = field.track([[0, 16, 14], [2.5, 30, 50]], [1, 3.5])
        values = [moved, *field.render(1.5, (12, 16)), *field.cast(xy, 2)]
        results.append([[value.detach().cpu() for value in values], vars(tracks)])
    torch.testing.assert_close(*results, atol=TOLERANCE_PX, rtol=0.01, equal_nan=True)


def test_points_are_handed_over_between_windows_on_cuda(clip, tmp_path):
    settings = [*SMALL_SETTINGS, "device=cuda:1", "descriptors.provider=none", "model.window=4"]
    run = omni.optimize(clip, tmp_path / "run", "cpu", [*settings, "optim.steps=1"])
    queries, on_cpu = [[0, 16, 14], [5, 30, 50]], omni.load(run.folder, "cpu")
    assert len(run.field.list_volumes()) == 2
    tracks, expected = (field.track(queries).xy for field in (run.field, on_cpu.field))
    np.testing.assert_allclose(tracks, expected, atol=TOLERANCE_PX)
    np.testing.assert_allclose(run.field([14, 16], 0, 5).cpu(), expected[0, 5], atol=TOLERANCE_PX)


def test_viewer_on_cuda_returns_the_cpu_tracks(run, on_cpu):
    client = Client(Application(run.folder.parent))
    payload = client.get("/query?run=run&points=0,20,30;3,24,40.5").data.partition(b"\n")[2]
    table = np.frombuffer(payload, "<f4").reshape(2, -1, 8)
    expected = on_cpu.tracks(np.array([[0, 20, 30], [3, 24, 40.5]]))
    np.testing.assert_allclose(table[..., :2], expected.tracks, atol=TOLERANCE_PX)


@every_model
def test_training_resumes_on_another_device(small_store, preset, tmp_path):
    """A checkpoint has the same error on every device; only the random samples differ."""
    config, errors = reduce_preset(preset, steps=9, evaluate_every=3), []
    for step, device in enumerate(("cpu", "cuda", "cuda:1", "cpu")):
        trainer = make_trainer(small_store, config, tmp_path / "c.pt", torch.device(device))
        trainer._last_good_state = trainer._resume() or trainer.state()
        errors.append(trainer.evaluate()["mean"])
        assert trainer.step == 3 * step
        if step:
            assert errors[-1] == pytest.approx(trainer.history[-1]["mean"], abs=1e-3)
        with tqdm(disable=True) as bar:
            while trainer.step < 3 * (step + 1) and not trainer.finished:
                trainer._advance(bar)
        trainer.save()
    assert trainer.finished


@every_model
def test_the_initialization_does_not_synchronize_per_step(
    small_store, preset, tmp_path, monkeypatch
):
    counts = []
    for steps in (1, 1, 4):  # the first fills the caches
        monkeypatch.setattr("omni.field.initialization.initial_field.TRANSFER_STEPS", steps)
        WAITS.clear()
        config = reduce_preset(preset, warm_start_steps=steps)
        make_trainer(small_store, config, tmp_path / "c.pt", torch.device("cuda:1"))
        counts.append(WAITS.copy())
    assert counts[1] == counts[2] and counts[1]


@every_model
def test_a_fit_and_its_tracks_need_no_double_precision(small_store, preset, tmp_path, monkeypatch):
    config, dtypes, execute = reduce_preset(preset, steps=1), set(), simulation.execute
    make_trainer(small_store, config, tmp_path / "c.pt", torch.device("cpu"))  # caches the tracks

    def record(func, args, kwargs, index):
        result = execute(func, args, kwargs, index)
        if index is not None and isinstance(result, torch.Tensor):
            dtypes.add(result.dtype)
        return result

    monkeypatch.setattr(simulation, "execute", record)
    trainer = make_trainer(small_store, config, tmp_path / "c.pt", torch.device("cuda"))
    trainer.run()
    field = get_field(trainer)
    field.track(np.array([[0.5, 20, 30]]), np.array([1, 2.5]))
    field(np.array([30.0, 20]), np.array(0.5), 3), field.render(1.5, (4, 4))
    monkeypatch.setattr("omni.field.cost.PROBE_POINTS", {"cuda": 16})
    estimate_fit_cost(config, 6, (24, 32), trainer.device)
    assert torch.float32 in dtypes and torch.float64 not in dtypes


@pytest.mark.parametrize("device", ["cuda", "cuda:1"])
@every_model
def test_training_step_is_captured_and_never_synchronizes(small_store, preset, device, tmp_path):
    config = reduce_preset(preset)
    trainer = make_trainer(small_store, config, tmp_path / "c.pt", torch.device(device))
    assert trainer.train_step()  # captures the graph
    before = [parameter.detach().clone() for parameter in trainer.field.bijection.parameters()]
    WAITS.clear()
    for trainer.step in range(1, 3):
        assert trainer.train_step()
    assert not WAITS
    assert isinstance(trainer.update, CapturedUpdate) and not trainer.update.capture_failed
    parameters = zip(trainer.field.bijection.parameters(), before, strict=True)
    assert any(not torch.equal(new, old) for new, old in parameters)


@every_model
def test_a_fit_resumes_exactly_on_the_device(small_store, tmp_path, tinycudann, preset):
    config, device = reduce_preset(preset), torch.device("cuda")
    uninterrupted, first = (
        make_trainer(small_store, config, tmp_path / name, device) for name in "ab"
    )
    uninterrupted.run()
    first._is_stopped = lambda: first.step == 2
    first.run()
    resumed = make_trainer(small_store, config, first.path, device)
    resumed.run()
    assert (first.step, resumed.step) == (2, 4)
    assert all(map(torch.equal, uninterrupted.field.parameters(), resumed.field.parameters()))


def test_flow_stays_on_the_host_if_device_memory_is_short(
    small_store, monkeypatch, tmp_path, caplog
):
    required_bytes = small_store.frames.nbytes + small_store.consistency.values.nbytes
    monkeypatch.setattr(
        torch.cuda, "mem_get_info", lambda device: (2 * required_bytes, MEMORY_BYTES)
    )
    trainer = make_trainer(
        small_store, reduce_preset("default"), tmp_path / "c.pt", torch.device("cuda:1")
    )
    sampler = trainer.sampler
    device_types = [
        array.device.type for array in (sampler._frames, sampler._consistency, sampler._flow)
    ]
    assert device_types == ["cuda", "cuda", "cpu"] and "not enough memory on cuda:1" in caplog.text
    assert trainer.train_step() and not trainer.update.capture_failed


@pytest.mark.parametrize("device", ["cuda", "cuda:1"])
def test_flow_and_descriptor_networks_match_the_cpu(weights, clip, device, monkeypatch):
    # The simulated device computes in single precision, as a CPU without bfloat16 does.
    monkeypatch.setattr(torch.cpu, "get_capabilities", dict, raising=False)
    frames = [cv2.imread(str(clip / f"{t}.png")) for t in (0, 1)]
    flow, expected = (GmFlow(weights["gmflow"], name).estimate(*frames) for name in (device, "cpu"))
    np.testing.assert_allclose(flow, expected, atol=TOLERANCE_PX)
    descriptors, expected = (
        load_feature_extractor(weights["dinov2"], name).extract(frames[0])
        for name in (device, "cpu")
    )
    np.testing.assert_allclose(descriptors, expected, atol=1e-3)


def test_auto_uses_mixed_flow_on_cuda_and_reuses_it_on_the_cpu(weights, clip, tmp_path, caplog):
    def provider(run, *settings):
        config = load_config(
            "cpu",
            [*SMALL_SETTINGS, "flow.provider=auto", "flow.workers=2", "flow.max_gap=1", *settings],
        )
        preprocess_video(clip, tmp_path / run, config)
        return Store.open(tmp_path / run).meta("flow")["provider"]

    caplog.set_level("INFO", "omni.preprocess")
    assert provider("plain", "device=cuda") == "dis-wide"
    assert "Continuing without" in caplog.text and "raft-large" in caplog.text
    mixed = provider("run", "device=cuda:1", f"flow.weights={weights['gmflow'].path}")
    assert mixed.startswith("mixed-gmflow-") and provider("run", "device=cpu") == mixed


def test_auto_on_cuda_mixes_dis_with_raft_large(clip, tmp_path, monkeypatch):
    torch.manual_seed(0)
    path = tmp_path / "random.pth"
    torch.save(raft_large(weights=None).state_dict(), path)
    published = {"raft-large": Weights(path, "raft-large", "cache")}
    monkeypatch.setattr("omni.pretrained.weights.cached_weights", published.get)
    assert resolve_provider(FlowConfig(), "cpu").name == "dis-wide"
    frames = [cv2.imread(str(clip / f"{t}.png")) for t in (0, 1)]
    mixed = resolve_provider(FlowConfig(updates=2), "cuda:1")
    assert mixed.name.startswith("mixed-raft-large-")
    assert np.isfinite(mixed.estimate(*frames)).all()
    pairs = [(*frames, None), (*frames[::-1], np.ones((48, 64, 2), np.float32))]
    flows, expected = (
        resolve_provider(FlowConfig("raft", updates=2), device).estimate_batch(pairs)
        for device in ("cuda:1", "cpu")
    )
    np.testing.assert_allclose(flows, expected, atol=TOLERANCE_PX)


class FakeTcnnEncoding(torch.nn.Module):
    """Stub for tiny-cuda-nn's encoding, which uses the current device and stores only `params`."""

    def __init__(self, inputs, settings):
        super().__init__()
        grid = GridEncoding(settings["n_levels"], settings["log2_hashmap_size"]).to("cuda")
        self.params, self._grid = torch.nn.Parameter(grid.params.detach()), [grid]

    def forward(self, x):
        assert x.get_device() == torch.cuda.current_device()
        return functional_call(self._grid[0], {"params": self.params}, x).half()


@pytest.fixture
def tinycudann(monkeypatch):
    module = ModuleType("tinycudann")
    module.__spec__, module.Encoding = ModuleSpec("tinycudann", None), FakeTcnnEncoding
    monkeypatch.setitem(sys.modules, "tinycudann", module)


def test_tiny_cuda_nn_training_rolls_back_resumes_and_loads(small_store, tmp_path, tinycudann):
    config = reduce_preset("omnimotion", evaluate_every=2)
    path = tmp_path / "checkpoint.pt"
    trainer = make_trainer(small_store, config, path, torch.device("cuda:1"))
    assert isinstance(trainer.field.volume.encoding, TcnnGridEncoding)
    trainer._last_good_state = trainer.state()
    trainer._roll_back()
    trainer.run()
    resumed = make_trainer(small_store, config, path, torch.device("cuda:1"))
    resumed.run()
    assert resumed.step == 4
    encodings = [
        load_field(path, small_store.num_frames, small_store.size, device)[0].volume.encoding
        for device in map(torch.device, ("cuda", "cpu"))
    ]
    assert [type(encoding) for encoding in encodings] == [TcnnGridEncoding, GridEncoding]
    for encoding in encodings:
        assert torch.equal(encoding.params.cpu(), trainer.field.volume.encoding.params.cpu())


@pytest.mark.parametrize(
    "module",
    [
        "raise OSError('no extension for compute capability 120')",
        "def Encoding(inputs, settings): raise RuntimeError('no kernel image is available')",
    ],
)
def test_tiny_cuda_nn_built_for_another_gpu_falls_back_to_torch(
    module, monkeypatch, tmp_path, caplog
):
    (tmp_path / "tinycudann.py").write_text(module)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.delitem(sys.modules, "tinycudann", raising=False)
    assert isinstance(make_grid_encoding(2, 10, torch.device("cuda")), GridEncoding)
    assert caplog.text.count("tiny-cuda-nn does not work here (no ") == 1
    sys.modules.pop("tinycudann", None)


def test_default_preset_depends_on_the_device(tmp_path):
    default, cpu = load_config("default"), load_config("cpu")
    for settings, preset in (
        ([], default),
        (["device=cuda:1"], default),
        (["device=cpu"], cpu),
        (["device=cuda", "device=cpu"], cpu),
    ):
        assert replace(resolve_settings(tmp_path, overrides=settings), device="auto") == preset


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("cuda:7", "cuda:7 does not exist: choose one of cuda:0 to cuda:1"),
        ("mps", "mps .Apple GPU. is not supported.*double precision.*device=cpu"),
        ("meta", "'meta' is not one of auto, cpu, cuda, cuda:N"),
        ("gpu", "'gpu' is not one of auto, cpu, cuda, cuda:N"),
    ],
)
def test_unsupported_devices_are_rejected(name, message):
    with pytest.raises(OmniError, match=message):
        choose_device(name)
