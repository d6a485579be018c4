"""Evaluate paint propagation on synthetic scenes.

    python benchmarks/painting.py --config cpu -o painting.json

A pattern is painted on the largest object or on the background, in the first, middle or last frame.
`psnr` is computed in the true painted region of the other frames, and `iou` compares the regions.

To compare another program, give it the painted frames RUNS/SCENE-SEED/SURFACE-FRAME.png, save its
output as FOLDER/SCENE-SEED/SURFACE-FRAME/00000.png and so on, and pass `--other FOLDER`.
"""

import argparse
from collections.abc import Callable, Iterator
from pathlib import Path

import cv2
import numpy as np
from runner import SCENE_FRAMES, GeneratedClip, Row, fit_clip, run_benchmark

from omni.apps.paint.difference import extract_edit
from omni.apps.paint.painted_frames import PaintLayer
from omni.apps.paint.painting import Painter, composite_over
from omni.config import Config
from omni.correspondences.flow.graph import FlowGraph
from omni.errors import OmniError
from omni.evaluation.datasets import Clip
from omni.geometry.coords import inside, pixel_centers, remap_image, rescale
from omni.pipeline.run import Run
from omni.runtime.files import make_folder
from scripts.synthetic.clip import SyntheticClip

PAINTED_FRAMES = (0, SCENE_FRAMES // 2, SCENE_FRAMES - 1)
SCENES = ("cloth", "bars", "shake", "blocks", "blank", "demo")
SCORE_INTERVAL_FRAMES = 4
"""Interval between scored frames."""

PAINT_MARGIN_PX = 4
"""Distance between the paint and the boundary of the painted surface."""

NUM_HOMOGRAPHY_POINTS = 400
"""Number of correspondences for the homography baseline."""


def score_clip(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Yield the paint scores of a generated clip."""
    if not isinstance(clip, GeneratedClip):
        raise OmniError(f"{clip.name} has no ground truth for paint: use --scenes")
    run, folder = fit_clip(clip, options.runs, config), clip.source.with_suffix("")
    make_folder(folder)
    yield from score_paint(clip.scene, run, folder, options.other)


def score_paint(clip: SyntheticClip, run: Run, folder: Path, other: Path | None) -> Iterator[Row]:
    """Yield the PSNR and IoU of each method, surface, painted frame and target frame."""
    graph = run.scene.flow_graph
    for source in PAINTED_FRAMES:
        for surface, label in (("object", find_largest_object(clip, source)), ("background", 0)):
            frame = clip.video[source]
            layer = make_pattern(erode_mask(clip.segmentation[source] == label))
            painting = PaintLayer(source, layer, frame)
            name = f"{surface}-{source}"
            cv2.imwrite(str(folder / f"{name}.png"), composite_over(layer, frame)[..., ::-1])
            painter = Painter(run, [painting])
            methods: dict[str, Callable[[int], np.ndarray]] = {
                "omni": lambda t, painter=painter: painter.render(t, clip.video[t]),
                "homography": lambda t, painting=painting: propagate_by_homography(
                    t, graph, painting
                ),
                "adjacent flow": lambda t, painting=painting: propagate_by_flow(t, graph, painting),
            }
            if other is not None:
                output = other / folder.name / name
                methods[other.name] = lambda t, output=output: load_external_layer(
                    t, output, clip.video[t]
                )
            for t in range(source % SCORE_INTERVAL_FRAMES, SCENE_FRAMES, SCORE_INTERVAL_FRAMES):
                truth = warp_layer(layer, *clip.warp(t, source))
                if t == source or (truth[..., 3] > 0.5).sum() < 20:
                    continue
                for method, propagate in methods.items():
                    scores = score_layer(propagate(t), truth, clip.video[t])
                    labels = {"surface": surface, "method": method, "from": source, "t": t}
                    yield labels | scores


def find_largest_object(clip: SyntheticClip, t: int) -> int:
    """Return the label of the object with the largest paintable area in frame t."""
    labels = clip.segmentation[t]
    return 1 + int(np.argmax([erode_mask(labels == k).sum() for k in range(1, labels.max() + 1)]))


def erode_mask(mask: np.ndarray) -> np.ndarray:
    """Erode a mask (H, W) by the paint margin, also at the frame border."""
    box = np.ones((2 * PAINT_MARGIN_PX + 1, 2 * PAINT_MARGIN_PX + 1), np.uint8)
    return cv2.erode(mask.astype(np.uint8), box, borderValue=0) > 0


def make_pattern(mask: np.ndarray) -> np.ndarray:
    """Create a premultiplied RGBA layer (H, W, 4) of smooth random colors inside a mask."""
    spots = np.random.default_rng(0).uniform(0, 255, (*(side // 8 for side in mask.shape), 3))
    colors = cv2.resize(spots.astype(np.float32), mask.shape[::-1], interpolation=cv2.INTER_CUBIC)
    return np.dstack([colors.clip(0, 255), np.ones_like(mask)]).astype(np.float32) * mask[..., None]


def warp_layer(layer: np.ndarray, xy: np.ndarray, visible: np.ndarray) -> np.ndarray:
    """Sample a layer (H, W, 4) at positions (H, W, 2), leaving occluded pixels transparent."""
    return remap_image(layer, np.nan_to_num(xy, nan=-1e4)) * visible[..., None]


def chain_adjacent_flow(graph: FlowGraph, source: int, target: int, xy: np.ndarray) -> np.ndarray:
    """Move points (N, 2) to another frame of their shot, one frame at a time."""
    step = 1 if target > source else -1
    for t in range(source, target, step):
        xy, _ = graph.follow(t, t + step, xy)
    return xy


def propagate_by_homography(t: int, graph: FlowGraph, painting: PaintLayer) -> np.ndarray:
    """Propagate a layer to frame t with a homography fitted to chained adjacent flow."""
    size = painting.plate.shape[:2]
    y, x = np.nonzero(painting.layer[..., 3])
    indices = np.linspace(0, len(x) - 1, NUM_HOMOGRAPHY_POINTS).astype(int)
    source_xy = np.stack([x[indices], y[indices]], -1).astype(np.float32) + np.float32(0.5)
    target_xy = chain_adjacent_flow(graph, painting.frame, t, rescale(source_xy, size, graph.size))
    homography, _ = cv2.findHomography(
        source_xy, rescale(target_xy, graph.size, size), cv2.RANSAC, 2.0
    )
    if homography is None:
        return np.zeros_like(painting.layer)
    shift = np.array([[1, 0, -0.5], [0, 1, -0.5], [0, 0, 1]])
    centered = shift @ homography @ np.linalg.inv(shift)
    return cv2.warpPerspective(painting.layer, centered, size[::-1], flags=cv2.INTER_LINEAR)


def propagate_by_flow(t: int, graph: FlowGraph, painting: PaintLayer) -> np.ndarray:
    """Propagate a layer by chaining adjacent flow from frame t back to the painted frame."""
    size = painting.plate.shape[:2]
    points = rescale(pixel_centers(size).reshape(-1, 2), size, graph.size)
    source_xy = chain_adjacent_flow(graph, t, painting.frame, points)
    xy = rescale(source_xy, graph.size, size).reshape(*size, 2)
    return warp_layer(painting.layer, xy, inside(xy, size))


def load_external_layer(t: int, folder: Path, frame: np.ndarray) -> np.ndarray:
    """Extract the paint layer from another program's output for frame t.

    Raises:
        OmniError: The image is missing or has the wrong size.
    """
    image = cv2.imread(str(folder / f"{t:05d}.png"))
    if image is None or image.shape != frame.shape:
        raise OmniError(f"{folder} has no {t:05d}.png of the size of the clip")
    alpha = extract_edit(frame, image[..., ::-1])[1][..., None]
    return np.dstack([image[..., ::-1] * alpha, alpha]).astype(np.float32)


def score_layer(layer: np.ndarray, truth: np.ndarray, frame: np.ndarray) -> dict[str, float]:
    """Compute the PSNR inside the true painted region, and the IoU of the painted regions."""
    painted, true = layer[..., 3] > 0.5, truth[..., 3] > 0.5
    iou = float((painted & true).sum() / (painted | true).sum())
    return {
        "psnr": compute_psnr(composite_over(layer, frame), composite_over(truth, frame), true),
        "iou": iou,
    }


def compute_psnr(image: np.ndarray, truth: np.ndarray, mask: np.ndarray) -> float:
    """Compute the PSNR, in dB, of an 8-bit image (H, W, 3) within a mask (H, W)."""
    difference = (image.astype(np.float64) - truth)[mask]
    return float(10 * np.log10(255**2 / max(1e-2, np.mean(difference**2))))


def add_options(parser: argparse.ArgumentParser) -> None:
    """Add the option for scoring another program."""
    parser.add_argument("--other", type=Path, help="folder with another program's output")


if __name__ == "__main__":
    group_by, columns = ("surface", "method"), ("psnr", "iou")
    run_benchmark(
        __doc__, score_clip, group_by, columns, config="cpu", add_options=add_options, scenes=SCENES
    )
