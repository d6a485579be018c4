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

import itertools
import json
import logging
import math
import re
import traceback
import zlib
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
    read_json,
    save_cached_arrays,
    write_atomic,
)
from omni.runtime.hashing import digest
from omni.runtime.memory import release_pages
from omni.storage.codec import PairMaps
from omni.storage.layout import RunPaths
from omni.storage.lock import require_lock
from omni.storage.stage import Stage

__all__ = ["FORMAT_VERSION", "UNKNOWN_LABEL", "Store", "assign_shots", "serialize_timeline"]

log = logging.getLogger(__name__)

FORMAT_VERSION = 2
"""The first one had flow for every pixel over all gaps; it can be read, too."""

UNKNOWN_LABEL = 255
"""Mask label of pixels that the user left open."""

_REQUIRED_STAGES = {"frames", "flow", "evidence"}

_MOST_PIXELS = 1 << 27
"""Of a frame of the video: a grid over more would not fit in memory."""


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
        path = RunPaths(self.run).manifest
        self.manifest = read_json(path) if path.exists() else _empty_manifest()
        version = self.manifest.get("format_version") if isinstance(self.manifest, dict) else None
        if isinstance(version, int) and version > FORMAT_VERSION:
            raise OmniError(
                f"{self.run} was written in format {version}, this omni reads {FORMAT_VERSION}: "
                "use the omni that wrote it or a new run folder"
            )
        if not _is_manifest(self.manifest):
            raise DamagedError(
                f"{path} is damaged: run `omni optimize VIDEO -o {self.run}` to rebuild the store"
            )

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
        planned = self.manifest.get("planned")
        names = map(str, planned) if isinstance(planned, list) else ()
        return _REQUIRED_STAGES.union(names).difference(self.manifest["stages"])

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
            stages, video = self.manifest["stages"], self.manifest["video"]
            shape, pairs, meta = self.frames.shape, self.pairs, self.meta("evidence")
            of_pairs: tuple[int, ...] = len(pairs), *shape[1:3]
            if self._array("flow").ndim == 2:
                of_pairs = (PairMaps.layout(pairs, self.size)[-1],)
            expected: dict[str, tuple[tuple[int, ...], np.dtype]] = {
                "frames": ((*shape[:3], 3), np.dtype(np.uint8)),
                "flow": ((*of_pairs, 2), np.dtype(np.int16)),
                "chained": ((*of_pairs, 2), np.dtype(np.int16)),
                "evidence": (of_pairs, np.dtype(np.uint8)),
                "masks": (shape[:3], np.dtype(np.uint8)),
            }
            numbers = [meta["threshold"]]
            for gap in np.unique(np.abs(pairs[:, 1] - pairs[:, 0])).tolist():
                floor, slope = meta["sigma"][str(gap)]
                numbers += [floor, slope]
            if "descriptors" in stages:
                array = self._array("descriptors")
                older = array.dtype == np.float16
                dtype = np.dtype(np.float16 if older else np.int8)
                expected["descriptors"] = ((shape[0], *array.shape[1:4]), dtype)
            return (
                all(
                    self.file(name).name in stages[name]["files"]
                    and (self._array(name).shape, self._array(name).dtype) == expected[name]
                    for name in expected.keys() & stages.keys()  # older versions wrote others, too
                )
                and len(self.frames) == video["num_frames"] >= 2
                and _tells(video, len(self.frames))
                and all(type(side) is int and 0 < side < 1 << 16 for side in video["size"])
                and len(video["size"]) == 2
                and math.prod(video["size"]) <= _MOST_PIXELS
                and _is_part(video.get("region"), video["size"])
                and all(0 < number < 1e6 for number in numbers)
                and bool(((pairs >= 0) & (pairs < len(self.frames))).all())
                and bool((pairs[:, 0] != pairs[:, 1]).all())
            )
        except (OmniError, KeyError, TypeError, ValueError, OverflowError, AttributeError):
            return False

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
        self.run.mkdir(parents=True, exist_ok=True)
        self.manifest["format_version"] = FORMAT_VERSION
        self.manifest["crc32"] = _manifest_crc32(self.manifest)
        data = json.dumps(self.manifest, indent=1)
        write_atomic(RunPaths(self.run).manifest, data.encode())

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
        numbers = meta.get("shots", range(len(meta["cuts"]) + 1))
        return assign_shots(meta["cuts"], numbers, self.num_frames)

    @property
    def timeline(self) -> Timeline:
        """How the footage counts the frames."""
        video, count = self.manifest["video"], self.num_frames
        fps = math.nan if video["fps"] is None else float(video["fps"])
        plain = Timeline.uniform(count, fps)
        if "frames" not in video:  # written by an earlier version
            return plain
        frames = video["frames"]
        seconds = plain.seconds if frames["seconds"] is None else frames["seconds"]
        return Timeline(
            plain.times,
            np.asarray(frames["numbers"], np.float64),
            np.asarray(frames.get("positions", plain.positions), np.float64),
            np.asarray(seconds, np.float64),
            np.asarray(frames["names"], str),
            fps,
            frames.get("first", frames["numbers"][0]),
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


def _empty_manifest() -> dict[str, Any]:
    return {"format_version": FORMAT_VERSION, "stages": {}}


def _is_manifest(manifest: Any) -> bool:
    """Whether a manifest is one, undamaged, and names nothing outside its folder."""
    if not isinstance(manifest, dict) or not isinstance(manifest.get("stages"), dict):
        return False
    if manifest.get("format_version") not in (1, FORMAT_VERSION):
        return False
    if "crc32" in manifest and manifest["crc32"] != _manifest_crc32(manifest):
        return False
    draft = {"flow": manifest["draft"]} if "draft" in manifest else {}
    records = *manifest["stages"].items(), *draft.items()
    return all(_is_record(stage, record) for stage, record in records)


def _is_record(stage: str, record: Any) -> bool:
    try:
        return (
            isinstance(record["key"], str)
            and isinstance(record["meta"], dict)
            and (stage not in _NOTES or _NOTES[stage](record["meta"]))
            and all(
                Path(file).name == file
                and type(facts["bytes"]) is int
                and type(facts["crc32"]) is int
                for file, facts in record["files"].items()
            )
        )
    except (KeyError, TypeError, AttributeError):
        return False


def _is_part(region: Any, size: Sequence[int]) -> bool:
    """Whether x, y, width and height lie in a frame of a size (H, W); None is all of it."""
    if region is None:
        return True
    x, y, width, height = region
    whole = all(type(value) is int for value in region)
    return whole and 0 <= x < x + width <= size[1] and 0 <= y < y + height <= size[0]


def _tells(video: dict[str, Any], count: int) -> bool:
    """Whether the footage's own count of the frames is one, or missing as in earlier versions."""
    fps, frames = video["fps"], video.get("frames")
    if fps is not None and not 0 < fps < 1e6:
        return False
    if frames is None:
        return True
    lists = [frames[name] for name in ("numbers", "positions", "seconds") if frames.get(name)]
    numbers = [frames.get("first", 0), *itertools.chain(*lists)]
    return (
        all(len(values) == count for values in (*lists, frames["numbers"], frames["names"]))
        and all(type(n) in (int, float) and abs(n) < 1 << 53 for n in numbers)
        and all(type(name) is str for name in frames["names"])
    )


def _are_frames(values: Any) -> bool:
    return type(values) is list and all(type(v) is int and 0 <= v < 1 << 31 for v in values)


def _are_pairs(values: Any) -> bool:
    return type(values) is list and all(_are_frames(pair) and len(pair) == 2 for pair in values)


_NOTES = {
    "frames": lambda meta: (
        _are_frames(cuts := meta["cuts"])
        and _are_frames(shots := meta.get("shots", [0, *cuts]))
        and len(shots) == len(cuts) + 1
    ),
    "flow": lambda meta: (
        type(meta["provider"]) is str
        and _are_pairs(meta["pairs"])
        and _are_pairs([meta.get("size", [0, 0])])
    ),
    "evidence": lambda meta: all(re.fullmatch(r"[1-9]\d{0,8}", gap) for gap in meta["sigma"]),
    "descriptors": lambda meta: type(meta["network"]) is str,
}
"""Whether what a stage noted is of the types that its readers take for granted."""


def _manifest_crc32(manifest: dict[str, Any]) -> int:
    rest = {name: value for name, value in manifest.items() if name != "crc32"}
    return zlib.crc32(json.dumps(rest, sort_keys=True).encode())
