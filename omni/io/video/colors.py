"""Decide from the color tags of an input how it is converted to sRGB."""

from omni.errors import OmniError
from omni.io.images.primaries import BT2020, WIDE_GAMUTS
from omni.io.images.reading import read_cicp
from omni.io.images.transfer_functions import ToneMap, needs_conversion
from omni.io.video.matrices import UNSUPPORTED_MATRICES
from omni.io.video.media import Media

__all__ = ["choose_tone_map", "name_conversion"]


def choose_tone_map(media: Media, position: int) -> ToneMap | None:
    """Return the conversion that a video, or the PNG frame at a position, calls for, if any.

    Raises:
        OmniError: The color matrix is unsupported.
    """
    if media.info is None:
        has_tags = media.is_sequence and not media.is_as_before
        if not (codes := read_cicp(media.files[position]) if has_tags else None):
            return None
        return ToneMap(codes[1], codes[0]) if needs_conversion(codes[1], codes[0]) else None

    stream = media.info.properties
    tone_map = ToneMap(stream.transfer, stream.primaries)
    if media.is_as_before:
        is_known = stream.primaries == BT2020 or stream.primaries not in WIDE_GAMUTS
        return (tone_map if is_known else ToneMap(stream.transfer, 1)) if tone_map.is_hdr else None
    if stream.pixels.is_yuv and (name := UNSUPPORTED_MATRICES.get(stream.colorspace)):
        raise OmniError(
            f"{media.path} has the color matrix {name}, which omni cannot convert: export it in "
            "BT.709, or track it in false colors with --colorspace display"
        )
    if stream.pixels.layout == "gray" and not tone_map.is_hdr:
        return None  # it holds measurements, such as depth, whose range `Levels` finds
    return tone_map if needs_conversion(stream.transfer, stream.primaries) else None


def name_conversion(tone_map: ToneMap) -> str:
    """Return the text for a video's fingerprint: changing it invalidates existing runs."""
    is_usual = tone_map.is_hdr and tone_map.primaries not in WIDE_GAMUTS - {BT2020}
    return "tone-mapped" if is_usual else f"tone-mapped {tone_map.transfer} {tone_map.primaries}"
