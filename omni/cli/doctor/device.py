"""Compare a GPU with the CPU on a generated clip, for `omni doctor --gpu`.

Most checks give both devices the same parameters and inputs, so their results may differ only by
rounding. Whole fits draw different random samples, and are compared loosely.
"""

import importlib.util
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

import cv2
import numpy as np
import torch
from torch import Tensor

from omni.cli.doctor.findings import Finding, judge
from omni.cli.doctor.workload import make_batch, make_field
from omni.config import Config, FlowConfig, ModelConfig, ObjectConfig, load_config
from omni.errors import OmniError
from omni.evaluation.example import mask_example, render_example
from omni.field.checkpoint import load_field
from omni.field.model.encodings import GridEncoding, TcnnGridEncoding
from omni.field.motion import MotionField
from omni.field.training.objective import make_update, term_weights
from omni.field.training.sampling import RayBatch
from omni.field.training.trainer import Trainer
from omni.field.training.update import CapturedUpdate
from omni.geometry.coords import length, processing_size
from omni.pipeline.motion.correspondences import compute_long_tracks
from omni.pipeline.motion.fit_key import hash_fit
from omni.pipeline.motion.fitting import Fit
from omni.pipeline.preprocessing import prepare
from omni.pipeline.run import Run
from omni.preprocess.descriptors import load_feature_extractor
from omni.preprocess.features import plan_cells
from omni.preprocess.flow.provider import ImagePair
from omni.preprocess.flow.raft import GPU_BATCH_PAIRS, RaftFlow
from omni.preprocess.flow.registry import resolve_provider
from omni.preprocess.pretrained.resnet import ResNet
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import Weights, find_weights
from omni.preprocess.windows import plan_windows
from omni.runtime.memory import is_out_of_memory
from omni.storage.store import Store

__all__ = ["check_device"]

CLIP_FRAMES = 8
"""Length of the synthetic clip."""
CLIP_SIZE = (96, 128)
"""Size (H, W) of the clip that is tracked and fitted."""

VIDEO_SIZE = (480, 1152)
"""Frames of the checks at full size. A cinema format gives the largest batches."""

WINDOW_FRAMES = ModelConfig.window
"""Length of the window in the checks at full size."""
PRESETS = "default", "omnimotion"
"""Presets of which one step is taken at full size."""

SETTINGS = """
    device=cpu data.resolution=0 flow.provider=dis descriptors.provider=none objects.provider=none
    sampling.num_tracks=600 sampling.held_out=0.2 optim.warm_start_steps=60 optim.steps=30
""".split()
"""Settings for a short run that needs no pretrained network."""

MODELS = {
    "grid couplings and voxels": [],
    "MLP couplings and hash grid": """
        model.conditioner=mlp model.couplings=3 model.hidden=32 model.volume=hash
        model.hash_log2_size=14 optim.lr_warm_start=0.003 optim.lr_bijection=0.0003
        optim.lr_volume=0.003
    """.split(),
}
"""Further settings of each fit."""

TIMED_STEPS = 10
"""Number of steps over which the speed of a fit is measured."""

GRID_SHAPE = (8, 19)
"""Levels and base-2 logarithm of the table size of the compared hash grids: dense and hashed."""

MAX_VALUE_ERROR = 2e-3
"""Allowed relative difference of losses and features."""

MAX_GRADIENT_ERROR = 0.02
"""Allowed relative difference of gradients, which rounding can move across a cell's border."""

MAX_TRACK_ERROR_PX = 0.1
"""Allowed distance between the tracks of two devices, at `TRACK_PERCENTILE`."""
TRACK_PERCENTILE = 90
"""Percentile at which tracks are compared. Rounding can flip a choice of surface in the rest."""

FIT_TOLERANCE = (1.5, 0.1)
"""Factor on the CPU's held-out error, and margin in pixels, that another fit may reach."""

FLOW_TOLERANCE = (0.05, 0.1)
"""Allowed mean difference of half-precision flow: a fraction of its length, and pixels."""

MIN_COSINE = 0.99
"""Required similarity of half-precision descriptors to the CPU's."""

MIN_IOU = 0.9
"""Required overlap of masks with the ground truth."""

ADVICE = "use --set device=cpu for now, and paste this output into a bug report"
"""Advice after a failed check."""
MEMORY_ADVICE = "a run halves the batches of RAFT and of the fit, but stops in the other networks"
"""Advice after a check has run out of memory."""

_judge = partial(judge, advice=ADVICE)

_CPU = torch.device("cpu")
"""Device that computes the reference results."""


def check_device(device: torch.device, overrides: Sequence[str] = ()) -> Iterator[Finding]:
    """Run the tracker, the fits and the networks on a device, and compare them with the CPU.

    A check that crashes yields a problem, and the others still run.

    Args:
        device: Device to check. The CPU is compared with itself.
        overrides: Settings of RAFT, such as `flow.weights=FILE`.

    Raises:
        OmniError: An override is invalid or not a flow setting.
    """
    if others := [text for text in overrides if not text.strip().startswith("flow.")]:
        raise OmniError(f"--set {others[0]} has no effect on this check: give only flow settings")
    flow = load_config(overrides=[*overrides, "flow.provider=raft"]).flow
    with TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        comparison = _Comparison(device, Path(folder))
        checks: dict[str, Callable[[], Iterator[Finding]]] = {
            "device": partial(_describe_device, device),
            "tracker": comparison.check_tracker,
            **{name: partial(comparison.check_fit, name) for name in MODELS},
            "tiny-cuda-nn": partial(_check_tiny_cuda_nn, device),
            **{f"preset {name}": partial(_check_full_step, name, device) for name in PRESETS},
            "RAFT": partial(_check_flow, flow, device),
            "DINOv2": partial(_check_descriptors, device),
            "ResNet-18": partial(_check_fine_features, device),
            "SAM 2": partial(_check_segmentation, device),
        }
        for name, check in checks.items():
            try:
                _reset_peak_memory(device)
                for finding in check():
                    yield replace(finding, message=f"{name}: {finding.message}")
            except _MissingWeights as error:
                yield Finding(
                    "note", f"{name}: not checked, because {error.args[0]}", error.args[1]
                )
            except Exception as error:  # drivers and extensions can raise any exception
                if is_out_of_memory(error):
                    yield Finding("note", f"{name}: out of memory", MEMORY_ADVICE)
                else:
                    yield Finding("problem", f"{name}: {_describe_crash(error)}", ADVICE)


@dataclass
class _Comparison:
    """The checks that share a clip, which is preprocessed on the CPU in `folder`."""

    device: torch.device
    folder: Path

    @cached_property
    def store(self) -> Store:
        """The preprocessed clip."""
        path = self.folder / "clip.npy"
        np.save(path, render_example(CLIP_FRAMES, CLIP_SIZE))
        return prepare(path, self.folder / "run", load_config("", SETTINGS), progress=False)

    @property
    def queries(self) -> np.ndarray:
        """A grid of queries (N, 3) in the middle frame."""
        return self.store.region.grid_queries(CLIP_FRAMES // 2, min(CLIP_SIZE) // 8)

    def check_tracker(self) -> Iterator[Finding]:
        """Compare the tracks that are interpolated from the same long tracks."""
        config = load_config("", SETTINGS)
        runs = (Run(self.store.run, config, str(device)) for device in (_CPU, self.device))
        expected, actual = (run.unrefined().predictor.select(self.queries) for run in runs)
        yield _compare_tracks("tracks", actual.xy, expected.xy)

    def check_fit(self, model: str) -> Iterator[Finding]:
        """Compare the results from one checkpoint, and then two independent fits."""
        config = load_config("", [*SETTINGS, *MODELS[model]])
        reference = self._fit(config, _CPU, f"{model} reference.safetensors")
        cpu_error = reference.evaluate()["mean"]
        cpu_speed = _measure_speed(reference)
        yield from self._check_checkpoint(reference)
        _reset_peak_memory(self.device)
        trainer = self._fit(config, self.device, f"{model}.safetensors")
        error = trainer.evaluate()["mean"]
        factor, margin = FIT_TOLERANCE
        limit = factor * cpu_error + margin
        yield _judge(
            error <= limit and not trainer.diverged,
            f"held-out error {error:.2f} px (CPU {cpu_error:.2f}, limit {limit:.2f}), "
            f"{trainer.rollbacks} rollbacks",
        )
        speed = f"{_measure_speed(trainer):.1f} steps/s (CPU {cpu_speed:.1f})"
        yield Finding("ok", speed + _describe_memory(self.device))
        if isinstance(trainer.update, CapturedUpdate):
            if trainer.update.capture_failed:
                yield Finding("note", "CUDA graph not captured", "fits are correct, but slower")
            else:
                yield Finding("ok", "CUDA graph captured")

    def _fit(self, config: Config, device: torch.device, name: str) -> Trainer:
        store = self.store
        config = replace(config, device=str(device))
        long_tracks = compute_long_tracks(store, config)
        key = hash_fit(store, config)
        fit = Fit(config, self.folder / name, plan_windows(store, config), long_tracks, key)
        trainer = fit.make_trainer(store, device)
        trainer.run()
        return trainer

    def _check_checkpoint(self, trainer: Trainer) -> Iterator[Finding]:
        """Compare the loss and the gradients of one batch, and the tracks, of a saved field."""
        store = self.store
        config = trainer.config
        batch = trainer.sampler.draw()

        losses = []
        gradients = []
        tracks = []
        for device in (self.device, _CPU):
            field = load_field(trainer.path, store.num_frames, store.size, device)
            tracks.append(MotionField.single(store, field).track(self.queries).xy)
            update = make_update(field.requires_grad_(), config.optim)
            moved = RayBatch(*(value.to(device) for value in vars(batch).values()))
            weights = term_weights(config.loss, 1.0)
            losses.append(update.compute_gradients(moved, weights)[0]["total"])
            groups = (group["params"] for group in update.optimizer.param_groups)
            gradients.append([_join_gradients(parameters) for parameters in groups])
        yield _compare_tensors("losses of one batch", losses[:1], losses[1:], MAX_VALUE_ERROR)
        yield _compare_tensors("gradients", gradients[0], gradients[1], MAX_GRADIENT_ERROR)
        yield _compare_tracks("tracks of one checkpoint", tracks[0], tracks[1])


def _check_full_step(preset: str, device: torch.device) -> Iterator[Finding]:
    """Take one step on a whole window of a preset, because some kernels fail only at that size."""
    config = load_config(preset)
    field = make_field(
        config, WINDOW_FRAMES, processing_size(VIDEO_SIZE, config.data.resolution), device
    )
    batch = make_batch(config, field)
    update = make_update(field, config.optim)
    is_finite = bool(update(batch, term_weights(config.loss, 1.0), 1.0)[2])
    verdict = "finite" if is_finite else "not finite"
    message = f"a step of {WINDOW_FRAMES} x {batch.xy.shape[1]} rays is {verdict}"
    yield _judge(is_finite, message + _describe_memory(device))


def _check_flow(config: FlowConfig, device: torch.device) -> Iterator[Finding]:
    """Compare the last refined flow of a full batch of RAFT, which has an initial flow."""
    if not config.weights:
        _require_weights(f"raft-{config.raft}")
    size = processing_size(VIDEO_SIZE, config.raft_resolution)
    video = render_example(GPU_BATCH_PAIRS, size)
    pairs: list[ImagePair] = [(first, second, None) for first, second in pairwise(video)]
    pairs.append((video[0], video[1], np.ones((*size, 2), np.float32)))

    flows = []
    seconds = []
    for name in (str(device), "cpu"):
        provider = resolve_provider(config, name)
        assert isinstance(provider, RaftFlow)
        provider.refines_on_host = False  # so that both devices run the same code
        if name != "cpu":
            provider.estimate(*pairs[0])  # the first call loads the kernels
        start = time.perf_counter()
        batch = pairs[-provider.batch :]
        flows.append(provider.estimate_batch(batch)[-1])
        seconds.append((time.perf_counter() - start) / len(batch))
    distance = length(flows[0] - flows[1]).mean()
    fraction, margin = FLOW_TOLERANCE
    limit = fraction * length(flows[1]).mean() + margin
    yield _judge(distance <= limit, f"flows differ by {distance:.2g} px (limit {limit:.2g})")
    speed = f"{seconds[0]:.2f} s per pair of {size[1]}x{size[0]} (CPU {seconds[1]:.2f})"
    yield Finding("ok", f"{speed} with {provider.name}{_describe_memory(device)}")


def _check_descriptors(device: torch.device) -> Iterator[Finding]:
    """Compare the last descriptors of a full batch of DINOv2."""
    weights = _require_weights("dinov2")
    extractor = load_feature_extractor(weights, str(device))
    reference = load_feature_extractor(weights, "cpu")
    video = render_example(extractor.batch, VIDEO_SIZE)
    actual = extractor.extract_batch(list(video))[-1]
    expected = reference.extract(video[-1])
    yield _compare_descriptors(actual, expected, device)


def _check_fine_features(device: torch.device) -> Iterator[Finding]:
    """Compare the features of ResNet-18 in one frame."""
    weights = _require_weights("resnet18")
    frame = render_example(2, VIDEO_SIZE)[0]
    actual, expected = (
        ResNet(weights, name).extract_layers(frame, plan_cells(VIDEO_SIZE)).cpu().numpy()
        for name in (str(device), "cpu")
    )
    yield _compare_descriptors(actual, expected, device)


def _compare_descriptors(actual: np.ndarray, expected: np.ndarray, device: torch.device) -> Finding:
    """Judge two maps (channels, rows, columns), whose descriptors all have the same length."""
    # The CPU may compute in bfloat16, which moves a few descriptors of plain areas far.
    expected = expected.astype(np.float32)
    similarity = (actual * expected).sum() / np.square(expected).sum()
    message = f"the mean cosine of two descriptors is {similarity:.4f} (limit {MIN_COSINE})"
    return _judge(similarity >= MIN_COSINE, message + _describe_memory(device))


def _check_segmentation(device: torch.device) -> Iterator[Finding]:
    """Score the masks of SAM 2 for a click on the clip's disk, and for a full batch of objects."""
    weights = _require_weights("sam2")
    network = Sam2(weights.path, device)
    truth = mask_example(CLIP_FRAMES, VIDEO_SIZE)[:2]
    first, second = map(network.embed, render_example(CLIP_FRAMES, VIDEO_SIZE)[:2])
    mask = network.segment(first, [np.argwhere(truth[0]).mean(0)[::-1].tolist()])
    memories = [[network.memorize(first, mask)]] * ObjectConfig.limit
    logits = network.track(second, memories, memories)[0][-1]
    height, width = VIDEO_SIZE
    masks = np.stack([mask, cv2.resize(logits, (width, height)) > 0])
    iou = (masks & truth).sum() / (masks | truth).sum()
    message = f"a prompted and a tracked mask have an IoU of {iou:.3f} (limit {MIN_IOU})"
    yield _judge(iou >= MIN_IOU, message + _describe_memory(device))


class _MissingWeights(Exception):
    """A check cannot run. The arguments are the reason and the remedy."""


def _require_weights(network: str) -> Weights:
    try:
        return find_weights(network)
    except OmniError as error:
        reason, _, remedy = str(error).rpartition("): ")
        raise _MissingWeights(f"{reason})", remedy) from None


def _check_tiny_cuda_nn(device: torch.device) -> Iterator[Finding]:
    """Compare the features and gradients of tiny-cuda-nn's hash grid with PyTorch's on the CPU."""
    if device.type != "cuda" or importlib.util.find_spec("tinycudann") is None:
        yield Finding("note", "not used on this device; PyTorch computes the hash grid")
        return
    with torch.cuda.device(device):
        fast = TcnnGridEncoding(*GRID_SHAPE)
    plain = GridEncoding(*GRID_SHAPE)
    generator = torch.Generator().manual_seed(0)
    plain.params.detach().uniform_(-1, 1, generator=generator)
    fast.load_state_dict(plain.state_dict())
    points = torch.rand(4096, 3, generator=generator)
    # Gradients of this size occur in a fit, and half precision would round them to zero.
    upstream = 1e-8 * torch.randn(len(points), plain.width, generator=generator)
    features = []
    gradients = []
    for grid in (fast, plain):
        inputs = points.to(grid.params.device, copy=True).requires_grad_()
        features.append(grid(inputs))
        features[-1].backward(upstream.to(inputs.device))
        gradients.append([_join_gradients([tensor]) for tensor in (grid.params, inputs)])
    yield _compare_tensors("features", features[:1], features[1:], MAX_VALUE_ERROR)
    yield _compare_tensors("gradients", gradients[0], gradients[1], MAX_GRADIENT_ERROR)


def _join_gradients(tensors: Sequence[Tensor]) -> Tensor:
    """Concatenate the gradients of tensors, with zeros for those that have none."""
    return torch.cat(
        [(torch.zeros_like(t) if t.grad is None else t.grad).flatten() for t in tensors]
    )


@torch.no_grad()
def _compare_tensors(
    subject: str, actual: Sequence[Tensor], expected: Sequence[Tensor], limit: float
) -> Finding:
    """Judge the largest relative difference in the L1 norm, which a few outliers barely affect."""
    pairs = zip(actual, expected, strict=True)
    errors = [(a.cpu() - b).abs().sum() / b.abs().sum().clamp(min=1e-30) for a, b in pairs]
    error = float(torch.stack(errors).max())
    return _judge(error <= limit, f"{subject} differ by {error:.4%} (limit {limit:.1%})")


def _compare_tracks(subject: str, actual: np.ndarray, expected: np.ndarray) -> Finding:
    distance = length(actual - expected)
    error = np.percentile(distance, TRACK_PERCENTILE)
    return _judge(
        error <= MAX_TRACK_ERROR_PX,
        f"{subject} differ by {error:.2g} px at the {TRACK_PERCENTILE}th percentile "
        f"(limit {MAX_TRACK_ERROR_PX}), at most by {distance.max():.2g} px",
    )


def _measure_speed(trainer: Trainer) -> float:
    """Return the steps per second of a finished fit, whose kernels are loaded and captured."""
    start = time.perf_counter()
    for _ in range(TIMED_STEPS):
        trainer.train_step()
    trainer.field.gain.sum().item()  # waits for the device
    return TIMED_STEPS / (time.perf_counter() - start)


def _describe_device(device: torch.device) -> Iterator[Finding]:
    message = f"{device} is compared with the CPU; torch {torch.__version__}"
    if device.type == "cuda":
        major, minor = torch.cuda.get_device_capability(device)
        message += f", CUDA {torch.version.cuda}, {torch.cuda.get_device_name(device)}"
        message += f", compute capability {major}.{minor}"
    yield Finding("ok", message)


def _reset_peak_memory(device: torch.device) -> None:
    if device.type == "cuda":
        torch.cuda.reset_peak_memory_stats(device)


def _describe_memory(device: torch.device) -> str:
    """Return a clause on the memory of a GPU. MPS records no peak, but keeps what it has used."""
    if device.type == "cuda":
        return f", peak memory {torch.cuda.max_memory_allocated(device) / 1e6:.0f} MB"
    if device.type == "mps":
        return f", reserved memory {torch.mps.driver_allocated_memory() / 1e6:.0f} MB"
    return ""


def _describe_crash(error: Exception) -> str:
    """Describe an exception in one line, with the innermost place in omni that it passed."""
    frame, line = [
        (frame, line)
        for frame, line in traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__name__", "").startswith("omni.")
    ][-1]
    text = " ".join(str(error).split())[:300]
    return f"crashed in {frame.f_globals['__name__']}:{line} ({type(error).__name__}: {text})"
