"""Let one function serve both as a command and in the Python API.

Like the modules that define commands, this one imports no numerical library until a call.
"""

import functools
import inspect
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import fields, is_dataclass
from inspect import Parameter
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin

from omni.runtime.memory import pause_garbage_collection

__all__ = ["loading_libraries", "print_result", "printing_results", "public_command"]


_is_printing = ContextVar("is_printing", default=False)
_command_scope: ContextVar[ExitStack | None] = ContextVar("command_scope", default=None)
"""The contexts that end with the current `public_command`."""


def public_command[R](function: Callable[..., R]) -> Callable[..., R]:
    """Decorate a command so that Python calls it with one keyword for each option.

    A group of options is replaced by its fields. The arguments are converted and the call is
    isolated as by `validate_arguments`. `run` may be an open `Run`; a command with the options
    `video` and `device` receives it as its folder, video and device.
    """
    declared = inspect.signature(function, eval_str=True)
    groups: dict[str, Any] = {}
    parameters: list[Parameter] = []
    for name, parameter in declared.parameters.items():
        if is_dataclass(parameter.annotation):
            groups[name] = parameter.annotation
            members = inspect.signature(groups[name], eval_str=True).parameters.values()
            parameters += [member.replace(kind=Parameter.KEYWORD_ONLY) for member in members]
        else:
            parameters.append(parameter)
    signature = declared.replace(parameters=parameters)

    def call_with_groups(*args: Any, **kwargs: Any) -> R:
        bound = signature.bind(*args, **kwargs)
        bound.apply_defaults()
        values = bound.arguments
        if {"run", "video", "device"} <= values.keys():
            from omni.pipeline import unpack_run

            unpacked = unpack_run(values["run"], values["video"], values["device"])
            values["run"], values["video"], values["device"] = unpacked
        options = bound.kwargs
        for name, group in groups.items():
            options[name] = group(**{item.name: options.pop(item.name) for item in fields(group)})
        return function(*bound.args, **options)

    @functools.wraps(function)
    def command(*args: Any, **kwargs: Any) -> R:
        from omni.runtime.arguments import validate_arguments

        accepted = list(map(_drop_annotations, parameters))
        if not _is_printing.get() or "torch" in sys.modules:  # else, see `loading_libraries`
            with pause_garbage_collection():  # this imports PyTorch
                accepted = list(map(_accept_python_values, accepted))
        call = validate_arguments(
            call_with_groups, signature=signature.replace(parameters=accepted)
        )
        with ExitStack() as scope:
            scope.callback(_command_scope.reset, _command_scope.set(scope))
            return call(*args, **kwargs)

    vars(command)["__signature__"] = signature
    return command


@contextmanager
def loading_libraries() -> Iterator[None]:
    """Enclose the imports of a command's implementation, after the checks that need none.

    On the command line, a `public_command` starts without PyTorch, so that it reports a mistake at
    once. It is isolated from the end of this block.
    """
    from omni.runtime.isolation import isolated

    with pause_garbage_collection():
        yield
    if (scope := _command_scope.get()) is not None:
        scope.enter_context(isolated())


def _drop_annotations(parameter: Parameter) -> Parameter:
    hint = parameter.annotation
    return parameter.replace(
        annotation=get_args(hint)[0] if get_origin(hint) is Annotated else hint
    )


def _accept_python_values(parameter: Parameter) -> Parameter:
    """Widen the type of a parameter by the values that a command line cannot express."""
    import numpy as np

    from omni.io.mask_arrays import Masks
    from omni.pipeline import Run
    from omni.preprocess import Objects

    wider_types = {
        "run": Run | Path,
        "queries": Path | np.ndarray | None,
        "masks": Path | np.ndarray | Masks | None,
        "objects": Objects,
    }
    return parameter.replace(annotation=wider_types.get(parameter.name, parameter.annotation))


def print_result(line: object) -> None:
    """Print a line on the command line, but not in a call from Python."""
    if _is_printing.get():
        print(line)


@contextmanager
def printing_results() -> Iterator[None]:
    """Let `print_result` print within the block."""
    token = _is_printing.set(True)
    try:
        yield
    finally:
        _is_printing.reset(token)
