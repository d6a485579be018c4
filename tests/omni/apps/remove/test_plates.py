"""Clean plates. In `plate_run`, the background moves by (-2, -1) per frame."""

import numpy as np
import pytest
from PIL import Image

from omni.apps.remove import inpaint, inpaint_frames
from omni.errors import OmniError

MASK = np.zeros((96, 128), np.uint8)
MASK[62:94, 4:56] = 1
MASKS = dict.fromkeys(range(8), MASK)


def find_spot(t):
    """Return the place in a frame of a piece of background that every mask covers."""
    return np.s_[78 - t : 86 - t, 32 - 2 * t : 42 - 2 * t]


def paint_plate(run, t, color):
    plate = list(run.video)[t].copy()
    plate[find_spot(t)] = color
    return plate


def test_paint_is_carried_through_the_shot_and_is_no_guess(plate_run):
    truth = list(plate_run.video)
    assert next(inpaint_frames(plate_run, MASKS, frames=[6])).unseen[find_spot(6)].all()
    plates = {2: paint_plate(plate_run, 2, (0, 255, 0))}
    for t, result in enumerate(inpaint_frames(plate_run, MASKS, clean_plates=plates)):
        assert np.abs(result.image[find_spot(t)][1:-1, 1:-1] - np.array([0, 255, 0])).max() < 25
        assert not result.unseen[find_spot(t)].any() and (result.image[:58] == truth[t][:58]).all()


@pytest.mark.parametrize("frames", [[5], [2, 5]])
def test_a_plate_is_the_result_of_its_own_frame(plate_run, frames):
    masks = dict(enumerate(plate_run.store.labels))
    clean = [result.image for result in inpaint_frames(plate_run, masks, frames=frames)]
    clean[-1][30:50, 60:80] = np.random.default_rng(0).integers(0, 256, (20, 20, 3))
    plates = dict(zip(frames, clean, strict=True))
    (result,) = inpaint_frames(plate_run, masks, frames=[5], clean_plates=plates)
    assert np.abs(result.image - plates[5].astype(int))[masks[5] > 0].mean() < 1
    with pytest.raises(OmniError, match="transparent"):
        inpaint_frames(plate_run, masks, clean_plates={5: np.zeros((96, 128, 4), np.uint8)})


def test_two_plates_fade_into_each_other_and_a_layer_fills_only_its_paint(plate_run):
    layers = {t: np.zeros((96, 128, 4), np.uint8) for t in (0, 6)}
    for (t, layer), level in zip(layers.items(), (20, 200), strict=True):
        layer[find_spot(t)] = level, level, level, 255
    results = list(inpaint_frames(plate_run, MASKS, frames=range(7), clean_plates=layers))
    levels = [np.median(result.image[find_spot(t)]) for t, result in enumerate(results)]
    np.testing.assert_allclose(levels, np.linspace(20, 200, 7), atol=8)
    assert results[3].unseen[75:83, 18:22].all()


def test_a_thin_stroke_on_an_empty_layer_keeps_its_color(plate_run):
    layer = np.zeros((96, 128, 4), np.uint8)
    layer[70:88, 30] = 0, 255, 0, 255
    layer[70:88, 40] = 0, 255, 0, 128
    (bare,) = inpaint_frames(plate_run, MASKS, frames=[2])
    (result,) = inpaint_frames(plate_run, MASKS, frames=[2], clean_plates={2: layer})
    opacity = layer[..., 3:] / 255
    expected = opacity * layer[..., :3] + (1 - opacity) * bare.image
    assert np.abs(result.image - expected)[70:88, 28:43].max() < 20


def test_a_plate_without_a_number_goes_to_the_frame_that_it_shows(plate_run, tmp_path):
    plate = Image.fromarray(paint_plate(plate_run, 5, (0, 255, 0)))
    Image.fromarray(MASK).save(tmp_path / "mask.png")

    def remove(name):
        plate.save(tmp_path / name, quality=90)
        options = {"masks": tmp_path / "mask.png", "static_mask": True, "plate": 1002}
        inpaint(plate_run.folder, tmp_path / "o.png", clean_plate=tmp_path / name, **options)
        return np.array(Image.open(tmp_path / "o.png"))

    for name in ("plate.png", "plate.1006.jpg"):
        assert np.median(remove(name)[find_spot(1)][..., 1]) > 220
    with pytest.raises(OmniError, match="after frame 1002, but looks like frame 1006"):
        remove("plate.1002.png")
    plate = plate.resize((64, 48))
    with pytest.raises(OmniError, match="clean plate"):
        remove("plate.1006.png")
