"""The store: preprocessing results on disk, read by all later stages.

    RUN/manifest.json          format version, source video, planned and finished stages
    RUN/store/frames.npy       (T, h, w, 3) uint8 RGB at the processing resolution
    RUN/store/masks.npy        (T, h, w) uint8 object labels, 0 for background (optional)
    RUN/store/key_frames.npy   (T,) bool choice of the key frames (optional)
    RUN/store/flow.npy         (P, 2) int16 flow from source to target; see `PairMaps`
    RUN/store/evidence.npy     (P,) uint8 consistency maps; see `pack_consistency`
    RUN/store/chained.npy      (P, 2) int16 reliable direct or chained flow (optional)
    RUN/store/descriptors.npy  (T, C, r, c) int8 generic features (optional)
    RUN/store/effort.npy       (T, r, c) uint8 bits of `Need` (optional)
    RUN/store/surfaces.npy     (T, h, w) uint8 labels of the plain surfaces (optional)
    RUN/store/objects.npy      (T, h, w) uint8 labels of the objects that guide tracking (optional)
    RUN/store/labels.npy       (T, h, w) uint8 labels of those and the other objects (optional)
    RUN/store/appearance.npy   (D, C, r, c) int8 learned descriptors of D frames (optional)
    RUN/store/cutouts/KEY/     manifest and store of one object's cutout; see `Cutout`
    RUN/store/motion.npz       global affine motion, cached on first use
    RUN/store/structure-*.npz  reconstructions of the static scene, cached on first use
    RUN/spans/FIRST-LAST/      manifest and store of one span of a long video

A long video has its arrays in its spans, where each is packed into `NAME.KEY.pack`; see
`omni.storage.spans` and `omni.storage.packing`. Its own store joins them row by row.

Shapes: T frames, K ordered frame pairs, h x w processing size, P stored pixels of all pairs.

A stage writes `NAME.partial.npy` and can resume after an interruption. When it finishes, the file
is renamed and recorded in the manifest with its key; see `omni.storage.recipe`. Files are never
overwritten in place. If Windows refuses to replace a file that another process has mapped, the new
one is named `NAME.XXXXXXXX.npy`. The contents are untrusted: `Store.open` validates checksums,
shapes and ranges.
"""

import logging
import traceback
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import copy
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any, cast

import cv2
import numpy as np

from omni.errors import DamagedError, OmniError, short_reason
from omni.geometry.cutout import Cutout
from omni.geometry.labels import resize_labels, resize_nearest
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.runtime.files import describe_file, is_intact, make_write_error, remove
from omni.runtime.forking import ForkSafeLock
from omni.runtime.hashing import digest
from omni.runtime.memory import release_pages
from omni.storage.codec import LazyPairMaps, PairMaps, decode_descriptors
from omni.storage.effort import Need
from omni.storage.joining import Spans
from omni.storage.layout import RunPaths
from omni.storage.lock import is_locked, require_lock
from omni.storage.manifest import (
    FORMAT_VERSION,
    describe_spans,
    describes_arrays,
    list_learned_frames,
    parse_region,
    parse_timeline,
    read_manifest,
    read_video_record,
    write_manifest,
)
from omni.storage.packing import LazyRows, PackedFiles
from omni.storage.partial import PartialStage
from omni.storage.recipe import Recipe
from omni.storage.results import ArrayFile
from omni.storage.spans import name_span
from omni.storage.stage import MATCHES, QUERY_INPUTS, list_preprocessing

__all__ = ["UNKNOWN_LABEL", "Store", "assign_shots"]

log = logging.getLogger(__name__)


UNKNOWN_LABEL = 255
"""Mask label of pixels that the user did not annotate."""

_REQUIRED_STAGES = {"frames", "flow", "evidence"}

_manifest_lock = ForkSafeLock()


class Store:
    """Access to the preprocessing results in a run folder.

    Arrays are memory-mapped on first use. They are copy-on-write, because PyTorch does not support
    read-only memory; modifying one never changes its file.

    Args:
        run: The run folder.
        manifest: Replaces the one that is stored.
        owner: The folder of the run that this is a span of.

    Attributes:
        run: The run folder.
        folder: Subfolder that holds the arrays.
        manifest: Contents of `manifest.json`. A change replaces it, since other threads read it.
            That of a long video also has the joined stages of its spans.
        packed: Its compressed files.
        spans: The store of each finished span by its frames. Empty unless the video is long.

    Raises:
        OmniError: The manifest is damaged or has another format version.
    """

    def __init__(
        self, run: Path | str, manifest: dict[str, Any] | None = None, owner: Path | None = None
    ):
        self.run = Path(run)
        self.folder = RunPaths(self.run).store
        self.owner = owner
        self.packed = PackedFiles(self.folder.absolute(), owner)
        self.spans: Spans[Store] = Spans()
        self.adopt(manifest or read_manifest(self.run))

    def adopt(self, manifest: dict[str, Any]) -> None:
        """Replace the manifest in memory, and open the spans that it adds.

        Raises:
            DamagedError: One of them is damaged or unfinished.
        """
        self._arrays: dict[str, np.ndarray] = {}
        self._maps: dict[str, PairMaps] = {}
        listed = (range(first, last + 1) for first, last in manifest.get("spans", ()))
        self.spans = Spans({each: self.spans.get(each) or self._open_span(each) for each in listed})
        self.manifest = manifest | {"stages": self.spans.stages | manifest["stages"]}

    def _open_span(self, frames: range) -> Store:
        folder = RunPaths(self.run).spans.absolute() / name_span(frames)
        span = Store(folder, owner=self.run.absolute())
        span.packed.cache = self.packed.cache
        stages = span.manifest["stages"]
        is_whole = _REQUIRED_STAGES <= stages.keys() and ("seam" in stages) == bool(frames.start)
        if span.spans or not (is_whole and span._is_described() and span.num_frames == len(frames)):
            raise DamagedError(
                f"{folder} is missing or damaged: run `omni optimize {self.run}` to rebuild it"
            )
        return span

    @classmethod
    def from_arrays(cls, folder: Path, arrays: dict[str, np.ndarray], frames_meta: dict) -> Store:
        """Return a new store whose first stages are in memory."""
        stages = {name: {"key": name, "files": {}, "meta": {}} for name in arrays}
        stages["frames"]["meta"] = frames_meta
        store = cls(folder, {"format_version": FORMAT_VERSION, "stages": stages})
        store._arrays |= arrays
        return store

    def shorten(self, count: int) -> Store:
        """Return the video of the first `count` spans, for reading."""
        if count == len(self.spans):
            return self
        video = self.manifest["whole_video"] or self.manifest["video"]
        short = copy(self)
        short.adopt(self.manifest | describe_spans([*self.spans][:count], video) | {"stages": {}})
        return short

    def list_spans(self) -> list[range]:
        """List the frames of each finished span. A short video is a single one."""
        return [*self.spans] or [range(self.num_frames)]

    def iter_beginnings(self) -> Iterator[Store]:
        """Yield the video that ends with each of `list_spans`."""
        yield from map(self.shorten, range(1, len(self.spans)))
        yield self

    @property
    def total_frames(self) -> int:
        """Number of frames of the video, which exceeds `num_frames` until all are finished."""
        return (self.manifest.get("whole_video") or {}).get("num_frames", self.num_frames)

    def hash_up_to(self, t: int) -> dict[str, str]:
        """Return the `keys` that the store would have if it ended with the span of a frame."""
        if not self.spans:
            return self.keys
        absent = dict.fromkeys(self.spans.join_keys(len(self.spans)), "")
        return self.keys | absent | self.spans.join_keys(self.spans.find(t) + 1)

    def __getstate__(self) -> dict[str, Any]:
        """Leave out the mapped arrays, and make the paths valid in any working directory."""
        paths = {"run": self.run.absolute(), "folder": self.folder.absolute()}
        return vars(self) | paths | {"_arrays": {}, "_maps": {}}

    @classmethod
    def open(cls, run: Path | str) -> Store:
        """Open and validate the store of a preprocessed run.

        Raises:
            OmniError: The run is missing, unfinished, damaged or in another format.
        """
        if not Path(run).is_dir():
            raise OmniError(f"run folder {run} does not exist: make one with `omni optimize VIDEO`")
        store = cls(run)
        store.check()
        return store

    def check(self) -> None:
        """Verify that preprocessing is finished and that all arrays match the manifest.

        Raises:
            OmniError: Preprocessing is unfinished.
            DamagedError: A file is missing, corrupt or inconsistent with the manifest.
        """
        run = self.run
        if not _REQUIRED_STAGES <= self.manifest["stages"].keys():
            if is_locked(run):
                raise OmniError(f"{run} is being processed, and has no finished frames yet: wait")
            operands = run if RunPaths(run).is_run else f"VIDEO -o {run}"
            raise OmniError(
                f"{run} holds no finished preprocessing: run `omni preprocess {operands}` first"
            )
        for stage in self.manifest["stages"]:
            if not self.has(stage):
                raise DamagedError(
                    f"{self.file(stage)} is missing or damaged (its checksum differs): "
                    f"run `omni optimize {run}` to rebuild it"
                )
        if not self._is_described():
            raise DamagedError(
                f"{run / 'manifest.json'} does not describe the arrays in {self.folder}: "
                f"delete the manifest and run `omni optimize {run}` to rebuild the store"
            )

    def _is_described(self) -> bool:
        if not self.spans:
            return describes_arrays(self.manifest, self.read_array)
        video = read_video_record(self.manifest)
        has_one_size = len({span.size for span in self.spans.values()}) == 1
        return bool(video and has_one_size) and self.num_frames == [*self.spans][-1].stop

    @classmethod
    def create(cls, run: Path | str, owner: Path | None = None) -> Store:
        """Open a store for writing, starting from scratch if its manifest is damaged.

        Raises:
            OmniError: The run has another format version.
        """
        try:
            return cls(run, owner=owner)
        except DamagedError:
            log.warning("%s is damaged: restarting preprocessing", RunPaths(Path(run)).manifest)
            return cls(run, {"format_version": FORMAT_VERSION, "stages": {}}, owner)

    def remove_replaced(self) -> None:
        """Delete superseded arrays: packed ones, and those that another process had mapped."""
        for path in [*self.folder.glob("*.npy"), *self.folder.glob("*.pack")]:
            record = self.manifest["stages"].get(path.name.partition(".")[0])
            if record is not None and path.name not in record["files"]:
                with suppress(OSError):
                    path.unlink()

    @property
    def pending(self) -> set[str]:
        """Names of the stages that are required or were planned, but are not finished."""
        planned = self.manifest.get("planned", ())
        if self.spans:  # not all need the same stages
            return set().union(*(span.pending for span in self.spans.values()))
        return _REQUIRED_STAGES.union(planned).difference(self.manifest["stages"])

    @property
    def keys(self) -> dict[str, str]:
        """Keys of preprocessing and of the imported tracks by stage name; "" for absent ones."""
        matches = describe_file(RunPaths(self.run).matches)
        finished = {name: record["key"] for name, record in self.manifest["stages"].items()}
        keys = {stage.name: finished.get(stage.name, "") for stage in list_preprocessing()}
        keys |= self.spans.join_keys(len(self.spans))
        if not self.tracks_objects:
            keys["objects"] = ""
        return keys | {MATCHES.name: digest(matches) if matches else ""}

    def has(self, stage: str, key: str | None = None) -> bool:
        """Return whether `stage` is finished, has intact files, and matches `key` if given."""
        record = self.manifest["stages"].get(stage)
        if record is None or (key is not None and record["key"] != key):
            return False
        if stage == "cutouts":
            return bool(self.spans) or self._lacks_cutouts() or self._has_intact_cutouts()
        if "shape" in record and self.packed.can_restore(stage):
            return True
        return all(
            is_intact(self.folder / name, file["bytes"], file["crc32"])
            for name, file in record["files"].items()
        )

    def _lacks_cutouts(self) -> bool:
        return self.packed.can_restore("cutouts") and not self.file("cutouts").exists()

    def _has_intact_cutouts(self) -> bool:
        """Return whether every recorded cutout has a valid store that matches its frames."""
        try:
            for cutout, store in self.open_cutouts():
                if "flow" not in self.manifest["stages"]:
                    return False
                if self.tracked_objects is None or "cutouts" in store.manifest["stages"]:
                    return False
                store.check()
                if (
                    store.num_frames != len(cutout.frames)
                    or not np.isin(cutout.frames, self.key_frames).all()
                ):
                    return False
        except OmniError:
            return False
        return True

    def list_cutouts(self) -> dict[str, Cutout]:
        """Return the geometry of each cutout in this store, by the name of its folder."""
        records = self.meta("cutouts")["cutouts"] if "cutouts" in self.manifest["stages"] else []
        arrays = "frames", "corners", "zoom"
        return {r["key"]: Cutout(r["label"], *(np.array(r[k]) for k in arrays)) for r in records}

    def open_cutouts(self, frames: Sequence[int] | None = None) -> list[tuple[Cutout, Store]]:
        """Return the geometry and the store of each cutout, or at least of those in some frames."""
        if self.spans:
            return [
                (replace(cutout, frames=cutout.frames + span.start), store)
                for span, own in self.spans.items()
                if frames is None or (span.start < frames[-1] and frames[0] < span[-1])
                for cutout, store in own.open_cutouts()
            ]
        cutouts = self.list_cutouts()
        if cutouts and self._lacks_cutouts():
            self.packed.restore("cutouts", self.file("cutouts").exists)
        return [(cutout, Store(self.file("cutouts") / name)) for name, cutout in cutouts.items()]

    def record_cutouts(self, key: str, cutouts: Mapping[str, Cutout]) -> None:
        """Finish the stage `cutouts`, given the cutouts by the name of their finished folder."""
        records = [{"key": name, **cutout.to_json()} for name, cutout in cutouts.items()]
        self.record_stage("cutouts", key, {}, {"cutouts": records})
        for path in self.file("cutouts").glob("*"):
            if path.name not in cutouts and not path.parent.is_symlink():
                with suppress(OSError, OmniError):  # on Windows, a viewer may have it mapped
                    remove(path)

    def file(self, name: str) -> Path:
        """Return the path of the array, or the folder of cutouts, that the stage `name` writes."""
        if name == "cutouts":
            return self.folder / name
        record = self.manifest["stages"].get(name, {"files": {}})
        matches = (file for file in record["files"] if file.partition(".")[0] == name)
        return self.folder / next(matches, f"{name}.npy")

    def meta(self, stage: str) -> dict[str, Any]:
        """Return the metadata of a finished stage."""
        return self.manifest["stages"][stage]["meta"]

    def uses_repair(self, name: str) -> bool:
        """Return whether one of `stage.REPAIRS` was switched on for the finished flow."""
        return name not in self.meta("flow").get("skipped_repairs", ())

    @contextmanager
    def stage(
        self, name: str, key: str, arrays: dict[str, tuple], items: int | Sequence[int]
    ) -> Iterator[PartialStage]:
        """Start or resume writing a stage, and record it in the manifest if the block succeeds.

        After an exception, the finished items stay on disk for the next attempt.

        Args:
            name: Name of the stage in the manifest.
            key: Key of the stage.
            arrays: Shape and dtype of each array, by name.
            items: Number of independently resumable items, or their row offsets and the total.

        Raises:
            OmniError: The files cannot be written, or the lock on the run was lost.
        """
        record = self.manifest["stages"].get(name)
        if record is not None and record["key"] == key:
            log.warning("%s in %s is damaged: computing it again", name, self.folder)
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            self.drop_stage(name)
            rows = items if isinstance(items, int) else [slice(*ends) for ends in pairwise(items)]
            stage = PartialStage(self.folder, key, arrays, rows)
        except OSError as error:
            raise make_write_error(self.folder, error) from None
        try:
            yield stage
        except BaseException as error:
            stage.release()
            # Notebooks retain the last traceback, whose frames would keep the files mapped.
            traceback.clear_frames(error.__traceback__)
            raise
        require_lock(self.owner or self.run)
        self.record_stage(name, key, stage.close(), stage.meta)
        stage.remove_resume_files()

    def load_or_compute(
        self,
        name: str,
        settings: object,
        shapes: Mapping[str, tuple[int, ...]],
        compute: Callable[[], Sequence[np.ndarray]],
    ) -> Sequence[np.ndarray]:
        """Load float arrays derived from the stages, or compute and cache them.

        The file `name` is ignored if a stage has changed, or `settings`: the other inputs of the
        computation, as a JSON-serializable value. See `ArrayFile.load_or_compute` for the rest.
        """
        return self._locate_cache(name, settings, -1).load_or_compute(shapes, compute)

    def _locate_cache(self, name: str, settings: object, last: int) -> ArrayFile:
        """Return the file of a cache that depends on the frames up to `last`."""
        key = Recipe(name, QUERY_INPUTS).key(self.hash_up_to(self.span[last]), None, settings)
        return ArrayFile(self.folder / f"{name}.npz", key)

    def release(self) -> None:
        """Release the resident memory of the mapped arrays; see `release_pages`."""
        release_pages(list(self._arrays.values()))  # another thread may be adding one

    def update_manifest(self, **values: Any) -> None:
        """Set top-level manifest entries, such as `source` or `video`, and write the manifest."""
        with _manifest_lock:
            self._write_manifest(values)

    def update_meta(self, stage: str, **values: Any) -> None:
        """Set entries of the metadata of a finished stage, and write the manifest."""
        self.record_stage(
            stage, **self.manifest["stages"][stage] | {"meta": self.meta(stage) | values}
        )

    def drop_stage(self, name: str) -> None:
        """Take a stage out of the manifest, and unmap its array."""
        self._arrays.pop(name, None)
        self._maps.pop(name, None)
        with _manifest_lock:
            if name in (stages := self.manifest["stages"]):
                self._write_manifest({"stages": {k: v for k, v in stages.items() if k != name}})

    def record_stage(self, name: str, key: str, files: dict, meta: dict, **layout: Any) -> None:
        """List a finished stage in the manifest, with the `shape` and `dtype` of a packed one."""
        record = {"key": key, "files": files, "meta": meta, **layout}
        if layout:  # Windows cannot delete a mapped file
            self._arrays.pop(name, None)
            self._maps.pop(name, None)
        with _manifest_lock:
            stages = {**self.manifest["stages"], name: record}
            # The order in which stages finish depends on the cores.
            self._write_manifest({"stages": dict(sorted(stages.items()))})

    def _write_manifest(self, values: Mapping[str, Any]) -> None:
        require_lock(self.owner or self.run)
        manifest = {**self.manifest, **values}
        own = {k: v for k, v in manifest["stages"].items() if v["files"] or not self.spans}
        write_manifest(self.run, manifest | {"stages": own})
        self.manifest = manifest

    def summarize(self) -> dict[str, int]:
        """Return the sizes that a run's report states."""
        counts = {"num_frames": self.num_frames, "num_key_frames": len(self.key_frames)}
        return counts | {"pairs": len(self.pairs), "store_bytes": self.count_bytes()}

    def count_bytes(self) -> int:
        """Add up the sizes of the finished arrays."""
        records = self.manifest["stages"].values()
        own = sum(file["bytes"] for record in records for file in record["files"].values())
        return own + sum(span.count_bytes() for span in self.spans.values())

    def read_array(self, name: str) -> np.ndarray:
        """Map the array of a finished stage; raise `DamagedError` if it is unreadable.

        If it is packed or joined, the result is `LazyRows`.
        """
        if (array := self._arrays.get(name)) is None:
            array = self._arrays.setdefault(name, cast(np.ndarray, self._open_array(name)))
        return array

    def _open_array(self, name: str) -> np.ndarray | LazyRows:
        record = self.manifest["stages"].get(name, {})
        if shape := record.get("shape"):
            dtype = record["dtype"]
            load = partial(self.packed.read, name, record["key"], shape=shape[1:], dtype=dtype)
            return LazyRows(shape, dtype, load)
        if name in self.spans.stages:
            return self.spans.open_rows(name)
        path = self.file(name)
        try:
            return np.load(path, mmap_mode="c", allow_pickle=False)
        except Exception as error:  # a hostile header can fail anywhere in numpy's parser
            raise DamagedError(
                f"{path} cannot be read ({short_reason(error)}): run `omni preprocess` again"
            ) from None

    @property
    def frames(self) -> np.ndarray:
        """RGB frames (T, h, w, 3), uint8."""
        return self.read_array("frames")

    @property
    def masks(self) -> np.ndarray | None:
        """Object labels (T, h, w), uint8, with 255 for unknown; None if no masks were given."""
        return self.read_array("masks") if self.has("masks") else None

    @property
    def objects(self) -> np.ndarray | None:
        """Labels (T, h, w), uint8, of the objects segmented so far, 0 for background; or None.

        They can lack those that tracking does without; see `omni.pipeline.labeling`.
        """
        names = [name for name in ("labels", "objects") if name in self.manifest["stages"]]
        return self.read_array(names[0]) if names else None

    @property
    def has_effort_map(self) -> bool:
        """Whether the networks have run only where the stage `effort` has found a need."""
        return "effort" in self.manifest["stages"]

    def read_needs(self, t: int, need: Need) -> np.ndarray:
        """Return the mask (h, w) of a frame's pixels with some needs; all at the full effort."""
        if not self.has_effort_map:
            return np.ones(self.size, bool)
        return resize_nearest(self.read_array("effort")[t] & need, self.size) > 0

    def find_needy_frames(self, need: Need) -> np.ndarray:
        """Return the mask (T,) of the frames in which `read_needs` finds any pixel."""
        if not self.has_effort_map:
            return np.ones(self.num_frames, bool)
        return np.array([(needs & need).any() for needs in self.read_array("effort")])

    @property
    def static_surface_labels(self) -> list[int]:
        """The labels that `read_static_surfaces` can return."""
        return self.meta("surfaces")["static"] if "surfaces" in self.manifest["stages"] else []

    def read_static_surfaces(self, t: int) -> np.ndarray:
        """Return the (h, w) uint8 labels of the plain, static surfaces of a frame; 0 elsewhere."""
        static = self.static_surface_labels
        if not static:
            return np.zeros(self.size, np.uint8)
        table = np.zeros(256, np.uint8)
        table[static] = static
        return table[self.read_array("surfaces")[t]]

    @property
    def labels(self) -> np.ndarray | None:
        """Labels (T, h, w) by which users select objects: `objects`, or else `masks`."""
        return self.masks if self.objects is None else self.objects

    @property
    def tracks_objects(self) -> bool:
        """Whether the stage `objects` guides the tracking. Up to 0.2 it could be unplanned."""
        return "objects" in self.manifest.get("planned", ["objects"])

    @property
    def tracked_objects(self) -> np.ndarray | None:
        """The `objects` that guide the tracking; None if there are none."""
        record = self.manifest["stages"].get("objects")
        is_used = record and self.tracks_objects and record["meta"].get("count") != 0
        return self.read_array("objects") if is_used else None

    @property
    def tracked_labels(self) -> np.ndarray | None:
        """The `labels` that guide the tracking."""
        return self.masks if self.tracked_objects is None else self.tracked_objects

    def has_removed_layer(self, setting: bool | str) -> bool:
        """Return whether the frames lack a fixed layer, given `data.remove_fixed_pattern`."""
        return setting is True or bool(self.meta("frames").get("fixed_layer"))

    @property
    def described_frames(self) -> np.ndarray:
        """Indices of the frames with learned descriptors."""
        return np.array(list_learned_frames(self.manifest), int)

    @property
    def flow(self) -> PairMaps:
        """Encoded int16 flow of each frame pair; see `decode_flow`."""
        return self.read_pair_maps("flow")

    @property
    def consistency(self) -> PairMaps:
        """Packed uint8 consistency map of each frame pair; see `unpack_consistency`."""
        return self.read_pair_maps("evidence")

    @property
    def chained(self) -> PairMaps | None:
        """Reliable direct or chained flow, NO_FLOW elsewhere; None unless `flow.chain` is set."""
        return self.read_pair_maps("chained") if "chained" in self.manifest["stages"] else None

    def read_pair_maps(self, name: str) -> PairMaps:
        """Return the maps of one of `PAIR_STAGES`."""
        if name not in self._maps:
            self._maps[name] = self._open_pair_maps(name, self.key_frames.searchsorted(self.pairs))
        return self._maps[name]

    def _open_pair_maps(self, name: str, counted: np.ndarray) -> PairMaps:
        if self.spans:
            return self.spans.open_pair_maps(name, counted, self.size)
        values = self.read_array(name)
        record = self.manifest["stages"][name]
        if "shape" not in record:
            return PairMaps(values, counted, self.size)
        read = partial(self.packed.read, name, record["key"], dtype=values.dtype)
        like = np.empty((0, *values.shape[1:]), values.dtype)
        return LazyPairMaps(
            like, counted, self.size, lambda k, grid: read(k, grid + like.shape[1:])
        )

    def read_sigma(self, t: int) -> dict[int, list[float]]:
        """Return the floor and the slope of the flow's sigma around a frame, by the gap."""
        lines = {int(gap): line for gap, line in self.meta("evidence")["sigma"].items()}
        return lines | self.spans.locate(t)[0].read_sigma(0) if self.spans else lines

    @property
    def descriptors(self) -> np.ndarray | None:
        """Encoded features (T, C, r, c) of r x c patches, or None; see `decode_descriptors`.

        The frames that are not among the `frames` of their metadata repeat nearby ones.
        """
        return self.read_array("descriptors") if "descriptors" in self.manifest["stages"] else None

    @property
    def appearance_channels(self) -> int:
        """Length of the learned descriptors of the `described_frames`; 0 if there are none."""
        has_model = "appearance" in self.manifest["stages"]
        return self.read_array("appearance").shape[1] if has_model else 0

    def read_appearance(self, t: int) -> np.ndarray:
        """Return the learned unit descriptors (C, r, c) of one of the `described_frames`."""
        row = self.described_frames.searchsorted(t)
        return decode_descriptors(self.read_array("appearance")[row])

    @property
    def pairs(self) -> np.ndarray:
        """(K, 2) int64 source and target frame of each flow."""
        if self.spans:
            return self.spans.pairs
        return np.asarray(self.meta("flow")["pairs"], dtype=np.int64).reshape(-1, 2)

    @property
    def key_frames(self) -> np.ndarray:
        """Ascending indices of the frames with full flow; see `omni.storage.key_frames`.

        They include both ends of each shot. The others have only cheap flow to their neighbors.
        """
        return np.array(self.meta("flow").get("key_frames") or range(self.num_frames))

    @property
    def flow_times(self) -> np.ndarray:
        """(T,) number of key frames before each frame of the video, in which gaps are counted."""
        return self.key_frames.searchsorted(self.span)

    @property
    def durations(self) -> np.ndarray:
        """(T,) number of the video's frames that each frame stands for."""
        return np.ones(self.num_frames, int)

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
        """Processed region of the video; the full frame by default."""
        return parse_region(self.manifest["video"], self.size)

    def to_video_size(self, frame: np.ndarray) -> np.ndarray:
        """Resize a processed frame to the original size, with black outside the region."""
        size = self.region.extent[::-1]
        return self.region.paste(cv2.resize(frame, size, interpolation=cv2.INTER_CUBIC))

    def labels_to_video_size(self, labels: np.ndarray) -> np.ndarray:
        """Resize (h, w) uint8 labels to the original size, with 0 outside the region."""
        return self.region.paste(resize_labels(np.array(labels), self.region.extent))

    @property
    def num_frames(self) -> int:
        """Number of stored frames, T."""
        return len(self.frames)

    @property
    def span(self) -> Sequence[int]:
        """Indices that the frames have in the whole video; see `omni.storage.window`."""
        return range(self.num_frames)

    @property
    def shots(self) -> np.ndarray:
        """Shot ID (T,) of each frame. A shot that resumes after a cutaway keeps its ID."""
        meta = self.meta("frames")
        return assign_shots(meta["cuts"], meta["shots"], self.num_frames)

    @property
    def damaged_frames(self) -> np.ndarray:
        """Bool mask (T,) of the frames that are damaged in the video file, or inherit damage."""
        return np.isin(self.span, self.manifest["video"].get("damaged", []))

    @property
    def timeline(self) -> Timeline:
        """Source frame numbers, timestamps and file names of the stored frames."""
        return parse_timeline(self.manifest["video"], self.num_frames)


def assign_shots(cuts: Sequence[int], shot_ids: Sequence[int], num_frames: int) -> np.ndarray:
    """Return the shot ID (T,) of each frame.

    Args:
        cuts: Index of the first frame after each cut, in ascending order.
        shot_ids: Shot ID of each of the `len(cuts) + 1` segments.
        num_frames: Number of frames, T.

    >>> assign_shots([2, 3], [0, 1, 0], 5).tolist()
    [0, 0, 1, 0, 0]
    """
    return np.array(shot_ids)[np.searchsorted(cuts, np.arange(num_frames), "right")]
