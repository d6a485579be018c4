"""Load datasets of videos with ground-truth tracks.

A dataset is one of the following, or a folder of them:

- a folder with `frames/`, `truth.npz` and optionally `masks/`;
- an `.npz` with ground truth, and either the array `video` or an `.mp4` of the same name beside it;
- an official TAP-Vid pickle.

Videos inside an `.npz` or a pickle are unpacked once into the first layout, without loss.
"""

import io
import json
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from fnmatch import fnmatchcase
from functools import cached_property, lru_cache, partial
from pathlib import Path

import numpy as np
from PIL import Image

from omni.errors import OmniError
from omni.evaluation.tapvid import PickledClip, read_tapvid
from omni.evaluation.truth import Truth, convert_tapvid, load_truth
from omni.io.images.encoding import encode_image
from omni.io.video.source import open_video
from omni.runtime.archives import read_arrays
from omni.runtime.files import atomic_path, make_folder, read_json, remove, write_atomic
from omni.runtime.hashing import digest
from omni.runtime.progress import progress_bar

__all__ = ["Clip", "load_clips", "resize_clip"]

_PickleReader = Callable[[Path], dict[str, PickledClip]]


@dataclass(frozen=True)
class Clip:
    """A video with ground-truth tracks.

    Attributes:
        name: Clip name, unique among the clips loaded together and safe as a file name.
        frames: Folder of frames, or video file.
        truth_path: `.npz` with the ground truth.
        source: File or folder of the dataset that contains the clip.
        masks: Folder of ground-truth object masks, if there are any.
    """

    name: str
    frames: Path
    truth_path: Path
    source: Path
    masks: Path | None = None

    @cached_property
    def truth(self) -> Truth:
        """Ground truth, read on first use."""
        return load_truth(self.truth_path)


def load_clips(datasets: Sequence[Path], cache: Path, patterns: Sequence[str] = ()) -> list[Clip]:
    """Find the clips of datasets, and unpack the selected ones where necessary.

    Clips of a pickled list are named `FILE-INDEX`. Where names collide, each is prefixed with the
    name of its dataset.

    Args:
        datasets: Files or folders, in the layouts listed in the module docstring.
        cache: Folder for unpacked clips, which are replaced when their source changes.
        patterns: Names or shell-style patterns of the clips to load; empty selects all.

    Raises:
        OmniError: A dataset is missing, empty or damaged, or a pattern matches no clip.
    """
    read = lru_cache(maxsize=1)(read_tapvid)  # each pickle takes gigabytes of memory
    sources = dict.fromkeys(path for dataset in datasets for path in _find_sources(dataset))
    entries = [(path, *entry) for path in sources for entry in _list_clips(path, cache, read)]
    counts = Counter(name.lower() for _, name, _ in entries)
    loaders = {}
    for path, name, unpack in entries:
        dataset = path.stem if path.suffix == ".pkl" else path.parent.name
        unique = name if counts[name.lower()] == 1 else _sanitize_name(f"{dataset}-{name}")
        if unique in loaders:
            raise OmniError(f"two clips are named {unique}: rename the one in {path}")
        loaders[unique] = unpack
    names = _select_names(list(loaders), patterns)
    clips = []
    with progress_bar("loading", len(names), unit="clips") as bar:
        for name in names:
            clips.append(replace(loaders[name](), name=name))
            bar.update()
    return clips


def resize_clip(clip: Clip, size: tuple[int, int], cache: Path) -> Clip:
    """Resize the frames to `size` (H, W) with a Lanczos filter, as the TAP-Vid reader does.

    The ground truth keeps its own size, and the result has no masks.

    Raises:
        OmniError: The size is not positive, or the video cannot be read.
    """
    if min(size) < 1:
        raise OmniError(f"invalid size {size[1]} x {size[0]} (width x height): use positive values")
    video = open_video(clip.frames)
    name = f"{clip.name}-{digest(str(clip.frames), size)}"
    frames = _open_cache(cache / name, video.fingerprint) / "frames"
    if not frames.is_dir():
        images = (
            Image.fromarray(frame).resize(size[::-1], Image.Resampling.LANCZOS) for frame in video
        )
        with atomic_path(frames) as temporary:
            _write_images(temporary, map(np.asarray, images))
    return replace(clip, frames=frames, masks=None)


def _find_sources(dataset: Path) -> list[Path]:
    def is_source(path: Path) -> bool:
        packed = path.suffix in (".npz", ".pkl") and not path.name.startswith(".")
        return packed or (path / "truth.npz").is_file()

    if not dataset.exists():
        raise OmniError(f"dataset {dataset} does not exist: check the path")
    root = dataset.resolve() if dataset.is_dir() else dataset.parent.resolve() / dataset.name
    sources = [root] if is_source(root) else sorted(filter(is_source, root.glob("*")))
    if not sources:
        raise OmniError(
            f"no clips in {dataset}: expected TAP-Vid .pkl files, .npz files with video and "
            "tracks, or folders with frames/ and truth.npz"
        )
    return sources


def _list_clips(
    path: Path, cache: Path, read: _PickleReader
) -> Iterator[tuple[str, Callable[[], Clip]]]:
    """Yield the name of each clip in a source, and a function that loads the clip."""
    name = _sanitize_name(path.name if path.is_dir() else path.stem)
    if path.is_dir():
        yield name, partial(_open_folder, path, path)
        return
    status = path.stat()
    version = digest(status.st_size, status.st_mtime_ns, status.st_ctime_ns)
    folder = _open_cache(cache / f"{name}-{digest(str(path))}", version)
    if path.suffix == ".npz":
        video = path.with_suffix(".mp4")
        yield name, partial(_unpack_npz, path, video, folder / name)
        return
    keys = read_json(folder / "names.json")
    if not isinstance(keys, list):
        keys = list(read(path))
        write_atomic(folder / "names.json", json.dumps(keys).encode())
    for index, key in enumerate(keys):
        unpack = partial(_unpack_pickled, path, key, folder / str(index), read)
        yield _sanitize_name(f"{name}-{key}" if key.isdigit() else key), unpack


def _sanitize_name(name: str) -> str:
    return re.sub(r"[^\w.-]+", "_", name)[-100:].strip("._") or "clip"


def _select_names(names: list[str], patterns: Sequence[str]) -> list[str]:
    for pattern in patterns:
        if not any(fnmatchcase(name, pattern) for name in names):
            choices = ", ".join(names[:30]) + (", ..." if len(names) > 30 else "")
            raise OmniError(f"no clip matches {pattern!r}: choose from {choices}")
    return [name for name in names if any(fnmatchcase(name, p) for p in patterns or ["*"])]


def _open_cache(folder: Path, version: str) -> Path:
    """Create a cache folder, emptying it if it holds another version of its source."""
    if read_json(folder / "version.json") != version:
        remove(folder)
        make_folder(folder)
        write_atomic(folder / "version.json", json.dumps(version).encode())
    return folder.resolve()


def _open_folder(folder: Path, source: Path) -> Clip:
    masks = folder / "masks" if (folder / "masks").is_dir() else None
    return Clip(folder.name, folder / "frames", folder / "truth.npz", source, masks)


def _unpack_npz(path: Path, video_file: Path, folder: Path) -> Clip:
    if not folder.is_dir():
        truth = load_truth(path)
        arrays = read_arrays(path, () if video_file.is_file() else ("video",))
        if "video" not in arrays:
            return Clip(path.stem, video_file, path, path)
        video = _check_video(arrays["video"], str(path))
        labels = arrays.get("segmentation")
        with atomic_path(folder) as temporary:
            _write_images(temporary / "frames", video)
            if labels is not None and labels.shape == video.shape[:3]:
                _write_images(temporary / "masks", labels.astype(np.uint8))
            _write_truth(temporary, truth)
    return _open_folder(folder, path)


def _unpack_pickled(path: Path, key: str, folder: Path, read: _PickleReader) -> Clip:
    if not folder.is_dir():
        clip = read(path)[key]
        context = f"{path}, clip {key:.40}"
        if clip.video is None or not 0 < len(clip.video) == clip.points.shape[1]:
            raise OmniError(f"{context}: video must hold one image for each frame of points")
        with atomic_path(folder) as temporary:
            if isinstance(clip.video, np.ndarray) and clip.video.ndim == 4:
                _write_images(temporary / "frames", _check_video(clip.video, context))
                size = clip.video.shape[1:3]
            else:
                size = _write_jpegs(temporary / "frames", clip.video, context)
            _write_truth(temporary, convert_tapvid(path, clip, size))
    return _open_folder(folder, path)


def _check_video(video: np.ndarray, context: str) -> np.ndarray:
    if video.shape[3:] != (3,) or video.dtype != np.uint8 or not video.size:
        raise OmniError(
            f"{context}: video must be (T, H, W, 3) uint8, not {video.shape} {video.dtype}"
        )
    return video


def _write_images(folder: Path, images: Iterable[np.ndarray]) -> None:
    folder.mkdir(parents=True)
    for t, image in enumerate(images):
        (folder / f"{t:05d}.png").write_bytes(encode_image(image, ".png", compress_level=1))


def _write_jpegs(folder: Path, frames: Iterable[bytes], context: str) -> tuple[int, int]:
    """Write encoded frames unchanged, and return their size (H, W)."""
    folder.mkdir(parents=True)
    for t, data in enumerate(frames):
        try:
            width, height = Image.open(io.BytesIO(data), formats=["JPEG"]).size
        except OSError, ValueError, Image.DecompressionBombError:
            raise OmniError(
                f"{context}: frame {t} is not a valid JPEG image; recreate the file"
            ) from None
        (folder / f"{t:05d}.jpg").write_bytes(data)
    return height, width


def _write_truth(folder: Path, truth: Truth) -> None:
    arrays = {name: value for name, value in asdict(truth).items() if value is not None}
    arrays.pop("timeline", None)  # the frames in the folder are numbered from 0
    np.savez(folder / "truth.npz", **arrays)
