"""Test the segmentation stage on textured balls that move over a panning background."""

import logging

import numpy as np
import pytest
import torch
from footage import SIZE, pan
from PIL import Image
from simulated.devices import simulated

from omni import OmniError
from omni.config import load_config
from omni.pipeline.preprocessing import prepare
from omni.preprocess.objects.discovery import discover_parts
from omni.preprocess.objects.motion import MotionEvidence
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import Weights, find_weights
from omni.runtime.threads import torch_threads
from omni.storage.partial import PartialStage

SETTINGS = """
    data.resolution=0 flow.provider=dis flow.workers=1 flow.max_gap=1 descriptors.provider=none
    objects.cutouts=0 effort=full
""".split()

SIDE_PX = 224


def render_balls(count):
    """Return frames and labels. Ball 1 is always visible, and ball 2 enters in frame 5."""
    y, x = np.indices(SIZE)
    frames, labels = pan(count, 1, 0)[..., None] * [0.5, 0.6, 0.5], np.zeros((count, *SIZE), "u1")
    for t in range(count):
        balls = (24 + 4 * t, 26, (170, 10, 0)), (166 - 6 * t, 70, (0, 20, 170))
        for label, (column, row, color) in enumerate(balls, 1):
            mask = np.hypot(x - column, y - row) < 15
            frames[t, mask] = color + np.roll(pan(1)[0][::-1], column, 1)[mask, None] / 3
            labels[t, mask] = label
    return frames.astype(np.uint8), labels


def segment(folder, frames, *settings, masks=None, run="run"):
    if not (video := folder / "frames").exists():
        video.mkdir()
        for t, frame in enumerate(frames):
            Image.fromarray(frame.astype(np.uint8)).save(video / f"{t:03}.png")
    config = load_config("cpu", [*SETTINGS, *settings])
    return prepare(video, folder / run, config, masks, progress=False).objects


def iou(first, second):
    return (first & second).sum() / (first | second).sum()


@pytest.fixture
def encoded(sam2, monkeypatch):
    """Use a small SAM 2 input and short windows; return a growing list of the encoded images."""
    monkeypatch.setattr("omni.preprocess.objects.crops.CPU_INPUT_SIDE_PX", SIDE_PX)
    monkeypatch.setattr("omni.preprocess.pretrained.sam2.GPU_INPUT_SIDE_PX", SIDE_PX)
    monkeypatch.setattr("omni.preprocess.objects.segmenter.MAX_WINDOW_FRAMES", 6)
    images, embed = [], Sam2.embed

    def record(network, image):
        images.append(image.tobytes())
        return embed(network, image)

    monkeypatch.setattr(Sam2, "embed", record)
    return images


def test_static_scene_never_loads_the_network_and_stays_finished_without_it(tmp_path, monkeypatch):
    unreadable = Weights(tmp_path / "missing.safetensors", "sam2", "cache")
    with monkeypatch.context() as patch:
        patch.setattr("omni.preprocess.objects.stage.optional_weights", lambda name: unreadable)
        assert not segment(tmp_path, pan(3)).any()
    assert segment(tmp_path, pan(3), "objects.provider=sam2") is not None
    assert segment(tmp_path, pan(3), "objects.provider=none") is None


def test_missing_weights_warn_once_unless_they_were_requested(tmp_path, caplog):
    with pytest.raises(OmniError, match="omni weights get sam2"):
        segment(tmp_path, pan(2), "objects.provider=sam2")
    with caplog.at_level(logging.WARNING):
        assert segment(tmp_path, pan(2)) is None and segment(tmp_path, pan(2)) is None
    assert caplog.text.count("moving objects will not be found") == 1


def test_complete_masks_need_no_weights(tmp_path, caplog):
    frames, truth = render_balls(2)
    masks = 7 * truth
    masks[:, -1] = 255
    assert np.array_equal(segment(tmp_path, frames, masks=dict(enumerate(masks))), 7 * truth)
    assert "sam2" not in caplog.text


@pytest.mark.slow
def test_labels_do_not_depend_on_the_number_of_threads(tmp_path, encoded):
    frames, _ = render_balls(10)
    serial = segment(tmp_path, frames)
    with torch_threads(3):
        assert np.array_equal(segment(tmp_path, frames, run="parallel"), serial) and serial.any()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("given", "array", "num_done"),
    [
        (False, "forward_parts", 7),
        (False, "parts", 4),
        (False, "objects", 13),
        (True, "objects", 13),
    ],
    ids=["forward pass", "backward pass", "interpolation", "given"],
)
def test_objects_keep_their_labels_across_windows_and_interruptions(
    tmp_path, encoded, monkeypatch, given, array, num_done
):
    frames, truth = render_balls(18)
    masks = {t: np.where(truth[t] == k, truth[t], 255) for t, k in ((8, 1), (14, 2)) if given}
    labels = segment(tmp_path, frames, masks=masks)
    assert labels.max() == 2 and min(iou(labels == k, truth == k) for k in (1, 2)) > 0.8
    assert (num_encoded := len(encoded)) == len(set(encoded))

    mark_done = PartialStage.mark_done

    def interrupt(stage, item):
        if array in stage.arrays and stage.done.sum() == num_done:
            raise KeyboardInterrupt
        mark_done(stage, item)

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(PartialStage, "mark_done", interrupt)
        segment(tmp_path, frames, masks=masks, run="resumed")
    encoded.clear()
    assert np.array_equal(segment(tmp_path, frames, masks=masks, run="resumed"), labels)
    assert len(encoded) < num_encoded


@pytest.mark.slow
def test_an_object_has_its_label_before_it_moves_and_rests_without_the_network(tmp_path, encoded):
    y, x = np.indices(SIZE)
    frames = pan(23, 0, 0)[..., None] * [0.5, 0.6, 0.5]
    columns = 30 + 5 * (np.arange(23) - 11).clip(0)
    truth = np.hypot(x - columns[:, None, None], y - 48) < 15
    for frame, mask in zip(frames, truth, strict=True):
        frame[mask] = (170, 10, 0) + pan(1)[0][truth[0], None] / 3
    labels = segment(tmp_path, frames)
    assert min(map(iou, labels == 1, truth, strict=True)) > 0.8
    assert encoded.count(frames[0].astype(np.uint8).tobytes()) <= 1


@pytest.mark.slow
def test_each_shot_has_its_own_limited_objects(tmp_path, encoded, monkeypatch):
    monkeypatch.setattr(
        "omni.pipeline.stages.frames.find_discontinuities", lambda frames: ([4], [])
    )
    monkeypatch.setattr("omni.pipeline.stages.frames.assign_shot_ids", lambda frames, cuts: [0, 1])
    labels = segment(tmp_path, render_balls(18)[0][10:], "objects.limit=1")
    assert [np.unique(frame).tolist() for frame in labels] == 4 * [[0, 1]] + 4 * [[0, 2]]


@pytest.mark.slow
def test_a_distinct_part_must_move_in_two_frames(sam2):
    frames, truth = render_balls(9)
    network = Sam2(find_weights("sam2").path, torch.device("cpu"), SIDE_PX)
    segmenter, velocity = Segmenter(frames, lambda: network), np.ones((*SIZE, 2))
    for num_moving, num_objects in (1, 0), (2, 1):
        moving = [(truth[t] == 1) & (t < num_moving) for t in range(9)]
        evidence = {t: MotionEvidence(mask, mask, mask, velocity) for t, mask in enumerate(moving)}
        assert len(discover_parts(segmenter, evidence, [], 4)) == num_objects


@pytest.mark.slow
@pytest.mark.simulated
def test_stage_runs_on_a_simulated_cuda_device(tmp_path, encoded):
    frames, truth = render_balls(7)
    with simulated():
        labels = segment(tmp_path, frames, "device=cuda:1")
    assert iou(labels == 1, truth == 1) > 0.8
