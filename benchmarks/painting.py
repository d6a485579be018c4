"""Paint and removal against exact truth on generated scenes, beside simpler ways.

    python benchmarks/painting.py --config cpu -o painting.json

A pattern is painted on one frame (the first, the middle, the last), once on the largest object and
once on what is behind the objects. *PSNR* (dB) compares the other frames with the truth where paint
belongs, *IoU* the area that is painted. The largest object is then removed: PSNR where any frame
shows what is behind it, and *steady*: PSNR of the change of the errors from one frame to the next.
With `--data` things are removed from real clips, and their mirror images, behind which the truth is
known. Other programs find the painted frames in RUNS/SCENE-SEED/SURFACE-FRAME.png
and the frames beside them; `--other` scores what they made of them, as SURFACE-FRAME/00000.png, ...
in a folder SCENE-SEED for each scene.
"""

import argparse
from collections.abc import Callable, Iterator
from pathlib import Path

import cv2
import numpy as np
from runner import FRAMES, GeneratedClip, Row, compare, fitted, prepared

from omni.config import Config
from omni.editing.difference import extract_edit
from omni.editing.inpainting import Inpainter
from omni.editing.painting import PaintLayer, composite_over, propagate_paint
from omni.editing.warper import Warp, Warper
from omni.errors import OmniError
from omni.evaluation.datasets import Clip
from omni.evaluation.synthetic.clip import SyntheticClip
from omni.geometry.coords import inside, pixel_centers, rescale
from omni.io.masks import load_masks
from omni.pipeline.loading import open_preprocessed
from omni.runtime.files import make_folder
from omni.tracking.flow_graph import FlowGraph
from omni.tracking.predictor import TrackPredictor

PAINTED = (0, FRAMES // 2, FRAMES - 1)
SCENES = ("cloth", "bars", "shake", "blocks", "blank", "demo")
STEP = 4
"""Distance of the frames that are scored."""

INNER = 4
"""Pixels by which paint keeps away from the border of what it is painted on."""

POINTS = 400
"""Points to which a homography is fitted."""


def score(clip: Clip, config: Config, options: argparse.Namespace) -> Iterator[Row]:
    """Rows of paint and removal; of real clips, of removal alone."""
    if not isinstance(clip, GeneratedClip):
        yield from score_real(clip, options.runs, config)
        return
    warper, folder = fitted(clip, options.runs, config).warper(PAINTED), clip.source.with_suffix("")
    make_folder(folder)
    yield from score_paint(clip.scene, warper, folder, options.other)
    yield from score_removal(clip.scene, warper)


def score_paint(
    clip: SyntheticClip, warper: Warper, folder: Path, other: Path | None
) -> Iterator[Row]:
    """PSNR and IoU of every method, for each surface and painted frame."""
    links = warper.predictor.flow_graph
    for source in PAINTED:
        for surface, label in (("object", largest(clip, source)), ("behind", 0)):
            plate = clip.video[source]
            layer = pattern(inner(clip.segmentation[source] == label))
            painting = PaintLayer(source, layer, plate)
            name = f"{surface}-{source}"
            cv2.imwrite(str(folder / f"{name}.png"), composite_over(layer, plate)[..., ::-1])
            methods: dict[str, Callable[[int], np.ndarray]] = {
                "omni": lambda t, painting=painting: propagate_paint(
                    t, clip.video[t], warper, [painting]
                ),
                "homography": lambda t, painting=painting: by_homography(t, links, painting),
                "adjacent flow": lambda t, painting=painting: by_chain(t, links, painting),
            }
            if other is not None:
                made = other / folder.name / name
                methods[other.name] = lambda t, made=made: by_other(t, made, clip.video[t])
            for t in range(source % STEP, FRAMES, STEP):
                truth = carried(layer, *clip.warp(t, source))
                if t == source or (truth[..., 3] > 0.5).sum() < 20:
                    continue
                for method, answer in methods.items():
                    scores = agreement(answer(t), truth, clip.video[t])
                    way = {"surface": surface, "method": method, "from": source, "t": t}
                    yield way | scores


def score_removal(clip: SyntheticClip, warper: Warper) -> Iterator[Row]:
    """PSNR behind the largest object, where any frame shows it, by the motion of the run and by the
    true motion.
    """
    label = largest(clip, FRAMES // 2)
    masks, truth = clip.segmentation == label, clip.without(label).video
    best = Inpainter(clip.video, masks, TrueMotion(clip, warper.predictor))
    frames = [t for t in range(0, FRAMES - 1, STEP) if masks[t].sum() >= 20]
    seen = {t: masks[t] & ~best.inpaint(t).unseen for t in frames}
    for method, found in (("omni", Inpainter(clip.video, masks, warper)), ("true motion", best)):
        for row in removed(found, truth, seen):
            yield {"surface": "removed", "method": method, **row}


def removed(inpainting: Inpainter, truth: np.ndarray, seen: dict[int, np.ndarray]) -> Iterator[Row]:
    """PSNR of some frames, and of the change of what is wrong from each to the next: a fault that
    stays is seen less than one that flickers.
    """
    for t, where in seen.items():
        error = [inpainting.inpaint(s).image.astype(np.float64) - truth[s] for s in (t, t + 1)]
        steady = psnr(error[1] - error[0], 0, where)
        yield {"t": t, "psnr": psnr(error[0], 0, where), "steady": steady}


class TrueMotion(Warper):
    """What `Inpainter` asks of a warper, answered by the scene itself."""

    def __init__(self, clip: SyntheticClip, predictor: TrackPredictor):
        self.clip, self.predictor = clip, predictor

    def sample_correspondences(  # noqa: D102
        self, target: int, source: int, where: np.ndarray, count: int
    ) -> tuple[np.ndarray, np.ndarray]:
        xy, visible = self.clip.warp(target, source)
        grid = np.zeros_like(where)
        grid[:: (step := max(1, round(np.sqrt(where.size / count)))), ::step] = True
        chosen = where & visible & grid
        return pixel_centers(where.shape)[chosen], xy[chosen].astype(np.float32)


def score_real(clip: Clip, cache: Path, config: Config) -> Iterator[Row]:
    """PSNR of what a mask hides that was mirrored, so that the frame itself is the truth, from the
    flows of a clip; the thing is removed with it.
    """
    run = open_preprocessed(prepared(clip, cache, config))
    labels = load_masks(clip.source / "masks", run.video)
    things = [labels[t] > 0 for t in range(len(run.video))]
    masks = [thing | thing[:, ::-1] for thing in things]
    truth = np.stack(list(run.video))
    inpainting = Inpainter(truth, masks, run.warper())
    box, seen = np.ones((25, 25), np.uint8), {}
    for t in range(0, len(things) - 1, 2 * STEP):
        beside = cv2.dilate(things[t].astype(np.uint8), box) == 0
        seen[t] = masks[t] & beside & ~inpainting.inpaint(t).unseen
    for row in removed(inpainting, truth, seen):
        yield {"surface": "mirrored", "method": "omni", **row}


def largest(clip: SyntheticClip, t: int) -> int:
    """The label of the object of frame t that has most room for paint."""
    labels = clip.segmentation[t]
    return 1 + int(np.argmax([inner(labels == k).sum() for k in range(1, labels.max() + 1)]))


def inner(mask: np.ndarray) -> np.ndarray:
    """A mask (H, W) without its border and the border of the picture."""
    box = np.ones((2 * INNER + 1, 2 * INNER + 1), np.uint8)
    return cv2.erode(mask.astype(np.uint8), box, borderValue=0) > 0


def pattern(mask: np.ndarray) -> np.ndarray:
    """A premultiplied layer (H, W, 4) of smooth coloured spots on a mask."""
    spots = np.random.default_rng(0).uniform(0, 255, (*(side // 8 for side in mask.shape), 3))
    colors = cv2.resize(spots.astype(np.float32), mask.shape[::-1], interpolation=cv2.INTER_CUBIC)
    return np.dstack([colors.clip(0, 255), np.ones_like(mask)]).astype(np.float32) * mask[..., None]


def carried(layer: np.ndarray, xy: np.ndarray, visible: np.ndarray) -> np.ndarray:
    """A layer (H, W, 4) at positions (H, W, 2) in it, where they are visible."""
    found = Warp(np.nan_to_num(xy, nan=-1e4).astype(np.float32), visible.astype(np.float32))
    return found.sample(layer) * found.coverage[..., None]


def by_homography(t: int, links: FlowGraph, painting: PaintLayer) -> np.ndarray:
    """The layer by the homography that adjacent flow of its points has between both frames."""
    size = painting.plate.shape[:2]
    y, x = np.nonzero(painting.layer[..., 3])
    some = np.linspace(0, len(x) - 1, POINTS).astype(int)
    here = np.stack([x[some], y[some]], -1).astype(np.float32) + np.float32(0.5)
    there, _ = links.compose(painting.frame, t, rescale(here, size, links.size), longest=1)
    homography, _ = cv2.findHomography(here, rescale(there, links.size, size), cv2.RANSAC, 2.0)
    if homography is None:
        return np.zeros_like(painting.layer)
    shift = np.array([[1, 0, -0.5], [0, 1, -0.5], [0, 0, 1]])
    centred = shift @ homography @ np.linalg.inv(shift)
    return cv2.warpPerspective(painting.layer, centred, size[::-1], flags=cv2.INTER_LINEAR)


def by_chain(t: int, links: FlowGraph, painting: PaintLayer) -> np.ndarray:
    """The layer by adjacent flow, from every pixel of frame t back to the painted one."""
    size = painting.plate.shape[:2]
    points = rescale(pixel_centers(size).reshape(-1, 2), size, links.size)
    there, _ = links.compose(t, painting.frame, points, longest=1)
    xy = rescale(there, links.size, size).reshape(*size, 2)
    return carried(painting.layer, xy, inside(xy, size))


def by_other(t: int, folder: Path, plate: np.ndarray) -> np.ndarray:
    """The layer of a frame that another program has painted.

    Raises:
        OmniError: there is none.
    """
    picture = cv2.imread(str(folder / f"{t:05d}.png"))
    if picture is None or picture.shape != plate.shape:
        raise OmniError(f"{folder} has no {t:05d}.png of the size of the clip")
    alpha = extract_edit(plate, picture[..., ::-1])[1][..., None]
    return np.dstack([picture[..., ::-1] * alpha, alpha]).astype(np.float32)


def agreement(layer: np.ndarray, truth: np.ndarray, plate: np.ndarray) -> dict[str, float]:
    """PSNR (dB) of a frame with a layer where the true one paints, and IoU of what is painted."""
    ours, true = layer[..., 3] > 0.5, truth[..., 3] > 0.5
    iou = float((ours & true).sum() / (ours | true).sum())
    return {
        "psnr": psnr(composite_over(layer, plate), composite_over(truth, plate), true),
        "iou": iou,
    }


def psnr(picture: np.ndarray, truth: np.ndarray | float, where: np.ndarray) -> float:
    """PSNR in dB of pictures (H, W, 3) uint8 where (H, W) bool."""
    difference = (picture.astype(np.float64) - truth)[where]
    return float(10 * np.log10(255**2 / max(1e-2, np.mean(difference**2))))


def add_options(parser: argparse.ArgumentParser) -> None:
    """What else is scored."""
    parser.add_argument("--other", type=Path, help="folder of frames that another program made")


if __name__ == "__main__":
    ways, columns = ("surface", "method"), ("psnr", "iou", "steady")
    compare(__doc__, score, ways, columns, config="cpu", add_options=add_options, scenes=SCENES)
