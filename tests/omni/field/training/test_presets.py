"""Guards that fail if any part of the method is disabled in any preset."""

import shutil
from copy import deepcopy
from dataclasses import replace

import numpy as np
import pytest
import torch
from bending_flag import SIZE, TIMES, compute_truth, is_on_flag, make_tracks, make_video
from fits import make_predictor
from PIL import Image
from random_weights import make_dinov2
from safetensors.torch import save_file
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from torchvision.models.optical_flow import raft_small
from training_helpers import CPU, diff_states, override

import omni
from omni.cli import main
from omni.config import load_config, presets
from omni.correspondences.long_tracks import Supervision
from omni.field.model.volume import HashVolume
from omni.field.motion import MotionField
from omni.field.training.objective import compute_losses, term_weights
from omni.field.training.trainer import Trainer
from omni.geometry.coords import grid_queries, length, pixel_centers
from omni.pipeline.run import Run
from omni.storage.stage import FIT
from omni.tracking.edits.explanation import explain_track
from omni.tracking.edits.predictor import CorrectedPredictor

REDUCED = {
    "model": dict(bands=2, hidden=32, code_dim=8, hash_levels=6, hash_log2_size=13, hash_hidden=32),
    "sampling": dict(track_rays=128, color_rays=256),
    "optim": dict(warm_start_steps=120, steps=30),
}
"""Sizes that replace those of a preset. Its components, weights and learning rates are kept."""

GRADIENTS = {
    "flow": {"x", "y", "depth", "density"},
    "photometric": {"x", "y", "depth", "density", "color", "gain"},
    "acceleration": {"x", "y", "depth"},
    "smoothness": {"x", "y", "depth"},
    "depth": {"x", "y", "depth", "density"},
    "distortion": {"x", "y", "depth", "density"},
}
"""Parameters that each loss trains: couplings by axis, the volume's outputs, and the exposure."""

NO_INPUTS = {"long_tracks": ""}
"""Keys of the stages before the fit, which learns from exact tracks here."""

PIXELS = pixel_centers(SIZE)
QUERIES = grid_queries((2 * SIZE[0], 2 * SIZE[1]), 2, 6)
TRUTH, VISIBLE = compute_truth(QUERIES[:, :0:-1] / 2, QUERIES[:, 0])
ON_FLAG = is_on_flag(QUERIES[:, :0:-1] / 2, 2)


@pytest.fixture(scope="module")
def store(write_store, tmp_path_factory):
    return write_store(tmp_path_factory.mktemp("flag"), *make_video())


@pytest.fixture(scope="module")
def fit(store, tmp_path_factory):
    """Return a function that fits a preset to exact tracks. Equal fits run only once."""
    trainers, supervision = {}, make_tracks()[0].hold_out(0.1, 0)

    def fit(preset, *settings):
        config = override(load_config(preset, settings), **REDUCED)
        if (key := FIT.key(store.keys, config)) not in trainers:
            path = tmp_path_factory.mktemp("fit") / "checkpoint.safetensors"
            with pytest.MonkeyPatch.context() as patch:
                patch.setattr(
                    "omni.field.training.initialization.distillation.DISTILLATION_STEPS", 80
                )
                trainers[key] = Trainer(store, config, path, CPU, supervision, key)
            trainers[key].run()
        return trainers[key]

    return fit


def list_distinct_presets():
    """Return the presets, without those whose fit differs from another's only in `REDUCED`."""
    configs = {preset: override(load_config(preset), **REDUCED) for preset in presets()}
    distinct = {FIT.key(NO_INPUTS, config): preset for preset, config in configs.items()}
    # The components of omnimotion-cpu are those of the default preset.
    slow = {"omnimotion-cpu": pytest.mark.slow}
    return [pytest.param(preset, marks=slow.get(preset, ())) for preset in distinct.values()]


@pytest.fixture(params=list_distinct_presets())
def trained(request, fit):
    return fit(request.param)


def get_output_layer(volume):
    """Return the parameter (4, ...) whose rows determine the density and the color."""
    return volume.network[-1].weight if isinstance(volume, HashVolume) else volume.voxels.T


def track(store, field):
    """Return the position errors (N, T) in processing pixels and the visibility flags (N, T)."""
    tracks = MotionField.single(store, field).track(QUERIES)
    return length(tracks.xy / 2 - TRUTH), tracks.visibility > 0.5


def assert_accurate(trainer):
    error, visible = track(trainer.store, trainer.field)
    hidden = ~VISIBLE & is_on_flag(TRUTH, TIMES)
    assert np.median(error[ON_FLAG]) < 0.5 and np.quantile(error[~ON_FLAG], 0.9) < 0.5
    assert np.median(error[hidden]) < 0.5
    assert visible[VISIBLE].mean() > 0.9 and visible[hidden].mean() < 0.1
    assert trainer.history[-1]["median"] < 0.5 and not trainer.rollbacks


def test_the_fit_is_accurate_also_for_occluded_points_and_needs_its_couplings(trained):
    assert_accurate(trained)
    planar = deepcopy(trained.field)
    del planar.bijection.couplings[:]
    errors = [track(trained.store, field)[0][ON_FLAG].mean() for field in (planar, trained.field)]
    assert errors[0] > 1.5 * errors[1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "settings", [("default", "model.volume=hash"), ("omnimotion", "model.volume=voxels")], ids=str
)
def test_either_conditioner_works_with_the_other_volume(fit, settings):
    assert_accurate(fit(*settings))


def test_the_volume_renders_the_frames_with_the_flag_in_front(trained):
    field = MotionField.single(trained.store, trained.field)
    with torch.no_grad():
        color, depth = (image.numpy() for image in field.render(5, size=SIZE))
    flag, background = field.list_bands(5)
    assert np.abs(255 * color - trained.store.frames[5]).mean() < 10
    assert ((depth < flag.far + 0.5) == is_on_flag(PIXELS, 5)).mean() > 0.92


@pytest.mark.parametrize("name", GRADIENTS)
def test_each_loss_trains_what_it_should(trained, name):
    field, weights = deepcopy(trained.field), term_weights(trained.config.loss, 1.0)
    terms, _ = compute_losses(field, trained.sampler.draw())
    assert terms.keys() == weights.keys() == GRADIENTS.keys()
    if name == "smoothness" and trained.config.model.conditioner == "mlp":
        assert terms[name] == 0
        return
    (weights[name] * terms[name]).backward()
    for parameter in field.parameters():  # replace the parameters by their gradients
        parameter.data = torch.zeros_like(parameter) if parameter.grad is None else parameter.grad
    output = get_output_layer(field.volume)
    parts = [("density", output[0]), ("color", output[1:]), ("gain", field.gain)]
    for layer in field.bijection.couplings:
        parts += [(("x", "y", "depth")[layer.axis], value) for value in layer.parameters()]
    assert {part for part, gradient in parts if gradient.norm() > 1e-7} == GRADIENTS[name]


def test_the_tracks_depend_on_the_density(trained):
    """Without density in front, the flag moves with the background and occludes nothing."""
    field = deepcopy(trained.field)
    get_output_layer(field.volume).detach()[0] = 0 if isinstance(field.volume, HashVolume) else -1
    if isinstance(field.volume, HashVolume):
        field.volume.network[-1].bias.detach()[0] = -1
    tracks = MotionField.single(trained.store, field).track(QUERIES)
    assert np.median(length(tracks.xy / 2 - TRUTH)[ON_FLAG, -1]) > 20
    assert np.isnan(tracks.occluder).all()


@torch.no_grad()
def test_the_trained_map_changes_depth_within_the_band_and_is_cycle_consistent(trained):
    field = MotionField.single(trained.store, trained.field)
    bijection, flag = trained.field.bijection, field.list_bands(0)[0]
    xy = torch.from_numpy(PIXELS[is_on_flag(PIXELS, 2)])
    points = torch.column_stack([xy, torch.full((len(xy),), (flag.near + flag.far) / 2)])
    source, target = torch.tensor(2), torch.tensor(6.5)
    moved = bijection.inverse(bijection(points, source), target)
    assert flag.near < moved[:, 2].min() and moved[:, 2].max() < flag.far
    assert (moved - points)[:, 2].abs().max() > 1e-3
    assert (bijection.inverse(bijection(moved, target), source) - points).abs().max() < 0.01


def test_hard_mining_concentrates_on_what_is_rendered_badly(trained):
    """The trainer is shown frames whose left quarter is inverted."""
    arguments = trained.store, trained.config, trained.path, CPU, trained.supervision
    trainer = Trainer(*arguments, FIT.key(trained.store.keys, trained.config))
    trainer.sampler.depth_maps = trained.sampler.depth_maps
    trainer.lr_scale, frames = 0.0, trained.store.frames.copy()
    frames[:, :, : SIZE[1] // 4, 1] ^= 128
    trainer.sampler._frames = torch.from_numpy(frames).view(-1, 3)

    def measure_share():
        batches = [trainer.sampler.draw() for _ in range(4)]
        x = torch.cat([batch.xy[:, batch.target.shape[1] :, 0] for batch in batches])
        return (x < SIZE[1] // 4).float().mean()

    assert measure_share() == pytest.approx(0.25, abs=0.03)
    for _ in range(20):
        trainer.train_step()
    assert measure_share() > 0.3


def test_held_out_tracks_change_the_reported_error_but_not_the_field(store, tiny_config, tmp_path):
    clean, trainers = make_tracks(200)[0].hold_out(0.2, 0), []
    drift = 3.0 * torch.arange(len(TIMES))[:, None]
    corrupt = Supervision(clean.training, replace(clean.held_out, xy=clean.held_out.xy + drift))
    config = override(tiny_config, optim=dict(steps=4, evaluate_every=2))
    for name, supervision in enumerate([clean, corrupt]):
        trainers.append(
            Trainer(store, config, tmp_path / f"{name}.safetensors", CPU, supervision, "key")
        )
        trainers[-1].run()
    differences = diff_states(*(trainer.state() for trainer in trainers))
    assert {name.split(".")[0] for name in differences} == {"history"}
    before, after = (trainer.history[-1]["median"] for trainer in trainers)
    assert after > before + 3


def test_explain_names_the_depth_of_a_point_and_of_its_occluder(fit):
    """The flag covers the point from frame 5 on."""
    trainer = fit("default")
    field = MotionField.single(trainer.store, trainer.field)
    predictor = make_predictor(trainer.store, field, source="field")
    explanation = explain_track(CorrectedPredictor(predictor), field, (0, 69, 142))
    assert set(explanation.source[1:]) == {f"field at depth {field.list_bands(0)[1].near}"}
    reasons = [reason[:-2] for reason in explanation.invisible_reason]
    assert reasons == [""] * 5 + ["occluded by a surface at depth"] * 3


@pytest.mark.parametrize("preset", ["omnimotion", "omnimotion-cpu"])
def test_the_omnimotion_presets_use_the_flow_and_the_tracks_of_the_paper(preset):
    config = load_config(preset)
    assert (config.flow.provider, config.flow.pairs) == ("raft", "exhaustive")
    assert config.flow.chain and config.flow.appearance_threshold
    assert (config.sampling.tracker, config.output.source) == ("chains", "field")
    if preset == "omnimotion":
        assert (config.model.conditioner, config.model.volume) == ("mlp", "hash")


@pytest.mark.slow
def test_an_omnimotion_preset_runs_end_to_end_with_random_weights(
    scene, tmp_path, caplog, short_distillation
):
    torch.manual_seed(0)
    save_file(raft_small().state_dict(), tmp_path / "raft.safetensors")
    save_file(make_dinov2().state_dict(), tmp_path / "dino.safetensors")
    (tmp_path / "clip").mkdir()
    for t in range(5):
        Image.fromarray(scene.frame(t)).resize((64, 48)).save(tmp_path / "clip" / f"{t}.png")
    settings = [
        *"model.hidden=8 model.hash_log2_size=10".split(),
        *"data.resolution=0 flow.updates=1 optim.steps=2 optim.warm_start_steps=2".split(),
        *"output.render_side=16 threads=1".split(),
        f"flow.weights={tmp_path / 'raft.safetensors'}",
        f"descriptors.weights={tmp_path / 'dino.safetensors'}",
    ]
    caplog.set_level("INFO", "omni")
    run = omni.optimize(
        tmp_path / "clip", tmp_path / "run", config="omnimotion", overrides=settings
    )
    assert "4/6 fit" in caplog.messages
    assert len(np.unique(run.store.pairs, axis=0)) == len(run.store.chained) == 5 * 4
    assert {"overlay", "field"} <= {path.stem for path in run.folder.glob("*.mp4")}
    tags = EventAccumulator(str(run.folder / "tensorboard")).Reload().Tags()
    assert {f"loss/{name}" for name in GRADIENTS} <= {*tags["scalars"], *tags["tensors"]}
    exported = omni.Tracks.load(run.folder / "tracks.npz")
    np.testing.assert_allclose(
        exported.tracks, run.field.track(exported.query_points).xy, atol=1e-3
    )


def test_any_fitted_run_exports_field_only_tracks(plate_run, tmp_path):
    path = tmp_path / "field.npz"
    main(["export", str(plate_run.folder), "-o", str(path), "--source", "field"])
    exported = omni.Tracks.load(path)
    expected = plate_run.field.track(exported.query_points).xy
    np.testing.assert_allclose(exported.tracks, expected, atol=1e-3)


def test_field_only_tracks_require_a_fit(small_store):
    with pytest.raises(omni.OmniError, match="has no fitted field"):
        Run(small_store.run, load_config("cpu")).tracks([[0, 20, 20]], source="field")


def test_a_preset_without_weights_fails_and_leaves_a_finished_run_unchanged(plate_run, tmp_path):
    folder = shutil.copytree(plate_run.folder, tmp_path / "run")
    with pytest.raises(omni.OmniError, match="could not be downloaded"):
        omni.optimize(plate_run.video.path, folder, config="omnimotion-cpu", overwrite=True)
    for name in ("config.yaml", "manifest.json"):
        assert (folder / name).read_bytes() == (plate_run.folder / name).read_bytes()
