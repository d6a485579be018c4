"""Every public entry point neither depends on nor disturbs the program that calls it.

The entry points are listed from the `__init__.pyi` files. A new one needs a call in `CALLS`.
"""

import copy
import importlib
import inspect
import pickle
import random
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path
from types import SimpleNamespace

import cv2
import numpy as np
import pytest
import torch
from footage import pan
from PIL import Image
from random_weights import make_dinov2
from safetensors.torch import save_file

import omni
from omni.apps.measure import NamedTracks, Plane
from omni.apps.stabilize import Transforms
from omni.runtime.isolation import isolate
from omni.runtime.threads import map_in_order
from omni.tracking.edits.edit import Edit

SIZE = 48, 64
VIDEO = np.stack([np.dstack([frame[:48, :64]] * 3) for frame in pan(4)]).astype(np.uint8)
QUERY = np.array([[0, 20.5, 30.5]])
TRUTH = np.array([(30.5 - 2 * t, 20.5 - t) for t in range(4)])
"""The track of `QUERY`."""
MASK = np.pad(np.ones((16, 16), np.uint8), ((16, 16), (24, 24)))
CORNERS = np.array([[0.0, 0], [10, 0], [10, 10], [0, 10]])
GRID = np.stack(np.meshgrid(np.arange(20.5, 45, 4), np.arange(18.5, 30, 4)), -1)
SETTINGS = [
    "threads=1",
    "flow.workers=1",
    "data.resolution=0",
    "optim.steps=4",
    "optim.warm_start_steps=10",
]
SETTINGS += ["sampling.num_tracks=200", "output.render_frames=1", "output.render_side=16"]
SMALL_MLP = ["model.conditioner=mlp", "model.couplings=3", "model.hidden=16", "model.code_dim=4"]
QUICK = {"config": "draft", "overrides": SETTINGS}


def list_entry_points():
    """Return the public functions, and the methods and properties of public classes, by name."""
    root, found = Path(omni.__file__).parent, {}
    apps = [f"omni.apps.{stub.parent.name}" for stub in root.glob("apps/*/__init__.pyi")]
    for package in map(importlib.import_module, ["omni", *sorted(apps)]):
        for name in package.__all__:
            if not inspect.isclass(value := getattr(package, name)):
                assert name not in found
                found[name] = value
                continue
            for key, member in inspect.getmembers(value):
                module = getattr(getattr(member, "fget", member), "__module__", None) or ""
                is_code = inspect.isroutine(member) or isinstance(member, property)
                if is_code and module.startswith("omni") and (key[0] != "_" or key == "__call__"):
                    found[f"{name}.{key}"] = member
    return found


ENTRY_POINTS = list_entry_points()


def cotracker(video, queries, backward_tracking):
    return queries[:, None, :, 1:], queries[:, None, :, 0] == 0


def tapir(video, queries):
    logits = queries[:, :, None, 0]
    return {"tracks": queries[:, :, None, 1:], "occlusion": logits, "expected_dist": logits}


CALLS = {
    "track_points": lambda f, c: f(VIDEO, QUERY, fit=False, **QUICK),
    "optimize": lambda f, c: f(VIDEO, c.out, **QUICK, previews=False),
    "track": lambda f, c: f(VIDEO, c.out, **QUICK, previews=False),
    "fit": lambda f, c: f(c.run.folder, overrides=SMALL_MLP),
    "iter_tracks": lambda f, c: f(c.run.folder, QUERY),
    "load": lambda f, c: f(c.run.folder),
    "load_config": lambda f, c: f("draft"),
    "export": lambda f, c: f(c.run.folder, c.out / "tracks.npz", queries=QUERY),
    "export_maps": lambda f, c: f(c.run, c.out / "map.####.exr", "stmap", grid=8),
    "visualize": lambda f, c: f(c.run),
    "Request.select": lambda f, c: f(omni.Request(), ("masks",)),
    "Request.update": lambda f, c: f(omni.Request(), {"masks": MASK}),
    "Run.adopt": lambda f, c: f(c.run, c.run),
    "Run.at": lambda f, c: f(c.run, 1.5, QUERY),
    "Run.dense": lambda f, c: f(c.run, 0, stride=8),
    "Run.flow": lambda f, c: f(c.run, 0, 2),
    "Run.reload": lambda f, c: f(c.run),
    "Run.tracks": lambda f, c: f(c.run, QUERY),
    "Run.use_store": lambda f, c: f(c.run, c.run.store),
    "Run.velocity": lambda f, c: f(c.run, QUERY, [1]),
    "Run.with_source": lambda f, c: f(c.run, "field"),
    "MotionField.cast": lambda f, c: f(c.run.field, TRUTH, 1),
    "MotionField.covers": lambda f, c: f(c.run.field, 1),
    "MotionField.find_depth": lambda f, c: f(c.run.field, TRUTH, 1),
    "MotionField.forward": lambda f, c: f(c.run.field, TRUTH[0], 0, np.arange(4)),
    "MotionField.list_bands": lambda f, c: f(c.run.field, 1),
    "MotionField.render": lambda f, c: f(c.run.field, 1),
    "MotionField.select_volume": lambda f, c: f(c.run.field, 1),
    "MotionField.single": lambda f, c: f(
        c.run.store, c.run.field.window_fields.get_reader(0).field
    ),
    "MotionField.track": lambda f, c: f(c.run.field, QUERY),
    "Tracks.concatenate": lambda f, c: f([c.tracks, c.tracks]),
    "Tracks.from_arrays": lambda f, c: f("tracks.npz", c.tracks.to_arrays()),
    "Tracks.from_fields": lambda f, c: f(**vars(c.tracks)),
    "Tracks.load": lambda f, c: f(c.run.paths.tracks),
    "Tracks.resized": lambda f, c: f(c.tracks, (24, 32)),
    "Tracks.save": lambda f, c: f(c.tracks, c.out / "tracks.csv"),
    "Tracks.select_times": lambda f, c: f(c.tracks, np.arange(2)),
    "Tracks.subset": lambda f, c: f(c.tracks, slice(2)),
    "Tracks.with_names": lambda f, c: f(c.tracks.subset(slice(2)), ["nose", "tail"]),
    "Flow.save": lambda f, c: f(c.run.flow(0, 1), c.out / "flow.flo"),
    "CoTrackerAdapter.__call__": lambda f, c: omni.CoTrackerAdapter(cotracker)(VIDEO, QUERY),
    "TapirAdapter.__call__": lambda f, c: omni.TapirAdapter(tapir)(VIDEO, QUERY),
    "track_named_points": lambda f, c: f(c.run),
    "find_points": lambda f, c: f(c.run.folder, c.run.folder),
    "label_frames": lambda f, c: f(c.run, c.out, count=2),
    "save_points": lambda f, c: f(c.run, c.out / "points.json"),
    "layers": lambda f, c: f(c.run, c.out, masks=c.mask),
    "propagate_masks": lambda f, c: f(c.run, {0: MASK}),
    "propagate": lambda f, c: f(c.run, c.out, masks=c.mask),
    "segment": lambda f, c: f(c.run, c.out),
    "measure_kinematics": lambda f, c: f(c.points, Plane.from_image_size(SIZE)),
    "measure": lambda f, c: f(c.run, c.out / "points.csv", queries=QUERY),
    "compute_strain_maps": lambda f, c: f(c.run, GRID, reference=0, window=24),
    "Plane.from_image_size": lambda f, c: f(SIZE),
    "Plane.from_rectangle": lambda f, c: f(CORNERS, (1, 1), "m"),
    "Plane.locate": lambda f, c: f(Plane.from_image_size(SIZE), TRUTH),
    "Plane.with_axis": lambda f, c: f(Plane.from_image_size(SIZE), *CORNERS[:2]),
    "Plane.with_scale": lambda f, c: f(Plane.from_image_size(SIZE), CORNERS[:2], 1, "m"),
    "paint_frames": lambda f, c: f(c.run, {0: np.dstack([255 * MASK] * 4)}),
    "paint": lambda f, c: f(c.run, c.out / "paint.####.png", image=c.paint),
    "add_shadows": lambda f, c: f(c.run, dict.fromkeys(range(4), MASK)),
    "inpaint_frames": lambda f, c: f(c.run, dict.fromkeys(range(4), MASK)),
    "inpaint": lambda f, c: f(c.run, c.out / "clean.####.png", masks=c.mask),
    "estimate_transforms": lambda f, c: f(c.run),
    "stabilize_frames": lambda f, c: f(c.run, Transforms.identity(4)),
    "stabilize_preview": lambda f, c: f(c.run, c.tracks, list(VIDEO)),
    "stabilize": lambda f, c: f(c.run, c.out / "stable.####.png"),
    "Transforms.apply": lambda f, c: f(Transforms.identity(4), TRUTH[None]),
    "Transforms.apply_to_tracks": lambda f, c: f(Transforms.identity(4), c.tracks),
    "Transforms.compute_source_xy": lambda f, c: f(Transforms.identity(4), 1, SIZE),
    "Transforms.crop": lambda f, c: f(Transforms.identity(4), SIZE),
    "Transforms.expand": lambda f, c: f(Transforms.identity(4), SIZE),
    "Transforms.identity": lambda f, c: f(4),
    "Transforms.join": lambda f, c: f({0: Transforms.identity(4)}, np.zeros(4, int)),
    "Transforms.smooth": lambda f, c: f(Transforms.identity(4), 2, SIZE),
    "Transforms.warp_frame": lambda f, c: f(Transforms.identity(4), 1, VIDEO[1]),
}
"""Functions of an entry point and the fixture `context`. Members without arguments need none."""

INSTANCES = {
    "Request": lambda c: omni.Request(masks=MASK),
    "Run": lambda c: c.run,
    "MotionField": lambda c: c.run.field,
    "Tracks": lambda c: c.tracks,
    "TrackBatch": lambda c: omni.TrackBatch([c.tracks]),
    "Transforms": lambda c: Transforms.identity(4),
    "CoTrackerAdapter": lambda c: omni.CoTrackerAdapter(cotracker),
    "TapirAdapter": lambda c: omni.TapirAdapter(tapir),
}

NEED_WEIGHTS = {"find_points": "dinov2", "save_points": "dinov2", "segment": "sam2"}
"""Calls that fail without these weights, which must leave the state unchanged too."""

ONLY_CALLED_BY_STAGES = {
    "Cluster.connect",
    "Cluster.count_gpus",
    "Cluster.memory_mib",
    "Cluster.minutes",
    "Cluster.open_executor",
    "Cluster.queued",
}

POSITIONS = {
    "track_points": lambda tracks: tracks.tracks[0],
    "optimize": lambda run: run.tracks(QUERY).tracks[0],
    "track": lambda run: run.tracks(QUERY).tracks[0],
    "Run.tracks": lambda tracks: tracks.tracks[0],
    "MotionField.forward": lambda xy: xy,
    "MotionField.track": lambda tracks: tracks.xy[0],
}
"""How to get the track of `QUERY` from a result."""


@pytest.fixture(scope="module")
def shared_run(tmp_path_factory):
    run = omni.optimize(VIDEO, tmp_path_factory.mktemp("shared") / "run", **QUICK, previews=False)
    run.edits.add(*(Edit("name", (0.0, 20.0, 10.0 * k), text=f"p{k}") for k in (2, 3, 4)))
    return run


@pytest.fixture(scope="module")
def tracks(shared_run):
    return shared_run.dense(0, stride=8)


@pytest.fixture
def context(shared_run, tracks, tmp_path):
    """A copy of the run that has loaded nothing, and other inputs."""
    run = omni.Run(shutil.copytree(shared_run.folder, tmp_path / "run"), shared_run.config)
    mask, paint, out = tmp_path / "mask.png", tmp_path / "paint.png", tmp_path / "out"
    Image.fromarray(255 * MASK).save(mask)
    Image.fromarray(np.dstack([255 * MASK] * 4)).save(paint)
    out.mkdir()
    points = NamedTracks(["a"], TRUTH[None], np.ones((1, 4), bool), np.ones((1, 4)), np.arange(4.0))
    return SimpleNamespace(run=run, out=out, mask=mask, paint=paint, tracks=tracks, points=points)


@contextmanager
def unusual_state():
    with ExitStack() as stack:
        for change, usual, unusual in [
            (torch.set_num_threads, torch.get_num_threads(), 3),
            (cv2.setNumThreads, cv2.getNumThreads(), 3),
            (torch.set_default_dtype, torch.float32, torch.float64),
            (torch.set_float32_matmul_precision, "highest", "medium"),
            (torch.set_deterministic_debug_mode, 0, 2),
        ]:
            stack.callback(change, usual)
            change(unusual)
        stack.enter_context(torch.inference_mode())
        stack.enter_context(torch.autocast("cpu", torch.bfloat16))
        stack.enter_context(torch.device("meta"))  # stands for a GPU
        stack.enter_context(np.errstate(all="raise"))
        torch.manual_seed(123)
        yield


def read_state():
    """Read the global state. OpenCV's generator shows only in its numbers, so it is reseeded."""
    drawn = cv2.randu(np.zeros(2), 0, 1).tolist()
    cv2.setRNGSeed(123)
    return {
        "gradients": (torch.is_grad_enabled(), torch.is_inference_mode_enabled()),
        "autocast": (torch.is_autocast_enabled("cpu"), torch.get_autocast_dtype("cpu")),
        "tensors": (torch.empty(0).dtype, torch.empty(0).device),
        "precision": torch.get_float32_matmul_precision(),
        "deterministic": torch.get_deterministic_debug_mode(),
        "threads": (torch.get_num_threads(), cv2.getNumThreads()),
        "NumPy": (np.geterr(), np.get_printoptions()),
        "torch's generator": hash(torch.get_rng_state().numpy().tobytes()),
        "other generators": (hash(pickle.dumps((np.random.get_state(), random.getstate()))), drawn),
    }


def call(name, context):
    function = getattr(ENTRY_POINTS[name], "fget", ENTRY_POINTS[name])
    if name in CALLS:
        return CALLS[name](function, context)
    owner = name.partition(".")[0]
    assert owner in INSTANCES, f"add {name} to CALLS"
    return function(INSTANCES[owner](context))


def test_the_tables_name_only_entry_points():
    assert {*CALLS, *NEED_WEIGHTS, *ONLY_CALLED_BY_STAGES, *POSITIONS} <= ENTRY_POINTS.keys()


@pytest.fixture(scope="module")
def equipped_run(shared_run, tmp_path_factory):
    """A run for `NEED_WEIGHTS`, with a random DINOv2, and complete masks in place of SAM 2."""
    folder = tmp_path_factory.mktemp("equipped")
    weights, masks = folder / "dinov2.safetensors", folder / "masks.npy"
    torch.manual_seed(0)
    save_file(make_dinov2().state_dict(), weights)
    np.save(masks, [MASK] * len(VIDEO))
    settings = [*SETTINGS, "descriptors.provider=dinov2", f"descriptors.weights={weights}"]
    run = omni.track(
        VIDEO, folder / "run", config="draft", overrides=settings, masks=masks, previews=False
    )
    run.edits.add(*shared_run.edits.active)
    return run


@pytest.mark.parametrize("name", NEED_WEIGHTS)
def test_entry_point_with_weights_ignores_unusual_state_and_keeps_it(name, equipped_run, tmp_path):
    results = []
    for state in (unusual_state, nullcontext):
        out = tmp_path / state.__name__
        run = omni.load(shutil.copytree(equipped_run.folder, out / "run"))
        with state():
            cv2.setRNGSeed(123)
            before = read_state()
            returned = call(name, SimpleNamespace(run=run, out=out))
            assert read_state() == before
        written = sorted([*out.glob("*.json"), *out.glob("*.png")])
        assert returned or written
        results.append((returned, [path.read_bytes() for path in written]))
    assert results[0] == results[1]


@pytest.mark.parametrize("name", sorted(ENTRY_POINTS.keys() - ONLY_CALLED_BY_STAGES))
def test_entry_point_works_under_unusual_state_and_keeps_it(name, context):
    with unusual_state():
        cv2.setRNGSeed(123)
        before = read_state()
        if name in NEED_WEIGHTS:
            with pytest.raises(omni.OmniError, match=NEED_WEIGHTS[name]):
                call(name, context)
        result = None if name in NEED_WEIGHTS else call(name, context)
        assert read_state() == before
        for part in result if isinstance(result, tuple) else [result]:
            for _ in part if isinstance(part, Iterator) else ():
                assert read_state() == before
        assert read_state() == before
    if name in POSITIONS:
        positions = np.asarray(POSITIONS[name](result))
        assert positions.dtype == np.float32 and np.abs(positions - TRUTH).max() < 0.3


def test_the_field_follows_the_gradient_mode_wherever_it_was_loaded(context):
    with unusual_state():
        field = context.run.field
        field(TRUTH[0], 0, 1)
    time = torch.tensor(1.5, requires_grad=True)
    with torch.autocast("cpu", torch.bfloat16):
        field(TRUTH[0], 0, time)[0].backward()
    assert time.grad == pytest.approx(-2, abs=0.3)
    with torch.no_grad():
        assert not field(TRUTH[0], 0, time).requires_grad


def test_a_tracker_runs_in_the_modes_of_the_caller(context):
    seen = []

    def tracker(video, queries):
        seen.append(
            (torch.is_grad_enabled(), torch.is_autocast_enabled("cpu"), torch.ones(1).dtype)
        )
        raise RuntimeError("enough")

    with unusual_state(), pytest.raises(omni.OmniError, match="enough"):
        omni.optimize(context.run, tracker=tracker, previews=False)
    assert seen == [(False, True, torch.float64)]


def test_an_iterator_leaves_no_task_running_between_its_items():
    run = SimpleNamespace(max_threads=2)
    items = isolate(lambda run: map_in_order(lambda k: (k, cv2.getNumThreads()), range(9)))
    with unusual_state():
        assert [(*item, cv2.getNumThreads()) for item in items(run)] == [
            (k, 1, 3) for k in range(9)
        ]


def test_overlapping_calls_in_threads_restore_the_state():
    entered, finish = threading.Event(), threading.Event()
    thread = threading.Thread(target=isolate(lambda: (entered.set(), finish.wait())))

    @isolate
    def outlast():
        finish.set()
        thread.join()
        return torch.ones(1).dtype

    with unusual_state():
        cv2.setRNGSeed(123)
        before = read_state()
        thread.start()
        entered.wait()
        assert outlast() == torch.float32 and read_state() == before


@pytest.mark.parametrize(
    "clone", [copy.copy, copy.deepcopy, lambda x: pickle.loads(pickle.dumps(x))]
)
def test_a_used_run_and_its_parts_can_be_copied(context, clone):
    run = context.run
    run = omni.load(run.folder, video=run.video)
    tracks, _ = run.tracks(QUERY), run.without_fit().tracks(QUERY)
    for name in ENTRY_POINTS:
        if name.startswith("Run.") and isinstance(ENTRY_POINTS[name], property):
            clone(ENTRY_POINTS[name].fget(run))
    assert len(pickle.dumps(run)) < 10_000
    for copied in (clone(run), clone(run.predictor), clone(run.pixel_predictor(exact=True))):
        assert np.abs(copied.tracks(QUERY).tracks[0] - TRUTH).max() < 0.3
    for field in (run.field, run.field.select_volume(0)):
        assert torch.equal(clone(field)(TRUTH, 0, 3), field(TRUTH, 0, 3))
    assert clone(run.without_fit()).fitted is None
    np.testing.assert_array_equal(clone(tracks).tracks, tracks.tracks)
    np.testing.assert_array_equal(list(clone(run.video)), VIDEO)
    np.testing.assert_array_equal(clone(run.store).frames, run.store.frames)


def test_a_pickled_run_is_found_from_another_directory(context, monkeypatch):
    monkeypatch.chdir(context.run.folder.parent)
    saved = pickle.dumps(omni.load("run"))
    monkeypatch.chdir(context.out)
    assert np.abs(pickle.loads(saved).tracks(QUERY).tracks[0] - TRUTH).max() < 0.3


FORK = """
import multiprocessing, sys, time
import cv2, numpy as np, torch

def track(video):
    import omni  # only after the fork
    run = omni.track(video, sys.argv[2], config="draft", overrides=["threads=2"], previews=False)
    return run, run.flow(0, 3)[0][20, 30]

cv2.setNumThreads(2), torch.set_num_threads(2)
cv2.GaussianBlur(np.zeros((600, 800, 3), np.uint8), (0, 0), 1.5), torch.ones(1 << 20).exp()
time.sleep(0.2)
with multiprocessing.get_context("fork").Pool(1) as pool:
    run, flow = pool.apply_async(track, [sys.argv[1]]).get(120)
print(run.store.num_frames, *np.rint(flow))
"""


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not fork")
@pytest.mark.slow
def test_a_forked_worker_returns_a_run_after_its_parent_has_used_threads(context):
    command = [sys.executable, "-c", FORK, context.run.video.path, context.out]
    result = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert result.stdout.split() == ["4", "-6.0", "-3.0"], result.stderr
