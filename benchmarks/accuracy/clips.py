"""The kinds of clips, each of which prepares itself in a layout of `omni.evaluation.datasets`."""

import json
import shutil
from abc import ABC, abstractmethod
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

import cv2
import numpy as np

from omni.config import DataConfig
from omni.evaluation.truth import load_truth
from omni.io.images.encoding import write_png
from omni.io.video.source import VideoSource, open_video
from omni.io.video.writing import write_video
from omni.runtime.archives import read_arrays
from omni.runtime.files import make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest, digest_files
from scripts import synthetic
from scripts.make_demo import FPS, choose_query_frames
from scripts.synthetic.clip import SyntheticClip, make_clip

__all__ = [
    "AnnotatedVideo",
    "Clip",
    "FullLengthClip",
    "GeneratedClip",
    "LabeledVideo",
    "StoredClip",
    "locate_truth",
]

LABELED_VIDEO_QUERIES = 3072
"""Number of random pixels that are queried in a video with label maps."""


@dataclass(frozen=True)
class Clip(ABC):
    """A video with ground truth.

    Attributes:
        name: Name within its suite.
        folder: Its dataset, which tells clips of the same name apart.
        tolerance_px: Error up to which a keypoint counts as found, in pixels of the video. By
            default, that of BADJA or of DyCheck applies.
        parts: Indices of the tracks that are scored apart, by name.
    """

    name: str
    folder: str
    tolerance_px: float | None = field(default=None, kw_only=True)
    parts: Mapping[str, range] = field(default_factory=dict, kw_only=True, compare=False)

    @abstractmethod
    def locate_inputs(self, data: Path) -> list[Path]:
        """Return the files and folders that it needs, given the folder of the datasets."""

    @abstractmethod
    def prepare(self, data: Path, cache: Path) -> Path:
        """Return its path as a dataset, which may first be written into `cache`.

        Raises:
            OmniError: An input is unreadable.
        """


class _CachedClip(Clip):
    """A clip that is written into the cache, unless it is up to date there."""

    def prepare(self, data: Path, cache: Path) -> Path:
        folder = cache / self.folder / self.name
        inputs = self.locate_inputs(data)
        files = [file for path in inputs for file in [path, *sorted(path.rglob("*"))]]
        key = digest(repr(self), digest_files(Path(__file__), *filter(Path.is_file, files)))
        if read_json(folder / "key.json") != key:
            remove(folder)
            make_folder(folder)
            self._write(inputs, folder)
            write_atomic(folder / "key.json", json.dumps(key).encode())
        return folder

    @abstractmethod
    def _write(self, inputs: list[Path], folder: Path) -> None:
        """Write the frames and the ground truth into an empty folder."""


def locate_truth(dataset: Path) -> Path:
    """Return the file of the ground truth, given a result of `Clip.prepare`."""
    return dataset / "truth.npz" if dataset.is_dir() else dataset


@dataclass(frozen=True)
class StoredClip(Clip):
    """A clip that `omni benchmark` reads as it is: a folder, or a file with the `suffix` .npz."""

    suffix: str = ""

    def locate_inputs(self, data: Path) -> list[Path]:  # noqa: D102
        return [data / self.folder / f"{self.name}{self.suffix}"]

    def prepare(self, data: Path, cache: Path) -> Path:  # noqa: D102
        return self.locate_inputs(data)[0]


@dataclass(frozen=True, kw_only=True)
class GeneratedClip(_CachedClip):
    """A clip of the scene `name` from `scripts.synthetic`.

    Attributes:
        num_frames: Length of the clip.
        size: Frame size (H, W).
        num_queries: Number of queries in each of four frames.
        queried: Where the queries lie: at random `pixels`, at those of the `objects`, or at the
            strongest `corners`, which a compositor would choose. A regular grid would coincide with
            the nodes of the dense tracks, and miss their interpolation.
        crf: Constant rate factor of the video, where 0 is lossless.
    """

    folder: str = "generated"
    num_frames: int
    size: tuple[int, int]
    num_queries: int
    queried: str = "pixels"
    crf: int = 0

    def locate_inputs(self, data: Path) -> list[Path]:  # noqa: D102
        return sorted(Path(synthetic.__file__).parent.glob("*.py"))

    def prepare(self, data: Path, cache: Path) -> Path:  # noqa: D102
        return super().prepare(data, cache) / f"{self.name}.npz"

    def _write(self, inputs: list[Path], folder: Path) -> None:
        clip = make_clip(self.name, self.num_frames, self.size)
        queries = np.float32(self._choose_queries(clip))
        tracks, visible = clip.track(queries)
        truth = {"tracks": tracks, "visible": visible, "query_points": queries, "size": self.size}
        np.savez(folder / f"{self.name}.npz", **truth)
        write_video(folder / f"{self.name}.mp4", clip.video, FPS, crf=self.crf)

    def _choose_queries(self, clip: SyntheticClip) -> np.ndarray:
        """Return (N, 3) queries (t, y, x) at pixel centers."""
        rng = np.random.default_rng(0)
        queries = []
        for t in choose_query_frames(self.num_frames):
            if self.queried == "corners":
                pixels = _find_corners(clip.video[t], self.num_queries)
            elif self.queried == "objects":
                pixels = rng.permutation(np.argwhere(clip.segmentation[t]))[: self.num_queries]
            else:
                pixels = rng.integers(self.size, size=(self.num_queries, 2))
            queries += [(t, y + 0.5, x + 0.5) for y, x in pixels]
        return np.array(queries)


def _find_corners(frame: np.ndarray, count: int) -> np.ndarray:
    """Return the rows and columns (N, 2) of the strongest Shi-Tomasi corners."""
    gray = cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY)
    xy = cv2.goodFeaturesToTrack(gray, count, 0.01, len(gray) / 25, blockSize=7)
    return xy.reshape(-1, 2)[:, ::-1]


@dataclass(frozen=True)
class AnnotatedVideo(_CachedClip):
    """Some frames of a `video.mp4`, with the positions of a few points in `truth.npz`.

    Attributes:
        frames: Consecutive frames, which are copied without loss.
        all_pairs: Whether a point is queried at each of its annotations, as in DyCheck's PCK-T,
            instead of at its first.
    """

    frames: range
    all_pairs: bool = False

    def locate_inputs(self, data: Path) -> list[Path]:  # noqa: D102
        return [data / self.folder / self.name / name for name in ("video.mp4", "truth.npz")]

    def _write(self, inputs: list[Path], folder: Path) -> None:
        video_path, truth_path = inputs
        excerpt = DataConfig(start=self.frames.start, stop=self.frames.stop)
        _write_frames(folder, open_video(video_path, excerpt))

        truth = load_truth(truth_path)
        xy = truth.tracks[:, self.frames]
        known = truth.known[:, self.frames]
        rows, starts = np.nonzero(known if self.all_pairs else known & (known.cumsum(1) == 1))
        np.savez(
            folder / "truth.npz",
            tracks=xy[rows],
            visible=known[rows],
            annotated=known[rows],
            query_points=np.c_[starts, xy[rows, starts, ::-1]],
            size=truth.size,
        )


@dataclass(frozen=True)
class LabeledVideo(_CachedClip):
    """Some `frames` of a video in the dataset `video`, whose label maps become `labels.npz`.

    The ground truth holds only queries, which are random pixels of the first frame. Nothing that
    the tracker reads depends on the labels.
    """

    frames: range

    def locate_inputs(self, data: Path) -> list[Path]:  # noqa: D102
        return [data / "video" / f"{self.name}.mp4", data / self.folder / f"{self.name}.npz"]

    def _write(self, inputs: list[Path], folder: Path) -> None:
        video_path, labels_path = inputs
        video = open_video(video_path, DataConfig(start=self.frames.start, stop=self.frames.stop))
        _write_frames(folder, video)
        shutil.copyfile(labels_path, folder / "labels.npz")

        size = video.size
        xy = np.random.default_rng(0).integers(size[::-1], size=(LABELED_VIDEO_QUERIES, 2)) + 0.5
        tracks = np.repeat(xy[:, None], len(self.frames), axis=1)
        known = np.zeros(tracks.shape[:2], bool)
        known[:, 0] = True
        np.savez(folder / "truth.npz", tracks=tracks, visible=known, annotated=known, size=size)


def _write_frames(folder: Path, video: VideoSource) -> None:
    make_folder(folder / "frames")
    for t, image in enumerate(video):
        write_png(folder / "frames" / f"{t:05d}.png", image)


@dataclass(frozen=True)
class FullLengthClip(_CachedClip):
    """A clip of the dataset `davis`, joined with its remaining JPEG frames.

    The folder of the latter also holds `last.npz`. Its arrays `last_xy` (N, 2), `last_visible` (N,)
    and `last_known` (N,) annotate the last frame.
    """

    def locate_inputs(self, data: Path) -> list[Path]:  # noqa: D102
        return [data / "davis" / self.name, data / self.folder / self.name]

    def _write(self, inputs: list[Path], folder: Path) -> None:
        head, rest = inputs
        frames = [*sorted(head.glob("frames/*.jpg")), *sorted(rest.glob("*.jpg"))]
        make_folder(folder / "frames")
        for frame in frames:
            shutil.copyfile(frame, folder / "frames" / frame.name)
        truth = _extend_truth(head / "truth.npz", rest / "last.npz", len(frames))
        np.savez(folder / "truth.npz", **truth)


def _extend_truth(head_path: Path, last_path: Path, num_frames: int) -> dict[str, np.ndarray]:
    """Return the arrays of a ground truth that covers the first frames and the last one."""
    head = load_truth(head_path)
    last = read_arrays(last_path, ("last_xy", "last_visible", "last_known"))
    padding = (0, 0), (0, num_frames - head.visible.shape[1])
    tracks = np.pad(head.tracks, (*padding, (0, 0)), constant_values=np.nan)
    visible, annotated = np.pad(head.visible, padding), np.pad(head.annotated, padding)
    known = annotated[:, -1] = last["last_known"]
    tracks[known, -1], visible[known, -1] = last["last_xy"][known], last["last_visible"][known]
    arrays = {"tracks": tracks, "visible": visible, "annotated": annotated}
    return arrays | {"query_points": head.query_points, "size": np.array(head.size)}
