"""Read the official TAP-Vid pickles without executing anything in them.

DAVIS is a dict of clips, RGB-Stacking a list, and Kinetics several lists with JPEG-encoded frames
(Doersch et al. 2022). The unpickler builds only arrays, bytes and builtin containers.
"""

import io
import pickle
import re
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar, Literal

import numpy as np

from omni.errors import OmniError, wrap_errors
from omni.runtime.memory import require_memory

__all__ = ["PickledClip", "read_tapvid"]

_OBJECT_DTYPE_FLAGS = 63
"""Flags that NumPy writes in the state of the object dtype."""


@dataclass(frozen=True)
class PickledClip:
    """One clip of a TAP-Vid pickle.

    Attributes:
        points: (N, T, 2) x, y, normalized to [0, 1].
        occluded: (N, T), nonzero where a point is not visible.
        video: (T, H, W, 3) frames or T encoded images; None if the clip has neither.
        simulated: Whether it has the layout of RGB-Stacking. The other datasets were annotated
            manually, so the positions of their occluded points are placeholders.
        size: (2,) frame size (H, W), which only omni's exports record.
        query_points: (N, 3) queries (t, y, x) in pixels of `size`, likewise.
    """

    points: np.ndarray
    occluded: np.ndarray
    video: np.ndarray | list[bytes] | None
    simulated: bool
    size: np.ndarray | None = None
    query_points: np.ndarray | None = None


def read_tapvid(path: Path) -> dict[str, PickledClip]:
    """Read the clips of a TAP-Vid pickle by name; clips of a list are named by their index.

    Raises:
        OmniError: The file is missing, damaged, unsafe, or has another layout.
    """
    content = _load_pickle(path)
    if not isinstance(content, dict | list) or not content:
        raise OmniError(f"{path} is not a TAP-Vid pickle: it must hold a dict or list of clips")
    clips = {}
    for name, entry in content.items() if isinstance(content, dict) else enumerate(content):
        fields = entry if isinstance(entry, dict) else {}
        points = _extract_array(fields.get("points"))
        occluded = _extract_array(fields.get("occluded"))
        if points is None or occluded is None:
            raise OmniError(f"{path}: clip {name!s:.40} lacks the arrays points and occluded")
        if points.ndim != 3 or points.shape[2] != 2:
            raise OmniError(f"{path}: points of clip {name!s:.40} must be of shape (N, T, 2)")
        video = _extract_video(fields.get("video"))
        simulated = isinstance(content, list) and isinstance(video, np.ndarray) and video.ndim == 4
        size = _extract_array(fields.get("size"))
        queries = None if size is None else _extract_array(fields.get("query_points"))
        clips[str(name)] = PickledClip(points, occluded, video, simulated, size, queries)
    return clips


def _extract_video(value: Any) -> np.ndarray | list[bytes] | None:
    video = value.value if isinstance(value, _Array) else value
    if isinstance(video, np.ndarray):
        return video if video.ndim == (1 if video.dtype.kind == "S" else 4) else None
    if isinstance(video, list) and all(isinstance(frame, bytes) for frame in video):
        return video
    return None


class _Dtype:
    """A pickled dtype; numbers, booleans, byte strings, or objects (which stay a list)."""

    def __init__(self, code: Any, *_: object):
        if not (
            isinstance(code, str) and re.fullmatch(r"[<>=|]?([biuf?]\d?|S[1-9]\d{0,8}|O[48])", code)
        ):
            name = code if isinstance(code, str) else type(code).__name__
            raise pickle.UnpicklingError(f"dtype {name:.40} is not allowed")
        self.value = np.dtype(code)

    def __setstate__(self, state: Any) -> None:
        if self.value.hasobject and state[-1] != _OBJECT_DTYPE_FLAGS:
            raise pickle.UnpicklingError("a modified object dtype is not allowed")
        self.value = self.value.newbyteorder(state[1])


class _Array:
    """A pickled array, whose contents are set later by `__setstate__`."""

    value: np.ndarray | list[Any] | None = None

    def __setstate__(self, state: Any) -> None:
        _, shape, dtype, fortran, data = state
        self.fill(data, dtype, shape, "F" if fortran else "C")

    def fill(
        self, data: Any, dtype: _Dtype, shape: tuple[int, ...], order: Literal["C", "F"]
    ) -> _Array:
        """Set the contents; an array of objects stays the list that was pickled."""
        if dtype.value.hasobject:
            self.value = data if isinstance(data, list) else None
        else:
            self.value = np.frombuffer(data, dtype.value).reshape(shape, order=order)
        return self


def _extract_array(value: Any) -> np.ndarray | None:
    array = value.value if isinstance(value, _Array) else None
    return array if isinstance(array, np.ndarray) and array.dtype.kind != "S" else None


_LOADERS: dict[int, Callable[[Any], None]] = {**pickle._Unpickler.dispatch}
"""Maps pickle opcodes to their standard handlers."""


# The C unpickler allocates as much memory as a pickle declares, which can be gigabytes for a few
# bytes of input. The Python unpickler allocates only what the file contains.
class _Unpickler(pickle._Unpickler):
    """Builds arrays of numbers and builtin containers, and nothing else.

    numpy's own constructors are replaced by `_Array` and `_Dtype`: their `__setstate__` does not
    check its input, so that a forged dtype could make numpy follow arbitrary pointers.
    """

    stack: list[Any]
    append: Callable[[Any], None]
    read: Callable[[int], bytes]

    def __init__(self, data: bytes):
        super().__init__(io.BytesIO(data))
        self.byte_budget = len(data)

    def decode_bytes(self, text: str, encoding: str) -> bytes:
        """Decode bytes that protocol 2 stores as text, up to the size of the file in total."""
        self.byte_budget -= len(text)
        if encoding != "latin1" or self.byte_budget < 0:
            raise pickle.UnpicklingError(
                "encoded bytes must be latin1 and not exceed the file size"
            )
        return text.encode("latin1")

    dispatch: ClassVar[dict[int, Callable[[Any], None]]] = {**_LOADERS}
    # Hashing tuples nested n deep takes 2^n steps.
    for _code in (pickle.EMPTY_SET, pickle.ADDITEMS, pickle.FROZENSET, pickle.DICT):
        del dispatch[_code[0]]

    def load_bytearray8(self) -> None:
        """Read a byte array without preallocating its declared size."""
        self.append(bytearray(self.read(int.from_bytes(self.read(8), "little"))))

    dispatch[pickle.BYTEARRAY8[0]] = load_bytearray8

    def load_build(self) -> None:
        """Set the state of an array or dtype, and reject any other object."""
        if not isinstance(self.stack[-2], _Array | _Dtype):
            raise pickle.UnpicklingError("only arrays may have a state")
        _LOADERS[pickle.BUILD[0]](self)

    dispatch[pickle.BUILD[0]] = load_build

    def load_setitem(self) -> None:
        """Set one dict item, whose key must be a string or an integer."""
        if not isinstance(self.stack[-2], str | int):
            raise pickle.UnpicklingError("keys must be strings or integers")
        _LOADERS[pickle.SETITEM[0]](self)

    dispatch[pickle.SETITEM[0]] = load_setitem

    def load_setitems(self) -> None:
        """Set several dict items, whose keys must be strings or integers."""
        if not all(isinstance(key, str | int) for key in self.stack[::2]):
            raise pickle.UnpicklingError("keys must be strings or integers")
        _LOADERS[pickle.SETITEMS[0]](self)

    dispatch[pickle.SETITEMS[0]] = load_setitems

    def find_class(self, module: str, name: str) -> Any:
        """Return a safe substitute for a global that pickled arrays need, and reject all others."""
        module = module.replace("numpy._core", "numpy.core")
        # Return a new function each time, because a pickle could modify a shared one.
        match module, name:
            case "numpy", "dtype":
                return lambda *args: _Dtype(*args)
            case "numpy", "ndarray":
                return None
            case "numpy.core.multiarray", "_reconstruct":
                return lambda *_: _Array()
            case "numpy.core.numeric", "_frombuffer":
                return lambda *args: _Array().fill(*args)
            case "_codecs", "encode":
                return lambda *args: self.decode_bytes(*args)
        raise pickle.UnpicklingError(f"{module}.{name} is not allowed")


def _load_pickle(path: Path) -> Any:
    if not path.is_file():
        raise OmniError(f"{path} cannot be read (no such file): check the path")
    with wrap_errors(f"{path} is not a TAP-Vid pickle of plain arrays", "download it again"):
        try:
            require_memory(3 * path.stat().st_size, f"{path}", "use a smaller file, or more memory")
            return _Unpickler(path.read_bytes()).load()
        except OSError as error:
            raise OmniError(f"{path} cannot be read ({error.strerror}): check the path") from None
