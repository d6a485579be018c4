"""Save checkpoints, and load them safely from untrusted files."""

import io
import pickletools
import zipfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Any

import pydantic
import torch

from omni.config import Config, parse_config
from omni.errors import DamagedError, OmniError
from omni.field.model.field import Field
from omni.runtime.archives import open_archive
from omni.runtime.files import write_atomic
from omni.runtime.memory import is_out_of_memory

__all__ = [
    "FORMAT_VERSION",
    "load_checkpoint",
    "load_field",
    "reject_inconsistent",
    "restore_optimizer",
    "save_checkpoint",
]

FORMAT_VERSION = 4

_ALLOWED_GLOBALS = {
    "collections OrderedDict",
    "torch._utils _rebuild_tensor_v2",
    *(f"torch {kind}Storage" for kind in ("Byte", "Int", "Long", "Float", "Double", "Bool")),
}
"""Pickle globals that a checkpoint may refer to.

PyTorch's safe unpickler accepts more, such as `bytearray(n)`, which can allocate unlimited memory.
"""

_Count = Annotated[int, pydantic.Field(strict=True, ge=0, lt=1 << 40)]
_Float = pydantic.InstanceOf[float]  # a strict float could still be a tensor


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
    frames_key: str
    num_frames: _Count
    windows: list[Annotated[list[_Count], pydantic.Field(min_length=2, max_length=2)]]
    window: _Count
    finished: bool
    good: _TrainingState | None = None


def save_checkpoint(path: Path, state: dict[str, Any]) -> None:
    """Write `state` (tensors and plain Python values only) atomically.

    Raises:
        OmniError: The file cannot be written; the previous checkpoint is preserved.
    """
    buffer = io.BytesIO()
    torch.save({"format_version": FORMAT_VERSION, **state}, buffer)
    write_atomic(path, buffer.getbuffer())


def load_checkpoint(path: Path) -> dict[str, Any]:
    """Load a checkpoint on the CPU without executing code; verify its checksums and values.

    Raises:
        OmniError: The file is missing or has an unsupported format version.
        DamagedError: The file is corrupt or inconsistent.
    """
    if not path.is_file():
        raise OmniError(f"{path} does not exist: run `omni optimize` or `omni fit` first")
    try:
        _validate_archive(path)
        state = torch.load(path, map_location="cpu", weights_only=True)
        version = state.get("format_version") if isinstance(state, dict) else None
    except OmniError:
        raise
    except Exception as error:  # parsing a corrupt file can raise any exception
        if is_out_of_memory(error):
            raise
        raise DamagedError(f"{path} is damaged: delete it and run `omni fit` again") from None
    if type(version) is not int or version != FORMAT_VERSION:  # it could be a tensor
        raise OmniError(
            f"{path} was written by another version (format {version!r:.20}, this omni reads "
            f"{FORMAT_VERSION}): delete it and run `omni fit` again"
        )
    with reject_inconsistent(path):
        _Checkpoint.model_validate(state)
    return state


@contextmanager
def reject_inconsistent(path: Path) -> Iterator[None]:
    """Blame the checkpoint at `path` for any failure of the block, except a lack of memory.

    Raises:
        DamagedError: The block failed.
    """
    try:
        yield
    except Exception as error:  # a malformed state can raise any exception
        if is_out_of_memory(error):
            raise
        raise DamagedError(f"{path} is inconsistent: delete it and run `omni fit` again") from None


def load_field(
    path: Path,
    num_frames: int,
    size: tuple[int, int],
    device: torch.device,
    state: dict[str, Any] | None = None,
) -> tuple[Field, Config, int]:
    """Load the field of a checkpoint, with frozen parameters.

    Args:
        path: Checkpoint file.
        num_frames: Expected number of frames.
        size: Processing size (h, w).
        device: Device to move the field to.
        state: Result of `load_checkpoint(path)`, if it has already been read.

    Returns:
        The field, the settings it was trained with, and the training step.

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
        config, weights = parse_config(state["config"], str(path)), state["field"]
        # An untrusted file can describe a huge field, so check its size before allocating it.
        # Count storage bytes, because an expanded tensor can declare any shape.
        storages = [value.untyped_storage() for value in weights.values()]
        stored_bytes = sum({storage.data_ptr(): storage.nbytes() for storage in storages}.values())
        with torch.device("meta"):
            declared = Field.like(weights, num_frames, size, config.model).state_dict()
        if sum(value.nbytes for value in declared.values()) > 2 * stored_bytes:
            raise ValueError("the field is larger than its stored weights")
        field = Field.like(weights, num_frames, size, config.model, device)
        field.load_state_dict(weights)
        field.validate()
    return field.to(device).requires_grad_(False), config, state["step"]


def restore_optimizer(optimizer: torch.optim.Optimizer, saved: dict[str, Any]) -> None:
    """Validate and load an untrusted Adam state, keeping the optimizer's hyperparameters.

    PyTorch does not check shapes, and its fused step writes out of bounds if a moment is smaller
    than its parameter.

    Raises:
        ValueError: The state does not match the optimizer's parameters.
    """
    current = optimizer.state_dict()
    parameters = [p for group in optimizer.param_groups for p in group["params"]]
    for index, entry in saved["state"].items():
        if type(index) is not int or not 0 <= index < len(parameters):
            raise ValueError("optimizer state refers to an unknown parameter")
        moments = entry["exp_avg"], entry["exp_avg_sq"]
        for moment in moments:
            same_layout = moment.shape == parameters[index].shape and moment.is_contiguous()
            if not same_layout or moment.dtype != parameters[index].dtype:
                raise ValueError("optimizer state does not match its parameter")
        if len(entry) != 3 or entry["step"].numel() != 1:
            raise ValueError("optimizer state is not an Adam state")
    optimizer.load_state_dict({**current, "state": saved["state"]})


def _validate_archive(path: Path) -> None:
    """Verify the checksums, pickle globals and unpacked size, which `torch.load` does not check.

    Raises:
        ValueError: The archive is corrupt, is compressed, or refers to a forbidden global.
    """
    with open_archive(path) as archive:
        for member in archive.infolist():
            if member.compress_type != zipfile.ZIP_STORED:
                raise ValueError(f"{member.filename} is compressed")
            if member.filename.endswith(".pkl"):
                for opcode, name, _ in pickletools.genops(archive.read(member)):
                    if opcode.name in ("GLOBAL", "INST") and name not in _ALLOWED_GLOBALS:
                        raise ValueError(f"{name} is not allowed")
                    if opcode.name == "STACK_GLOBAL":
                        raise ValueError("computed pickle globals are not allowed")
        if archive.testzip() is not None:
            raise ValueError("checksum mismatch")
