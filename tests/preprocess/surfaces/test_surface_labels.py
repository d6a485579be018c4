"""Finding the plain surfaces that rest, and nothing else."""

import numpy as np
import pytest
from plain_table import NUM_FRAMES, SETTINGS, Table, preprocess_table, render_table
from stopping import interrupted_at

import omni
from omni.preprocess.objects.motion import MotionDetector
from omni.preprocess.rest import RestTest
from omni.preprocess.surfaces.judgment import SurfaceJudge
from omni.preprocess.surfaces.trimming import trim_mask


@pytest.fixture
def short_windows(sam2, monkeypatch):
    """Use SAM 2 in several windows."""
    monkeypatch.setattr("omni.preprocess.objects.segmenter.MAX_WINDOW_FRAMES", 5)


def test_trimming_keeps_a_shadow_and_frees_what_the_mask_has_swallowed():
    image = np.full((256, 256, 3), 200, np.uint8)
    image[:, :80] = 135
    swallowed = np.zeros((256, 256), bool)
    tail = np.s_[40:42, 120:200], (140, 140, 140)
    insect = np.s_[100:103, 150:154], (40, 40, 40)
    paw = np.s_[180:188, 150:158], (220, 170, 160)
    body = np.s_[120:180, 130:220], (100, 80, 66)
    for area, color in tail, insect, paw, body:
        image[area] = color
        swallowed[area] = True
    assert np.array_equal(trim_mask(image, np.ones_like(swallowed)), ~swallowed)


@pytest.mark.parametrize(
    ("motion", "moves"),
    [
        ({}, False),
        ({"camera": 1}, False),
        ({"slide": 1}, True),
        ({"slide": 2}, True),
        ({"grain": 1}, True),
    ],
    ids=["table", "pan", "sheet", "fast sheet", "belt"],
)
def test_a_surface_moves_only_if_its_texture_or_own_outline_does(tmp_path, motion, moves):
    table = render_table(**motion)
    store = preprocess_table(tmp_path, table)
    for t in 2, 4, 8:
        judge = SurfaceJudge(store, MotionDetector(store), RestTest(store.frames), t)
        assert judge.is_moving(table.masks[t]) == moves


def test_a_shadow_neither_moves_nor_hides_the_table_but_a_block_hides_it(tmp_path, short_windows):
    table = render_table()
    settings = [*SETTINGS, "objects.provider=sam2"]
    run = omni.track(table.frames, tmp_path, config="cpu", overrides=settings, previews=False)
    static = np.array([run.store.read_static_surfaces(t) > 0 for t in range(NUM_FRAMES)])
    assert (static ^ table.masks).mean() < 0.02
    assert not run.store.objects[static].any()

    y, x = np.array([(62, 32), (62, 48), (66, 60), (34, 62)]).T
    tracks = run.tracks(np.column_stack([0 * y, y + 0.5, x + 0.5]))
    assert np.abs(tracks.tracks - tracks.tracks[:, :1]).max() < 0.5
    assert np.array_equal(tracks.visible, table.masks[:, y, x].T)


@pytest.mark.slow
@pytest.mark.parametrize("speed", [1, 2, 3])
def test_a_surface_that_moves_later_is_never_static(tmp_path, short_windows, speed):
    parts = zip(render_table(), render_table(slide=speed), strict=True)
    table = Table(*(np.concatenate([resting[:0:-1], sliding]) for resting, sliding in parts))
    store = preprocess_table(tmp_path, table, "objects.provider=sam2")
    assert np.load(store.run / "store" / "surfaces.npy")[0].any()
    assert not store.static_surface_labels


@pytest.mark.slow
def test_an_interrupted_stage_resumes_to_the_same_labels(tmp_path, short_windows):
    def find_labels(name):
        store = preprocess_table(tmp_path / name, render_table(), "objects.provider=sam2")
        return [store.read_static_surfaces(t) for t in store.span]

    with interrupted_at("surfaces", 7):
        find_labels("resumed")
    expected = find_labels("whole")
    assert np.any(expected)
    assert np.array_equal(find_labels("resumed"), expected)
