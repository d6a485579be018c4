"""Apply SAM 2 to the frames of a video, encoding each frame once for all objects and prompts."""

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, NamedTuple, cast

import numpy as np

from omni.geometry.coords import resize_frame
from omni.geometry.windows import split_into_windows
from omni.preprocess.objects.crops import CROP_SIDE_PX, Crop
from omni.preprocess.objects.regions import FrameMask, resize_mask
from omni.preprocess.objects.skipping import MAX_STEP_FRAMES, Carry, Itinerary
from omni.preprocess.pretrained.sam2 import Embedding, Sam2
from omni.preprocess.pretrained.sam2_memory import Memory
from omni.runtime.tasks import raise_if_canceled
from omni.runtime.threads import count_threads, locked_cache, run_tasks, torch_threads

__all__ = [
    "GIVEN_LOGIT",
    "MAX_RETAINED_FRAMES",
    "Course",
    "Segmenter",
    "choose_segmented_frames",
    "find_stable",
    "split_shots",
]

MAX_WINDOW_FRAMES = 41
"""Largest number of frames in a window. Their embeddings take 8 MB each at SAM 2's full size."""

MAX_RETAINED_FRAMES = 48
"""Number of embeddings that are kept from one window to the next, for later passes."""

MIN_STABILITY = 0.88
"""Smallest ratio of a stable mask's areas at the logits 1 and -1."""

SEGMENTED_SPACING_FRAMES = 4
"""Largest distance between the frames that are segmented without the help of flow."""

GIVEN_LOGIT = 10.0
"""Magnitude of the logits that stand for a given mask."""


class Course(NamedTuple):
    """An object to follow.

    Attributes:
        frames: Frames to visit, in order.
        anchors: At least one memory of a trusted mask.
        recent: Memories of the frames that lead up to the first one, nearest last.
    """

    frames: Sequence[int]
    anchors: Sequence[Memory]
    recent: Sequence[Memory] = ()


def split_shots(shots: np.ndarray) -> Iterator[list[list[int]]]:
    """Yield the frames of each window of each shot, given the shot ID (T,) of each frame.

    Windows bound the memory of segmentation, and are its unit of resuming.

    >>> list(split_shots(np.array([0, 0, 1, 0])))
    [[[0, 1, 3]], [[2]]]
    """
    for shot in np.unique(shots):
        frames = np.flatnonzero(shots == shot)
        windows = split_into_windows(range(len(frames)), MAX_WINDOW_FRAMES, overlap=False)
        yield [frames[window].tolist() for window in windows]


def choose_segmented_frames(frames: list[int]) -> list[int]:
    """Return evenly spaced frames of a window, including the first and the last."""
    count = 1 + math.ceil((len(frames) - 1) / SEGMENTED_SPACING_FRAMES)
    return [frames[round(k)] for k in np.linspace(0, len(frames) - 1, count)]


def find_stable(logits: np.ndarray) -> np.ndarray:
    """Return which (M,) masks, given as logits (M, s, s), hardly depend on their threshold.

    Source: the stability score of Kirillov et al., "Segment Anything", ICCV 2023.
    """
    return (logits > 1).sum((1, 2)) > MIN_STABILITY * (logits > -1).sum((1, 2))


_View = tuple[int, tuple[int, ...]]
"""A frame, with the box of its crop if it has one."""


class _Extended:
    def __init__(self, frames: np.ndarray, others: dict[int, np.ndarray]):
        self._frames = frames
        self._others = others

    def __len__(self) -> int:
        return len(self._frames)

    def __getitem__(self, t: int) -> np.ndarray:
        return self._others[t] if t < 0 else self._frames[t]


class Segmenter:
    """SAM 2 with a cache of encoded frames.

    `memorize`, `step` and `follow` use one thread per call, so that the rounding of stored results
    does not depend on the number of cores.

    Args:
        frames: (T, h, w, 3) uint8 RGB frames.
        load_network: Function that loads SAM 2. It is called on first use, if at all, and with the
            argument `side` for a crop.
        threads: Number of calls that `map` runs at once.
        recent_frames: Number of the latest frames showing an object that SAM 2 attends to, besides
            the anchors. The time per frame grows with the first six.

    Attributes:
        frames: The frames.
        on_visit: Called with the index of a frame whenever the network works on it.
        crop: The part of the frames that `memorize` and `follow` see, which are the only methods
            that allow one. Their masks still cover whole frames.
    """

    def __init__(
        self,
        frames: np.ndarray,
        load_network: Callable[..., Sam2],
        threads: int = 1,
        recent_frames: int = 1,
    ):
        self.frames = frames
        self._get_network = locked_cache(
            lambda crops: load_network(side=CROP_SIDE_PX) if crops else load_network(), 2
        )
        self.crop: Crop | None = None
        self.on_visit: Callable[[int], None] = lambda t: None
        self._embeddings: dict[_View, Embedding] = {}
        self._threads = threads
        self._recent_frames = recent_frames

    @property
    def _network(self) -> Sam2:
        return self._get_network(self.crop is not None)

    def add_frames(self, images: np.ndarray) -> np.ndarray:
        """Add images (n, h, w, 3) of other spans, and return their negative indices (n,).

        They lie so far before the first frame that no step leads through the frames between.
        """
        times = -1 - SEGMENTED_SPACING_FRAMES - np.arange(len(images))
        own = self.frames
        self.frames = cast(
            np.ndarray, _Extended(own, dict(zip(times.tolist(), images, strict=True)))
        )
        return times

    def map(self, work: Callable[[Any], Any], items: Iterable[Any]) -> list[Any]:
        """Apply a function that uses this segmenter to independent items, in parallel."""
        return list(run_tasks(work, list(items), min(self._threads, count_threads())))

    def _get_view(self, t: int) -> _View:
        return t, self.crop.locate(t) if self.crop else ()

    def _embed(self, t: int) -> Embedding:
        view = self._get_view(t)
        if view not in self._embeddings:
            image = self.crop.cut(t, self.frames[t]) if self.crop else self.frames[t]
            self._embeddings[view] = self._network.embed(image)
        self.on_visit(max(t, 0))
        return self._embeddings[view]

    def encode(self, frames: Iterable[int]) -> None:
        """Encode in parallel those of some frames that are not in the cache."""
        self.map(self._embed, [t for t in frames if self._get_view(t) not in self._embeddings])

    def retain(self, frames: Collection[int], preferred: Collection[int] = ()) -> None:
        """Free the embeddings of all other frames, and the oldest beyond `MAX_RETAINED_FRAMES`.

        Those of the `preferred` frames go last.
        """
        kept = [view for view in self._embeddings if view[0] in frames]
        kept.sort(key=lambda view: view[0] in preferred)
        self._embeddings = {view: self._embeddings[view] for view in kept[-MAX_RETAINED_FRAMES:]}

    def propose(self, t: int, prompt: np.ndarray) -> tuple[np.ndarray, np.ndarray]:
        """Return candidate mask logits (3, s, s) in frame `t` and their predicted IoU (3,).

        Args:
            t: Frame index.
            prompt: One point (1, 2) or the corners of a box (2, 2), as (x, y) in [0, 1].
        """
        embedding = self._embed(t)
        xy = prompt * embedding.size[::-1]
        if len(xy) == 1:
            return self._network.propose(embedding, xy.tolist())
        return self._network.propose(embedding, box=xy.ravel().tolist())

    def memorize(self, seen: FrameMask) -> Memory:
        """Encode a known mask for `follow`."""
        mask = self.crop.cut_mask(seen) if self.crop else seen.mask
        with torch_threads(1):
            return self._network.memorize(self._embed(seen.t), mask)

    def step(self, t: int, objects: Sequence[list[Memory]]) -> list[tuple[np.ndarray, Memory]]:
        """Find objects in one frame, and return the mask logits (s, s) and the memory of each.

        Args:
            t: Frame index.
            objects: Memories of each object: its anchor, and then recent ones, nearest last.
        """
        if not objects:
            return []
        raise_if_canceled()
        with torch_threads(1):
            embedding = self._embed(t)
        if len(objects) > 1 and self._threads > 1:  # a CPU gains nothing from batches
            return self.map(lambda memories: self.step(t, [memories])[0], objects)
        anchors = [memories[:1] for memories in objects]
        recent = [memories[1:] for memories in objects]
        with torch_threads(1):
            return list(zip(*self._network.track(embedding, anchors, recent), strict=True))

    def follow(self, courses: Sequence[Course]) -> list[dict[int, np.ndarray]]:
        """Follow objects through a few frames, and return the mask logits (s, s) of each by frame.

        The frames are encoded in parallel, and stay in the cache.
        """
        self.encode(sorted({t for course in courses for t in course.frames}))
        if len(courses) > 1 and self._threads > 1:  # a CPU gains nothing from batches
            return self.map(lambda course: self.follow([course])[0], courses)
        results: list[dict[int, np.ndarray]] = [{} for _ in courses]
        with torch_threads(1):
            for k, t, logits in self._walk(courses):
                results[k][t] = logits
        return results

    def follow_both_ways(self, seen: FrameMask, frames: list[int]) -> dict[int, np.ndarray]:
        """Follow a mask through ascending frames that include its own; return it by frame."""
        anchors = [self.memorize(seen)]
        start = frames.index(seen.t)
        courses = [Course(frames[start + 1 :], anchors), Course(frames[:start][::-1], anchors)]
        masks = {seen.t: seen.mask}
        for logits in self.follow(courses):
            masks |= {t: resize_mask(values, seen.mask.shape) for t, values in logits.items()}
        return {t: masks[t] for t in frames}

    def propagate(
        self, objects: Sequence[Mapping[int, np.ndarray]], carry: Carry | None = None
    ) -> Iterator[tuple[int, int, np.ndarray]]:
        """Follow objects through all frames, keeping only a few encoded frames at a time.

        Each of an object's masks starts a new course, so that it ends any drift. All of them are
        its anchors.

        Args:
            objects: Each object's bool masks by frame index, at any resolution. An empty mask
                states that the object is hidden.
            carry: The flow of the video, if frames may be skipped; see `skipping`.

        Yields:
            The index of an object, that of a frame, and the mask logits (s, s), once for each pair.
        """
        anchors: list[dict[int, Memory]] = [{} for _ in objects]
        size = (self._network.side // 4,) * 2
        for t, k in sorted((t, k) for k, masks in enumerate(objects) for t in masks):
            self.retain({t})
            anchors[k][t] = self.memorize(FrameMask(t, objects[k][t]))
            yield k, t, GIVEN_LOGIT * (2 * resize_frame(objects[k][t].astype(np.float32), size) - 1)
        owners = []
        courses = []
        for k, memories in enumerate(anchors):
            first = min(memories)
            ends = pairwise([*memories, len(self.frames)])
            spans = [(first, range(first)[::-1]), *((a, range(a + 1, b)) for a, b in ends)]
            for start, frames in spans:
                others = (memory for t, memory in memories.items() if t != start)
                owners.append(k)
                courses.append(Course(frames, [*others, memories[start]]))
        # Objects with other steps, and steps that are repeated, return to the frames nearby.
        reach = MAX_STEP_FRAMES if carry else 0
        for k, t, logits in self._walk(courses, carry):
            self.retain(range(t - reach, t + reach + 1) if reach else ())
            yield owners[k], t, logits

    def _walk(
        self, courses: Sequence[Course], carry: Carry | None = None
    ) -> Iterator[tuple[int, int, np.ndarray]]:
        """Yield the index of a course, that of a frame, and the mask logits (s, s) at each step.

        Objects that visit the same frame next go through the network together. Frames in which an
        object is hidden are not remembered, so that an occlusion of any length does not displace
        its last appearance.
        """
        itineraries = [Itinerary(course.frames, carry) for course in courses]
        recent = [deque(course.recent, self._recent_frames) for course in courses]
        while any(itineraries):
            raise_if_canceled()
            t = max(itineraries, key=len).target  # longer courses catch up with shorter ones
            batch = [k for k, ahead in enumerate(itineraries) if ahead and ahead.target == t]
            logits, memories = self._network.track(
                self._embed(t),
                [courses[k].anchors for k in batch],
                [recent[k] for k in batch],
                remember=any(t != courses[k].frames[-1] for k in batch),
            )
            logits = self.crop.paste(t, logits) if self.crop else logits
            for index, k in enumerate(batch):
                masks = itineraries[k].advance(logits[index])
                if masks and itineraries[k] and (logits[index] > 0).any():
                    recent[k].append(memories[index])
                for frame, values in masks.items():
                    yield k, frame, values
