"""Check that results on simulated CUDA devices (`devices.py`) match those on the CPU."""

import re
import shutil
import sys
from collections import Counter
from dataclasses import replace
from functools import partial
from importlib.machinery import ModuleSpec
from types import ModuleType

import cv2
import long_clip
import numpy as np
import pytest
import torch
from commands import run_cli
from fits import fit_run, get_field, get_tracker, make_trainer
from footage import pan
from random_weights import make_dinov2, provide_resnet, save_resnet
from safetensors.torch import save_file
from simulated import devices as simulation
from simulated.devices import MEMORY_BYTES, WAITS, simulated
from sliding_square import make_video
from torch.func import functional_call
from torchvision.models.optical_flow import raft_large, raft_small
from tqdm import tqdm
from werkzeug.test import Client

import omni
from omni.apps.layers import layers
from omni.cli.doctor import device as device_check
from omni.config import FlowConfig, load_config
from omni.errors import OmniError
from omni.field.checkpoint import load_field
from omni.field.model.encodings import GridEncoding, TcnnGridEncoding, make_grid_encoding
from omni.field.training.loop import TrainingLoop
from omni.field.training.update import CapturedUpdate
from omni.io.video.source import open_video
from omni.pipeline.job import Job
from omni.pipeline.optimize import preprocess_video
from omni.pipeline.stages.flow import select_provider
from omni.preprocess.descriptors import load_feature_extractor
from omni.preprocess.flow.registry import resolve_provider
from omni.preprocess.pretrained.weights import Weights
from omni.runtime.device import _warn_once, choose_device
from omni.storage.settings import resolve_settings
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
        patch.setattr("omni.field.training.initialization.distillation.DISTILLATION_STEPS", 2)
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
    networks = {"dinov2": make_dinov2(), "raft-small": raft_small()}
    for name, network in networks.items():
        save_file(network.state_dict(), folder / f"{name}.safetensors")
    return {name: Weights(folder / f"{name}.safetensors", name, "given") for name in networks}


@pytest.fixture(scope="module", params=["cuda", "cuda:1"])
def run(request, clip, weights, tmp_path_factory):
    """Optimize a run on a simulated device."""
    settings = [f"device={request.param}", f"descriptors.weights={weights['dinov2'].path}"]
    folder = tmp_path_factory.mktemp("run") / "run"
    with provide_resnet(save_resnet(folder.parent)):
        run = omni.optimize(clip, folder, config="cpu", overrides=[*SMALL_SETTINGS, *settings])
    assert run.store.appearance_channels
    return run


@pytest.fixture(scope="module")
def on_cpu(run, tmp_path_factory):
    """Open a copy of the run on the CPU."""
    return omni.load(
        shutil.copytree(run.folder, tmp_path_factory.mktemp("copy") / "run"), device="cpu"
    )


def assert_tracks_close(tracks, expected):
    np.testing.assert_allclose(tracks.tracks, expected.tracks, atol=TOLERANCE_PX)
    # Rounding can flip a threshold on which the uncertainty of a point depends.
    assert np.isclose(tracks.sigma, expected.sigma, rtol=0.01).mean() > 0.999
    np.testing.assert_allclose(tracks.visibility, expected.visibility, atol=0.01)


def save_masks(folder):
    masks = np.zeros((6, 48, 64), np.uint8)
    for t, mask in enumerate(masks):
        mask[10 + t : 24 + t, 8 + 4 * t : 22 + 4 * t] = 1
    np.save(folder / "masks.npy", masks)


@pytest.mark.parametrize("run", ["cuda:1"], indirect=True)
@pytest.mark.parametrize(
    "command",
    [
        "paint --image paint.png --frame 0 -o out.mp4",
        "inpaint --masks masks.npy -o out.mp4",
        "stabilize --points 0,16,14 0,20,18 -o out.mp4",
        "measure --points 0.5,16,14 -o out.csv",
        "export --dense -o out.npz",
    ],
    ids=lambda command: command.split()[0],
)
def test_applications_run_on_cuda(run, command, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    save_masks(tmp_path)
    paint = np.zeros((48, 64, 4), np.uint8)
    paint[12:40, 10:50] = 255
    cv2.imwrite("paint.png", paint)
    name, *options = command.split()
    assert run_cli(name, run.folder, *options) == 0 and list(tmp_path.glob("out*"))


def test_layers_and_shadows_are_exported_on_cuda(run, tmp_path):
    save_masks(tmp_path)
    options = {"with_shadow": True, "device": str(run.device)}
    manifest = layers(run.folder, tmp_path / "out", masks=tmp_path / "masks.npy", **options)
    assert [len(layer["canonical"]) for layer in manifest["layers"]] == [1, 1]


def test_cuda_run_gives_the_same_results_on_the_cpu(run, on_cpu):
    assert run.device.type == "cuda" and on_cpu.store.appearance_channels
    assert_tracks_close(omni.Tracks.load(run.folder / "tracks.npz"), on_cpu.tracks(run.queries()))


@pytest.mark.parametrize("source", ["fused", "field"])
def test_sparse_and_dense_tracks_on_cuda_equal_those_on_the_cpu(run, on_cpu, source):
    run, on_cpu = run.with_source(source), on_cpu.with_source(source)
    assert get_tracker(run).device == run.field.device
    queries = [[0, 16, 14], [2.5, 30, 50], [5, 20, 35]]
    assert_tracks_close(run.tracks(queries), on_cpu.tracks(queries))
    assert_tracks_close(run.at(2.5), on_cpu.at(2.5))
    assert_tracks_close(run.dense(0), on_cpu.dense(0))


def test_the_motion_field_on_cuda_equals_that_on_the_cpu(run, on_cpu):
    results = []
    for field in (run.field, on_cpu.field):
        xy = torch.tensor([[14.0, 16.0], [50.5, 30.0]], requires_grad=True)
        moved = field(xy, 0, [[3], [4.5]])
        assert moved.device == field.device
        tracks = field.track([[0, 16, 14], [2.5, 30, 50]], [1, 3.5])
        values = [moved, *field.render(1.5, size=(12, 16)), *field.cast(xy, 2)]
        results.append([[value.detach().cpu() for value in values], vars(tracks)])
    torch.testing.assert_close(*results, atol=TOLERANCE_PX, rtol=0.01, equal_nan=True)


def test_points_are_handed_over_between_windows_on_cuda(clip, tmp_path):
    settings = [*SMALL_SETTINGS, "device=cuda:1", "descriptors.provider=none", "model.window=4"]
    run = omni.optimize(
        clip, tmp_path / "run", config="cpu", overrides=[*settings, "optim.steps=1"]
    )
    queries, on_cpu = [[0, 16, 14], [5, 30, 50]], omni.load(run.folder, device="cpu")
    assert len(run.field.list_volumes()) == 2
    tracks, expected = (field.track(queries).xy for field in (run.field, on_cpu.field))
    np.testing.assert_allclose(tracks, expected, atol=TOLERANCE_PX)
    np.testing.assert_allclose(run.field([14, 16], 0, 5).cpu(), expected[0, 5], atol=TOLERANCE_PX)
    assert_tracks_close(run.tracks(queries), on_cpu.tracks(queries))
    assert_tracks_close(run.dense(5, stride=4), on_cpu.dense(5, stride=4))


def test_an_unfitted_run_computes_its_long_tracks_and_is_queried_on_cuda(clip, tmp_path):
    settings = [*SMALL_SETTINGS, "device=cpu", "descriptors.provider=none", "model.window=4"]
    on_cpu = preprocess_video(clip, tmp_path / "run", config="cpu", overrides=settings)
    run = omni.load(shutil.copytree(on_cpu.folder, tmp_path / "copy"), device="cuda:1")
    queries = [[0, 16, 14], [2.5, 30, 50], [5, 20, 35]]
    assert not run.long_tracks.exist()
    assert_tracks_close(run.tracks(queries), on_cpu.tracks(queries))
    assert_tracks_close(run.dense(5), on_cpu.dense(5))
    tracker = get_tracker(run)
    assert tracker.device == torch.device("cuda:1") and len(tracker.windows.spans) == 2
    assert run.long_tracks.exist() and run.fitted is None


def test_viewer_on_cuda_returns_the_cpu_tracks(run, on_cpu, monkeypatch):
    # The viewer's tracks are unrefined until the video is decoded.
    monkeypatch.setattr(type(run.original_frames), "load", lambda frames: False)
    client = Client(Application(run.folder.parent))
    payload = client.get("/query?run=run&points=0,20,30;3,24,40.5").data.partition(b"\n")[2]
    table = np.frombuffer(payload, "<f4").reshape(2, -1, 8)
    expected = on_cpu.unrefined().tracks(np.array([[0, 20, 30], [3, 24, 40.5]]))
    np.testing.assert_allclose(table[..., :2], expected.tracks, atol=TOLERANCE_PX)


@every_model
def test_training_resumes_on_another_device(small_store, preset, tmp_path):
    """A checkpoint has the same error on every device; only the random samples differ."""
    config, errors = reduce_preset(preset, steps=9, evaluate_every=3), []
    for step, device in enumerate(("cpu", "cuda", "cuda:1", "cpu")):
        trainer = make_trainer(
            small_store, config, tmp_path / "c.safetensors", torch.device(device)
        )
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
    for index, steps in enumerate((2, 2, 6)):  # the first fills the caches
        monkeypatch.setattr(
            "omni.field.training.initialization.distillation.DISTILLATION_STEPS", steps
        )
        WAITS.clear()
        config = reduce_preset(preset, warm_start_steps=steps)
        make_trainer(small_store, config, tmp_path / f"{index}.safetensors", torch.device("cuda:1"))
        counts.append(WAITS.copy())
    assert counts[1] == counts[2] and counts[1]


@every_model
def test_the_initialization_is_captured(small_store, preset, tmp_path, monkeypatch):
    captured, run = {}, TrainingLoop.run

    def record(loop):
        run(loop)
        captured[loop.title] = loop.update._graph is not None

    monkeypatch.setattr(TrainingLoop, "run", record)
    make_trainer(
        small_store, reduce_preset(preset), tmp_path / "c.safetensors", torch.device("cuda:1")
    )
    assert captured == {"warm start": True} | ({} if preset == "default" else {"hash grid": True})


def test_the_simulation_rejects_double_precision():
    with pytest.raises(TypeError, match="float64"):
        torch.ones(2, device="cuda").double()
    with pytest.raises(TypeError, match="float64"):
        torch.from_numpy(np.ones(2)).to("cuda")


@every_model
def test_the_field_accepts_double_precision_arguments(small_store, preset, tmp_path):
    config = reduce_preset(preset)
    field = get_field(
        make_trainer(small_store, config, tmp_path / "c.safetensors", torch.device("cuda"))
    )
    field.track(np.array([[0.5, 20, 30]]), np.array([1, 2.5]))
    moved = field(torch.tensor([30.0, 20]).double(), np.array(0.5), 3)
    assert moved.dtype == field.render(1.5, size=(4, 4))[0].dtype == torch.float32


def count_waits(work):
    """Count the synchronizations of a call by their reason, after one that fills the caches."""
    work()
    WAITS.clear()
    work()
    return Counter(reason for reason, _ in WAITS.elements())


def test_synchronizations_without_a_fit_grow_only_with_the_query_frames(run):
    run, queries = run.without_fit(), [[t, 20, 30] for t in range(6)]
    # Queries at both ends pass every waypoint in both directions, as all six do.
    two, six, many = (
        count_waits(partial(run.tracks, part)) for part in (queries[::5], queries, 8 * queries)
    )
    assert many == six and many
    assert (six - two).total() <= 4 * (len(queries) - 2)


@pytest.mark.parametrize("source", ["fused", "field"])
@pytest.mark.parametrize("exact", [False, True])
@pytest.mark.parametrize("run", ["cuda:1"], indirect=True)
def test_synchronizations_do_not_grow_with_the_pixels(run, source, exact, monkeypatch):
    """Both calls fit in one batch."""
    for module in ("tracking.trackers.fused", "field.handover"):
        monkeypatch.setattr(f"omni.{module}.BATCH_POSITIONS", {"cuda": 2**20})
    predictor = run.with_source(source).pixel_predictor(1, exact=exact)
    pixels = run.store.region.grid_queries(0, 1)
    # The colors take a second look in any frame that has a suspect, so keep these frames the same.
    parts = pixels[::7], pixels[::7].repeat(7, 0) if exact else pixels
    few, many = (
        count_waits(partial(predictor.uncorrected.tracks, part, check_appearance=exact))
        for part in parts
    )
    assert many == few and many


def test_tracks_pass_through_segments_and_windows_on_the_device(write_store, tmp_path):
    settings = "model.window=5 sampling.num_tracks=100"
    settings += " threads=1 device=cpu optim.steps=1 optim.warm_start_steps=0"
    run = fit_run(write_store(tmp_path, *make_video(8)), load_config("cpu", settings.split()))
    queries = [(0, 65, 41), (7, 20, 150), (1.5, 110, 100)]
    on_device = omni.Run(run.folder, run.config, "cuda:1").tracks(queries)
    np.testing.assert_allclose(on_device.tracks, run.tracks(queries).tracks, atol=0.05)


def test_mapping_points_copies_nothing_to_the_host(run):
    xy = np.array([[14.0, 16.0], [50.5, 30.0]])
    waits = count_waits(lambda: (run.field(xy, [0, 1], [[3], [4.5]]), run.field.cast(xy, 2)))
    assert set(waits) == {"to device", "index to device"}, WAITS


@pytest.mark.parametrize("device", ["cuda", "cuda:1"])
@every_model
def test_training_step_is_captured_and_never_synchronizes(small_store, preset, device, tmp_path):
    config = reduce_preset(preset, steps=8)  # the evaluation halfway does synchronize
    trainer = make_trainer(small_store, config, tmp_path / "c.safetensors", torch.device(device))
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
    assert all(
        map(torch.equal, uninterrupted.field.parameters(), resumed.field.parameters(), strict=True)
    )


def test_flow_stays_on_the_host_if_device_memory_is_short(
    small_store, monkeypatch, tmp_path, caplog
):
    required_bytes = small_store.frames.nbytes + small_store.consistency.values.nbytes
    monkeypatch.setattr(
        torch.cuda, "mem_get_info", lambda device: (2 * required_bytes, MEMORY_BYTES)
    )
    trainer = make_trainer(
        small_store, reduce_preset("default"), tmp_path / "c.safetensors", torch.device("cuda:1")
    )
    sampler = trainer.sampler
    device_types = [
        array.device.type for array in (sampler._frames, sampler._consistency, sampler._flow)
    ]
    assert device_types == ["cuda", "cuda", "cpu"] and "memory on cuda:1" in caplog.text
    assert trainer.train_step() and not trainer.update.capture_failed


def test_default_uses_raft_on_the_device_and_reuses_it_on_the_cpu(
    weights, clip, tmp_path, monkeypatch
):
    published = {"raft-large": weights["raft-small"]}
    monkeypatch.setattr("omni.preprocess.pretrained.weights.cached_weights", published.get)
    monkeypatch.setattr("omni.preprocess.objects.cutouts.MIN_UNRELIABLE_FRACTION", 0)
    for name in ("raft.sharpen_flow", "dis._run_dis"):
        monkeypatch.delattr(f"omni.preprocess.flow.{name}")
    save_masks(tmp_path)
    settings = "data.stop=4 data.resolution=0 flow.updates=1 flow.pairs=exhaustive".split()
    for device in ("cuda:1", "cpu"):
        options = {"overrides": [*settings, f"device={device}"], "masks": tmp_path / "masks.npy"}
        store = preprocess_video(clip, tmp_path / "run", **options).store
        assert resolve_settings(store.run).descriptors.stride == 1, "the preset of the GPU stays"
    (cutout,) = map(Store.open, store.file("cutouts").iterdir())
    for part in (store, cutout):
        assert part.meta("flow")["provider"].startswith("raft-") and len(part.pairs) == 4 * 3


@pytest.mark.parametrize("gpus", [0, 1])
def test_the_jobs_of_a_cluster_decide_on_the_flow(gpus, weights, clip, tmp_path, monkeypatch):
    published = {"raft-large": weights["raft-small"]}
    monkeypatch.setattr("omni.preprocess.pretrained.weights.cached_weights", published.get)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: not gpus)
    monkeypatch.setattr("shutil.which", lambda name: name)
    (cluster := omni.Cluster("slurm", gpus_per_job=gpus)).connect(tmp_path, "auto")
    job = Job(open_video(clip), Store.create(tmp_path), load_config("default"), cluster=cluster)
    assert select_provider(job, {}).name.startswith("raft" if gpus else "dis")


def test_default_falls_back_to_dis_without_the_weights(caplog):
    assert resolve_provider(FlowConfig(), "cpu").name == "dis-wide" and not caplog.text
    assert resolve_provider(FlowConfig(), "cuda:0").name == "dis-wide"
    assert "computed by DIS" in caplog.text and "omni weights get raft-large" in caplog.text
    with pytest.raises(OmniError, match="raft-large"):
        resolve_provider(FlowConfig("raft"), "cuda:0")


@pytest.mark.parametrize(("broken", "chosen"), [({0}, "cuda:1"), ({0, 1}, "cpu")])
def test_a_gpu_without_kernels_is_avoided(broken, chosen, monkeypatch, caplog, capsys):
    def execute(func, args, kwargs, index):
        if index in broken:
            raise RuntimeError(
                "CUDA error: no kernel image is available for execution\nFor debugging"
            )
        return func(*args, **kwargs)

    monkeypatch.setattr(simulation, "execute", execute)
    monkeypatch.setattr(torch.cuda, "get_device_capability", lambda index: (6, 1))
    _warn_once.cache_clear()
    assert str(choose_device("auto")) == str(choose_device("auto")) == chosen
    assert caplog.text.count("cu126") == len(broken)
    with pytest.raises(OmniError, match="no kernel image.*sm_61.*device=cpu"):
        choose_device("cuda:0")
    assert run_cli("doctor") == 1 and capsys.readouterr().out.count("cu126") == len(broken)


def test_raft_large_is_refined_on_cuda_like_on_the_cpu(clip, tmp_path, monkeypatch):
    torch.manual_seed(0)
    path = tmp_path / "random.pth"
    torch.save(raft_large(weights=None).state_dict(), path)
    published = {"raft-large": Weights(path, "raft-large", "cache")}
    monkeypatch.setattr("omni.preprocess.pretrained.weights.cached_weights", published.get)
    frames = [cv2.imread(str(clip / f"{t}.png")) for t in (0, 1)]
    pairs = [(*frames, None), (*frames[::-1], np.ones((48, 64, 2), np.float32))]
    cuda, cpu = (
        resolve_provider(FlowConfig("raft", updates=2), name) for name in ("cuda:1", "cpu")
    )
    assert cuda.name.startswith("raft-large-")
    expected = np.array(cpu.estimate_batch(pairs))
    monkeypatch.delattr("omni.preprocess.flow.raft.sharpen_flow")
    assert np.median(np.abs(cuda.estimate_batch(pairs) - expected)) < 0.05
    # The result, and the samples of two affine fits
    assert count_waits(lambda: cuda.estimate_batch(pairs))["to host"] == 3


@pytest.mark.parametrize("preset", ["omnimotion", "omnimotion-cpu"])
def test_the_omnimotion_presets_run_on_cuda(preset, weights, clip, tmp_path, tinycudann):
    settings = "device=cuda:1 data.stop=4 data.resolution=0 flow.updates=1 flow.workers=2"
    settings += " sampling.num_tracks=200 optim.warm_start_steps=2 optim.steps=2"
    settings += " output.render_frames=1 output.render_side=16"
    settings += " model.hidden=8 model.hash_log2_size=10" * (preset == "omnimotion")
    files = weights["raft-small"].path, weights["dinov2"].path
    overrides = [*settings.split(), f"flow.weights={files[0]}", f"descriptors.weights={files[1]}"]
    run = omni.optimize(clip, tmp_path / "run", config=preset, overrides=overrides)
    assert run.field.device == torch.device("cuda:1") and len(run.store.chained) == 4 * 3
    tracks = omni.Tracks.load(run.folder / "tracks.npz")
    expected = omni.load(run.folder, device="cpu").field.track(tracks.query_points).xy
    np.testing.assert_allclose(tracks.tracks, expected, atol=TOLERANCE_PX)


class FakeTcnnEncoding(torch.nn.Module):
    """Stub for tiny-cuda-nn's encoding, which uses the current device and stores only `params`.

    Like the real one, it has half-precision output unless another `dtype` is requested, and it
    synchronizes to allocate a memory arena on each new stream.
    """

    arenas = set()

    def __init__(self, inputs, settings, dtype=torch.float16):
        super().__init__()
        self._dtype = dtype
        grid = GridEncoding(settings["n_levels"], settings["log2_hashmap_size"]).to("cuda")
        self.params, self._grid = torch.nn.Parameter(grid.params.detach()), [grid]

    def forward(self, x):
        assert x.get_device() == torch.cuda.current_device()
        if simulation.STATE.stream not in self.arenas:
            torch.cuda.synchronize()
            self.arenas.add(simulation.STATE.stream)
        return functional_call(self._grid[0], {"params": self.params}, x).to(self._dtype)


@pytest.fixture
def tinycudann(monkeypatch):
    module = ModuleType("tinycudann")
    module.__spec__, module.Encoding = ModuleSpec("tinycudann", None), FakeTcnnEncoding
    monkeypatch.setitem(sys.modules, "tinycudann", module)
    FakeTcnnEncoding.arenas.clear()


def test_tiny_cuda_nn_training_rolls_back_resumes_and_loads(small_store, tmp_path, tinycudann):
    config = reduce_preset("omnimotion", evaluate_every=2)
    path = tmp_path / "checkpoint.safetensors"
    trainer = make_trainer(small_store, config, path, torch.device("cuda:1"))
    assert isinstance(trainer.field.volume.encoding, TcnnGridEncoding)
    trainer._last_good_state = trainer.state()
    trainer._roll_back()
    trainer.run()
    resumed = make_trainer(small_store, config, path, torch.device("cuda:1"))
    resumed.run()
    assert resumed.step == 4
    assert not trainer.update.capture_failed and len(FakeTcnnEncoding.arenas) == 2
    encodings = [
        load_field(path, small_store.num_frames, small_store.size, device).volume.encoding
        for device in map(torch.device, ("cuda", "cpu"))
    ]
    assert [type(encoding) for encoding in encodings] == [TcnnGridEncoding, GridEncoding]
    for encoding in encodings:
        assert torch.equal(encoding.params.cpu(), trainer.field.volume.encoding.params.cpu())


@pytest.mark.parametrize(
    "module",
    [
        "raise OSError('no extension for compute capability 120')",
        "def Encoding(inputs, settings, dtype): raise RuntimeError('no kernel image is available')",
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
        ("cuda:7", "cuda:7.* cuda:1"),
        ("mps", "mps.* device=cpu"),
        ("meta", "'meta'.* cuda:N"),
        ("gpu", "'gpu'.* cuda:N"),
    ],
)
def test_unsupported_devices_are_rejected(name, message, monkeypatch):
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: False)
    with pytest.raises(OmniError, match=message):
        choose_device(name)


def test_mps_is_only_used_on_request_and_warns_once(monkeypatch, caplog):
    monkeypatch.setattr(torch.backends.mps, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    _warn_once.cache_clear()
    assert choose_device("auto").type == "cpu" and not caplog.text
    assert choose_device("mps").type == choose_device("mps").type == "mps"
    assert caplog.text.count("mps is untested") == 1


def test_a_batch_of_descriptors_is_copied_once(weights, clip, monkeypatch):
    monkeypatch.setattr("omni.preprocess.pretrained.precision.has_bfloat16", lambda: False)
    frames = [cv2.imread(str(clip / f"{t}.png")) for t in range(3)]
    on_gpu, on_cpu = (load_feature_extractor(weights["dinov2"], name) for name in ("cuda", "cpu"))
    assert count_waits(lambda: on_gpu.extract_batch(frames))["to host"] == 1
    expected = [on_cpu.extract(frame) for frame in frames]
    np.testing.assert_allclose(on_gpu.extract_batch(frames), expected, atol=1e-3)


@pytest.fixture
def doctor(monkeypatch, capsys):
    """Return a function that runs a reduced `omni doctor --gpu`, giving its exit code and lines."""
    settings = "sampling.num_tracks=100 sampling.color_rays=64 model.bands=2"
    settings += " optim.warm_start_steps=2 optim.steps=2 flow.workers=1"
    monkeypatch.setattr(device_check, "SETTINGS", device_check.SETTINGS + settings.split())
    sizes = {"CLIP_SIZE": (48, 64), "VIDEO_SIZE": (96, 128), "GPU_BATCH_PAIRS": 2}
    monkeypatch.setattr("omni.preprocess.pretrained.sam2.GPU_INPUT_SIDE_PX", 256)
    for name, value in (sizes | {"CLIP_FRAMES": 4, "WINDOW_FRAMES": 3, "TIMED_STEPS": 1}).items():
        monkeypatch.setattr(device_check, name, value)
    monkeypatch.setattr("omni.cli.doctor.machine._command_succeeds", lambda *command: True)

    def run(*options):
        code = run_cli("doctor", "--gpu", *options)
        return code, [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]

    return run


def count_lines(lines, pattern):
    return sum(bool(re.match(pattern, line)) for line in lines)


def test_doctor_accepts_a_correct_device(doctor, tinycudann, weights, sam2):
    path = weights["raft-small"].path
    code, lines = doctor("--device=cuda:1", f"--set=flow.weights={path}", "--set=flow.updates=2")
    assert code == 0, [line for line in lines if line.startswith("problem")]
    assert count_lines(lines, "ok .*: gradients differ by") == 3  # two fits and tiny-cuda-nn
    assert count_lines(lines, "ok .*: CUDA graph captured") == 2
    assert count_lines(lines, "ok RAFT: flows differ by") == 1
    assert count_lines(lines, "ok (preset default|preset omnimotion|DINOv2|ResNet-18|SAM 2):") == 5
    assert count_lines(lines, "ok .*peak memory 1 MB") == 8


def test_doctor_finds_wrong_values_and_continues_after_a_crash(doctor, monkeypatch):
    execute, wrong = simulation.execute, (torch.ops.aten.mean.default, torch.ops.aten.div.Scalar)

    def execute_wrongly(func, args, kwargs, index):
        if index is not None and func is torch.ops.aten.hypot.default:
            raise RuntimeError("no kernel image is available")
        result = execute(func, args, kwargs, index)
        return 1.1 * result if index is not None and func in wrong else result

    monkeypatch.setattr(simulation, "execute", execute_wrongly)
    code, lines = doctor()
    assert code == 1
    assert count_lines(lines, "problem tracker: crashed in omni.tracking.*no kernel image") == 1
    assert count_lines(lines, "problem .*: losses of one batch differ by") == 2
    assert count_lines(lines, "problem .*: gradients differ by") == 2
    assert count_lines(lines, "note RAFT: not checked, because raft-large weights") == 1


def test_doctor_explains_a_missing_gpu(monkeypatch, capsys):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    assert run_cli("doctor", "--gpu") == 2
    assert capsys.readouterr().err.startswith("omni: no CUDA device is available: use --device cpu")


@pytest.mark.parametrize("command", [omni.track, omni.optimize], ids=["track", "optimize"])
def test_the_spans_of_a_long_video_are_computed_on_cuda(command, tmp_path):
    with simulated():
        frames = long_clip.make_frames(41)
        settings = "device=cuda", "sampling.num_tracks=200"
        run = long_clip.process(frames, tmp_path, *settings, command=command)
        assert run.device.type == "cuda" and len(run.store.spans) == 3
    tracks = omni.Tracks.load(tmp_path / ("tracks.npz" if run.fitted else "chains.npz"))
    assert long_clip.measure_errors(tracks).max() < 0.5
