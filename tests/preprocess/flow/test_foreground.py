import numpy as np
from flow_images import make_texture
from scipy.ndimage import shift

from omni.preprocess.flow.dis import DisFlow
from omni.preprocess.flow.foreground import ForegroundFlow, estimate_around_changes


def place_object(x, y):
    image = np.full((128, 128, 3), (90, 120, 60), np.uint8)
    image[y : y + 40, x : x + 30] = make_texture((40, 30))
    return image


def test_only_the_box_around_the_object_is_estimated(monkeypatch):
    sizes, estimate = [], DisFlow.estimate
    monkeypatch.setattr(
        DisFlow, "estimate", lambda *args: sizes.append(args[1].shape[:2]) or estimate(*args)
    )
    (flow,) = ForegroundFlow(DisFlow()).estimate_batch(
        [(place_object(2, 50), place_object(8, 47), None)]
    )
    assert flow.shape == (128, 128, 2) and sizes == [(40 + 3 + 16, 38 + 8)]
    assert np.median(np.abs(flow[50:90, 2:32] - (6, -3))) < 0.1


def test_images_without_an_object_have_no_flow():
    image = np.zeros((48, 48, 3), np.uint8)
    flow = ForegroundFlow(DisFlow()).estimate(image, image)
    assert flow.shape == (48, 48, 2) and np.abs(flow).max() < 0.1


def test_a_static_camera_pays_for_the_moving_object_and_keeps_the_creep_around_it(monkeypatch):
    first = make_texture((128, 192))
    second = np.rint(shift(first.astype(float), (0, 0.1, 0), mode="nearest")).clip(0, 255)
    second = second.astype(np.uint8)
    first[50:80, 30:60] = second[47:77, 36:66] = 255 - make_texture((30, 30))
    areas = []
    estimate = DisFlow.estimate
    monkeypatch.setattr(
        DisFlow, "estimate", lambda *args: areas.append(args[1].size) or estimate(*args)
    )
    flow = estimate_around_changes(DisFlow(), (first, second, None))
    assert sum(areas) < first.size / 4
    assert np.median(np.abs(flow[50:80, 30:60] - (6, -3))) < 0.1
    np.testing.assert_allclose(flow[:, 110:].mean((0, 1)), (0.1, 0), atol=0.02)


def test_distant_frames_pay_for_an_insect_but_not_for_a_speck_of_light(monkeypatch):
    first = make_texture((256, 384)) // 2
    second = first.copy()
    first[50:54, 30:34] = second[50:54, 70:74] = second[200:204, 300:304] = 255
    composed = np.zeros((256, 384, 2), np.float32)
    composed[50:54, 30:34] = 40, 0
    sizes = []
    estimate = DisFlow.estimate
    monkeypatch.setattr(
        DisFlow, "estimate", lambda *args: sizes.append(args[1].shape) or estimate(*args)
    )
    estimate_around_changes(DisFlow(), (first, second, composed))
    [(height, width, _)] = sizes
    assert height < 128 and width > height + 10


def test_a_scene_that_slides_as_a_whole_gets_the_full_flow():
    first = make_texture((96, 128)) // 4 + 60
    second = np.rint(shift(first.astype(float), (0, 0.6, 0), mode="nearest")).astype(np.uint8)
    flow = estimate_around_changes(DisFlow(), (first, second, None))
    np.testing.assert_array_equal(flow, DisFlow().estimate(first, second))
