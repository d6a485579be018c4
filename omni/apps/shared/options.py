"""Options that several applications share; `omni.options` explains how to use them."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

from omni.errors import OmniError
from omni.options import Arg, OutputFile

MAX_OUTLINE_PX = 200
"""Largest distance by which masks are grown or feathered."""

RunOrVideo = Annotated[
    Path,
    Arg(
        metavar="RUN|VIDEO",
        help="Run folder, or a video, whose run is created or resumed automatically.",
    ),
]
OutputFolder = Annotated[Path, Arg(aliases=("-o",), metavar="FOLDER")]
OutputVideo = Annotated[
    OutputFile,
    Arg(
        help="Output video (.mp4, .mov, .mkv, .webm) or image sequence (such as out.####.png or "
        "out.####.exr)."
    ),
]


@dataclass(frozen=True)
class EncodingOptions:
    """How an output video is compressed.

    Attributes:
        codec: Video codec (default: the source's codec, if the output container supports it).
        crf: Compression level of h264, hevc and vp9. Lower values give higher quality, and 0 is
            lossless (default: 16).
    """

    codec: Literal["h264", "hevc", "prores", "ffv1", "vp9"] | None = None
    crf: int | None = None


@dataclass(frozen=True)
class OutlineOptions:
    """How the outlines of the masks are changed.

    Attributes:
        grow: Grow the masks by this many pixels of the video, or shrink them if it is negative.
        feather: Let the masks fade out over this many more pixels.
    """

    grow: int = 0
    feather: int = 0

    def check(self) -> None:
        """Raise `OmniError` if a distance is out of range."""
        for name, lowest in (("grow", -MAX_OUTLINE_PX), ("feather", 0)):
            if not lowest <= (value := getattr(self, name)) <= MAX_OUTLINE_PX:
                raise OmniError(
                    f"invalid --{name} {value}: give {lowest} to {MAX_OUTLINE_PX} pixels"
                )


@dataclass(frozen=True)
class MaskModeOptions:
    """Whether the mask of one frame is tracked.

    Attributes:
        static_mask: Keep the mask at a fixed position, as for a logo. Without this option or
            --track-mask, the mask that you give stays fixed if it appears to cover a logo, and is
            tracked otherwise.
        track_mask: Track the mask even if it appears to cover a static logo.
    """

    static_mask: bool = False
    track_mask: bool = False

    def is_static(self) -> bool | None:
        """Return whether the mask is static, or None to detect it.

        Raises:
            OmniError: Both options are given.
        """
        if self.static_mask and self.track_mask:
            raise OmniError(
                "--static-mask and --track-mask contradict each other: give one of them"
            )
        return self.static_mask if self.static_mask or self.track_mask else None
