"""Save checkpoints as safetensors files, and load them safely from untrusted sources.

A training state is a nested dict. Each tensor is stored under its path, such as `field/gain`, and
all other values as JSON in the metadata entry `state`.
"""

import json
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import pydantic
import safetensors.torch
import torch
from torch import Tensor

from omni.config import parse_config
from omni.errors import DamagedError, OmniError
from omni.field.model.field import Field
from omni.runtime.files import write_atomic
from omni.runtime.memory import is_out_of_memory, require_memory
from omni.runtime.seeding import PrivateGenerator

__all__ = [
    "FORMAT_VERSION",
    "load_checkpoint",
    "load_field",
    "reject_inconsistent",
    "restore_optimizer",
    "save_checkpoint",
]

FORMAT_VERSION = 5
"""Version of the layout of a checkpoint. Files of any other version are refused."""

HEADER_START_BYTES = 8
"""Offset of the JSON header in a safetensors file. The bytes before it hold its length."""

_Count = Annotated[int, pydantic.Field(strict=True, ge=0, lt=1 << 40)]
# A strict float could still be a tensor.
_Float = Annotated[pydantic.InstanceOf[float], pydantic.Field(allow_inf_nan=False)]


class _Evaluation(pydantic.BaseModel, extra="allow"):
    """An entry of the history: the result of `evaluate_held_out` at a step."""

    __pydantic_extra__: dict[str, _Float]
    step: _Count
    mean: _Float
    median: _Float
    within_1px: _Float


class _TrainingState(pydantic.BaseModel, strict=True):
    """The part of `Trainer.state` that a rollback restores. Tensors are checked by their users."""

    step: _Count
    rollbacks: _Count
    halvings: _Count
    rate: Annotated[_Float, pydantic.Field(gt=0, le=1)]
    history: list[_Evaluation]


class _Checkpoint(_TrainingState):
    """The plain values of a checkpoint, on which all users of `load_checkpoint` can rely."""

    key: str
    follows: str = ""
    frames_key: str
    num_frames: _Count
    windows: list[Annotated[list[_Count], pydantic.Field(min_length=2, max_length=2)]]
    window: _Count
    key_frames: list[_Count] = []
    held_out: dict[str, _Float] = {}
    finished: bool
    good: _TrainingState | None = None


def save_checkpoint(path: Path, state: dict[str, Any]) -> None:
    """Write `state`, a nested dict of tensors and JSON values with string keys, atomically.

    Raises:
        OmniError: The file cannot be written; the previous checkpoint is preserved.
    """
    values, tensors = _split_tensors({"format_version": FORMAT_VERSION, **state})
    text = json.dumps(values)
    tensors["checksum"] = torch.tensor(_compute_checksum(text, tensors))
    write_atomic(path, safetensors.torch.save(tensors, {"state": text}))


def load_checkpoint(path: Path) -> dict[str, Any]:
    """Load a checkpoint on the CPU, and verify its checksum and its plain values.

    Raises:
        OmniError: The file is missing or too large, or has an unsupported format version.
        DamagedError: The file is corrupt or inconsistent.
    """
    if not path.is_file():
        raise OmniError(f"{path} does not exist: run `omni optimize` or `omni fit` first")

    require_memory(2 * path.stat().st_size, f"reading {path}", "free some memory")
    with reject_inconsistent(path, "damaged"):
        state, tensors = _read_file(path)
        version = state["format_version"]

    if version != FORMAT_VERSION:
        raise OmniError(
            f"{path} was written by another version (format {version!r:.20}, this omni reads "
            f"{FORMAT_VERSION}): delete it and run `omni fit` again"
        )

    with reject_inconsistent(path):
        _insert_tensors(state, tensors)
        _Checkpoint.model_validate(state)
    return state


@contextmanager
def reject_inconsistent(path: Path, fault: str = "inconsistent") -> Iterator[None]:
    """Blame the checkpoint at `path` for any failure of the block, except a lack of memory.

    Raises:
        DamagedError: The block failed.
    """
    try:
        yield
    except Exception as error:  # a corrupt file or a malformed state can raise any exception
        if is_out_of_memory(error):
            raise
        raise DamagedError(f"{path} is {fault}: delete it and run `omni fit` again") from None


def load_field(
    path: Path,
    num_frames: int,
    size: tuple[int, int],
    device: torch.device,
    state: dict[str, Any] | None = None,
) -> Field:
    """Load the field of a checkpoint, with frozen parameters.

    Args:
        path: Checkpoint file.
        num_frames: Expected number of frames.
        size: Processing size (h, w).
        device: Device to move the field to.
        state: Result of `load_checkpoint(path)`, if it has already been read.

    Raises:
        OmniError: The file cannot be loaded, is inconsistent, or has a different number of frames.
    """
    state = state or load_checkpoint(path)
    if state["num_frames"] != num_frames:
        raise OmniError(
            f"{path} belongs to a video of {state['num_frames']} frames, but the run has "
            f"{num_frames}: run `omni fit` again"
        )

    with reject_inconsistent(path):
        config = parse_config(state["config"], str(path))
        weights = state["field"]

        # Untrusted settings can describe a huge field, so compare it before allocating it.
        with torch.device("meta"):
            declared = Field.like(weights, num_frames, size, config.model).state_dict()
        if not all(_has_same_layout(weights[name], value) for name, value in declared.items()):
            raise ValueError("the weights do not match the settings")

        # The random initial weights must not advance the caller's random generator.
        with PrivateGenerator():
            field = Field.like(weights, num_frames, size, config.model, device)
        field.load_state_dict(weights)
        field.validate()
    return field.to(device).requires_grad_(False)


def restore_optimizer(
    optimizer: torch.optim.Optimizer, saved: dict[str, dict[str, Tensor]]
) -> None:
    """Validate and load an untrusted Adam state, keeping the optimizer's hyperparameters.

    PyTorch does not check shapes, and its fused step writes out of bounds if a moment is smaller
    than its parameter.

    Args:
        optimizer: Optimizer to restore.
        saved: Step and moments of each parameter, by the parameter's index as a string.

    Raises:
        ValueError: The state does not match the optimizer's parameters.
    """
    parameters = [parameter for group in optimizer.param_groups for parameter in group["params"]]
    state = {int(index): entry for index, entry in saved.items()}
    for index, entry in state.items():
        if not 0 <= index < len(parameters):
            raise ValueError("optimizer state refers to an unknown parameter")
        for moment in entry["exp_avg"], entry["exp_avg_sq"]:
            if not _has_same_layout(moment, parameters[index]):
                raise ValueError("optimizer state does not match its parameter")
        if len(entry) != 3 or entry["step"].numel() != 1:
            raise ValueError("optimizer state is not an Adam state")
    optimizer.load_state_dict({**optimizer.state_dict(), "state": state})


def _has_same_layout(a: Tensor, b: Tensor) -> bool:
    return a.shape == b.shape and a.dtype == b.dtype


def _read_file(path: Path) -> tuple[Any, dict[str, Tensor]]:
    """Return the JSON values and the tensors of a file; raise any exception if it is corrupt."""
    # `safe_open` would map the file, and Windows cannot replace a file that is mapped.
    data = path.read_bytes()
    tensors = safetensors.torch.load(data)

    header_bytes = int.from_bytes(data[:HEADER_START_BYTES], "little")
    header = json.loads(data[HEADER_START_BYTES : HEADER_START_BYTES + header_bytes])
    text = header["__metadata__"]["state"]

    checksum = tensors.pop("checksum").item()
    if checksum != _compute_checksum(text, tensors):
        raise ValueError("checksum mismatch")
    return json.loads(text), tensors


def _compute_checksum(text: str, tensors: dict[str, Tensor]) -> int:
    """Compute the CRC-32 of the JSON text, and of each tensor's name, type, shape and data."""
    checksum = zlib.crc32(text.encode())
    for name in sorted(tensors):
        array = tensors[name].numpy()
        checksum = zlib.crc32(f"{name} {array.dtype} {array.shape}".encode(), checksum)
        checksum = zlib.crc32(array.data, checksum)
    return checksum


def _split_tensors(
    state: dict[str, Any], prefix: str = ""
) -> tuple[dict[str, Any], dict[str, Tensor]]:
    """Return a nested dict without its tensors, and CPU copies of the tensors by their paths."""
    values: dict[str, Any] = {}
    tensors: dict[str, Tensor] = {}
    for key, value in state.items():
        if isinstance(value, Tensor):
            # safetensors refuses tensors that share memory or are not contiguous.
            tensors[prefix + key] = value.detach().to("cpu", copy=True).contiguous()
        elif isinstance(value, dict):
            values[key], nested = _split_tensors(value, f"{prefix}{key}/")
            tensors |= nested
        else:
            values[key] = value
    return values, tensors


def _insert_tensors(state: dict[str, Any], tensors: dict[str, Tensor]) -> None:
    """Insert tensors into a nested dict at their paths, which undoes `_split_tensors`."""
    for name, tensor in tensors.items():
        *parents, key = name.split("/")
        entry = state
        for parent in parents:
            entry = entry[parent]
        entry[key] = tensor
