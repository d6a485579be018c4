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
from itertools import pairwise
from pathlib import Path
from typing import Any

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
from omni.storage.codec import PairMaps, decode_descriptors
from omni.storage.effort import Need
from omni.storage.layout import RunPaths
from omni.storage.lock import require_lock
from omni.storage.manifest import (
    FORMAT_VERSION,
    describes_arrays,
    list_learned_frames,
    parse_region,
    parse_timeline,
    read_manifest,
    write_manifest,
)
from omni.storage.partial import PartialStage
from omni.storage.recipe import Recipe
from omni.storage.results import ArrayFile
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

    Attributes:
        run: The run folder.
        folder: Subfolder that holds the arrays.
        manifest: Contents of `manifest.json`. A change replaces it, since other threads read it.

    Raises:
        OmniError: The manifest is damaged or has another format version.
    """

    def __init__(self, run: Path | str, manifest: dict[str, Any] | None = None):
        self.run = Path(run)
        self.folder = RunPaths(self.run).store
        self._arrays: dict[str, np.ndarray] = {}
        self._maps: dict[str, PairMaps] = {}
        self.manifest = manifest or read_manifest(self.run)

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
        if not describes_arrays(self.manifest, self.read_array):
            raise DamagedError(
                f"{run / 'manifest.json'} does not describe the arrays in {self.folder}: "
                f"delete the manifest and run `omni optimize {run}` to rebuild the store"
            )

    @classmethod
    def create(cls, run: Path | str) -> Store:
        """Open a store for writing, starting from scratch if its manifest is damaged.

        Raises:
            OmniError: The run has another format version.
        """
        try:
            return cls(run)
        except DamagedError:
            log.warning("%s is damaged: restarting preprocessing", RunPaths(Path(run)).manifest)
            return cls(run, {"format_version": FORMAT_VERSION, "stages": {}})

    def remove_replaced(self) -> None:
        """Delete superseded arrays that could not be replaced while a process had them mapped."""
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

    @property
    def keys(self) -> dict[str, str]:
        """Keys of preprocessing and of the imported tracks by stage name; "" for absent ones."""
        finished = {name: record["key"] for name, record in self.manifest["stages"].items()}
        matches = describe_file(RunPaths(self.run).matches)
        keys = {stage.name: finished.get(stage.name, "") for stage in list_preprocessing()}
        if not self.tracks_objects:
            keys["objects"] = ""
        return keys | {MATCHES.name: digest(matches) if matches else ""}

    def has(self, stage: str, key: str | None = None) -> bool:
        """Return whether `stage` is finished, has intact files, and matches `key` if given."""
        record = self.manifest["stages"].get(stage)
        if record is None or (key is not None and record["key"] != key):
            return False
        if stage == "cutouts":
            return self._has_intact_cutouts()
        return all(
            is_intact(self.folder / name, file["bytes"], file["crc32"])
            for name, file in record["files"].items()
        )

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

    def open_cutouts(self) -> list[tuple[Cutout, Store]]:
        """Return the geometry and the store of each object cutout."""
        records = self.meta("cutouts")["cutouts"] if "cutouts" in self.manifest["stages"] else []
        return [
            (
                Cutout(r["label"], *(np.array(r[name]) for name in ("frames", "corners", "zoom"))),
                Store(self.file("cutouts") / r["key"]),
            )
            for r in records
        ]

    def record_cutouts(self, key: str, cutouts: Mapping[str, Cutout]) -> None:
        """Finish the stage `cutouts`, given the cutouts by the name of their finished folder."""
        records = [{"key": name, **cutout.to_json()} for name, cutout in cutouts.items()]
        self._record_stage("cutouts", key, {}, {"cutouts": records})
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
        require_lock(self.run)
        self._record_stage(name, key, stage.close(), stage.meta)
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
        return self._locate_cache(name, settings).load_or_compute(shapes, compute)

    def _locate_cache(self, name: str, settings: object) -> ArrayFile:
        key = Recipe(name, QUERY_INPUTS).key(self.keys, None, settings)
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
        record = self.manifest["stages"][stage]
        self._record_stage(stage, record["key"], record["files"], record["meta"] | values)

    def drop_stage(self, name: str) -> None:
        """Take a stage out of the manifest, and unmap its array."""
        self._arrays.pop(name, None)
        self._maps.pop(name, None)
        with _manifest_lock:
            if name in (stages := self.manifest["stages"]):
                self._write_manifest({"stages": {k: v for k, v in stages.items() if k != name}})

    def _record_stage(self, name: str, key: str, files: dict, meta: dict) -> None:
        with _manifest_lock:
            stages = {**self.manifest["stages"], name: {"key": key, "files": files, "meta": meta}}
            # The order in which stages finish depends on the cores.
            self._write_manifest({"stages": dict(sorted(stages.items()))})

    def _write_manifest(self, values: Mapping[str, Any]) -> None:
        require_lock(self.run)
        manifest = {**self.manifest, **values}
        write_manifest(self.run, manifest)
        self.manifest = manifest

    def count_bytes(self) -> int:
        """Add up the sizes of the finished arrays."""
        records = self.manifest["stages"].values()
        return sum(file["bytes"] for record in records for file in record["files"].values())

    def read_array(self, name: str) -> np.ndarray:
        """Map the array of a finished stage; raise `DamagedError` if it is unreadable."""
        if (array := self._arrays.get(name)) is None:
            path = self.file(name)
            try:
                array = np.load(path, mmap_mode="c", allow_pickle=False)
            except Exception as error:  # a hostile header can fail anywhere in numpy's parser
                reason = short_reason(error)
                raise DamagedError(
                    f"{path} cannot be read ({reason}): run `omni preprocess` again"
                ) from None
        return self._arrays.setdefault(name, array)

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
        return self._load_pair_maps("flow")

    @property
    def consistency(self) -> PairMaps:
        """Packed uint8 consistency map of each frame pair; see `unpack_consistency`."""
        return self._load_pair_maps("evidence")

    @property
    def chained(self) -> PairMaps | None:
        """Reliable direct or chained flow, NO_FLOW elsewhere; None unless `flow.chain` is set."""
        return self._load_pair_maps("chained") if "chained" in self.manifest["stages"] else None

    def _load_pair_maps(self, name: str) -> PairMaps:
        if name not in self._maps:
            self._maps[name] = PairMaps(
                self.read_array(name), self.key_frames.searchsorted(self.pairs), self.size
            )
        return self._maps[name]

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
