"""Evaluate object removal on clips with pasted occluders, whose ground truth is exact.

    python benchmarks/removal.py --data CLIP ... -o removal.json

A moving and a stationary disk are pasted over the first frames of each clip, so that they cross its
moving objects. The clip is fitted with the disks and without their masks, and both are removed.

`psnr` is the mean over the frames of the PSNR inside a disk, including pixels that no frame shows.
`warping error` is the mean absolute difference in gray levels between consecutive results, aligned
by the flow of the original clip (Lai et al., Learning Blind Video Temporal Consistency, 2018).
`changed outside` counts the pixels that differ from the input beyond the dilated masks.
"""

import argparse
import time
from collections.abc import Iterator
from dataclasses import replace
from itertools import islice, pairwise

import cv2
import numpy as np
from runner import Row, fit_clip, run_benchmark

from omni.apps.remove import inpaint_frames
from omni.config import Config
from omni.evaluation.datasets import Clip
from omni.geometry.coords import length, pixel_centers, remap_image
from omni.io.masks import load_masks
from omni.io.video.source import open_video
from omni.runtime.files import make_folder

NUM_FRAMES = 20

RADIUS_FRACTION = 0.09
"""Radius of the disks relative to the short side of the frame."""

TRAVEL_RADII = 8
"""Distance that the moving disk travels."""

MARGIN_FRACTION = 0.01
"""Distance from the masks, relative to the frame height, within which pixels may change."""


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield the scores of each method and occluder."""
    truth, objects = read_clip(clip)
    video, disks = paste_disks(truth, objects)
    folder, masks = options.runs / f"{clip.name}-occluded", np.any(list(disks.values()), 0)
    make_folder(folder)
    for t, frame in enumerate(video):
        if not (path := folder / f"{t:05d}.png").exists():
            cv2.imwrite(str(path), frame[..., ::-1])
    run = fit_clip(replace(clip, frames=folder), options.runs, config)
    methods = {
        "omni": (result.image for result in inpaint_frames(run, dict(enumerate(masks)))),
        "cv2.inpaint": (
            cv2.inpaint(frame, mask.astype(np.uint8), 5, cv2.INPAINT_TELEA)
            for frame, mask in zip(video, masks, strict=True)
        ),
        "original": truth,
    }
    warps = [estimate_warp(*pair) for pair in pairwise(truth)]
    kernel = np.ones((2 * max(1, round(MARGIN_FRACTION * truth.shape[1])) + 1,) * 2, np.uint8)
    outside = np.stack([cv2.dilate(mask.astype(np.uint8), kernel) == 0 for mask in masks])
    for method, images in methods.items():
        start = time.process_time()
        result = np.stack(list(images))
        seconds = time.process_time() - start
        for occluder, disk in disks.items():
            yield {
                "occluder": occluder,
                "method": method,
                "psnr": None if method == "original" else compute_psnr(result, truth, disk),
                "warping error": compute_warping_error(result, warps, disk),
                "changed outside": int(((result != video).any(-1) & outside).sum()),
                "cpu seconds": seconds,
            }


def read_clip(clip: Clip) -> tuple[np.ndarray, np.ndarray]:
    """Read the first frames (T, H, W, 3) of a clip and the masks (T, H, W) of its objects."""
    source = open_video(clip.frames)
    labels = load_masks(clip.masks, source) if clip.masks else np.load(clip.source)["segmentation"]
    frames = np.stack(list(islice(source, NUM_FRAMES)))
    return frames, np.stack([labels[t] > 0 for t in range(len(frames))])


def paste_disks(truth: np.ndarray, objects: np.ndarray) -> tuple[np.ndarray, dict[str, np.ndarray]]:
    """Return a clip with two textured disks, and the masks (T, H, W) of each."""
    count, size = len(truth), truth.shape[1:3]
    radius = round(RADIUS_FRACTION * min(size))

    def find_peak(values: np.ndarray) -> np.ndarray:
        window = (2 * radius + 1,) * 2
        smooth = cv2.blur(values.astype(np.float32), window, borderType=cv2.BORDER_CONSTANT)
        return np.array(cv2.minMaxLoc(smooth)[3])

    # One disk rests where objects come and go most; the other passes over them somewhere else.
    rest = find_peak(objects.std(0))
    crossing = find_peak(objects[count // 2] & (length(pixel_centers(size) - rest) > 2 * radius))
    steps = np.linspace(-0.5, 0.5, count)[:, None] * TRAVEL_RADII * radius * np.array([0.94, 0.34])
    paths = {"stationary": np.tile(rest, (count, 1)), "moving": crossing + steps}
    video, disks, rng = truth.copy(), {}, np.random.default_rng(0)
    for name, path in paths.items():
        texture = cv2.resize(rng.integers(0, 256, (8, 8, 3), np.uint8), (2 * radius,) * 2)
        offsets = [pixel_centers(size) - center.astype(np.float32) for center in path]
        disks[name] = np.stack([length(offset) < radius for offset in offsets])
        for frame, mask, offset in zip(video, disks[name], offsets, strict=True):
            frame[mask] = remap_image(texture, offset + radius)[mask]
    return video, disks


def estimate_warp(first: np.ndarray, second: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
    """Return the positions (H, W, 2) of a frame's pixels in the next, and where they are valid."""
    a, b = (cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in (first, second))
    dis = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_FAST)
    forward, backward = dis.calc(a, b, None), dis.calc(b, a, None)
    xy = pixel_centers(a.shape) + forward
    return xy, length(forward + remap_image(backward, xy)) < 1


def compute_psnr(result: np.ndarray, truth: np.ndarray, masks: np.ndarray) -> float:
    """Compute the mean PSNR, in dB, of 8-bit frames within their masks (T, H, W)."""
    errors = [
        np.mean((image[mask].astype(float) - true[mask]) ** 2)
        for image, true, mask in zip(result, truth, masks, strict=True)
        if mask.any()
    ]
    return float(np.mean(10 * np.log10(255**2 / np.maximum(errors, 1))))


def compute_warping_error(
    result: np.ndarray, warps: list[tuple[np.ndarray, np.ndarray]], masks: np.ndarray
) -> float:
    """Compute the mean absolute difference between aligned frames within their masks."""
    differences = [
        cv2.absdiff(result[t], remap_image(result[t + 1], xy))[masks[t] & valid]
        for t, (xy, valid) in enumerate(warps)
    ]
    return float(np.concatenate(differences).mean())


if __name__ == "__main__":
    columns = "psnr", "warping error", "changed outside", "cpu seconds"
    run_benchmark(__doc__, score_clip, ("occluder", "method"), columns, config="cpu")
