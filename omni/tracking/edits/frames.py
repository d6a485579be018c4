"""Name the frames of a run in a way that outlasts a change of its selected frames."""

from dataclasses import dataclass
from functools import cache, cached_property
from typing import Annotated, Any, Self

import numpy as np
from pydantic import Field

from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.video.source import VideoSource
from omni.runtime.hashing import digest, digest_file
from omni.storage.manifest import parse_region, parse_timeline, read_video_record

__all__ = ["FrameNumber", "RunFrames", "SourceFrame", "identify_video"]

FrameNumber = Annotated[int, Field(strict=True, gt=-(2**53), lt=2**53)]


@dataclass(frozen=True)
class SourceFrame:
    """A frame of a video, whichever of its frames are selected.

    Attributes:
        number: Its number in an image sequence, or else its position in the file.
        video: Hash of the video; see `identify_video`. Empty if the run has not recorded it.
        image: Hash of its image, in a sequence or a TIFF stack.
        selection: Fingerprint of the frames that were selected, which every run has recorded.
    """

    number: FrameNumber
    video: str = ""
    image: str = ""
    selection: str = ""


def identify_video(source: VideoSource) -> dict[str, Any]:
    """Return the `identity` of the manifest's `video` entry.

    The hash of a whole video covers only its first file, so that a folder can grow. Each image of a
    sequence or of TIFF stacks has a hash of its own.
    """
    known = {version.path: version.digest for version in source.versions}
    hash_file = cache(lambda path: known.get(path.absolute()) or digest_file(path))
    media = source.media
    images = [hash_file(file)[:16] for file in source.files if file]
    for plane in (media.planes[position] for position in source.frames if media.planes):
        images.append(digest(hash_file(plane.path), int(plane.segments[0][0]), plane.depth))
    return {"video": digest(hash_file(media.files[0]), source.size), "images": images}


@dataclass(frozen=True, eq=False)
class RunFrames:
    """The T selected frames of a run, and its processed region.

    Attributes:
        timeline: Numbering of the frames.
        region: Processed region, at the original resolution.
        selection: See `SourceFrame`.
        video: See `SourceFrame`.
        images: T hashes if the video is an image sequence or TIFF stacks, and none otherwise.
        whole: The numbering of all selected frames, if only the first T are finished.
    """

    timeline: Timeline
    region: Region
    selection: str
    video: str = ""
    images: tuple[str, ...] = ()
    whole: Timeline | None = None

    @classmethod
    def from_manifest(cls, manifest: dict[str, Any]) -> Self | None:
        """Describe the stored frames, given `read_manifest`; return None if there are none."""
        if (record := read_video_record(manifest)) is None:
            return None
        identity = record.get("identity", {})
        whole = manifest.get("whole_video")
        return cls(
            parse_timeline(record, record["num_frames"]),
            parse_region(record),
            str(manifest.get("source", {}).get("fingerprint", "")),
            identity.get("video", ""),
            tuple(identity.get("images", ())),
            parse_timeline(whole, whole["num_frames"]) if whole else None,
        )

    @classmethod
    def from_video(cls, source: VideoSource) -> Self:
        """Describe the frames that a run of this video has."""
        identity = identify_video(source)
        images = tuple(identity["images"])
        return cls(source.timeline, source.region(0), source.fingerprint, identity["video"], images)

    def __len__(self) -> int:
        return len(self.numbers)

    @property
    def num_unfinished(self) -> int:
        """Number of later frames, which a run that is going on has yet to finish."""
        return len(self.whole.times) - len(self) if self.whole else 0

    @cached_property
    def numbers(self) -> list[int]:
        """The ascending `SourceFrame.number` of each frame."""
        # The frame numbers of a video file depend on the timestamps that have been read.
        timeline = self.timeline
        return (
            (timeline.numbers if any(timeline.names) else timeline.positions).astype(int).tolist()
        )

    @cached_property
    def _indices(self) -> dict[int, int]:
        return {number: index for index, number in enumerate(self.numbers)}

    def name(self, index: int) -> SourceFrame:
        """Return the source frame of an index."""
        image = self.images[index] if self.images else ""
        return SourceFrame(self.numbers[index], self.video, image, self.selection)

    def find(self, frame: SourceFrame) -> int | None:
        """Return the index of a source frame, or None if it is not among these frames."""
        return self._indices.get(frame.number) if self.is_same_video(frame) else None

    def find_range(self, first: int, last: int) -> range:
        """Return the indices of the frames with the numbers `first` to `last`."""
        return range(*np.searchsorted(self.numbers, [first, last + 1]).tolist())

    def is_same_video(self, frame: SourceFrame) -> bool:
        """Return whether a frame, which need not be selected, is of this video."""
        if frame.selection == self.selection:
            return True
        if self.images and (index := self._indices.get(frame.number)) is not None:
            return frame.image == self.images[index]
        return frame.video == self.video != ""

    def complete(self, frame: SourceFrame) -> SourceFrame:
        """Add the hashes that a frame lacks if it was named in a run without them."""
        index = None if frame.video else self.find(frame)
        return frame if index is None else self.name(index)
