"""Score single flows from DIS and from RAFT at the annotated points.

    python benchmarks/flow_pairs.py --data DATASET --weights raft-large.pth -o flow_pairs.json

Flow from frame 8 over gaps of 4 and 16 frames is read at the points that are visible in both
frames. Each provider starts from the composition of four of its own shorter flows. `delta_avg`
pools the points of all clips, with errors measured at 256 x 256.
"""

import argparse
from functools import cache, reduce
from pathlib import Path

import numpy as np
import torch
from raft_cache import cache_predictions
from record import format_markdown, write_record

from omni.config import load_config
from omni.correspondences.flow.graph import sample_flow
from omni.evaluation.datasets import Clip, load_clips
from omni.evaluation.metrics import THRESHOLDS_PX
from omni.geometry.coords import length, rescale, resize_frame
from omni.io.video.source import open_video
from omni.preprocess.flow.exposure import match_exposure
from omni.preprocess.flow.provider import FlowProvider
from omni.preprocess.flow.registry import resolve_provider
from omni.preprocess.flow.tensors import compose, download, upload

SOURCE_FRAME = 8
GAPS = (4, 16)


def measure_errors(clip: Clip, provider: FlowProvider, resolution: int) -> dict[int, np.ndarray]:
    """Return the errors (N,) of a provider's flow at the annotated points, by frame gap."""
    video = open_video(clip.frames)
    size, truth = video.region(resolution).size, clip.truth
    frames = [resize_frame(image, size) for image in video]

    @cache
    def estimate(source: int, gap: int) -> np.ndarray:
        first, second, flow_init = frames[source], frames[source + gap], None
        if step := gap // 4:
            links = [estimate(source + k * step, step) for k in range(4)]
            flow_init = download(reduce(compose, upload(links, torch.device("cpu")).split(1)))[0]
        if not getattr(provider, "handles_exposure", False):
            second = match_exposure(first, second, flow_init)
        return provider.estimate(first, second, flow_init)

    errors = {}
    for gap in GAPS:
        ends = [SOURCE_FRAME, SOURCE_FRAME + gap]
        xy = rescale(truth.tracks[truth.known[:, ends].all(1)][:, ends], truth.size, size)
        moved = xy[:, 0] + sample_flow(estimate(SOURCE_FRAME, gap), xy[:, 0])
        errors[gap] = length(rescale(moved - xy[:, 1], size, (256, 256)))
    return errors


def main() -> None:
    """Score the providers, print the table and write the results."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--data", type=Path, nargs="+", required=True, help="clips")
    parser.add_argument("--weights", type=Path, required=True, help="RAFT checkpoint")
    parser.add_argument("--providers", nargs="+", default=["dis", "raft"])
    parser.add_argument("--runs", type=Path, default=Path("runs/quality"), help="cache folder")
    parser.add_argument("--config", default="cpu", help="preset or YAML file")
    parser.add_argument("-o", "--out", type=Path, help="JSON to write")
    options, rows = parser.parse_args(), []
    clips = load_clips(options.data, options.runs)
    for name in options.providers:
        weights = "" if name == "dis" else options.weights
        config = load_config(options.config, [f"flow.provider={name}", f"flow.weights={weights}"])
        provider = resolve_provider(config.flow, "cpu")
        with cache_predictions(options.runs / "raft"):
            by_clip = [measure_errors(clip, provider, config.data.resolution) for clip in clips]
        for gap in GAPS:
            errors = np.concatenate([errors[gap] for errors in by_clip])
            delta_avg = round(100 * float(np.mean(errors[:, None] < THRESHOLDS_PX)), 1)
            rows.append({"flow": name, "gap": gap, "points": len(errors), "delta_avg": delta_avg})
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))
    if options.out:
        write_record(options.out, results=rows)


if __name__ == "__main__":
    main()
