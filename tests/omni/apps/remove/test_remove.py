"""Removing the 30 px square of `plate_run`, which moves by (3, 1) per frame."""

import cv2
import numpy as np
import pytest
from PIL import Image

from omni.apps.remove import inpaint, inpaint_frames
from omni.errors import OmniError
from omni.geometry.labels import dilate
from omni.io.video.source import open_video
from omni.pipeline.optimize import preprocess_video
from tests.footage import pan

HEIGHT = 96
WIDTH = 128


@pytest.fixture(scope="module")
def source_frames(plate_run):
    return list(open_video(plate_run.folder.parent / "plate").native_frames())


@pytest.mark.slow
def test_inpainting_recovers_the_background(plate_run, source_frames, tmp_path):
    """The square is removed; the ground truth is the panning background."""
    inpaint(plate_run.folder, tmp_path / "o.####.png", masks=plate_run.folder.parent / "masks")
    background = [np.dstack([frame, frame, 255 - frame]) for frame in pan(8).astype(np.uint8)]
    before, after = [], []
    for t in (0, 7):
        inpainted = np.array(Image.open(tmp_path / f"o.{1001 + t}.png"))
        mask = np.zeros(source_frames[t].shape[:2])
        mask[20 + t : 50 + t, 40 + 3 * t : 70 + 3 * t] = 1
        # A strip of background that other frames reveal.
        edge = np.s_[20 + t : 50 + t, (40 if t == 0 else 88) : (44 if t == 0 else 91)]
        before.append(np.abs(source_frames[t][edge].astype(float) - background[t][edge]).mean())
        after.append(np.abs(inpainted[edge].astype(float) - background[t][edge]).mean())
        outside = cv2.dilate(mask, np.ones((9, 9))) == 0
        assert (inpainted[outside] == source_frames[t][outside]).all()
    assert np.mean(after) < np.mean(before) / 2

    # A single clean plate, with all masks in one file.
    masks = [
        np.array(Image.open(plate_run.folder.parent / "masks" / f"shot.{1001 + t}.png"))
        for t in range(8)
    ]
    np.save(tmp_path / "masks.npy", np.stack(masks) > 0)
    inpaint(plate_run.folder, tmp_path / "still.png", masks=tmp_path / "masks.npy", plate=1008)
    assert (np.array(Image.open(tmp_path / "still.png")) == inpainted).all()

    # A mask of the first frame only is propagated to the requested frame.
    first = plate_run.folder.parent / "masks" / "shot.1001.png"
    inpaint(plate_run.folder, tmp_path / "propagated.png", masks=first, plate=1008)
    inside = cv2.erode(mask, np.ones((9, 9))) > 0
    error, original_error = (
        np.abs(image[inside].astype(float) - inpainted[inside]).mean()
        for image in (np.array(Image.open(tmp_path / "propagated.png")), source_frames[7])
    )
    assert error < original_error / 3


@pytest.mark.parametrize("value, message", [(0, "empty"), (1, "nearly every")])
def test_empty_or_full_masks_are_rejected(plate_run, tmp_path, value, message):
    Image.fromarray(np.full((HEIGHT, WIDTH), value, np.uint8)).save(tmp_path / "shot.1001.png")
    with pytest.raises(OmniError, match=message):
        inpaint(plate_run.folder, tmp_path / "o.mp4", masks=tmp_path / "shot.1001.png")


def test_a_static_mask_stays_in_place(plate_run, source_frames, tmp_path):
    mask, out = plate_run.folder.parent / "masks" / "shot.1001.png", tmp_path / "still.png"
    inpaint(plate_run.folder, out, masks=mask, plate=1008, static_mask=True)
    changed = np.argwhere((np.array(Image.open(out)) != source_frames[7]).any(-1))
    np.testing.assert_allclose([changed.min(0), changed.max(0)], [[20, 40], [49, 69]], atol=2)


@pytest.mark.parametrize("known_to", ["run", "command"])
def test_an_object_that_passes_is_not_copied_into_the_hole(known_to, tmp_path):
    frames, labels = pan(8)[..., None].repeat(3, -1), np.zeros((8, 96, 128), np.uint8)
    texture = frames[0, :24, :24].copy()
    for t in range(8):
        for label, y, x, tint in (2, 40, 88 - 9 * t, (0, 0, 1)), (1, 32, 16 + 9 * t, (1, 0, 0)):
            labels[t, y : y + 24, x : x + 24] = label
            frames[t, y : y + 24, x : x + 24] = (128 + texture / 2) * tint
    clip, masks = tmp_path / "clip.npy", tmp_path / "masks.npy"
    np.save(clip, frames.astype(np.uint8))
    np.save(masks, labels)
    stored, given = (masks, None) if known_to == "run" else (None, masks)
    settings = ["data.resolution=0", "flow.resolution=0", "flow.workers=1", "threads=1"]
    preprocess_video(clip, tmp_path / "run", config="draft", overrides=settings, masks=stored)
    inpaint(tmp_path / "run", tmp_path / "out" / "#.png", masks=given, label=2)
    result = np.array([cv2.imread(str(tmp_path / "out" / f"{t}.png")) for t in range(8)], int)
    is_red = result[..., 2] - result[..., 1] > 60
    assert is_red[labels == 1].mean() > 0.97
    for t in range(8):
        assert not is_red[t][~dilate(labels[t] == 1, 4)].any(), t


def test_input_errors_come_before_notes_on_the_output(source_frames, tmp_path, caplog):
    np.save(tmp_path / "clip.npy", source_frames)
    with pytest.raises(OmniError, match="absent"):
        inpaint(tmp_path / "clip.npy", tmp_path / "o.mp4", masks=tmp_path / "absent.png")
    assert "chroma" not in caplog.text


def test_a_static_mask_that_covers_everything_is_rejected_before_fitting(source_frames, tmp_path):
    np.save(tmp_path / "clip.npy", source_frames)
    masks = np.zeros((8, 96, 128), bool)
    masks[0, :48] = masks[1, 48:] = True
    np.save(tmp_path / "masks.npy", masks)
    with pytest.raises(OmniError, match="nearly every"):
        inpaint(
            tmp_path / "clip.npy",
            tmp_path / "o.mp4",
            masks=tmp_path / "masks.npy",
            static_mask=True,
        )


@pytest.mark.parametrize(
    ("masked", "frames", "fact"), [(8, None, "frame 8"), (0, [-1], "frame -1")]
)
def test_frames_outside_the_video_are_rejected_by_the_call(plate_run, masked, frames, fact):
    with pytest.raises(OmniError, match=fact):
        inpaint_frames(plate_run, {masked: np.eye(96, 128)}, frames=frames)
