"""Tell the files of queries that omni reads from those of other programs, by their content."""

import re
import zipfile
from contextlib import suppress
from pathlib import Path

from omni.errors import OmniError

__all__ = ["is_table"]

_SAVE_SHEET = "save the sheet as CSV UTF-8"
_MEASURE = "measure the points in ImageJ, and save the Results as CSV"
_WRITE_TABLE = "write its points to a table"

_OTHER_FORMATS = {
    rb"(\xef\xbb\xbf)?\s*<(\?xml|!|\w+( \w+=[^>]*)?>\s*<)": (
        "XML",
        "export a table from its program, such as the spots of TrackMate",
    ),
    rb"\x89HDF": ("an HDF5 file, as of SLEAP or DeepLabCut", _WRITE_TABLE),
    rb'(\xef\xbb\xbf)?\s*(\[\s*[\[{]|{\s*")': ("JSON", _WRITE_TABLE),
    rb"\xd0\xcf\x11\xe0": ("an Excel workbook", _SAVE_SHEET),
    rb"(?s)PK\x03\x04.{26}(\[Content_Types|_rels/|xl/|docProps/|mimetype)": (
        "a workbook",
        _SAVE_SHEET,
    ),
    rb"(?s)Iout\0|PK\x03\x04.{26}[^\0]*?\.roi": ("a selection of ImageJ", _MEASURE),
    rb"\x93NUMPY": ("a single NumPy array", "save it with numpy.savez(path, query_points=array)"),
    rb"MATLAB \d\.\d MAT": ("a MATLAB file", _WRITE_TABLE),
    rb"PAR1\x15": ("a Parquet file", _WRITE_TABLE),
    rb"\x80[\x02-\x05]": ("a pickle", _WRITE_TABLE),
    rb"\x1f\x8b": ("compressed with gzip", "unpack it"),
    rb"PK\x03\x04": ("a ZIP archive", "unpack it"),
    rb"[^\xff\xfe\0][^\0]*\0[\0-\x08]": ("not text", _WRITE_TABLE),
}
"""A file's format and the way to convert it, by a pattern of its first bytes."""

_SIGNATURE_BYTES = 256


def is_table(path: Path) -> bool:
    """Tell whether a file of queries is to be read as a text table, rather than as `.npz`.

    Raises:
        OmniError: It is in another format.
    """
    start = b""
    with suppress(OSError), open(path, "rb") as file:  # its reader reports what is wrong
        start = file.read(_SIGNATURE_BYTES)
    if path.suffix.lower() == ".npz" or (start.startswith(b"PK") and _holds_arrays(path)):
        return False
    for signature, (kind, remedy) in _OTHER_FORMATS.items():
        if re.match(signature, start):
            raise OmniError(
                f"{path} is {kind}, but queries are a CSV table with the columns t, y and x, or an "
                f".npz file: {remedy}"
            )
    return True


def _holds_arrays(path: Path) -> bool:
    with suppress(Exception), zipfile.ZipFile(path) as archive:  # a damaged one raises anything
        return any(name.endswith(".npy") for name in archive.namelist())
    return False
