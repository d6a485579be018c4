"""The job of one span, which runs the stages of a short video with a little of its context."""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np

from omni.config import Config
from omni.io.video.source import LEAD_FRAMES, VideoSource
from omni.pipeline.job import Job, Labels
from omni.preprocess.fixed_layer.detection import Layers
from omni.preprocess.fixed_layer.removal import remove_fixed_layer
from omni.runtime.hashing import digest
from omni.runtime.threads import LockedMemo, locked_property
from omni.storage.layout import RunPaths
from omni.storage.recipe import Stage
from omni.storage.spans import name_span
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["Recording", "SpanJob"]

MARGIN_FRAMES = 16
"""Frames on both sides of a span with which a cut near its ends is judged."""


@dataclass(frozen=True)
class Recording:
    """The decisions that hold for all spans of a video, in a form that any process can receive.

    Attributes:
        folder: Run folder.
        video: The whole video, with its tone curve.
        config: Settings of the run.
        spans: Frames of each span.
        layers: Whether the video seems to have a fixed layer.
        removes_layer: Whether that is removed.
        first_masked: Index of the span with the first given mask, from which objects are followed.
        options: Further arguments of each `Job`.
        failures: The calls of `Job.once` that have found no weights, and are not to be repeated.
    """

    folder: Path
    video: VideoSource
    config: Config
    spans: Sequence[range]
    layers: Layers = Layers.ONE
    removes_layer: bool = False
    first_masked: int = 0
    options: dict = field(default_factory=dict)
    failures: Sequence[Hashable] = ()

    @property
    def order(self) -> list[int]:
        """The spans in the order in which their objects are followed."""
        return [*range(self.first_masked, -1, -1), *range(self.first_masked + 1, len(self.spans))]

    def open_span(self, index: int) -> Store:
        """Open the store of a span, which need not exist."""
        return Store.create(RunPaths(self.folder).spans / name_span(self.spans[index]), self.folder)

    def select_labels(self, index: int, labels: Labels | None) -> Labels | None:
        """Return the given masks of a span. If the video has any, so has each span."""
        if not labels:
            return labels
        span = self.spans[index]
        own = {t - span.start: mask for t, mask in labels.items() if t in span}
        return own or {0: np.full(self.video.size, UNKNOWN_LABEL, np.uint8)}

    def make_job(
        self, index: int, stages: Sequence[Stage], labels: Labels | None, memo: LockedMemo | None
    ) -> SpanJob:
        """Return the job of a span, given the result of `select_labels`."""
        span = self.spans[index]
        context = self.video.excerpt(
            range(max(0, span.start - MARGIN_FRAMES), span.stop + MARGIN_FRAMES)
        )
        pattern = self.removes_layer and self.video.excerpt(range(LEAD_FRAMES)).fingerprint
        fingerprint = digest(context.fingerprint, span.start, span.stop, pattern)
        video = replace(self.video.excerpt(span), fingerprint=fingerprint)
        memo = memo or LockedMemo()
        for call in self.failures:
            memo.put(call, None)
        store = self.open_span(index)
        return SpanJob(
            video,
            store,
            self.config,
            stages,
            labels,
            memo=memo,
            recording=self,
            index=index,
            **self.options,
        )


@dataclass(frozen=True, eq=False, kw_only=True)
class SpanJob(Job):
    """The job of the span `index` of a `recording`."""

    recording: Recording
    index: int

    @property
    def frames(self) -> range:
        """The frames of its source in the whole video."""
        start = self.recording.video.frames.index(self.source.frames[0])
        return range(start, start + len(self.source))

    @property
    def with_contrast(self) -> VideoSource:
        """Its source, which has the tone curve of the whole video."""
        return self.source

    @property
    def layers(self) -> Layers:
        """The verdict on the whole video."""
        return self.recording.layers

    @property
    def removes_layer(self) -> bool:
        """The decision for the whole video."""
        return self.recording.removes_layer

    @property
    def layer_inputs(self) -> tuple[VideoSource, Path]:
        """The whole video, and the folder of its store."""
        return self.recording.video, RunPaths(self.recording.folder).store

    @locked_property
    def enhanced_source(self) -> VideoSource:
        """Its frames as they are tracked."""
        return self._enhance(self.frames.start, self.frames.stop)

    def _enhance(self, start: int, stop: int) -> VideoSource:
        video = (
            remove_fixed_layer(*self.layer_inputs) if self.removes_layer else self.recording.video
        )
        return replace(video, frames=video.frames[max(0, start) : stop])

    def read_margins(self) -> tuple[list[np.ndarray], list[np.ndarray]]:
        """Return up to `MARGIN_FRAMES` on each side."""
        start, stop = self.frames.start, self.frames.stop
        before, after = (
            [self.crop_and_resize(image, self.size) for image in video] if len(video) else []
            for video in (
                self._enhance(start - MARGIN_FRAMES, start),
                self._enhance(stop, stop + MARGIN_FRAMES),
            )
        )
        return before, after

    @property
    def is_backward(self) -> bool:
        """Whether it lies before the first given mask."""
        return self.index < self.recording.first_masked

    @locked_property
    def neighbor(self) -> Store | None:
        """The adjacent span on the side of the first one whose objects are labeled."""
        if self.index == self.recording.first_masked:
            return None
        return self.recording.open_span(self.index + (1 if self.is_backward else -1))

    def find_earliest(self, stage: Stage) -> Store | None:
        """Search the spans in their `Recording.order`."""
        order = self.recording.order
        earlier = map(self.recording.open_span, order[: order.index(self.index)])
        return next((store for store in earlier if store.keys[stage.name]), None)
