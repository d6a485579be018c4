"""Views of a street, in which railings slide over a wall behind a car with a hard shadow."""

import re
from functools import cache
from types import SimpleNamespace

import numpy as np
import pytest
from riders import make_flow

from omni.apps.shared.inpainting.inpainter import Inpainter
from omni.apps.shared.masks.shadows import ShadowDetector, label_shadows
from omni.apps.shared.messages import warn_about_frames
from omni.apps.shared.views.aligner import Aligner
from omni.apps.shared.views.cameras import fit_cameras, project
from omni.apps.shared.views.footage import Footage
from omni.apps.shared.views.tracks import CornerTracks
from omni.apps.shared.views.view import Window
from omni.geometry.coords import length, locate_pixels
from omni.geometry.labels import dilate
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from tests.footage import pan

COUNT, SIZE = 16, (120, 200)
TEXTURE = np.tile(np.hstack([pan(1)[0], pan(1)[0][::-1, ::-1]]), (2, 2))[:120, :, None] * [
    1,
    0.9,
    0.8,
]


@cache
def film(speed=6, shadow_px=50, drift=0.02):
    """Return the frames, their backgrounds, the masks of the car and its shadow, and the flow.

    The wall moves by -1 px per frame, the railings by -3 px, and the ground by -1 px to -4 px.
    """
    y, x = np.indices(SIZE)
    ground = np.where(y < 60, 1, 1 + (y - 60) / 20)
    clean, car, shadow, velocity = [], [], [], []
    for t in range(COUNT):
        left, share = np.divmod(x + ground * t, 1)
        before, after = (TEXTURE[y, left.astype(int) + k] for k in (0, 1))
        bars = ((x + 3 * t) % 23 < 4) & (y > 20) & (y < 80)
        image = np.where(bars[..., None], 15, before + share[..., None] * (after - before))
        clean.append(image * (1 - drift * t))
        along = x - 40 - (speed - 3) * t
        car.append((along >= 0) & (along < 36) & (y >= 45) & (y < 90))
        shadow.append((along >= 0) & (along < shadow_px) & (y >= 90) & (y < 104))
        velocity.append(np.where(car[t] | shadow[t], speed - 3, np.where(bars, -3, -ground)))
    clean, car, shadow = map(np.array, (clean, car, shadow))
    frames = np.where(car[..., None], (200, 30, 30), clean * np.where(shadow, 0.2, 1)[..., None])

    def compose(t, s, xy):
        shift = (s - t) * velocity[t][locate_pixels(xy, SIZE)]
        return xy + np.outer(shift, (1, 0)).astype(np.float32), np.ones(len(xy), np.float32)

    graph = SimpleNamespace(size=SIZE, compose=compose, has_pair=lambda t, s: 0 <= s < COUNT)
    return frames.astype(np.uint8), clean, car, shadow, graph


@pytest.mark.parametrize("supplier", ["flow", "corners"])
def test_views_follow_parallax_and_exposure_behind_the_masks(supplier):
    frames, clean, car, shadow, graph = film()
    tracks = make_flow(frames, car | shadow, graph)
    aligner = Aligner(tracks if supplier == "flow" else CornerTracks(tracks.footage))
    window = Window(aligner.footage, 8)
    sources = aligner.footage.list_neighbors(8, (2, 4, 6, 8))

    def measure_error(views):
        errors = [np.abs(view.colors - clean[8])[view.valid & car[8]] for view in views]
        assert not any((view.colors[view.valid] @ (1, -1, 0) > 100).any() for view in views)
        return np.median(np.concatenate(errors))

    error = measure_error(aligner.by_depth(window, sources, car[8], is_fine=True))
    assert error < 0.6 * measure_error(list(aligner.by_plane(window, sources)))


def test_railings_are_neither_doubled_nor_cut():
    frames, clean, car, shadow, graph = film()
    inpainter = Inpainter(make_flow(frames, car | shadow, graph))
    for t in (3, 8):
        result = inpainter.inpaint(t)
        is_bar, was_bar = (image[car[t]].max(1) < 30 for image in (result.image, clean[t]))
        assert (is_bar != was_bar).sum() < 0.2 * was_bar.sum()


@pytest.mark.parametrize("direction", [(1, 0, 0), (0, 0, 1), (0, 0, 0)])
def test_cameras_explain_any_translation_despite_outliers(direction):
    rng = np.random.default_rng(0)
    points = rng.uniform((-2, -1, 4), (2, 1, 9), (300, 3))
    moved = points - np.multiply.outer([0, -0.2, 0.3, 0.8], direction)[:, None]
    xy = (300 * moved[..., :2] / moved[..., 2:] + 200 + 5 * np.arange(4)[:, None, None]).astype(
        "f4"
    )
    end = xy[1:] + rng.normal(0, 0.1, xy[1:].shape)
    end[:, :30] += rng.normal(0, 10, (3, 30, 2))
    end[2, 200:] = np.nan
    cameras, depths = fit_cameras(xy[0], end, np.ones(300))
    assert np.isnan(depths[:30]).mean() > 0.9 > 0.1 > np.isnan(depths[30:]).mean()
    found = project(cameras[2], xy[:1, 30:], np.float32(depths[None, 30:]))
    assert np.nanmedian(length(found - xy[3, 30:])) < 0.3


def test_sources_stay_in_their_shot():
    footage = Footage(np.zeros((9, 4, 4, 3)), None, np.array([0, 0, 0, 1, 1, 0, 0, 2, 2]))
    assert footage.list_neighbors(2, (1, 2, 8)) == [1, 5, 0, 6]


def find_shadows(frames, car, graph):
    store = SimpleNamespace(
        frames=frames, size=SIZE, video_size=SIZE, num_frames=COUNT, labels=None
    )
    store.shots, store.region = np.zeros(COUNT), Region(SIZE, (0, 0), SIZE, SIZE)
    store.timeline, store.labels_to_video_size = Timeline.uniform(COUNT), lambda labels: labels
    run = SimpleNamespace(store=store, scene=SimpleNamespace(flow_graph=graph))
    return np.array([*label_shadows(run, dict(enumerate(car.view(np.uint8)))).values()])


@pytest.mark.parametrize(("speed", "shadow_px"), [(6, 50), (4, 70)], ids=["fast", "never lit"])
def test_a_hard_shadow_is_found_whole_in_every_frame(speed, shadow_px, caplog):
    frames, _, car, shadow, graph = film(speed, shadow_px)
    found = find_shadows(frames, car, graph)
    assert found[shadow].all()
    # Some of the black bars pass for shadow, and are then filled in like the rest.
    assert found[np.array([~dilate(mask, 6) for mask in car | shadow])].mean() < 0.04
    assert "shadow" not in caplog.text


def test_vignetting_is_no_shadow(caplog):
    _, clean, car, _, graph = film()
    y, x = np.indices(SIZE)
    falloff = np.exp(-1.2 * ((x - 100) ** 2 + (y - 60) ** 2) / (100**2 + 60**2))[..., None]
    frames = (np.where(car[..., None], (200, 40, 40), clean) * falloff).astype(np.uint8)
    assert (find_shadows(frames, car, graph) & ~car).mean() < 0.002


def test_dark_regions_that_do_not_move_along_with_the_object_are_no_shadow():
    frames, _, car, _, graph = film()
    detector = ShadowDetector(Aligner(make_flow(frames, car, graph)), dict(enumerate(car)))
    near = {t: dilate(mask, 30) & ~mask for t, mask in enumerate(car)}
    bars = np.indices(SIZE)[1] % 24 < 2
    candidates = {t: (ring * (1 + bars)).astype(np.uint8) for t, ring in near.items()}
    assert not np.any([*detector.link_candidates(candidates).values()])


def test_a_shadow_that_goes_on_beyond_what_was_found_is_doubted():
    frames, _, car, shadow, graph = film(shadow_px=90)
    detector = ShadowDetector(Aligner(make_flow(frames, car, graph)), dict(enumerate(car)))
    whole = dict(enumerate(shadow * np.uint8(50)))
    assert detector.complete(whole, 8)[1] < 0.05
    part = {t: levels * dilate(car[t], 6) for t, levels in whole.items()}
    assert detector.complete(part, 8)[1] > detector.rules.max_doubt


def test_advice_names_a_few_of_the_worst_frames_that_are_not_neighbors(caplog):
    fractions = {t: 0.9 - abs(t - 20) / 100 for t in range(32)}
    warn_about_frames("guessed", Timeline.uniform(32), fractions)
    warn_about_frames("guessed", Timeline.uniform(32), {4: 0.25})
    warn_about_frames("guessed", Timeline.uniform(32), {})
    assert caplog.messages == [
        "guessed; check the worst of 32 frames: 20 (90%), 14 (84%), 26 (84%)",
        "guessed; check this frame: 4 (25%)",
    ]


def test_frames_in_which_the_shadow_is_lost_are_named(caplog):
    frames, clean, car, shadow, graph = film()
    frames = frames.copy()
    frames[12:][shadow[12:]] = clean[12:][shadow[12:]]
    find_shadows(frames, car, graph)
    assert re.search(r"shadow may remain.*frames: 1[2-5] ", caplog.text)
