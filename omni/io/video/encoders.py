"""Selection of the codec, pixel format and encoder settings that best preserve a source."""

from dataclasses import dataclass, replace
from fractions import Fraction
from pathlib import Path

import av

from omni.errors import OmniError
from omni.io.images.primaries import BT2020
from omni.io.video.matrices import COMMON_MATRICES
from omni.io.video.pixels import BT709, PixelFormat
from omni.io.video.properties import StreamProperties

__all__ = ["CONTAINERS", "adapt_properties", "build_encoder_settings", "list_candidate_codecs"]


@dataclass(frozen=True)
class _Codec:
    """An encoder's name and capabilities; `max_crf` is None if it has no rate factor."""

    encoder: str
    max_crf: int | None
    alpha: bool


_CODECS = {
    "h264": _Codec("libx264", 51, False),
    "hevc": _Codec("libx265", 51, False),
    "prores": _Codec("prores_ks", None, True),
    "ffv1": _Codec("ffv1", None, True),
    "vp9": _Codec("libvpx-vp9", 63, True),
}
"""Supported output codecs, by name."""
CONTAINERS = {
    ".mp4": ("h264", "hevc", "vp9"),
    ".mov": ("prores", "h264", "hevc"),
    ".mkv": ("ffv1", "h264", "hevc", "vp9", "prores"),
    ".webm": ("vp9",),
}
"""The codecs that each extension can hold, in order of preference."""

_DEFAULT_CRF = 16
"""Constant rate factor unless one is given. Lower values give higher quality."""
_PRORES_PROFILES = {"Proxy": "proxy", "LT": "lt", "Standard": "standard"}
"""The encoder's name for each ProRes profile below HQ."""


def list_candidate_codecs(path: Path, codec: str | None, crf: int | None, alpha: bool) -> list[str]:
    """List the codecs that satisfy the options of a video output, in order of preference.

    Raises:
        OmniError: The extension, codec, rate factor and need for alpha contradict each other.
    """
    suffix = path.suffix.lower()
    names = list(CONTAINERS[suffix])
    if codec is not None:
        if codec not in _CODECS:
            raise OmniError(f"unknown codec {codec!r}: choose one of {', '.join(_CODECS)}")
        if codec not in names:
            others = " or ".join(key for key, codecs in CONTAINERS.items() if codec in codecs)
            raise OmniError(f"{path} cannot hold {codec}: write {others}, or change --codec")
        names = [codec]
    if alpha and not (names := [name for name in names if _holds_alpha(name, suffix)]):
        raise OmniError(
            f"{path} cannot hold transparency{f' as {codec}' if codec else ''}: write .mov "
            "(prores), .mkv (ffv1), .webm (vp9), NAME.####.png or NAME.####.exr"
        )
    if crf is None:
        return names
    limits = {name: limit for name in names if (limit := _CODECS[name].max_crf)}
    if not limits:
        raise OmniError(f"--crf does not apply to {names[0]}: omit it, or use h264, hevc or vp9")
    first, limit = next(iter(limits.items()))
    if isinstance(crf, bool) or crf not in range(limit + 1):
        raise OmniError(f"invalid --crf {crf!r} for {first}: give an integer from 0 to {limit}")
    return list(limits)


def _holds_alpha(codec: str, suffix: str) -> bool:
    return _CODECS[codec].alpha and suffix != ".mp4"


def adapt_properties(
    source: StreamProperties, suffix: str, codecs: list[str]
) -> tuple[StreamProperties, list[str]]:
    """Choose among `codecs`; return the closest properties it supports, and what they change."""
    wanted = source.pixels
    codec = max(
        codecs,
        key=lambda name: (
            wanted.alpha and _holds_alpha(name, suffix),
            name == source.codec,
            wanted.bits == 8 or name != "h264",  # few players decode 10-bit H.264
        ),
    )
    pixels, notes = _adapt_pixels(source, codec, wanted.alpha and _holds_alpha(codec, suffix))
    target = replace(source, codec=codec, pixels=pixels)
    if pixels.is_yuv and not wanted.is_yuv:
        target = replace(target, colorspace=pixels.matrix, color_range=1)
    elif wanted.full_range:
        target = replace(target, color_range=2 if pixels.full_range else 1)
    elif pixels.layout == "rgb":
        target = replace(target, colorspace=0, color_range=2)
    if pixels.matrix not in COMMON_MATRICES:  # few codecs and players know the others
        matrix = BT2020 if source.primaries == BT2020 else BT709
        pixels = replace(pixels, matrix=matrix)
        target = replace(target, pixels=pixels, colorspace=matrix)
        notes.append(f"color matrix converted to {'BT.2020' if matrix == BT2020 else 'BT.709'}")
    if codec not in ("h264", "hevc"):  # PyAV can store the following only in these bitstreams
        if source.mastering_display or source.light_level:
            notes.append("HDR mastering metadata omitted")
        if source.aspect != 1 and suffix in (".mkv", ".webm"):
            size = source.size[0], round(source.size[1] * source.aspect)
            matrix = pixels.matrix if pixels.is_yuv else target.colorspace
            target = replace(target, size=size, aspect=Fraction(1), colorspace=matrix)
            notes.append(f"resampled to {size[1]}x{size[0]} square pixels")
    return target, notes


def _adapt_pixels(
    source: StreamProperties, codec: str, alpha: bool
) -> tuple[PixelFormat, list[str]]:
    """Return the codec's closest pixel format, and what it changes."""
    wanted = source.pixels
    height, width = source.size
    notes = []
    pixels = replace(wanted, alpha=alpha)
    if codec == "ffv1":
        return pixels, []
    if codec == "prores":
        layout = "444" if alpha or wanted.layout in ("444", "rgb") else "422"
        pixels = replace(pixels, layout=layout, full_range=False)
    elif alpha or not (wanted.is_yuv or (wanted.layout, codec) == ("gray", "hevc")):
        pixels = replace(pixels, layout="420")
    x, y = pixels.chroma_steps
    if codec in ("h264", "hevc") and (width % x or height % y):
        pixels = replace(pixels, layout="444")
        notes.append(f"the odd size {width}x{height} needs 4:4:4 chroma, which some players lack")
    formats = {
        supported.name for supported in av.Codec(_CODECS[codec].encoder, "w").video_formats or ()
    }
    depths = [bits for bits in (8, 10, 12) if replace(pixels, bits=bits).name in formats]
    needed = 10 if wanted.bits == 16 else wanted.bits  # 12-bit video is rarely playable
    pixels = replace(pixels, bits=next((bits for bits in depths if bits >= needed), depths[-1]))
    if pixels.bits < wanted.bits:
        notes.append(f"{wanted.bits} bits reduced to {pixels.bits}")
    if wanted.layout != "gray" and pixels.chroma_steps > wanted.chroma_steps:
        notes.append(f"chroma subsampled to {':'.join(pixels.layout)}")
    if wanted.full_range and not pixels.full_range:
        notes.append("full range converted to limited range")
    return pixels, notes


def build_encoder_settings(
    target: StreamProperties, crf: int | None
) -> tuple[str, str, dict[str, str]]:
    """Return FFmpeg's encoder name, pixel format name and options; a `crf` of 0 is lossless."""
    name = target.pixels.name
    options = {"crf": str(_DEFAULT_CRF if crf is None else crf)}
    display = target.mastering_display
    light = target.light_level

    def join(parameters: dict[str, str]) -> str:
        return ":".join(f"{key}={value}" for key, value in parameters.items() if value)

    match target.codec:
        case "h264":
            options = {"qp": "0"} if crf == 0 else options
            # Otherwise, the same frames give different files on processors with AVX-512.
            general = {"cpu-independent": "1"}
            options["x264-params"] = join(general | {"mastering-display": display, "cll": light})
        case "hevc":
            general = {"log-level": "none", "lossless": str(int(crf == 0))}
            options["x265-params"] = join(general | {"master-display": display, "max-cll": light})
        case "vp9":
            options |= {"b": "0", "cpu-used": "3", "row-mt": "1", "lossless": str(int(crf == 0))}
        case "prores" if target.pixels.layout == "444":
            options = {"profile": "4444xq" if target.profile == "XQ" else "4444"}
        case "prores":
            options = {"profile": _PRORES_PROFILES.get(target.profile, "hq")}
        case _:
            name = {"gbrp": "bgr0", "gbrap": "bgra"}.get(name, name)
            options = {"g": "1"}
    return _CODECS[target.codec].encoder, name, options
