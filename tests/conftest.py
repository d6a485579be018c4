"""Shared fixtures: a tiny video whose motion is known exactly, as frames, flows and a store."""

import gc
import logging
import os
import shutil
import signal
import subprocess
from dataclasses import dataclass

import numpy as np
import pytest
import torch
from fits import get_field, make_trainer
from footage import SIZE, pan
from PIL import Image

import omni
from omni.config import Config, ModelConfig, OptimConfig, SamplingConfig
from omni.field.training.trainer import Trainer
from omni.geometry.coords import pixel_centers
from omni.geometry.timeline import Timeline
from omni.preprocess.consistency.cycle import check_consistency
from omni.preprocess.flow.pairs import schedule_pairs
from omni.preprocess.flow.tensors import upload
from omni.preprocess.pretrained import weights as published
from omni.preprocess.pretrained.weights import cached_weights, read_weights
from omni.runtime.memory import retain_freed_memory
from omni.storage.codec import PairMaps, decode_flow, encode_flow, pack_consistency
from omni.storage.manifest import serialize_timeline
from omni.storage.store import Store

collect_ignore = ["simulated/sitecustomize.py", "simulated/systems.py"]
"""Modules that the search for doctests must not import, because that starts a simulation."""

THRESHOLD = 1.5
SIGMA = (0.25, 0.6)
"""Intercept (pixels) and slope of the flow's standard deviation as a function of cycle error."""


def pytest_addoption(parser):
    parser.addoption(
        "--require-programs",
        action="store_true",
        help="fail, rather than skip, the tests of Slurm, COLMAP or Blender if these cannot run",
    )


@pytest.fixture(scope="session")
def require_program(pytestconfig):
    """Return a function that skips the test without a program, given its Debian packages."""
    stop = pytest.fail if pytestconfig.getoption("--require-programs") else pytest.skip

    def require(name, packages, isolated=False):
        if shutil.which(name) is None:
            stop(f"needs {name}: apt-get install {packages}")
        if isolated and (
            os.geteuid() or subprocess.call(["unshare", "--net", "--pid", "-f", "true"])
        ):
            stop(f"needs to run {name} in namespaces: test as root, or in a privileged container")

    return require


@pytest.fixture(scope="session", autouse=True)
def fast_process():
    """Use one thread and the allocator settings of the command line, and never wait for a disk."""
    torch.set_num_threads(1)
    retain_freed_memory()
    gc.freeze()  # every full collection would visit all imported libraries and collected tests
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("os.fsync", lambda descriptor: None)
        yield
    gc.unfreeze()


@pytest.fixture(scope="session", autouse=True)
def small_summaries():
    """Shrink the images for TensorBoard, which otherwise take longer than a tiny fit."""
    with pytest.MonkeyPatch.context() as patch:
        for name, side in {"RENDER_SIDE_PX": 48, "FLOW_SIDE_PX": 24, "SLICE_SIDE_PX": 96}.items():
            patch.setattr(f"omni.viz.summaries.{name}", side)
        yield


@pytest.fixture(autouse=True)
def default_log_level():
    """Undo the level that the command line sets, so that no test depends on an earlier one."""
    logging.getLogger("omni").setLevel(logging.NOTSET)


@pytest.fixture(scope="session", autouse=True)
def default_signal_handlers():
    """Restore SIGINT and SIGHUP, which nohup and background jobs ignore, also in subprocesses."""
    if not hasattr(signal, "SIGHUP"):  # Windows
        yield
        return
    before = [(number, signal.getsignal(number)) for number in (signal.SIGINT, signal.SIGHUP)]
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    for number, handler in before:
        signal.signal(number, handler)


@pytest.fixture(scope="session", autouse=True)
def weights_of_the_user(tmp_path_factory):
    """Hide cached weights and disable downloads, also in subprocesses; yield the hidden ones."""
    before = {network: cached_weights(network) for network in ("dinov2", "resnet18", "sam2")}
    cache = tmp_path_factory.mktemp("cache")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(cache / "hub"))
        for name in ("HF_HOME", "TORCH_HOME"):
            patch.setenv(name, str(cache))
        patch.setenv("HF_HUB_CACHE", str(cache / "hub"))
        patch.setenv("HF_HUB_OFFLINE", "1")
        patch.setattr("huggingface_hub.constants.HF_HUB_OFFLINE", True)
        yield before


@pytest.fixture(autouse=True)
def reset_download_warnings():
    """Let every test see the warning that is otherwise logged once per process."""
    published._unavailable.clear()


@pytest.fixture
def published_weights(weights_of_the_user):
    """Return a function that reads cached published weights, or skips the test without them."""

    def read(network):
        weights = weights_of_the_user[network]
        if weights is None:
            pytest.skip(f"needs the published weights: omni weights get {network}")
        return read_weights(weights.path)

    return read


@pytest.fixture
def expose_weights(weights_of_the_user, monkeypatch):
    """Return a function that exposes the user's cache, or skips the test without some weights."""

    def expose(*networks):
        if not all(weights_of_the_user[network] for network in networks):
            pytest.skip(f"needs the published weights: omni weights get {' '.join(networks)}")
        hub = weights_of_the_user[networks[0]].path.parents[3]
        monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(hub))
        monkeypatch.setenv("HF_HUB_CACHE", str(hub))

    return expose


@pytest.fixture
def sam2(expose_weights):
    """Expose the cached SAM 2 weights, or skip the test without them."""
    expose_weights("sam2")


@dataclass(frozen=True)
class Scene:
    """A background that pans and rotates, and a textured square that slides over it.

    All motion has a closed form. Positions are in pixels at the processing size.
    """

    num_frames: int = 6
    size: tuple[int, int] = (24, 32)

    def background_pose(self, t):
        """Return the background's rotation (2, 2) and translation (2,) from frame 0 to time t."""
        angle, center = 0.012 * t, np.array([16.0, 12.0])
        rotation = np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
        return rotation, center - rotation @ center + t * np.array([0.7, -0.35])

    def square_pose(self, t):
        return np.eye(2), t * np.array([-1.4, 0.5])

    def move(self, xy, source, target, square):
        """Move points (..., 2) of one layer from time `source` to time `target`."""
        pose = self.square_pose if square else self.background_pose
        (a, b), (c, d) = pose(source), pose(target)
        return (np.asarray(xy) - b) @ np.linalg.inv(a).T @ c.T + d

    def on_square(self, xy, t):
        x, y = np.moveaxis(self.move(xy, t, 0, True), -1, 0)
        return (abs(x - 22) < 6) & (abs(y - 10) < 5)

    def track(self, xy, source, target):
        """Track the surface visible at points (..., 2) of frame `source` to time `target`."""
        square = self.on_square(xy, source)[..., None]
        moved = [self.move(xy, source, target, which) for which in (True, False)]
        return np.where(square, *moved)

    def frame(self, t):
        xy = pixel_centers(self.size).astype(np.float64)
        textures = []
        for square, (kx, ky) in ((True, (0.9, 0.7)), (False, (0.5, 0.6))):
            x, y = np.moveaxis(self.move(xy, t, 0, square), -1, 0)
            phase = np.array([0.0, 1.5, 3.0]) + square
            wave = np.sin(kx * x[..., None] + phase) * np.cos(ky * y[..., None] - phase)
            textures.append(127 + 100 * wave)
        return np.where(self.on_square(xy, t)[..., None], *textures).round().astype(np.uint8)

    def flow(self, source, target):
        xy = pixel_centers(self.size).astype(np.float64)
        return (self.track(xy, source, target) - xy).astype(np.float32)


def write_store(run, frames, pairs, flows, evidence=None):
    """A finished store with the stages and notes that `omni.pipeline.preprocessing.prepare` leaves.

    The original video is twice the processing size. Without `evidence` (a dict by pair), the
    flows are checked against each other, as in the pipeline.
    """
    store, (height, width) = Store(run), frames.shape[1:3]
    layout = np.asarray(pairs), (height, width)
    starts = PairMaps.layout(*layout)
    with store.stage("frames", "k1", {"frames": (frames.shape, np.uint8)}, len(frames)) as stage:
        stage.arrays["frames"][:] = frames
        stage.meta.update(cuts=[], shots=[0])
    video = {"size": [2 * height, 2 * width], "num_frames": len(frames)}
    video |= serialize_timeline(Timeline.uniform(len(frames), 25.0))
    store.update_manifest(source={"name": "scene", "fingerprint": "f"}, video=video)
    with store.stage("flow", "k2", {"flow": ((starts[-1], 2), np.int16)}, starts) as stage:
        maps = PairMaps(stage.arrays["flow"], *layout)
        for k, pair in enumerate(pairs):
            maps[k] = encode_flow(flows[tuple(pair)])
        stage.meta.update(pairs=[list(map(int, pair)) for pair in pairs], provider="exact")
        stage.meta["size"] = [height, width]
    with store.stage("evidence", "k3", {"evidence": ((starts[-1],), np.uint8)}, starts) as stage:
        codes = PairMaps(stage.arrays["evidence"], *layout)
        for k, (i, j) in enumerate(pairs):
            if evidence is None:
                both = (decode_flow(encode_flow(flows[p])) for p in ((i, j), (j, i)))
                there, back = (upload([flow], "cpu") for flow in both)
                checks = check_consistency(there, back, (height, width), THRESHOLD)
                codes[k] = pack_consistency(checks)[0]
            else:
                codes[k] = pack_consistency(evidence[i, j])
        gaps = np.unique(np.abs(np.diff(pairs))).tolist()
        stage.meta.update(threshold=THRESHOLD, sigma={str(gap): list(SIGMA) for gap in gaps})
    return Store.open(run)


@pytest.fixture(scope="session", name="write_store")
def write_store_fixture():
    return write_store


@pytest.fixture(scope="session")
def scene():
    return Scene()


@pytest.fixture(scope="session")
def small_store(scene, tmp_path_factory):
    frames = np.stack([scene.frame(t) for t in range(scene.num_frames)])
    pairs = [tuple(map(int, pair)) for pair in schedule_pairs(scene.num_frames, "log", 4)]
    flows = {pair: scene.flow(*pair) for pair in pairs}
    return write_store(tmp_path_factory.mktemp("small_store"), frames, pairs, flows)


@pytest.fixture(scope="session")
def small_config():
    """The default components, small enough to fit the small store in a second."""
    return Config(
        model=ModelConfig(grid_nodes=16),
        optim=OptimConfig(warm_start_steps=40, steps=40, evaluate_every=20),
    )


@pytest.fixture(scope="session")
def neural_config():
    """MLP conditioners and a hash grid that fit the small store in a few seconds."""
    model = ModelConfig(
        conditioner="mlp",
        couplings=3,
        hidden=32,
        code_dim=8,
        volume="hash",
        hash_levels=6,
        hash_log2_size=14,
    )
    return Config(
        model=model,
        sampling=SamplingConfig(color_rays=256),
        optim=OptimConfig(
            warm_start_steps=40,
            steps=40,
            evaluate_every=20,
            lr_warm_start=2e-3,
            lr_bijection=2e-4,
            lr_volume=3e-3,
        ),
    )


@dataclass
class Fitted:
    trainer: Trainer
    scalars: list

    @property
    def field(self):
        return get_field(self.trainer)


@pytest.fixture(scope="session")
def fitted(small_store, small_config, tmp_path_factory):
    """A finished fit of the small store and the scalars that it reported."""
    scalars, path = [], tmp_path_factory.mktemp("fitted") / "checkpoint.safetensors"
    device = torch.device("cpu")
    trainer = make_trainer(small_store, small_config, path, device)
    trainer.on_scalars = lambda step, values: scalars.append((step, values))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.training.loop.LOG_INTERVAL_STEPS", 10)
        trainer.run()
    return Fitted(trainer, scalars)


@pytest.fixture(scope="session")
def plate_run(tmp_path_factory):
    """A fitted run of 8 numbered frames: a square moves over a panning image, with masks."""
    folder = tmp_path_factory.mktemp("plate")
    (folder / "plate").mkdir(), (folder / "masks").mkdir()
    square = pan(1)[0][30:60, 50:80][::-1]
    for t, frame in enumerate(pan(8)):
        top, left = 20 + t, 40 + 3 * t
        mask = np.zeros(SIZE, np.uint8)
        frame[top : top + 30, left : left + 30], mask[top : top + 30, left : left + 30] = square, 1
        color = np.dstack([frame, frame, 255 - frame]).astype(np.uint8)
        Image.fromarray(color).save(folder / "plate" / f"shot.{1001 + t}.png")
        Image.fromarray(mask).save(folder / "masks" / f"shot.{1001 + t}.png")
    settings = [
        "data.resolution=0",
        "threads=1",
        "flow.workers=1",
        "flow.max_gap=8",
        "optim.warm_start_steps=60",
        "optim.steps=40",
        "sampling.num_tracks=900",
        "output.grid=24",
    ]
    masks = folder / "masks"
    return omni.optimize(
        folder / "plate", folder / "run", config="cpu", overrides=settings, masks=masks
    )
