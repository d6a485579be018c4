"""Arguments are converted to their annotated types, or refused in one line."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Literal

import numpy as np
import pydantic
import pytest
import torch

from omni.errors import OmniError
from omni.geometry.labels import PackedLabels
from omni.runtime.arguments import validate_arguments

Video = Path | str | np.ndarray | torch.Tensor | Sequence[np.ndarray | torch.Tensor]
Masks = Path | str | np.ndarray | PackedLabels | Mapping[int, np.ndarray] | None


@dataclass
class Box:
    width: int


def convert(hint, value):
    @validate_arguments
    def identity(argument: hint):
        return argument

    return identity(value)


@pytest.mark.parametrize(
    ("hint", "value", "expected"),
    [
        (int, np.int64(3), 3),
        (int, 3.0, 3),
        (float, torch.tensor(0.5), 0.5),
        (bool, np.True_, True),
        (bool | None, 0, False),
        (str, Path("a"), "a"),
        (Path, "a", Path("a")),
        (str | Path, Path("a"), Path("a")),
        (Path | str, "", ""),
        (Path | str, "\udcff.mp4", "\udcff.mp4"),  # a file name that is not UTF-8
        (Path | str, PurePosixPath("a"), "a"),
        (tuple[int, int] | None, np.array([2, 3]), (2, 3)),
        (float | Sequence[float] | None, np.array([2]), [2.0]),
        (float | Sequence[float] | None, np.float32(2), 2.0),
        (Sequence[str | Sequence[float]], ("0,1,2", (0, 1, 2)), ["0,1,2", [0.0, 1.0, 2.0]]),
        (Iterable[int] | None, (t for t in np.arange(2)), [0, 1]),
        (Mapping[int, str], {np.int32(1): "a"}, {1: "a"}),
        ("Undefined", 1, 1),
    ],
)
def test_equivalent_values_are_converted(hint, value, expected):
    result = convert(hint, value)
    assert result == expected and repr(result) == repr(expected)


def test_lists_and_tensors_become_arrays():
    tensor = torch.tensor([[0.5, 2.0]], requires_grad=True)
    for value in ([[0.5, 2]], tensor, tensor.bfloat16()):
        array = convert(Path | str | np.ndarray | None, value)
        assert isinstance(array, np.ndarray) and array.tolist() == [[0.5, 2.0]]


def test_large_inputs_are_neither_copied_nor_unpacked(monkeypatch):
    frame = np.broadcast_to(np.uint8(0), (10**7, 10**7, 3))  # a copy cannot be allocated
    for video in ([frame, frame], (frame, frame)):
        assert all(item is frame for item in convert(Video, video))
    for video in (frame[None], torch.zeros(2, 4, 4, 3)):
        assert convert(Video, video) is video
    assert convert(Masks, {0: frame})[0] is frame
    packed = PackedLabels([(0, np.eye(2))])
    monkeypatch.setattr(PackedLabels, "__getitem__", lambda *_: pytest.fail("unpacked"))
    assert convert(Masks, packed) is packed


@pytest.mark.parametrize(
    ("hint", "value", "message"),
    [
        (int, 1.5, r"argument .*integer.*1\.5"),
        (int, "1", "argument .*number.*'1'"),
        (float | None, np.float32("nan"), "argument .*finite"),
        (bool, 2, "argument .*true or false"),
        (Literal["a", "b"], "c", "argument .*'a' or 'b'.*'c'"),
        (Literal["a", "b"], np.eye(2), "argument .*'a' or 'b'"),
        (Box | Path, None, "argument .*Box or a path.*None"),
        (Box, {"width": 1}, "argument .*Box"),
        (np.ndarray, [[1, 2], [3]], "argument .*rectangular"),
        (Sequence[str], "ab", "argument .*list.*'ab'"),
        (tuple[int, int], (1,), r"argument\[1\] is missing"),
        (tuple[int, int], (1, 2, 3), "argument .*too many"),
        (Masks, {3: "a"}, r"argument\[3\] .*array.*'a'"),
        (Masks, {"a": [1]}, "a key of argument .*'a'"),
    ],
)
def test_invalid_values_are_named_in_one_line(hint, value, message):
    with pytest.raises(OmniError, match=f"^{message}.*$"):
        convert(hint, value)


def test_other_errors_keep_their_type():
    @validate_arguments
    def parse(text: str):
        yield pydantic.TypeAdapter(int).validate_python(text)

    assert list(parse("1")) == [1]
    with pytest.raises(pydantic.ValidationError):
        list(parse("a"))
    with pytest.raises(TypeError):
        parse()
