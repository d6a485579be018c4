"""Masks for all frames. In `plate_run`, a square moves by (3, 1) px per frame."""

import shutil
from itertools import islice

import cv2
import numpy as np
import OpenImageIO as oiio
import pytest
from PIL import Image

from omni.apps.masks import propagate, propagate_masks
from omni.errors import OmniError
from omni.io.masks import write_labels
from omni.storage.layout import RunPaths

NAMES = [f"shot.{number}.png" for number in range(1001, 1009)]
MASK = np.eye(96, 128, dtype=np.uint8)


def iou(predicted, truth):
    return (predicted & truth).sum() / (predicted | truth).sum()


@pytest.fixture(params=[pytest.param("sam2", marks=pytest.mark.slow), "flow alone"])
def mask_tracker(request, plate_run):
    if request.param == "sam2":
        request.getfixturevalue("sam2")
    yield
    shutil.rmtree(RunPaths(plate_run.folder).selections, ignore_errors=True)  # the run is shared


@pytest.mark.usefixtures("mask_tracker")
def test_masks_track_the_object_and_are_named_after_the_frames(plate_run, tmp_path, monkeypatch):
    masks = [np.array(Image.open(plate_run.folder.parent / "masks" / name)) for name in NAMES]
    for t in (0, 7):
        write_labels(tmp_path / NAMES[t], 3 * masks[t])
    out = tmp_path / "out"
    propagate(plate_run, out, masks=tmp_path, unknown=255)
    assert sorted(path.name for path in out.iterdir()) == NAMES
    for t, name in enumerate(NAMES):
        predicted = Image.open(out / name)
        labels, truth = np.array(predicted), masks[t] > 0
        assert predicted.mode == "P" and predicted.getpalette()[9:12] == [128, 128, 0]
        assert set(np.unique(labels)) <= {0, 3, 255} and (labels == 255).mean() < 0.15
        known = labels != 255
        assert iou((labels == 3) & known, truth & known) > (0.85 if t in (0, 7) else 0.75)
    # The cached result is reused without the weights.
    monkeypatch.setattr("huggingface_hub.constants.HF_HUB_CACHE", str(tmp_path / "empty"))
    propagate(plate_run.folder, tmp_path / "again", masks=tmp_path, unknown=255)
    for name in NAMES:
        assert (tmp_path / "again" / name).read_bytes() == (out / name).read_bytes()


@pytest.mark.parametrize("value, message", [(0, "empty"), (1, "background")])
def test_uniform_masks_are_rejected(plate_run, tmp_path, value, message):
    write_labels(tmp_path / NAMES[0], np.full((96, 128), value, np.uint8))
    with pytest.raises(OmniError, match=message):
        propagate(plate_run.folder, tmp_path / "out", masks=tmp_path / NAMES[0])
    with pytest.raises(OmniError, match="the input"):
        propagate(plate_run.folder, tmp_path, masks=tmp_path / NAMES[0])


def test_masks_and_mattes_grow_and_fade_out(plate_run, tmp_path):
    masks = plate_run.folder.parent / "masks"
    propagate(plate_run, tmp_path, masks=masks, grow=3, feather=4)
    given, grown = (np.array(Image.open(folder / NAMES[3])) > 0 for folder in (masks, tmp_path))
    alpha = oiio.ImageBuf(str(tmp_path / "shot.1004.exr")).get_pixels()[..., 0]
    row = round(np.argwhere(given)[:, 0].mean())
    edge = np.flatnonzero(given[row])[-1]
    assert np.flatnonzero(grown[row])[-1] == edge + 3
    assert alpha[row, edge + 2] > 0.9 > alpha[row, edge + 5] > 0.1 > alpha[row, edge + 9]


@pytest.mark.parametrize("options", [{"grow": -90}, {"grow": 10**6}, {"feather": -1}])
def test_an_impossible_outline_is_rejected(plate_run, tmp_path, options):
    with pytest.raises(OmniError, match=f"--{next(iter(options))}"):
        propagate(plate_run, tmp_path / "out", masks=plate_run.folder.parent / "masks", **options)
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(("scale", "blur"), [(1, 1), (2, 1), (2, 9)])
def test_a_run_takes_masks_of_0_and_255_at_any_resolution(plate_run, scale, blur):
    labels = plate_run.store.labels
    mask = cv2.blur(255 * labels[0].repeat(scale, 0).repeat(scale, 1), (blur, blur))
    first, second = islice(propagate_masks(plate_run, {0: mask}), 2)
    assert (first != labels[0]).sum() <= 12 and (second != labels[1]).sum() < 150


@pytest.mark.parametrize(
    ("masks", "fact"),
    [
        (MASK, "masks must be"),
        ({}, "no mask"),
        ({0: 0 * MASK}, "empty"),
        ({0: MASK.T}, "aspect ratio"),
        ({0: MASK[..., None]}, "shape"),
        ({0: MASK * 0.5}, "integer"),
    ],
)
def test_invalid_arrays_are_rejected(plate_run, masks, fact):
    with pytest.raises(OmniError, match=fact):
        propagate_masks(plate_run, masks)
