"""Test that the progress of segmentation follows the position of SAM 2 in the video."""

import io

import numpy as np
import torch
from footage import pan
from tqdm import tqdm

from omni.preprocess.objects.progress import LabelingProgress
from omni.preprocess.objects.segmenter import Segmenter
from omni.preprocess.pretrained.sam2 import Sam2
from omni.preprocess.pretrained.weights import find_weights
from omni.storage.partial import PartialStage


def test_skipped_frames_and_those_of_an_earlier_stage_count(sam2, write_store, tmp_path):
    frames = np.repeat(pan(30)[..., None], 3, -1).astype(np.uint8)
    key_frames = np.arange(0, 30, 2)
    network = Sam2(find_weights("sam2").path, torch.device("cpu"), side=224)
    segmenter = Segmenter(frames[key_frames], lambda: network)
    click = np.array([[0.5, 0.5]])
    segmenter.propose(4, click)

    bar = tqdm(total=30, file=io.StringIO())
    flows = dict.fromkeys([(0, 1), (1, 0)], np.zeros((*frames.shape[1:3], 2), np.float32))
    store = write_store(tmp_path / "run", frames, list(flows), flows)
    stage = PartialStage(tmp_path, "key", {"labels": ((30, 1), np.uint8)}, 30)
    LabelingProgress(store, stage, bar).watch(segmenter, key_frames)
    for k in 4, 8, 4:
        segmenter.propose(k, click)
    stage.release()

    assert bar.n == key_frames[8] + 1
