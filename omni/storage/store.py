"""The on-disk contract between preprocessing and everything after it: the run folder's store.

    RUN/manifest.json          format version, source, planned stages, one record per finished stage
    RUN/store/frames.npy       (T, h, w, 3) uint8, processing resolution
    RUN/store/masks.npy        (T, h, w) uint8 object labels, 0 background (only with masks)
    RUN/store/flow.npy         (P, 2) int16, pixels x FLOW_SCALE, source to target, see `PairMaps`
    RUN/store/evidence.npy     (P,) uint8 of the same P pixels, see `pack_evidence`
    RUN/store/chained.npy      (P, 2) int16, reliable direct or chained flow (only with flow.chain)
    RUN/store/descriptors.npy  (T, C, r, c) int8, what patches look like (only with weights)
    RUN/store/motion.npz       global motion of the frames, found from all this on first use
    RUN/store/structure-*.npz  what rests and how the camera moved, likewise

Letters: T frames, K ordered frame pairs, h x w processing size, P pixels with flow. A stage writes
`NAME.partial.npy` and the checksum of every finished item, so that an interrupted one continues
with what is truly on disk; only a finished one is renamed and entered in the manifest, under a key
that hashes its inputs and settings. Nothing is ever overwritten in place: where another process
maps the old file, which Windows does not let go then, the new one is called `NAME.XXXXXXXX.npy`, as
the manifest says. All paths are relative to the run folder, and nothing read here is trusted:
checksums, shapes and ranges are checked when a store is opened.
"""

import logging
import math
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import cv2
import numpy as np

from omni.core.region import Region
from omni.core.timeline import Timeline
from omni.errors import DamagedError, OmniError
from omni.runtime.files import (
    is_intact,
    load_cached_arrays,
    make_write_error,
    save_cached_arrays,
)
from omni.runtime.hashing import digest
from omni.runtime.memory import release_pages
from omni.storage.codec import PairMaps
from omni.storage.layout import RunPaths
from omni.storage.lock import require_lock
from omni.storage.manifest import VideoRecord, read_manifest, write_manifest
from omni.storage.stage import Stage

__all__ = ["UNKNOWN_LABEL", "Store", "assign_shots", "serialize_timeline"]

log = logging.getLogger(__name__)


UNKNOWN_LABEL = 255
"""Mask label of pixels that the user left open."""

_REQUIRED_STAGES = {"frames", "flow", "evidence"}


class Store:
    """Reads and writes one run folder. Arrays are memory-mapped on first use; writing to one
    changes only this process's copy (torch refuses to wrap read-only memory).

    Raises:
        OmniError: the folder is not a run folder, was written by a newer version, or damaged.
    """

    def __init__(self, run: Path | str):
        self.run = Path(run)
        self.folder = RunPaths(self.run).store
        self._arrays: dict[str, np.ndarray] = {}
        self._maps: dict[str, PairMaps] = {}
        self.manifest = read_manifest(self.run)

    @classmethod
    def open(cls, run: Path | str) -> "Store":
        """The store of a run whose preprocessing is finished, checked as a whole.

        Raises:
            OmniError: not finished, damaged, or its parts do not fit each other.
        """
        if not Path(run).is_dir():
            raise OmniError(f"run folder {run} does not exist: make one with `omni optimize VIDEO`")
        store = cls(run)
        store.check()
        return store

    def check(self) -> None:
        """Check that preprocessing is finished and everything is as it was written.

        Raises:
            OmniError: not finished, damaged, or its parts do not fit each other.
        """
        run = self.run
        if not _REQUIRED_STAGES <= self.manifest["stages"].keys():
            raise OmniError(
                f"{run} holds no finished preprocessing: run `omni preprocess VIDEO -o {run}` first"
            )
        for stage in self.manifest["stages"]:
            if not self.has(stage):
                raise DamagedError(
                    f"{self.file(stage)} is missing or damaged (its checksum differs): "
                    f"run `omni optimize VIDEO -o {run}` to rebuild it"
                )
        if not self._fits():
            raise DamagedError(
                f"{run / 'manifest.json'} does not describe the arrays in {self.folder}: "
                f"delete it and run `omni optimize VIDEO -o {run}` to rebuild the store"
            )

    @classmethod
    def create(cls, run: Path | str) -> "Store":
        """The store of a run folder to write into; what is damaged there is computed again.

        Raises:
            OmniError: written by a newer version.
        """
        try:
            store = cls(run)
        except DamagedError:
            path = RunPaths(Path(run)).manifest
            log.warning("%s is damaged: preprocessing starts anew", path)
            path.unlink()
            store = cls(run)
        store._remove_replaced()
        return store

    def _remove_replaced(self) -> None:
        """Remove arrays that were replaced by others while a process mapped them."""
        for path in self.folder.glob("*.npy"):
            record = self.manifest["stages"].get(path.name.partition(".")[0])
            if record is not None and path.name not in record["files"]:
                with suppress(OSError):
                    path.unlink()

    @property
    def pending(self) -> set[str]:
        """Names of the stages that are required or were planned, but are not finished."""
        planned = self.manifest.get("planned", ())
        return _REQUIRED_STAGES.union(planned).difference(self.manifest["stages"])

    def has(self, stage: str, key: str | None = None) -> bool:
        """Whether `stage` is finished (under this `key`) and its files are as they were written."""
        record = self.manifest["stages"].get(stage)
        if record is None or (key is not None and record["key"] != key):
            return False
        return all(
            is_intact(self.folder / name, file["bytes"], file["crc32"])
            for name, file in record["files"].items()
        )

    def file(self, name: str) -> Path:
        """The file of an array of a finished stage of the same name."""
        record = self.manifest["stages"].get(name, {"files": {}})
        named = (file for file in record["files"] if file.partition(".")[0] == name)
        return self.folder / next(named, f"{name}.npy")

    def _fits(self) -> bool:
        """Whether manifest and arrays, which are not trusted, agree with each other."""
        try:
            video = VideoRecord.model_validate(self.manifest.get("video"))
            stages, pairs = self.manifest["stages"], self.pairs
            video_shape = video.num_frames, *self.size
            num_pixels = PairMaps.layout(pairs, self.size)[-1]
            expected: dict[str, tuple[tuple[int, ...], type]] = {
                "frames": ((*video_shape, 3), np.uint8),
                "masks": (video_shape, np.uint8),
                "flow": ((num_pixels, 2), np.int16),
                "chained": ((num_pixels, 2), np.int16),
                "evidence": ((num_pixels,), np.uint8),
            }
            if self.descriptors is not None:
                expected["descriptors"] = (video.num_frames, *self.descriptors.shape[1:4]), np.int8
            arrays_match = all(
                self.file(name).name in stages[name]["files"]
                and (self._array(name).shape, self._array(name).dtype) == expected[name]
                for name in expected.keys() & stages.keys()
            )
        except (ValueError, AttributeError):  # np.load returns no array if the file is an archive
            return False
        gaps = np.unique(np.abs(pairs[:, 1] - pairs[:, 0])).tolist()
        return (
            arrays_match
            and bool((pairs < video.num_frames).all())
            and all(str(gap) in self.meta("evidence")["sigma"] for gap in gaps)
        )

    def meta(self, stage: str) -> dict[str, Any]:
        """What a finished stage noted about its output."""
        return self.manifest["stages"][stage]["meta"]

    @contextmanager
    def stage(
        self, name: str, key: str, arrays: dict[str, tuple], items: int | Sequence[int]
    ) -> Iterator[Stage]:
        """Write (or continue to write) a stage's arrays; enter it in the manifest on a clean exit.

        Args:
            name: the stage's name in the manifest.
            key: hash of its inputs and settings.
            arrays: name to (shape, dtype) of each array.
            items: number of independently resumable items, or where each begins (see `Stage`).

        An exception or interruption inside leaves the finished items on disk for the next try.
        """
        record = self.manifest["stages"].get(name)
        if record is not None and record["key"] == key:
            log.warning("%s in %s is damaged: computing it again", name, self.folder)
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            self._forget(name)
            stage = Stage(self.folder, key, arrays, items)
        except OSError as error:
            raise make_write_error(self.folder, error) from None
        try:
            yield stage
        except BaseException as error:
            stage.release()
            # Notebooks keep the last error, and with it the arrays in the frames that it passed.
            traceback.clear_frames(error.__traceback__)
            raise
        require_lock(self.run)
        self._record(name, key, stage.close(), stage.meta)
        stage.forget()

    def load_or_compute(
        self,
        name: str,
        settings: object,
        shapes: Mapping[str, tuple[int, ...]],
        find: Callable[[], Sequence[np.ndarray]],
    ) -> Sequence[np.ndarray]:
        """Arrays of floats that follow from the stages, found once and then kept beside them.

        They are found anew where their file is damaged, or was made from something else.

        Args:
            name: of the file, without its ending.
            settings: whatever else they depend on, as `digest` takes it.
            shapes: of the arrays by their names, in their order; -1 for any length.
            find: computes them.
        """
        path = self.folder / f"{name}.npz"
        key = digest(settings, {name: one["key"] for name, one in self.manifest["stages"].items()})
        with suppress(KeyError, ValueError):
            kept = load_cached_arrays(path, key)
            read = [kept[each].reshape(shape) for each, shape in shapes.items()]
            if all(each.dtype.kind == "f" and np.isfinite(each).all() for each in read):
                return read
        found = find()
        save_cached_arrays(path, key, dict(zip(shapes, found, strict=True)))
        return found

    def release(self) -> None:
        """Give back the memory of what was read of the arrays: see `release_pages`."""
        release_pages(self._arrays.values())

    def update_manifest(self, **values: Any) -> None:
        """Set top-level manifest entries (source, video facts) and write it."""
        self.manifest.update(values)
        self._write_manifest()

    def _forget(self, name: str) -> None:
        if self.manifest["stages"].pop(name, None) is not None:
            self._arrays.clear()
            self._maps.clear()
            self._write_manifest()

    def _record(self, name: str, key: str, files: dict, meta: dict) -> None:
        self.manifest["stages"][name] = {"key": key, "files": files, "meta": meta}
        self._write_manifest()

    def _write_manifest(self) -> None:
        require_lock(self.run)
        write_manifest(self.run, self.manifest)

    def _array(self, name: str) -> np.ndarray:
        if name not in self._arrays:
            path = self.file(name)
            try:
                self._arrays[name] = np.load(path, mmap_mode="c", allow_pickle=False)
            except Exception as error:  # a hostile header can fail anywhere in numpy's parser
                reason = " ".join(str(error).split())[:200]
                raise DamagedError(
                    f"{path} cannot be read ({reason}): run `omni preprocess` again"
                ) from None
        return self._arrays[name]

    @property
    def frames(self) -> np.ndarray:
        """(T, h, w, 3) uint8 RGB."""
        return self._array("frames")

    @property
    def masks(self) -> np.ndarray | None:
        """(T, h, w) uint8 labels, 255 unknown, or None where the user gave none."""
        return self._array("masks") if self.has("masks") else None

    @property
    def flow(self) -> PairMaps:
        """A map (h, w, 2) int16 for each pair, see `decode_flow`; coarser over longer gaps."""
        return self._pair_maps("flow")

    @property
    def consistency(self) -> PairMaps:
        """A map (h, w) uint8 for each pair, see `unpack_evidence`, at the same pixels."""
        return self._pair_maps("evidence")

    @property
    def chained(self) -> PairMaps | None:
        """Reliable direct or chained flow, NO_FLOW elsewhere; None unless `flow.chain` is set."""
        return self._pair_maps("chained") if "chained" in self.manifest["stages"] else None

    def _pair_maps(self, name: str) -> PairMaps:
        if name not in self._maps:
            self._maps[name] = PairMaps(self._array(name), self.pairs, self.size)
        return self._maps[name]

    @property
    def descriptors(self) -> np.ndarray | None:
        """(T, C, r, c) of r x c patches, see `decode_descriptors`, or None where there are none."""
        return self._array("descriptors") if "descriptors" in self.manifest["stages"] else None

    @property
    def pairs(self) -> np.ndarray:
        """(K, 2) int64 source and target frame of each flow."""
        return np.asarray(self.meta("flow")["pairs"], dtype=np.int64).reshape(-1, 2)

    @property
    def size(self) -> tuple[int, int]:
        """(h, w) processing size."""
        return tuple(self.frames.shape[1:3])

    @property
    def video_size(self) -> tuple[int, int]:
        """(H, W) of the original video, in which all results are expressed."""
        return tuple(self.manifest["video"]["size"])

    @property
    def region(self) -> Region:
        """The part of the video that is processed: all of it where nothing else was asked for."""
        height, width = self.video_size
        x, y, *sides = self.manifest["video"].get("region", (0, 0, width, height))
        return Region((height, width), (x, y), (sides[1], sides[0]), self.size)

    def to_video_size(self, frame: np.ndarray) -> np.ndarray:
        """One of `frames` at the video's size, black where that was not processed."""
        size = self.region.extent[::-1]
        return self.region.paste(cv2.resize(frame, size, interpolation=cv2.INTER_CUBIC))

    @property
    def num_frames(self) -> int:
        """T."""
        return len(self.frames)

    @property
    def shots(self) -> np.ndarray:
        """(T,) shot of each frame; one that returns after others keeps its number."""
        meta = self.meta("frames")
        return assign_shots(meta["cuts"], meta["shots"], self.num_frames)

    @property
    def timeline(self) -> Timeline:
        """How the footage counts the frames."""
        video, count = self.manifest["video"], self.num_frames
        fps = math.nan if video["fps"] is None else float(video["fps"])
        plain = Timeline.uniform(count, fps)
        frames = video["frames"]
        seconds = plain.seconds if frames["seconds"] is None else frames["seconds"]
        return Timeline(
            plain.times,
            np.asarray(frames["numbers"], np.float64),
            np.asarray(frames["positions"], np.float64),
            np.asarray(seconds, np.float64),
            np.asarray(frames["names"], str),
            fps,
            frames["first"],
        )


def assign_shots(cuts: Sequence[int], numbers: Sequence[int], num_frames: int) -> np.ndarray:
    """The shot (T,) of each frame, from the first frames of new ones and the numbers of all.

    >>> shots_of([2, 3], [0, 1, 0], 5).tolist()
    [0, 0, 1, 0, 0]
    """
    return np.array(numbers)[np.searchsorted(cuts, np.arange(num_frames), "right")]


def serialize_timeline(timeline: Timeline) -> dict[str, Any]:
    """What the manifest says under `video` of how the footage counts its frames."""
    is_known = math.isfinite(timeline.fps)
    return {
        "fps": timeline.fps if is_known else None,
        "frames": {
            "numbers": timeline.numbers.tolist(),
            "positions": timeline.positions.tolist(),
            "seconds": timeline.seconds.tolist() if is_known else None,
            "names": timeline.names.tolist(),
            "first": timeline.first,
        },
    }
