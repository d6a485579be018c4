"""Measure the threshold of the appearance filter for DINOv2 on generated clips.

    python scripts/calibrate_appearance.py

For each threshold, print the fraction of true correspondences that the filter keeps, and the
fractions of occluded and of random targets that it rejects.
"""

import numpy as np
import torch

from omni.geometry.coords import inside
from omni.preprocess.consistency.appearance import feature_similarity
from omni.preprocess.descriptors import load_feature_extractor
from omni.preprocess.pretrained.weights import find_weights
from omni.storage.codec import encode_descriptors
from scripts.synthetic.clip import make_clip

SCENES = "outdoors", "walk", "mixed", "blocks", "cloth", "tripod"
SIZE = 256, 256
TARGET_FRAMES = 3, 7, 15


def compare(
    source: np.ndarray, target: np.ndarray, start: np.ndarray, end: np.ndarray
) -> np.ndarray:
    """Return the similarity (N,) of two frames' descriptors at positions (N, 2)."""
    first, second = (torch.tensor(xy.T[None], dtype=torch.float32) for xy in (start, end))
    return feature_similarity(source[None], target[None], first, second, SIZE)[0].numpy()


def main() -> None:
    """Print the table of thresholds."""
    extractor, rng = load_feature_extractor(find_weights("dinov2"), "cpu"), np.random.default_rng(0)
    correct, occluded, random = [], [], []
    for seed, scene in enumerate(SCENES, 300):
        clip = make_clip(scene, seed=seed, size=SIZE, frames=max(TARGET_FRAMES) + 1)
        start = rng.uniform(0, SIZE[::-1], (2000, 2))
        tracks, visible = clip.track(np.column_stack([np.zeros(len(start)), start[:, ::-1]]))
        source = encode_descriptors(extractor.extract(clip.video[0]))
        for t in TARGET_FRAMES:
            target = encode_descriptors(extractor.extract(clip.video[t]))
            end = np.nan_to_num(tracks[:, t], nan=-1)
            similarity = compare(source, target, start, end)
            correct.extend(similarity[visible[:, t]])
            occluded.extend(similarity[~visible[:, t] & inside(end, SIZE)])
            random.extend(compare(source, target, start, rng.permutation(start)))
    print("threshold  correct kept  occluded rejected  random rejected")
    for threshold in np.arange(0.4, 0.91, 0.05):
        lost, *rejected = (
            np.less(scores, threshold).mean() for scores in (correct, occluded, random)
        )
        print(f"{threshold:9.2f}  {1 - lost:12.1%}  {rejected[0]:17.1%}  {rejected[1]:15.1%}")


if __name__ == "__main__":
    main()
