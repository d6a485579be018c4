"""Generate and assemble clips in the layouts of `omni.evaluation.datasets`."""

import json
import shutil
from dataclasses import asdict, dataclass
from pathlib import Path

import cv2
import numpy as np

from omni.evaluation.truth import load_truth
from omni.io.images.encoding import write_png
from omni.io.video.source import VideoSource, open_video
from omni.io.video.writing import write_video
from omni.runtime.archives import read_arrays
from omni.runtime.files import make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest, digest_files
from scripts import synthetic
from scripts.make_demo import FPS, choose_query_frames
from scripts.synthetic.clip import make_clip

__all__ = ["GeneratedClip", "assemble_full_length", "cut_excerpt", "cut_labeled_clip"]

DITHERED_FRACTION = 0.01
"""Fraction of a video's values that a seed changes by one gray level."""
LABELED_CLIP_QUERIES = 3072
"""Number of random pixels that are queried in a clip with label maps."""


@dataclass(frozen=True)
class GeneratedClip:
    """A clip of a scene from `scripts.synthetic`.

    Attributes:
        scene: Name of the scene.
        num_frames: Length of the clip.
        size: Frame size (H, W).
        num_queries: Number of random pixels that are queried in each of four frames. A regular grid
            would coincide with the nodes of the dense tracks, and miss their interpolation.
        crf: Quality of the video. Only 0, which is lossless, gives the same frames every time.
        corners: Whether to query the strongest corners instead, as a compositor would.
    """

    scene: str
    num_frames: int
    size: tuple[int, int]
    num_queries: int
    crf: int = 0
    corners: bool = False

    def write(self, parent: Path, seed: int) -> Path:
        """Render the clip into a folder of `parent` unless it is up to date, and return the folder.

        Every seed but 0 dithers the video invisibly. Flow and segmentation take no seed, but they
        amplify rounding errors, which differ between processors and between equivalent programs.
        """
        folder = parent / f"{self.scene}-{self.size[0]}-seed{seed}"
        sources = [Path(__file__), *sorted(Path(synthetic.__file__).parent.glob("*.py"))]
        key = digest(asdict(self), FPS, digest_files(*sources))
        if read_json(folder / "key.json") == key:
            return folder
        remove(folder)
        make_folder(folder)
        clip = make_clip(self.scene, self.num_frames, self.size)
        queries = self._find_corners(clip.video) if self.corners else self._draw_queries()
        tracks, visible = clip.track(queries)
        truth = {"tracks": tracks, "visible": visible, "query_points": queries, "size": self.size}
        np.savez(folder / f"{self.scene}.npz", **truth)
        video = _dither(clip.video, seed) if seed else clip.video
        write_video(folder / f"{self.scene}.mp4", video, FPS, crf=self.crf)
        write_atomic(folder / "key.json", json.dumps(key).encode())
        return folder

    def _draw_queries(self) -> np.ndarray:
        """Return (N, 3) queries (t, y, x) at pixel centers."""
        frames = np.repeat(choose_query_frames(self.num_frames), self.num_queries)
        pixels = np.random.default_rng(0).integers(self.size, size=(len(frames), 2))
        return np.column_stack([frames, pixels + 0.5]).astype(np.float32)

    def _find_corners(self, video: np.ndarray) -> np.ndarray:
        """Return (N, 3) queries (t, y, x) at Shi-Tomasi corners."""
        queries = []
        for t in choose_query_frames(self.num_frames):
            gray = cv2.cvtColor(video[t], cv2.COLOR_RGB2GRAY)
            xy = cv2.goodFeaturesToTrack(gray, self.num_queries, 0.01, len(gray) / 25, blockSize=7)
            queries += [(t, y + 0.5, x + 0.5) for x, y in xy.reshape(-1, 2)]
        return np.array(queries, np.float32)


def _dither(video: np.ndarray, seed: int) -> np.ndarray:
    changed = np.random.default_rng(seed).random(video.shape, np.float32) < DITHERED_FRACTION
    return video ^ changed


def cut_excerpt(source: Path, frames: range, folder: Path) -> None:
    """Copy some frames of a clip without loss, unless that is up to date.

    Each point is queried in the first of them in which it is annotated.

    Args:
        source: Folder with `video.mp4` and `truth.npz`.
        frames: Consecutive frames of it.
        folder: Folder of the excerpt, which is replaced.

    Raises:
        OmniError: A file is missing or damaged.
    """
    truth = load_truth(source / "truth.npz")
    video = open_video(source / "video.mp4", frames.start, frames.stop)
    key = digest(video.fingerprint, digest_files(source / "truth.npz", Path(__file__)))
    if read_json(folder / "key.json") == key:
        return
    _replace_with_frames(folder, video)
    xy, known = truth.tracks[:, frames], truth.known[:, frames]
    queries = np.c_[known.argmax(1), xy[np.arange(len(xy)), known.argmax(1), ::-1]]
    arrays = {"tracks": xy, "visible": known, "annotated": known, "query_points": queries}
    np.savez(folder / "truth.npz", **arrays, size=truth.size)
    write_atomic(folder / "key.json", json.dumps(key).encode())


def cut_labeled_clip(source: Path, labels: Path, frames: range, folder: Path) -> None:
    """Copy some frames of a video without loss, and its label maps, unless that is up to date.

    The ground truth holds only queries, which are random pixels of the first frame. Nothing that
    the tracker reads depends on the labels.

    Args:
        source: Video file.
        labels: File of `tabletop.LabelMaps`, which becomes `labels.npz`.
        frames: Consecutive frames of the video.
        folder: Folder of the clip, which is replaced.

    Raises:
        OmniError: A file is missing or damaged.
    """
    video = open_video(source, frames.start, frames.stop)
    key = digest(video.fingerprint, digest_files(labels, Path(__file__)))
    if read_json(folder / "key.json") == key:
        return
    _replace_with_frames(folder, video)
    shutil.copyfile(labels, folder / "labels.npz")

    height, width = video.size
    xy = np.random.default_rng(0).integers((width, height), size=(LABELED_CLIP_QUERIES, 2)) + 0.5
    tracks = np.repeat(xy[:, None], len(frames), axis=1)
    known = np.zeros(tracks.shape[:2], bool)
    known[:, 0] = True
    np.savez(folder / "truth.npz", tracks=tracks, visible=known, annotated=known, size=video.size)
    write_atomic(folder / "key.json", json.dumps(key).encode())


def _replace_with_frames(folder: Path, video: VideoSource) -> None:
    remove(folder)
    make_folder(folder / "frames")
    for t, image in enumerate(video):
        write_png(folder / "frames" / f"{t:05d}.png", image)


def assemble_full_length(head: Path, rest: Path, folder: Path) -> None:
    """Join the first frames of a clip with its remaining ones, unless that is up to date.

    Args:
        head: Folder with JPEG files in `frames/`, and `truth.npz`.
        rest: Folder with the remaining JPEG files, and `last.npz`. Its arrays `last_xy` (N, 2),
            `last_visible` (N,) and `last_known` (N,) annotate the last frame.
        folder: Folder of the whole clip, which is replaced.

    Raises:
        OmniError: A file is missing or unreadable.
    """
    frames = [*sorted(head.glob("frames/*.jpg")), *sorted(rest.glob("*.jpg"))]
    truths = head / "truth.npz", rest / "last.npz"
    key = digest(digest_files(*frames, *truths))
    if read_json(folder / "key.json") == key:
        return
    truth = _extend_truth(*truths, len(frames))
    remove(folder)
    make_folder(folder / "frames")
    for frame in frames:
        shutil.copyfile(frame, folder / "frames" / frame.name)
    np.savez(folder / "truth.npz", **truth)
    write_atomic(folder / "key.json", json.dumps(key).encode())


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
