"""Compare SAM 2 on batches of objects with transformers, which runs one object at a time."""

from contextlib import nullcontext

import numpy as np
import pytest
import torch
from simulated.devices import WAITS, simulated

from omni.preprocess.objects.regions import FrameMask
from omni.preprocess.objects.segmenter import Course, Segmenter
from omni.preprocess.pretrained.sam2 import Sam2, _load_network, _normalize
from omni.preprocess.pretrained.sam2_memory import MEMORY_FRAMES
from omni.preprocess.pretrained.weights import find_weights

pytestmark = [pytest.mark.slow, pytest.mark.simulated]

SIDE_PX, NUM_FRAMES = 128, 5

CPU, GPU = torch.device("cpu"), torch.device("cuda:1")


@pytest.fixture
def weights(sam2, monkeypatch, float32):
    for device in ("CPU", "GPU"):
        monkeypatch.setattr(f"omni.preprocess.pretrained.sam2.{device}_INPUT_SIDE_PX", SIDE_PX)
    return find_weights("sam2").path


def render_balls():
    """Return frames and masks (T, 3, S, S) of three balls. The last vanishes in frame 3."""
    y, x = np.indices((SIDE_PX, SIDE_PX))
    frames = np.random.default_rng(0).integers(90, 130, (NUM_FRAMES, *x.shape, 3), np.uint8)
    masks = np.zeros((NUM_FRAMES, 3, *x.shape), bool)
    for t, k in np.ndindex(masks.shape[:2]):
        masks[t, k] = np.hypot(x - 30 - 8 * t, y - 22 - 42 * k) < 16 * (k < 2 or t < 3)
        frames[t, masks[t, k]] = np.roll([230, 30, 30], k)
    return frames, masks


def propagate_with_transformers(weights, frames, masks):
    """Return the logits (T, L, s, s) of objects whose masks are given in the first frame."""
    from transformers import Sam2VideoInferenceSession

    network = _load_network(weights, SIDE_PX, CPU)
    # In a shorter video, transformers would stretch the encoding of the ages.
    padded = np.resize(frames, (MEMORY_FRAMES, *frames.shape[1:]))
    session = Sam2VideoInferenceSession(
        torch.stack([*map(_normalize, padded)]), dtype=torch.float32
    )
    for k, mask in enumerate(masks):
        session.add_mask_inputs(session.obj_id_to_idx(k), 0, torch.from_numpy(mask)[None, None])
    session.obj_with_new_inputs = list(range(len(masks)))
    return [network(session, frame_idx=t).pred_masks[:, 0] for t in range(len(frames))]


def test_batched_propagation_equals_that_of_transformers(weights):
    frames, masks = render_balls()
    frames = frames[:4]  # unlike transformers, omni does not remember a hidden object
    expected = propagate_with_transformers(weights, frames, masks[0])
    with simulated():
        segmenter = Segmenter(frames, lambda: Sam2(weights, GPU), recent_frames=MEMORY_FRAMES - 1)
        WAITS.clear()
        steps = segmenter.propagate([{0: mask} for mask in masks[0]])
        logits = {(t, k): values for k, t, values in steps if t}
    assert len(logits) == 3 * 3 and all((logits[2, k] > 0).any() for k in range(3))
    for (t, k), values in logits.items():
        np.testing.assert_allclose(values, expected[t][k], atol=0.02, rtol=2e-3)
    reads = [reason for reason, _ in WAITS.elements() if not reason.endswith("to device")]
    # One check for finite values per encoded frame, given mask and tracked frame.
    assert sorted(reads) == ["to host"] * 3 + ["value"] * (4 + 3 + 3)


def test_objects_are_propagated_from_each_of_their_masks(weights):
    frames, masks = render_balls()
    objects = [{3: masks[3, 0], 1: masks[1, 0]}, {4: masks[4, 1]}]
    steps = list(Segmenter(frames, lambda: Sam2(weights, CPU), recent_frames=3).propagate(objects))
    assert sorted(step[:2] for step in steps) == list(np.ndindex(2, NUM_FRAMES))
    for k, t, logits in steps:
        found, truth = logits > 0, masks[t, k, 2::4, 2::4]
        assert (found & truth).sum() / (found | truth).sum() > 0.7, (k, t)


def plan_courses(segmenter, masks):
    """Start two objects in frame 0, and one with an additional memory in frame 1."""
    first, second, *third = (
        segmenter.memorize(FrameMask(t, masks[t, k])) for t, k in ((0, 0), (0, 1), (0, 2), (1, 2))
    )
    return [
        Course([2, 3], third[:1], third[1:]),
        *(Course([1, 2, 3], [m]) for m in (first, second)),
    ]


def test_objects_in_the_same_frame_share_one_call(weights):
    frames, masks = render_balls()
    alone = Segmenter(frames, lambda: Sam2(weights, CPU))
    expected = [alone.follow([course])[0] for course in plan_courses(alone, masks)]
    with simulated():
        network, batches = Sam2(weights, GPU), []
        together = Segmenter(frames, lambda: network)
        courses = plan_courses(together, masks)
        decoder = network._network.mask_decoder
        decoder.register_forward_hook(lambda module, inputs, output: batches.append(len(output[0])))
        logits = together.follow(courses)
    assert batches == [2, 3, 3]
    torch.testing.assert_close(logits, expected, atol=0.02, rtol=2e-3)


@pytest.mark.parametrize(("major", "dtype"), [(7, torch.float16), (8, torch.bfloat16)])
def test_cuda_uses_the_half_precision_that_it_supports(weights, monkeypatch, major, dtype):
    frames, _ = render_balls()
    requested = set()
    with simulated(), monkeypatch.context() as patch:
        patch.setattr(torch.cuda, "get_device_capability", lambda device: (major, 0))
        network = Sam2(weights, GPU)
        patch.setattr(torch, "autocast", lambda *args: requested.add(args) or nullcontext())
        network.embed(frames[0])
    assert requested == {("cuda", dtype)}


def test_half_precision_finds_the_objects(weights, monkeypatch):
    """The simulation ignores autocast, so this also stands in for a GPU."""
    monkeypatch.setattr("omni.preprocess.pretrained.precision.has_bfloat16", lambda: True)
    frames, masks = render_balls()
    segmenter = Segmenter(frames, lambda: Sam2(weights, CPU))
    (logits,) = segmenter.follow([Course([1, 2], [segmenter.memorize(FrameMask(0, masks[0, 0]))])])
    found, truth = logits[2] > 0, masks[2, 0, 2::4, 2::4]
    assert (found & truth).sum() / (found | truth).sum() > 0.7
    assert segmenter.propose(0, np.array([[0.25, 0.17]]))[0].dtype == np.float32


@pytest.mark.parametrize(
    "part",
    [
        "vision_encoder.neck.convs.0",
        "mask_decoder.upscale_conv1",
        "mask_decoder.pred_obj_score_head",
        "mask_downsample",
        "memory_encoder.projection",
        "memory_attention.layers.0.linear2",
    ],
)
def test_a_part_that_fails_in_half_precision_is_repeated(weights, monkeypatch, caplog, part):
    monkeypatch.setattr("omni.preprocess.pretrained.precision.has_bfloat16", lambda: True)
    frames, masks = render_balls()
    network = Sam2(weights, CPU)
    network._network.get_submodule(part).register_forward_hook(
        lambda _, inputs, output: output * torch.nan if output.itemsize == 2 else output
    )
    first, second = map(network.embed, frames[:2])
    assert np.isfinite(network.propose(first, [(30, 22)])[0]).all()
    logits, _ = network.track(second, [[network.memorize(first, masks[0, 0])]], [[]])
    found, truth = logits[0] > 0, masks[1, 0, 2::4, 2::4]
    assert (found & truth).sum() / (found | truth).sum() > 0.7
    assert caplog.text.count("continuing in float32") == 1
