"""Read untrusted `.npz` files, without unpickling or exhausting the memory."""

import math
import struct
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path

import numpy as np

from omni.errors import OmniError, wrap_errors
from omni.runtime.memory import available_memory, require_memory

__all__ = ["append_array", "read_arrays", "read_flag", "require_arrays", "stream_rows"]

UNCHECKED_BYTES = 2**20
"""Size of an archive that takes less time to read than to look up the available memory."""

_BLOCK_BYTES = 1 << 22


def read_arrays(
    path: Path | str,
    required: tuple[str, ...],
    text: tuple[str, ...] = (),
    may_map: bool = False,
    only: tuple[str, ...] = (),
) -> dict[str, np.ndarray]:
    """Read the numeric and boolean arrays of an untrusted `.npz` file.

    Declared sizes are checked against the archive and the available memory before unpacking.

    Args:
        path: File to read.
        required: Names of the arrays that must be present.
        text: Names of the string arrays to include. Other string arrays are skipped.
        may_map: Whether to return read-only memory maps if the file is uncompressed and would fill
            more than a quarter of the available memory.
        only: Names of the arrays to read. Defaults to all.

    Raises:
        OmniError: The file is missing, invalid or too large, or lacks a required array.
    """
    path = Path(path)
    if not path.is_file():
        raise OmniError(f"{path} does not exist: give the path of an .npz file")
    arrays = {}
    with (
        wrap_errors(
            f"{path} is not a readable .npz of plain arrays",
            "copy it again from its source, or write it with numpy.savez without object arrays",
        ),
        zipfile.ZipFile(path) as archive,
    ):
        members = archive.infolist()
        if only:
            members = [member for member in members if member.filename.removesuffix(".npy") in only]
        is_stored = all(member.compress_type == zipfile.ZIP_STORED for member in members)
        mapped = may_map and is_stored and 4 * path.stat().st_size > available_memory()
        if not mapped:
            # A member never unpacks to more than this size, even if its own header is forged.
            unpacked_bytes = sum(member.file_size for member in members)
            copies = 1 if may_map else 2  # arrays that may be maps are used as they are
            advice = "use a smaller file or free some memory"
            if unpacked_bytes > UNCHECKED_BYTES:
                require_memory(copies * unpacked_bytes, f"unpacking {path}", advice)
        for member in members:
            name = member.filename.removesuffix(".npy")
            array = _read_array(archive, member, path if mapped else None)
            if array.dtype.kind not in "SU" or name in text:
                arrays[name] = array
    require_arrays(path, arrays, required)
    return arrays


def append_array(path: Path, name: str, array: np.ndarray) -> None:
    """Add an array to an `.npz` file in place, or raise `OSError`."""
    with zipfile.ZipFile(path, "a") as archive, archive.open(f"{name}.npy", "w") as file:
        np.save(file, array)


def read_flag(path: Path, name: str) -> bool:
    """Return a scalar bool of an untrusted `.npz` file of any size, or False if it has none."""
    try:
        with zipfile.ZipFile(path) as archive:
            member = archive.getinfo(f"{name}.npy")
            return member.file_size < _BLOCK_BYTES and bool(_read_array(archive, member, None))
    except Exception:  # a damaged file can raise anything
        return False


def stream_rows(path: Path, name: str, count: int) -> Iterator[np.ndarray]:
    """Yield an array of an `.npz` file of omni in blocks of `count` rows, even if it is compressed.

    Raises:
        OmniError: The file is unreadable, or lacks the array.
    """
    with (
        wrap_errors(f"{path} is damaged", "delete it, and run the command again"),
        zipfile.ZipFile(path) as archive,
        archive.open(f"{name}.npy") as file,
    ):
        np.lib.format.read_magic(file)
        (_, *shape), _, dtype = np.lib.format.read_array_header_1_0(file)
        while block := file.read(count * math.prod(shape) * dtype.itemsize):
            yield np.frombuffer(block, dtype).reshape(-1, *shape)


def require_arrays(path: Path | str, arrays: dict[str, np.ndarray], names: Sequence[str]) -> None:
    """Raise an `OmniError` that names `path` if any of `names` is missing from `arrays`."""
    if missing := [name for name in names if name not in arrays]:
        present = f"{', '.join(arrays)!r:.200}"
        raise OmniError(f"{path} lacks {', '.join(missing)} (it holds {present})")


def _read_array(archive: zipfile.ZipFile, member: zipfile.ZipInfo, path: Path | None) -> np.ndarray:
    """Validate one `.npy` member and read it, or map it if the archive's `path` is given."""
    with archive.open(member) as file:
        version = np.lib.format.read_magic(file)
        read_header = np.lib.format.read_array_header_1_0
        if version != (1, 0):
            read_header = np.lib.format.read_array_header_2_0
        shape, fortran, dtype = read_header(file)
        data_bytes = member.file_size - file.tell()
    if dtype.kind not in "SU" and (dtype.kind not in "biuf" or dtype.itemsize > 8):
        raise ValueError(f"{member.filename} holds {dtype}, not numbers")
    if min(shape, default=0) < 0 or math.prod(shape) * dtype.itemsize != data_bytes:
        raise ValueError(f"{member.filename} declares {shape} {dtype} but has {data_bytes} bytes")
    with archive.open(member) as file:
        if path is None or not shape or not data_bytes:
            return np.lib.format.read_array(file, allow_pickle=False)
        while file.read(_BLOCK_BYTES):  # reading to the end verifies the checksum
            pass
    with open(path, "rb") as raw:
        # The member follows its local header, which ends with the lengths of two more fields.
        raw.seek(member.header_offset + 26)
        end = sum(struct.unpack("<HH", raw.read(4))) + raw.tell() + member.file_size
    return np.memmap(path, dtype, "r", end - data_bytes, shape, "F" if fortran else "C")
