"""Guards that fail if any part of the OmniMotion method is disabled in its presets."""

import shutil
import signal
from copy import deepcopy

import numpy as np
import pytest
import torch
from PIL import Image
from random_weights import make_dinov2
from safetensors.torch import save_file
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from torchvision.models.optical_flow import raft_small
from training_helpers import at_step, diff_states, make_cpu_trainer

import omni
from omni.cli import main
from omni.config import ModelConfig, RenderConfig, load_config
from omni.field.checkpoint import load_checkpoint
from omni.field.model.neural import NeuralField
from omni.field.update import term_weights
from omni.field.windows import FieldWindows
from omni.pipeline.run import Run
from omni.tracking.field_tracker import FieldTracker

LOSSES = (
    "flow",
    "photometric",
    "acceleration",
    "depth_range",
    "distortion",
    "flow_difference",
    "photometric_difference",
)
SMALL_BATCH = ["sampling.pairs=2", "sampling.points=8", "model.grid_log2_size=12"]
QUERIES = np.array([[0, 20.5, 44.5], [2, 30.5, 12.5], [1.5, 9.0, 30.0]], np.float32)


@pytest.fixture(scope="module", autouse=True)
def small_evaluations(trainer_constants):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("omni.field.trainer.NUM_HELD_OUT", 64)
        patch.setattr("omni.viz.summaries.RENDER_SIDE_PX", 16)
        yield


@pytest.fixture(
    scope="module", params=[pytest.param("omnimotion", marks=pytest.mark.slow), "omnimotion-cpu"]
)
def config(request):
    return load_config(request.param, [*SMALL_BATCH, "optim.steps=6", "optim.warmup=0"])


@pytest.fixture(scope="module")
def trained(config, small_store, tmp_path_factory):
    fit = make_cpu_trainer(small_store, config, tmp_path_factory.mktemp("fit") / "checkpoint.pt")
    fit.run()
    return fit


def compute_weighted_terms(fit):
    batch = fit.sampler.draw()
    # Push the outermost samples onto the limits of the depth range.
    jitter = torch.linspace(-0.5, 0.5, fit.config.render.samples).expand(*batch.weight.shape, -1)
    terms, _ = fit.objective.compute_terms(fit.field, batch, jitter)
    weights = term_weights(fit.config.loss, 1.0)
    return {name: weights[name] * term for name, term in terms.items()}


def test_presets_enable_every_part(config):
    flow, sampling = config.flow, config.sampling
    assert (flow.provider, flow.pairs, config.output.source) == ("raft", "exhaustive", "field")
    assert flow.chain and flow.appearance_threshold and config.model.couplings == 6
    assert sampling.mining and sampling.gap_start and sampling.occluded_gap


@pytest.mark.parametrize("name", LOSSES)
def test_every_loss_has_a_gradient(trained, name):
    trained.field.zero_grad()
    compute_weighted_terms(trained)[name].backward()
    assert any(p.grad is not None and p.grad.any() for p in trained.field.parameters())


@pytest.mark.parametrize("name", ["flow", "photometric", "distortion"])
def test_density_receives_a_gradient(trained, name):
    field = trained.field
    saved = deepcopy(field.state_dict())
    torch.manual_seed(0)
    torch.nn.init.normal_(field.volume.encoding.params)  # colors must vary along the rays
    term = compute_weighted_terms(trained)[name]
    (gradient,) = torch.autograd.grad(term, field.volume.network[-1].weight)
    field.load_state_dict(saved)
    assert gradient[0].norm() > 1e-6


def test_perturbing_the_volume_changes_the_tracks(trained):
    field = deepcopy(trained.field).eval()
    torch.manual_seed(0)
    for coupling in field.bijection.couplings:  # six steps leave them close to the identity
        torch.nn.init.normal_(coupling.output.weight, std=0.1)
    tracker = FieldTracker(trained.store, FieldWindows.single(field), trained.config.output.chunk)
    before = tracker.tracks(QUERIES).tracks
    for parameter in field.volume.parameters():
        torch.nn.init.normal_(parameter)
    assert np.abs(tracker.tracks(QUERIES).tracks - before).max() > 0.01


def test_resuming_is_exact(trained, tmp_path):
    arguments = trained.store, trained.config, tmp_path / "checkpoint.pt"
    first = make_cpu_trainer(*arguments)
    first.on_scalars = at_step(3, lambda: signal.raise_signal(signal.SIGINT))
    with pytest.raises(KeyboardInterrupt):
        first.run()
    make_cpu_trainer(*arguments).run()
    assert diff_states(load_checkpoint(first.path), load_checkpoint(trained.path)) == []


def test_the_curriculum_grows_the_frame_gap(small_store, tmp_path):
    config = load_config("omnimotion-cpu", ["sampling.gap_start=1", "sampling.pairs=200"])
    sampler = make_cpu_trainer(small_store, config, tmp_path / "checkpoint.pt").sampler
    batches = [sampler.draw(progress) for progress in (0, 0.25, 0.5)]
    assert [(b.target - b.source).abs().max() for b in batches] == [1, 2, 4]


def test_occluded_points_supervise_only_short_gaps(small_store, tmp_path):
    config = load_config("omnimotion-cpu", ["flow.cycle_threshold=1.5", "sampling.pairs=400"])
    batch = make_cpu_trainer(small_store, config, tmp_path / "checkpoint.pt").sampler.draw()
    short, occluded = (batch.target - batch.source).abs()[:, None] <= 2, batch.occluded > 0
    assert batch.weight[occluded & short].unique().tolist() == [1]
    assert batch.weight[occluded & ~short].unique().tolist() == [0]


def test_transmittance_detects_an_occluder(small_store):
    """A bar, 12.8 px wide, starts at x = 32 and moves 6.4 px per frame in front of a wall."""

    def move_bar(points, times):
        shift = times[:, None, None] * torch.tensor([0.2, 0, 0]) * (points[..., 2:] < 0)
        return points - shift, None

    def bar(points):
        solid = (points[..., 0].abs() < 0.2) & (points[..., 2] < -0.5)
        return 100.0 * solid, torch.zeros_like(points)

    field = NeuralField(6, ModelConfig("neural"), RenderConfig(samples=32)).eval()
    field.volume.forward = bar
    field.bijection.embed = lambda times: times
    field.bijection.forward = move_bar
    field.bijection.inverse = lambda points, times: move_bar(points, -times)
    tracks = FieldTracker(small_store, FieldWindows.single(field), 64).tracks(
        [[0, 20, 48], [0, 20, 30]]
    )
    expected_x = [np.full(6, 48), 30 + 6.4 * np.arange(6)]
    np.testing.assert_allclose(tracks.tracks[..., 0], expected_x, atol=0.01)
    assert tracks.visible.tolist() == [[True, True, False, False, True, True], [True] * 6]


@pytest.mark.slow
def test_the_preset_runs_end_to_end_with_random_weights(scene, tmp_path, caplog):
    torch.manual_seed(0)
    save_file(raft_small().state_dict(), tmp_path / "raft.safetensors")
    save_file(make_dinov2().state_dict(), tmp_path / "dino.safetensors")
    (tmp_path / "clip").mkdir()
    for t in range(5):
        Image.fromarray(scene.frame(t)).resize((64, 48)).save(tmp_path / "clip" / f"{t}.png")
    settings = [
        *SMALL_BATCH,
        *"data.resolution=0 flow.updates=1 optim.steps=2 output.render_side=16".split(),
        f"flow.weights={tmp_path / 'raft.safetensors'}",
        f"descriptors.weights={tmp_path / 'dino.safetensors'}",
    ]
    caplog.set_level("INFO", "omni")
    run = omni.optimize(tmp_path / "clip", tmp_path / "run", "omnimotion-cpu", settings)
    assert "fit about" in caplog.text and "on disk" in caplog.text
    assert len(np.unique(run.store.pairs, axis=0)) == len(run.store.chained) == 5 * 4
    assert {"overlay", "color", "depth"} <= {path.stem for path in run.folder.glob("*.mp4")}
    tags = EventAccumulator(str(run.folder / "tensorboard")).Reload().Tags()
    assert {f"loss/{name}" for name in LOSSES} <= {*tags["scalars"], *tags["tensors"]}
    exported = omni.Tracks.load(run.folder / "tracks.npz")
    expected = run.predictor.field_predictor.predict(exported.query_points, np.arange(5)).xy
    np.testing.assert_allclose(exported.tracks, expected, atol=1e-3)
    assert set(run.explain((0, 20, 20)).source) == {"field"}


def test_any_fitted_run_exports_field_only_tracks(plate_run, tmp_path):
    path = tmp_path / "field.npz"
    main(["export", str(plate_run.folder), "-o", str(path), "--source", "field"])
    exported = omni.Tracks.load(path)
    expected = plate_run.predictor.field_predictor.predict(exported.query_points, np.arange(8)).xy
    np.testing.assert_allclose(exported.tracks, expected, atol=1e-3)
    assert np.abs(plate_run.tracks(exported.query_points).tracks - expected).max() > 0.01


def test_field_only_tracks_require_a_fit(small_store):
    with pytest.raises(omni.OmniError, match="has no fitted field"):
        Run(small_store.run, load_config("cpu")).tracks(QUERIES, source="field")


def test_a_preset_without_weights_fails_and_leaves_a_finished_run_unchanged(plate_run, tmp_path):
    folder = shutil.copytree(plate_run.folder, tmp_path / "run")
    with pytest.raises(omni.OmniError, match="could not be downloaded"):
        omni.optimize(plate_run.video.path, folder, "omnimotion-cpu")
    for name in ("config.yaml", "manifest.json"):
        assert (folder / name).read_bytes() == (plate_run.folder / name).read_bytes()
