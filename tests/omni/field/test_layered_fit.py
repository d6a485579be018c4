"""Guards that fail if any part of the method is disabled in the default fit."""

import signal
from copy import deepcopy

import numpy as np
import pytest
import torch
from sliding_square import SIZE, compute_truth, is_on_square, make_video
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from training_helpers import at_step, diff_states, make_cpu_trainer

from omni.config import load_config
from omni.editing.warper import Warper
from omni.field.checkpoint import load_checkpoint
from omni.field.update import term_weights
from omni.field.windows import FieldWindows
from omni.geometry.coords import grid_queries, length, normalize, pixel_centers
from omni.tracking.field_tracker import FieldTracker
from omni.tracking.predictor import TrackPredictor

LOSSES = ("flow", "photometric", "acceleration", "distortion", "bending", "opacity_variation")
CONFIG = load_config("default", ["sampling.num_tracks=600", "optim.steps=20"])
TIMES = np.arange(10)
PIXELS = pixel_centers(SIZE)
QUERIES = np.float32(grid_queries((128, 192), 0, 10))
SQUARE, BACKGROUND = 0, 1


@pytest.fixture(scope="module")
def trained(write_store, tmp_path_factory):
    store = write_store(tmp_path_factory.mktemp("run"), *make_video(len(TIMES)))
    fit = make_cpu_trainer(store, CONFIG, store.run / "checkpoint.pt")
    fit.run()
    return fit


@pytest.fixture
def field(trained):
    return deepcopy(trained.field).eval()


def make_predictor(fit, field, kind=TrackPredictor):
    return kind(fit.store, FieldWindows.single(field), 4096)


@pytest.mark.parametrize(
    "name, parameter",
    [
        *((name, "bijection.fine") for name in ("flow", "photometric", "acceleration", "bending")),
        *((name, "volume.raw_density") for name in ("flow", "photometric", "distortion")),
        ("opacity_variation", "volume.raw_density"),
        ("photometric", "volume.color"),
        ("photometric", "gain"),
    ],
)
def test_every_loss_has_a_gradient(trained, name, parameter):
    terms, _ = trained.objective.compute_terms(trained.field, trained.sampler.draw(), None)
    assert set(terms) == set(LOSSES)
    term = term_weights(CONFIG.loss, 1.0)[name] * terms[name]
    assert torch.autograd.grad(term, trained.field.get_parameter(parameter))[0].norm() > 1e-6


def test_training_changes_every_parameter_and_resumes_exactly(trained, tmp_path):
    arguments = trained.store, CONFIG, tmp_path / "checkpoint.pt"
    first = make_cpu_trainer(*arguments)
    assert not any(map(torch.equal, first.field.parameters(), trained.field.parameters()))
    first.on_scalars = at_step(7, lambda: signal.raise_signal(signal.SIGINT))
    with pytest.raises(KeyboardInterrupt):
        first.run()
    make_cpu_trainer(*arguments).run()
    assert diff_states(load_checkpoint(first.path), load_checkpoint(trained.path)) == []


def test_hard_mining_concentrates_on_a_badly_rendered_layer(trained):
    fit = make_cpu_trainer(trained.store, CONFIG, trained.path)
    fit.field.volume.get_texture(SQUARE)[1].detach().zero_()
    fit.lr_scale = 0.0

    def fraction_on_square():
        return is_on_square(fit.sampler.draw().pixel_xy.numpy(), TIMES[:, None]).mean()

    area = 24**2 / np.prod(SIZE)
    assert fraction_on_square() == pytest.approx(area, abs=0.02)
    for _ in range(25):
        fit.train_step()
    assert fraction_on_square() > 2 * area and fit.sampler.residual.std() > 0


def test_the_photometric_loss_corrects_a_wrong_opacity(trained, tmp_path):
    config = load_config(CONFIG, ["loss.flow=0", "sampling.pixels=0.1", "optim.steps=60"])
    fit = make_cpu_trainer(trained.store, config, tmp_path / "checkpoint.pt")
    density = fit.field.volume.get_texture(SQUARE)[0].detach()
    density.copy_(density.roll((3, 3), (0, 1)).clamp(-3, 3))

    def compute_iou():
        xy = normalize(torch.from_numpy(PIXELS), SIZE).view(1, -1, 2)
        rays = fit.field.cast(torch.tensor([5]), xy)
        weight = (rays.weight * (rays.canonical[..., 2] == SQUARE)).sum(-1)
        mask, truth = (weight > 0.5).view(SIZE).numpy(), is_on_square(PIXELS, 5)
        return (mask & truth).sum() / (mask | truth).sum()

    assert compute_iou() < 0.7
    fit.run()
    assert compute_iou() > 0.9


@pytest.mark.parametrize("kind", [FieldTracker, TrackPredictor])
def test_tracks_are_accurate_while_occluded_and_depend_on_the_density(trained, field, kind):
    truth, visible = compute_truth(QUERIES, TIMES)
    tracks = make_predictor(trained, field, kind).tracks(QUERIES)
    error, occluded = length(tracks.tracks / 2 - truth), ~visible & is_on_square(truth, TIMES)
    assert np.quantile(error[visible], 0.9) < 0.3 and np.quantile(error[occluded], 0.9) < 0.5
    assert tracks.visible[visible].mean() > 0.97 and tracks.visible[occluded].mean() < 0.1
    field.volume.raw_density.detach().fill_(-20)
    changed = make_predictor(trained, field, kind).tracks(QUERIES)
    assert np.abs(changed.tracks - tracks.tracks).max() > 0.01


def test_depth_is_rendered_from_the_density(trained, field):
    predictor, square = make_predictor(trained, field).layers, is_on_square(PIXELS, 5)
    color, depth = predictor.render(5)
    assert np.abs(255 * color - trained.store.frames[5]).mean() < 4
    assert ((depth < 1) == square).mean() > 0.98
    field.volume.raw_density.detach().fill_(-20)
    assert np.ptp(predictor.render(5)[1]) < 1e-3


def test_explain_names_the_layer_and_its_occluder(trained, field):
    """The square reaches the point between frames 4 and 5."""
    explanation = make_predictor(trained, field).explain((0, 73, 109))
    assert set(explanation.source[1:]) == {f"layer {BACKGROUND}"}
    assert explanation.invisible_reason[:9].tolist() == [""] * 5 + ["occluded by layer 0"] * 4


def test_tracks_and_warps_fall_back_to_flow_where_the_volume_is_rejected(trained, field):
    """Without its layer, the square moves with the background in the volume."""
    field.volume.raw_density.detach().fill_(-20)
    predictor, query = make_predictor(trained, field), np.float32([[2, 64.5, 56.5]])
    volume = predictor.layers.predict(query, np.array([6]))
    np.testing.assert_allclose(2 * volume.xy[0, 0], (48.5, 56.5), atol=1)
    np.testing.assert_allclose(predictor.tracks(query).tracks[0, 6], (88.5, 64.5), atol=0.5)
    warp = Warper(predictor).warp(2, 6)
    np.testing.assert_allclose(warp.xy[64, [56, 160]], [(88.5, 64.5), (152.5, 56.5)], atol=0.5)


def test_tensorboard_shows_the_layers_as_the_fit_proceeds(plate_run):
    events = EventAccumulator(str(plate_run.folder / "tensorboard")).Reload()
    tags = events.Tags()
    expected = {f"loss/{name}" for name in (*LOSSES, "total")} | {"lr/mapping", "lr/density"}
    assert expected <= {*tags["scalars"], *tags["tensors"]}
    for tag in ("layers/00", "layers/01", "field/reconstruction", "field/depth_order"):
        read = events.Images if tag in tags["images"] else events.Tensors
        assert [event.step for event in read(tag)] == [0, 20, 40]
