"""Read how long each frame of an animated image is shown, without decoding it as Pillow would."""

import os
import struct
from collections.abc import Iterator
from pathlib import Path

__all__ = ["read_durations_ms"]


def read_durations_ms(path: Path, image_format: str) -> list[float]:
    """List the durations of the frames of a `PNG`, `WEBP` or `AVIF` file, in milliseconds."""
    readers = {"PNG": _read_png, "WEBP": _read_webp, "AVIF": _read_avif}
    return list(readers[image_format](path))


def _read_png(path: Path) -> Iterator[float]:
    """Read the fcTL chunks (PNG specification, third edition)."""
    with open(path, "rb") as file:
        file.seek(8)  # the signature
        while header := file.read(8):
            size = int.from_bytes(header[:4])
            end = file.tell() + size + 4  # a checksum follows the data
            if header[4:] == b"fcTL" and end <= path.stat().st_size:
                file.seek(20, os.SEEK_CUR)  # the frame's number and rectangle
                numerator, denominator = struct.unpack(">HH", file.read(4))
                yield numerator / (denominator or 100) * 1000
            file.seek(end)


def _read_webp(path: Path) -> Iterator[float]:
    """Read the ANMF chunks (RFC 9649)."""
    with open(path, "rb") as file:
        file.seek(12)  # the RIFF header
        while header := file.read(8):
            size = int.from_bytes(header[4:], "little")
            end = file.tell() + size + size % 2  # chunks are padded to an even size
            if header[:4] == b"ANMF":
                file.seek(12, os.SEEK_CUR)  # the frame's rectangle
                yield int.from_bytes(file.read(3), "little")
            file.seek(end)


def _read_avif(path: Path) -> Iterator[float]:
    """Read the packets of the longest stream. Another stream holds a still image."""
    from omni.io.containers import open_container

    with open_container(path) as container:
        stream = max(container.streams.video, key=lambda stream: stream.frames)
        for packet in container.demux(stream):
            if packet.size:
                seconds = float((packet.duration or 0) * (stream.time_base or 0))
                yield round(1000 * seconds)
