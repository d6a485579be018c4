"""Schema, reading and writing of a run's `manifest.json`.

The manifest describes the source video and the finished preprocessing stages. It is untrusted
input: the models below validate the entries that its users rely on, and ignore any others.
"""

import json
import math
import zlib
from collections.abc import Callable, Sequence
from dataclasses import asdict
from itertools import pairwise
from pathlib import Path
from typing import Annotated, Any, Literal, Self

import numpy as np
from pydantic import BaseModel, ConfigDict, Field, TypeAdapter, model_validator

from omni.errors import DamagedError, OmniError
from omni.geometry.raster import Raster
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.runtime.files import read_json, write_atomic
from omni.runtime.limits import MAX_FPS, MAX_FRAME_PIXELS
from omni.storage.codec import PairMaps, list_filling_pairs
from omni.storage.effort import plan_need_cells
from omni.storage.layout import RunPaths

__all__ = [
    "FORMAT_VERSION",
    "describe_spans",
    "describes_arrays",
    "list_learned_frames",
    "parse_raster",
    "parse_region",
    "parse_timeline",
    "read_manifest",
    "read_source_record",
    "read_video_record",
    "serialize_raster",
    "serialize_timeline",
    "write_manifest",
]

FORMAT_VERSION = 2
"""Version of the manifest of one store."""

JOINED_FORMAT_VERSION = 3
"""Version of a manifest that lists `spans`. Runs in any other format are rejected."""

_Index = Annotated[int, Field(ge=0, lt=1 << 31)]
_Offset = Annotated[int, Field(gt=-(1 << 31), lt=1 << 31)]
_IndexPair = Annotated[list[_Index], Field(min_length=2, max_length=2)]
_Side = Annotated[int, Field(gt=0, lt=1 << 16)]
_Number = Annotated[float, Field(gt=-(1 << 53), lt=1 << 53)]
_Positive = Annotated[float, Field(gt=0, lt=1e6)]
_FrameGap = Annotated[str, Field(pattern=r"^[1-9][0-9]{0,8}$")]


class _Record(BaseModel):
    # Callers use the raw JSON values, so a value that needs conversion is invalid.
    model_config = ConfigDict(strict=True, allow_inf_nan=False)


class _ToneCurveRecord(_Record):
    points: Annotated[
        list[Annotated[list[float], Field(min_length=2, max_length=2)]], Field(min_length=1)
    ]
    lifts_shadows: bool
    noise: float | None


class _FramesMeta(_Record):
    cuts: list[_Index]
    shots: list[_Index]
    dissolves: list[_Index] = []
    jumps: list[_IndexPair] = []
    curve: _ToneCurveRecord | None = None

    @model_validator(mode="after")
    def _check_shot_count(self) -> Self:
        if len(self.shots) != len(self.cuts) + 1:
            raise ValueError("expected one more shot than cuts")
        return self


class _FlowMeta(_Record):
    provider: str
    pairs: list[_IndexPair]
    size: _IndexPair
    skipped_repairs: list[str] = []
    key_frames: list[_Index] = []


class _KeyFramesMeta(_Record):
    frames: list[_Index]


class _ConsistencyMeta(_Record):
    threshold: _Positive
    sigma: dict[_FrameGap, Annotated[list[_Positive], Field(min_length=2, max_length=2)]]


class _AppearanceMeta(_Record):
    network: str = ""
    frames: list[_Index] = []


class _DescriptorsMeta(_Record):
    network: str


class _CutoutRecord(_Record):
    key: Annotated[str, Field(pattern=r"^[0-9a-f]{1,64}$")]
    label: Annotated[int, Field(gt=0, lt=255)]
    frames: Annotated[list[_Index], Field(min_length=2)]
    corners: list[Annotated[list[_Number], Field(min_length=2, max_length=2)]]
    zoom: list[Annotated[float, Field(gt=1e-6, lt=1e6)]]

    @model_validator(mode="after")
    def _check_frames(self) -> Self:
        ascending = self.frames == sorted(set(self.frames))
        if not (ascending and len(self.frames) == len(self.corners) == len(self.zoom)):
            raise ValueError("expected ascending frames with one crop each")
        return self


class _CutoutsMeta(_Record):
    cutouts: list[_CutoutRecord]


class _SurfacesMeta(_Record):
    static: list[Annotated[int, Field(ge=1, le=254)]]


class _SeamMeta(_ConsistencyMeta):
    pairs: list[Annotated[list[_Offset], Field(min_length=2, max_length=2)]]
    shots: list[_IndexPair]


_META_BY_STAGE: dict[str, type[_Record]] = {
    "frames": _FramesMeta,
    "key_frames": _KeyFramesMeta,
    "flow": _FlowMeta,
    "evidence": _ConsistencyMeta,
    "descriptors": _DescriptorsMeta,
    "surfaces": _SurfacesMeta,
    "appearance": _AppearanceMeta,
    "cutouts": _CutoutsMeta,
    "seam": _SeamMeta,
}


class _FileRecord(_Record):
    bytes: int
    crc32: int


class _StageRecord(_Record):
    key: str
    files: dict[str, _FileRecord]
    meta: dict[str, Any]
    shape: list[_Index] = []
    dtype: Literal["bool", "int8", "uint8", "int16"] = "uint8"

    @model_validator(mode="after")
    def _check_file_names(self) -> Self:
        if any(Path(name).name != name for name in self.files):
            raise ValueError("a file is outside the store folder")
        return self


class _TimelineRecord(_Record):
    numbers: list[_Number]
    positions: list[_Number]
    seconds: list[_Number] | None
    names: list[str]
    first: _Number


class _IdentityRecord(_Record):
    video: str
    images: list[str]


class _VideoRecord(_Record):
    """The manifest's `video` entry, which is written once the frames are stored.

    Attributes:
        size: (H, W) of the original frames.
        region: Processed x, y, width and height in pixels; absent for the full frame.
        num_frames: Number of stored frames.
        damaged: Indices of the stored frames that are damaged in the source; absent if none are.
        fps: Stored frames per second; None if unknown.
        frames: Source numbering of the stored frames; see `Timeline`.
        raster: The fields of the video's `Raster`; None if it has none, and absent if unknown.
        identity: Hashes by which corrections recognize their frames; absent up to omni 0.2.
    """

    size: Annotated[list[_Side], Field(min_length=2, max_length=2)]
    region: Annotated[list[_Index], Field(min_length=4, max_length=4)] = []
    num_frames: Annotated[int, Field(ge=2)]
    damaged: list[_Index] = []
    fps: Annotated[float, Field(gt=0, lt=MAX_FPS)] | None
    frames: _TimelineRecord
    raster: dict[str, Any] | None = None
    identity: _IdentityRecord = _IdentityRecord(video="", images=[])

    @model_validator(mode="after")
    def _check_sizes(self) -> Self:
        raster = parse_raster({"raster": self.raster})
        if raster and list(raster.displayed_size) != self.size:
            raise ValueError("the raster is of other frames")
        if math.prod(self.size) > MAX_FRAME_PIXELS:
            raise ValueError("the frames are too large")
        if self.region:
            x, y, width, height = self.region
            if not (x < x + width <= self.size[1] and y < y + height <= self.size[0]):
                raise ValueError("the region is empty or outside the frame")
        columns = self.frames.numbers, self.frames.positions, self.frames.seconds, self.frames.names
        if any(column is not None and len(column) != self.num_frames for column in columns):
            raise ValueError("expected one timeline entry per frame")
        if len(self.identity.images) not in (0, self.num_frames):
            raise ValueError("expected one hash per image")
        if any(index >= self.num_frames for index in self.damaged):
            raise ValueError("a damaged frame is outside the video")
        return self


class _Manifest(_Record):
    format_version: int
    crc32: int
    stages: dict[str, _StageRecord]
    planned: list[str] = []
    unavailable: list[str] = []
    spans: list[_IndexPair] = []
    whole_video: _VideoRecord | None = None
    first_mask: _Index = 0

    @model_validator(mode="after")
    def _check_spans(self) -> Self:
        ends = [0, *(last for _, last in self.spans)]
        if self.spans != [[first, last] for first, last in pairwise(ends) if first < last]:
            raise ValueError("expected each span to start where the previous one ends")
        return self

    @model_validator(mode="after")
    def _check_stage_metadata(self) -> Self:
        for name in self.stages.keys() & _META_BY_STAGE.keys():
            _META_BY_STAGE[name].model_validate(self.stages[name].meta)
        return self


def read_manifest(run: Path) -> dict[str, Any]:
    """Read and validate a run's manifest; return one without stages if the file is missing.

    Raises:
        DamagedError: The manifest violates the schema or has a wrong checksum.
        OmniError: The run has another format version.
    """
    path = RunPaths(run).manifest
    if not path.exists():
        return {"format_version": FORMAT_VERSION, "stages": {}}
    manifest = read_json(path)
    version = manifest.get("format_version") if isinstance(manifest, dict) else None
    if type(version) is int and version not in (FORMAT_VERSION, JOINED_FORMAT_VERSION):
        raise OmniError(
            f"{run} was written in format {version}, but this version of omni reads only formats "
            f"{FORMAT_VERSION} and {JOINED_FORMAT_VERSION}: process the video again into a new run "
            "folder (-o)"
        )
    try:
        valid = _Manifest.model_validate(manifest).crc32 == _compute_checksum(manifest)
    except ValueError:
        valid = False
    if not valid:
        raise DamagedError(f"{path} is damaged: run `omni optimize {run}` to rebuild it")
    return manifest


def read_source_record(run: Path) -> dict[str, Any]:
    """Return the entry that identifies a run's video, even in a damaged manifest, or else {}."""
    manifest = read_json(RunPaths(run).manifest)
    source = manifest.get("source") if isinstance(manifest, dict) else None
    return source if isinstance(source, dict) else {}


def read_video_record(manifest: dict[str, Any]) -> dict[str, Any] | None:
    """Return the entry `video` of `read_manifest`, or None if it is invalid or has no frames."""
    try:
        _VideoRecord.model_validate(manifest.get("video"))
    except ValueError:
        return None
    return manifest["video"] if "frames" in manifest["stages"] or manifest.get("spans") else None


def describe_spans(spans: Sequence[range], video: dict[str, Any]) -> dict[str, Any]:
    """Return the entries of the manifest of a long video, of which some spans are finished."""
    count = spans[-1].stop if spans else video["num_frames"]
    return {
        "format_version": JOINED_FORMAT_VERSION,
        "spans": [[span[0], span[-1]] for span in spans],
        "video": _crop_video_record(video, count),
        "whole_video": video if count < video["num_frames"] else None,
    }


def _crop_video_record(video: dict[str, Any], count: int) -> dict[str, Any]:
    frames = {k: v[:count] if isinstance(v, list) else v for k, v in video["frames"].items()}
    return video | {
        "num_frames": count,
        "frames": frames,
        "damaged": [t for t in video.get("damaged", []) if t < count],
        "identity": video["identity"] | {"images": video["identity"]["images"][:count]},
    }


def write_manifest(run: Path, manifest: dict[str, Any]) -> None:
    """Update the checksum in `manifest` and write it atomically.

    Raises:
        OmniError: The file cannot be written.
    """
    run.mkdir(parents=True, exist_ok=True)
    manifest["crc32"] = _compute_checksum(manifest)
    write_atomic(RunPaths(run).manifest, json.dumps(manifest, indent=1).encode())


def _compute_checksum(manifest: dict[str, Any]) -> int:
    content = {name: value for name, value in manifest.items() if name != "crc32"}
    return zlib.crc32(json.dumps(content, sort_keys=True).encode())


def serialize_timeline(timeline: Timeline) -> dict[str, Any]:
    """Convert a timeline to the `fps` and `frames` fields of the manifest's `video` entry."""
    has_fps = math.isfinite(timeline.fps)
    return {
        "fps": timeline.fps if has_fps else None,
        "frames": {
            "numbers": timeline.numbers.tolist(),
            "positions": timeline.positions.tolist(),
            "seconds": timeline.seconds.tolist() if has_fps else None,
            "names": timeline.names.tolist(),
            "first": timeline.first,
        },
    }


def parse_timeline(video: dict[str, Any], count: int) -> Timeline:
    """Return the timeline of `count` frames from the manifest's `video` entry."""
    fps = math.nan if video["fps"] is None else float(video["fps"])
    uniform = Timeline.uniform(count, fps)
    frames = video["frames"]
    seconds = uniform.seconds if frames["seconds"] is None else frames["seconds"]
    return Timeline(
        uniform.times,
        np.asarray(frames["numbers"], np.float64),
        np.asarray(frames["positions"], np.float64),
        np.asarray(seconds, np.float64),
        np.asarray(frames["names"], str),
        fps,
        frames["first"],
    )


def parse_region(video: dict[str, Any], size: tuple[int, int] | None = None) -> Region:
    """Return the region of the manifest's `video` entry, resized to `size` (h, w) if given."""
    height, width = video["size"]
    x, y, *sides = video.get("region") or (0, 0, width, height)
    extent = sides[1], sides[0]
    return Region((height, width), (x, y), extent, size or extent)


def serialize_raster(raster: Raster | None) -> dict[str, Any]:
    """Convert a raster to the `raster` field of the manifest's `video` entry."""
    # Lists in place of tuples, so that the entry equals what is read back.
    return {"raster": raster and json.loads(json.dumps(asdict(raster)))}


def parse_raster(video: dict[str, Any]) -> Raster | None:
    """Invert `serialize_raster`; raise `ValueError` if the field is invalid."""
    record = video["raster"]
    return None if record is None else TypeAdapter(Raster).validate_python(record)


def list_learned_frames(manifest: dict[str, Any]) -> list[int]:
    """List the frames of the stage `appearance`. Up to 0.2, they were those of `descriptors`."""
    stages = manifest["stages"]
    if "appearance" not in stages:
        return []
    return (stages["appearance"]["meta"] or stages["descriptors"]["meta"])["frames"]


def describes_arrays(manifest: dict[str, Any], load_array: Callable[[str], np.ndarray]) -> bool:
    """Return whether the arrays, frame pairs and video description of a store agree.

    Args:
        manifest: Result of `read_manifest`, with finished frames, flow and consistency maps.
        load_array: Function that maps the array of a stage.
    """
    stages = manifest["stages"]
    pairs = np.asarray(stages["flow"]["meta"]["pairs"], np.int64).reshape(-1, 2)
    try:
        count = _VideoRecord.model_validate(manifest.get("video")).num_frames
        size = load_array("frames").shape[1:3]
        keys = np.array(stages["flow"]["meta"].get("key_frames") or range(count))
        num_pixels = PairMaps.layout(keys.searchsorted(pairs), size)[-1]
        expected: dict[str, tuple[tuple[int, ...], Any]] = {
            "frames": ((count, *size, 3), np.uint8),
            "masks": ((count, *size), np.uint8),
            "surfaces": ((count, *size), np.uint8),
            "objects": ((count, *size), np.uint8),
            "labels": ((count, *size), np.uint8),
            "effort": ((count, *plan_need_cells(size)), np.uint8),
            "flow": ((num_pixels, 2), np.int16),
            "chained": ((num_pixels, 2), np.int16),
            "evidence": ((num_pixels,), np.uint8),
        }
        if "descriptors" in stages:
            expected["descriptors"] = (count, *load_array("descriptors").shape[1:4]), np.int8
        if "appearance" in stages:
            described = list_learned_frames(manifest)
            if described != sorted({t for t in described if 0 <= t < count}):
                return False
            rows = len(described)
            expected["appearance"] = (rows, *load_array("appearance").shape[1:4]), np.int8
        arrays_match = all(
            any(file.partition(".")[0] == name for file in stages[name]["files"])
            and (load_array(name).shape, load_array(name).dtype) == expected[name]
            for name in expected.keys() & stages.keys()
        )
    except ValueError, AttributeError, KeyError, TypeError:
        # np.load returns no array if the file is an archive, and the metadata is untrusted.
        return False
    gaps = np.unique(np.abs(np.diff(keys.searchsorted(pairs))).clip(1)).tolist()
    return (
        arrays_match
        and bool((pairs < count).all())
        and (len(keys) == count or _connects_key_frames(keys, pairs))
        and np.array_equal(keys, np.union1d(keys[keys < count], [0, count - 1]))
        and all(str(gap) in stages["evidence"]["meta"]["sigma"] for gap in gaps)
    )


def _connects_key_frames(keys: np.ndarray, pairs: np.ndarray) -> bool:
    """Return whether the pairs (K, 2) of key frames are followed by `list_filling_pairs`."""
    count = np.isin(pairs, keys).all(1).sum()
    return keys[-1] <= len(keys) + len(pairs) and np.array_equal(
        pairs[count:], list_filling_pairs(keys)
    )
