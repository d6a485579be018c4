from concurrent.futures import ThreadPoolExecutor

import cv2
import numpy as np
import pytest
from flow_images import make_faint_cells, make_texture, translate

from omni.preprocess.flow.dis import DisFlow, SearchFlow, _refine_coarse_to_fine
from omni.preprocess.flow.frame import Frame
from omni.runtime.threads import single_threaded_opencv
from scripts.synthetic.clip import make_clip


@pytest.mark.parametrize("provider", [DisFlow(), SearchFlow()])
def test_translation_is_found_to_a_tenth_of_a_pixel(provider):
    image = make_texture((80, 96))
    flow = provider.estimate(image, translate(image, 2.5, -1.25))
    error = np.linalg.norm(flow[15:-15, 15:-15] - np.float32([2.5, -1.25]), axis=-1)
    assert np.median(error) < 0.1


@pytest.mark.parametrize("provider", [DisFlow(), SearchFlow()])
def test_a_good_initial_flow_rescues_a_motion_too_large_to_search(provider):
    image = make_texture((96, 128))
    images = image, translate(image, 40, 0)
    flow_init = np.broadcast_to(np.float32([39, 0.5]), (96, 128, 2)).copy()
    error = [
        np.median(np.abs(provider.estimate(*images, initial)[20:-20, :70] - np.float32([40, 0])))
        for initial in (None, flow_init)
    ]
    assert error[0] > 5 and error[1] < 0.2


def test_distant_frames_keep_subpixel_accuracy_and_a_bar_that_only_the_initial_flow_knows():
    """The frames are large enough to be searched at half their size, which blurs the bar away."""
    scene, bar = make_texture((256, 320)), make_texture((256, 320), 1)[:, :6]
    first, second = scene.copy(), translate(scene, 20.4, -3.3)
    first[:, 150:156] = second[:, 110:116] = bar
    flow_init = np.full((256, 320, 2), (18, -2), np.float32)
    flow_init[:, 150:156] = -40, 0
    flow = DisFlow().make_coarse().estimate(first, second, flow_init)[20:-20]
    assert np.median(np.abs(flow[:, 180:280] - np.float32([20.4, -3.3]))) < 0.05
    assert (np.abs(flow[:, 151:155] - np.float32([-40, 0])).max(-1) < 0.5).mean() > 0.9


def test_a_bad_initial_flow_does_no_harm():
    image = make_texture((96, 128))
    images = image, translate(image, 2, 0)
    flow_init = np.full((96, 128, 2), 25, np.float32)
    flow = DisFlow().estimate(*images, flow_init)
    assert np.median(np.abs(flow[20:-20, 20:-20] - np.float32([2, 0]))) < 0.1


@pytest.mark.parametrize("size", [(1, 1), (1, 50), (7, 5), (300, 2), (31, 33)])
def test_tiny_frames_give_finite_flow_of_their_size(size):
    provider = DisFlow()
    images = make_texture(size), make_texture(size, 1)
    flow = provider.estimate(*images)
    assert flow.shape == (*size, 2) and np.isfinite(flow).all()
    assert np.isfinite(provider.estimate(*images, flow)).all()


@pytest.mark.parametrize("values", [(0, 0), (90, 90), (0, 255)])
def test_constant_frames_do_not_move(values):
    images = (np.full((40, 50, 3), value, np.uint8) for value in values)
    assert np.abs(DisFlow().estimate(*images)).max() < 1e-3


def test_result_is_independent_of_earlier_calls_and_threads():
    """OpenCV's DIS object would reuse an initial flow in later calls."""
    image = make_texture((64, 72))
    images = image, translate(image, 3, 1)
    provider = DisFlow()
    expected = provider.estimate(*images)
    provider.estimate(*images, np.full((64, 72, 2), 20, np.float32))
    np.testing.assert_array_equal(provider.estimate(*images), expected)
    with single_threaded_opencv(), ThreadPoolExecutor(4) as pool:
        results = list(pool.map(lambda _: provider.estimate(*images), range(4)))
    for result in results:
        np.testing.assert_array_equal(result, expected)


@pytest.mark.slow
def test_refinement_fills_textureless_areas_of_a_rendered_clip():
    clip = make_clip("blocks", frames=2, size=(256, 256))
    video, valid, truth = clip.video, clip.flow_valid[0], clip.flow_fwd[0]
    grays = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in video]
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)
    search.setVariationalRefinementIterations(0)
    plain, refined = (
        np.linalg.norm(flow - truth, axis=-1)[valid]
        for flow in (search.calc(*grays, None), DisFlow().estimate(*video))
    )
    assert np.median(refined) < 0.4 * np.median(plain)
    assert refined.mean() < 0.2


def test_frame_cache_is_order_independent_and_preserves_the_image():
    image = make_texture((64, 72))
    original, sizes = image.copy(), [(72, 64), (36, 32), (50, 45)]
    first, second = Frame(image), Frame(image)
    in_order = {size: first.smoothed_gray(size) for size in sizes}
    in_reverse = {size: second.smoothed_gray(size) for size in sizes[::-1]}
    for size in sizes:
        np.testing.assert_array_equal(in_order[size], in_reverse[size])
        assert in_order[size].shape == size[::-1]
    np.testing.assert_array_equal(image, original)


def test_refinement_does_not_modify_cached_images_or_the_initial_flow():
    image = make_texture((64, 72))
    frames = [Frame(image), Frame(translate(image, 2, 1))]
    flow_init = np.ones((64, 72, 2), np.float32)
    once, again = (_refine_coarse_to_fine(frames, flow_init) for _ in range(2))
    np.testing.assert_array_equal(once, again)
    estimate = DisFlow().estimate(image, frames[1].image, flow_init)
    assert np.isfinite(estimate).all() and (flow_init == 1).all()


@pytest.mark.parametrize("gain", [1, 7], ids=["original", "contrast stretched"])
@pytest.mark.parametrize("provider", [DisFlow(), SearchFlow()])
def test_faint_cells_are_tracked_over_static_dust(provider, gain):
    images, centers, motion = make_faint_cells(gain)
    assert np.linalg.norm(provider.estimate(*images)[centers] - motion, axis=1).mean() < 0.5
