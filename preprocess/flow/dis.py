"""Dense flow without any weights: OpenCV's DIS, sharpened at motion borders, and refined.

The constants were selected by measurement (docs/experiments/flow.md). A quick search gives a start,
and smoothing from coarse to fine fills textureless areas. Block matching finds small objects that
move far, composed initial flows make far flows usable, sharpening takes back what smoothing smears
across borders, and a refinement that keeps borders makes it exact.
"""

from collections.abc import Sequence

import cv2
import numpy as np

from omni.preprocess.flow.blockmatch import block_match
from omni.preprocess.flow.frame import Frame
from omni.preprocess.flow.photoconsistency import PhotoConsistency
from omni.preprocess.flow.provider import ImagePair
from omni.preprocess.flow.variational import refine_flow
from omni.preprocess.flow.warp import median_filter_flow, resize_flow

__all__ = ["DisFlow", "SearchFlow", "sharpen_flow"]

Size = tuple[int, int]
Frames = tuple[Frame, Frame]

_COARSE_SCALES = (0.35, 0.5)  # of the start
_SCALES, _FINE_SCALE = (0.5, 0.6), 0.7  # coarser ones would discard details of the start
_SMALLEST_SIDE = 32  # DIS refuses less than about 12 pixels, and the coarsest scale is a third
# Fixed-point iterations, relaxation iterations, and the weight of smoothness.
_STRONG, _LIGHT, _BRIEF = (5, 15, 3.0), (3, 5, 3.0), (2, 3, 1.5)
_THOROUGH, _QUICK = (4, 25), (6, 12)  # pixels between the search's patches, and steps for each

# Grey levels of photo-consistency cost by which a later candidate must win over the earlier ones.
_MATCHED = 0.5  # block matching over search
_SMOOTHED = -0.3  # the smoothed search may even be worse, for it is more cycle consistent
_NARROW = 1.0  # flow propagated in narrow windows


class DisFlow:
    """Flow by dense inverse search plus variational refinement (a `FlowProvider`).

    Source: Kroeger et al., Fast Optical Flow using Dense Inverse Search, ECCV 2016; for sharpening
    see `PhotoConsistency`, for refinement `omni.preprocess.flow.variational`.

    Args:
        workers: number of `estimate` calls the caller may run at the same time.
    """

    name = "dis-wide"
    batch = 1

    def __init__(self, workers: int = 1):
        self.workers = workers

    def estimate(
        self,
        image1: np.ndarray,
        image2: np.ndarray,
        flow_init: np.ndarray | None = None,
        draft: np.ndarray | None = None,
    ) -> np.ndarray:
        """Flow `(h, w, 2)` float32 pixels from `image1` to `image2`, both `(h, w, 3)` uint8 RGB.

        Args:
            image1: source frame.
            image2: target frame.
            flow_init: `(h, w, 2)` initial flow in pixels for distant frames, None for adjacent
                ones.
            draft: `(h, w, 2)` pixels, what `SearchFlow` found for these adjacent frames. It
                shortens the search; what that loses, block matching has to find all the same.
        """
        height, width = image1.shape[:2]
        frames, pad = _padded(image1, image2)
        consistency = PhotoConsistency(*frames)
        if flow_init is None:
            other, penalty = block_match(*(frame.image for frame in frames)), _MATCHED
            found = _start(frames, None) if draft is None else _resumed(frames, _pad(draft, pad))
        else:
            other, penalty = _pad(flow_init, pad), 0.0
            found = _start(frames, other)
        flow = consistency.choose([_smoothed(frames, found, *_LIGHT), other], [0, penalty])
        return np.ascontiguousarray(_sharpen(frames, consistency, flow)[:height, :width])

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Flow of each `(image1, image2, flow_init)`, by `estimate`."""
        return [self.estimate(*pair) for pair in pairs]


class SearchFlow:
    """The start of `DisFlow` alone, refined briefly: for a first look (a `FlowProvider`).

    Args:
        workers: number of `estimate` calls the caller may run at the same time.
    """

    name = "search"
    batch = 1

    def __init__(self, workers: int = 1):
        self.workers = workers

    def estimate(
        self, image1: np.ndarray, image2: np.ndarray, flow_init: np.ndarray | None = None
    ) -> np.ndarray:
        """As `DisFlow.estimate`."""
        height, width = image1.shape[:2]
        frames, pad = _padded(image1, image2)
        flow = _start(frames, None if flow_init is None else _pad(flow_init, pad))
        return np.ascontiguousarray(_smoothed(frames, flow, *_BRIEF)[:height, :width])

    def estimate_batch(self, pairs: Sequence[ImagePair]) -> list[np.ndarray]:
        """Flow of each `(image1, image2, flow_init)`, by `estimate`."""
        return [self.estimate(*pair) for pair in pairs]


def sharpen_flow(image1: np.ndarray, image2: np.ndarray, flow: np.ndarray) -> np.ndarray:
    """Apply the post-processing of `DisFlow` to the flow of another method.

    Args:
        image1: source frame, `(h, w, 3)` uint8 RGB.
        image2: target frame, with matched exposure.
        flow: `(h, w, 2)` float32 pixels, accurate to a few pixels.

    Returns:
        `(h, w, 2)` float32 pixels, refined, with motion boundaries aligned to image edges.
    """
    height, width = image1.shape[:2]
    frames, pad = _padded(image1, image2)
    flow = _sharpen(frames, PhotoConsistency(*frames), _pad(flow, pad))
    return np.ascontiguousarray(flow[:height, :width])


def _sharpen(frames: Frames, consistency: PhotoConsistency, flow: np.ndarray) -> np.ndarray:
    """Refine from coarse to fine, propagate flow up to motion boundaries, and refine again."""
    flow = consistency.propagate(_coarse_to_fine(frames, flow))
    flow = consistency.with_radius(1).propagate(flow, _NARROW)
    return refine_flow(*frames, median_filter_flow(flow, 3))


def _start(frames: Frames, flow_init: np.ndarray | None) -> np.ndarray:
    """Flow `(h, w, 2)` by a search, smoothed where that fits no worse.

    From an initial flow a quick search does as well: that has filled the textureless areas already.
    """
    if flow_init is not None:
        return _search(frames, flow_init, *_QUICK)
    flow = _search(frames, None, *_THOROUGH)
    smooth = _at_scale(frames[0], _filled(frames, flow, _COARSE_SCALES), 1)
    return PhotoConsistency(*frames).choose([flow, smooth], [0, _SMOOTHED])


def _resumed(frames: Frames, draft: np.ndarray) -> np.ndarray:
    """As `_start` without an initial flow, sooner: a draft is the smoothed search.

    A quick one from there brings back what it lost by being made and stored at a smaller size.
    """
    flow = _search(frames, draft, *_QUICK)
    return PhotoConsistency(*frames).choose([flow, draft], [0, _SMOOTHED])


def _search(frames: Frames, flow_init: np.ndarray | None, stride: int, steps: int) -> np.ndarray:
    """Flow `(h, w, 2)` by dense inverse search from `flow_init`, if given."""
    # A new object each time: after a guided search OpenCV's object keeps its initial flow for the
    # plain ones that follow, and crashes when their size differs.
    search = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)
    search.setFinestScale(0)
    search.setVariationalRefinementIterations(0)  # what follows refines it anyway
    search.setPatchStride(stride)
    search.setGradientDescentIterations(steps)
    # A copy, for the search overwrites it. OpenCV takes None, against its stubs.
    start = None if flow_init is None else flow_init.copy()
    return _finite(search.calc(frames[0].gray, frames[1].gray, start))  # type: ignore[arg-type]


def _coarse_to_fine(frames: Frames, flow: np.ndarray) -> np.ndarray:
    """Flow `(h, w, 2)` refined on smaller images, where errors of some pixels can be mended."""
    flow = _at_scale(frames[0], _filled(frames, flow, _SCALES), _FINE_SCALE)
    return _at_scale(frames[0], median_filter_flow(refine_flow(*frames, flow), 5), 1)


def _filled(frames: Frames, flow: np.ndarray, scales: Sequence[float]) -> np.ndarray:
    """Flow smoothed at one scale after the other, and left at the last."""
    for scale in scales:
        flow = median_filter_flow(_smoothed(frames, _at_scale(frames[0], flow, scale), *_STRONG), 3)
    return flow


def _at_scale(frame: Frame, flow: np.ndarray, scale: float) -> np.ndarray:
    width, height = frame.size
    return resize_flow(flow, (round(scale * height), round(scale * width)))


def _smoothed(
    frames: Frames, flow: np.ndarray, fixed_point: int, relaxation: int, smoothness: float
) -> np.ndarray:
    """OpenCV's quick refinement of a flow of any size, which it overwrites.

    Its energy is convex: it blurs motion borders, but removes the islands of wrong flow on even
    surfaces that `refine_flow` would keep.
    """
    solver = cv2.VariationalRefinement.create()
    solver.setFixedPointIterations(fixed_point)
    solver.setSorIterations(relaxation)
    solver.setAlpha(smoothness * frames[0].contrast)
    solver.setDelta(0.5)
    solver.setGamma(5)
    solver.setOmega(1.6)
    smooth1, smooth2 = (frame.smooth((flow.shape[1], flow.shape[0])) for frame in frames)
    return _finite(solver.calc(smooth1, smooth2, flow))


def _padded(image1: np.ndarray, image2: np.ndarray) -> tuple[Frames, Size]:
    """Frames large enough for the search, and what was added to them."""
    height, width = image1.shape[:2]
    pad = max(0, _SMALLEST_SIDE - height), max(0, _SMALLEST_SIDE - width)
    return (Frame(_pad(image1, pad)), Frame(_pad(image2, pad))), pad


def _pad(array: np.ndarray, pad: Size) -> np.ndarray:
    """`array` with `pad` (rows, columns) of replicated border added below and to the right."""
    if pad == (0, 0):
        return array
    return cv2.copyMakeBorder(array, 0, pad[0], 0, pad[1], cv2.BORDER_REPLICATE)


def _finite(flow: np.ndarray) -> np.ndarray:
    if np.isfinite(flow).all():
        return flow
    return np.nan_to_num(flow, copy=False, nan=0.0, posinf=0.0, neginf=0.0)
