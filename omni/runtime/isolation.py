"""The boundary of the public API, at which omni's global state replaces that of its caller.

Within a public call, torch and NumPy have their default modes, and BLAS has one thread. After it,
and between the items of an iterator that it returns, the caller has its own state back.
Only the outermost call does this, so public functions can call each other cheaply.
"""

import functools
import importlib
import inspect
import sys
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any, NamedTuple, cast

import numpy as np
from threadpoolctl import ThreadpoolController

from omni.runtime.cores import count_usable_cores
from omni.runtime.device import explain_forked_cuda
from omni.runtime.forking import PerProcess
from omni.runtime.threads import no_background_tasks, torch_threads

__all__ = [
    "SWITCH_SECONDS",
    "as_caller",
    "isolate",
    "isolate_methods",
    "isolated",
    "single_threaded_blas",
    "without_cudnn",
]


SWITCH_SECONDS = 5e-4
"""Longest wait for a thread that does not let go of the GIL, as in an import. A task needs the GIL
back after each array operation, so Python's 5 ms would stall it."""

_AUTOCAST_DEVICES = "cpu", "cuda", "mps"

_PRECISION_SCOPES = (
    ("generic", "all"),
    ("cuda", "all"),
    ("mkldnn", "all"),
    ("cuda", "matmul"),
    ("mkldnn", "matmul"),
    ("mkldnn", "conv"),
    ("mkldnn", "rnn"),
)
"""Backend and operation of each `fp32_precision` of torch, after those that it inherits from.

cuDNN's operations are left out: their default is already the lowest, and cannot be set again.
"""


class _ThreadModes(NamedTuple):
    """The state of which each thread has its own. The defaults are those of the libraries."""

    gradients: bool = True
    inference: bool = False
    autocast: tuple[str, ...] = ()
    device: str = "cpu"
    float_errors: Any = {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"}

    @classmethod
    def read(cls) -> _ThreadModes:
        import torch

        autocast = tuple(filter(torch.is_autocast_enabled, _AUTOCAST_DEVICES))
        device = str(torch.get_default_device())
        gradients = torch.is_grad_enabled()
        inference = torch.is_inference_mode_enabled()
        return cls(gradients, inference, autocast, device, np.geterr())

    @contextmanager
    def applied(self) -> Iterator[None]:
        import torch

        current = self.read()
        with ExitStack() as stack:
            if self.inference != current.inference:
                stack.enter_context(torch.inference_mode(self.inference))
            stack.enter_context(torch.set_grad_enabled(self.gradients))
            for device in set(self.autocast) ^ set(current.autocast):
                stack.callback(torch.set_autocast_enabled, device, device in current.autocast)
                torch.set_autocast_enabled(device, device in self.autocast)
            if self.device != current.device:  # this mode slows every operation
                stack.enter_context(torch.device(self.device))
            stack.enter_context(np.errstate(**self.float_errors))
            yield


class _ProcessState:
    """State that threads share. The first of concurrent calls saves it, the last restores.

    Args:
        replace: Changes the state, and adds the callbacks that restore it to a stack.
    """

    def __init__(self, replace: Callable[[ExitStack], None]) -> None:
        self._replace = replace
        self._lock = threading.Lock()
        self._calls = 0
        self._restore = ExitStack()

    def __enter__(self) -> None:
        with self._lock:
            if not self._calls:
                self._replace(self._restore)
            self._calls += 1

    def __exit__(self, *_: object) -> None:
        with self._lock:
            self._calls -= 1
            if not self._calls:
                self._restore.close()


def _set_defaults(restore: ExitStack) -> None:
    import torch

    settings: list[tuple[Callable[[Any], None], object, object]] = [
        (sys.setswitchinterval, sys.getswitchinterval(), SWITCH_SECONDS),
        (torch.set_default_dtype, torch.get_default_dtype(), torch.float32),
        # On a GPU, the gradient of `grid_sample` has no deterministic algorithm.
        (torch.set_deterministic_debug_mode, torch.get_deterministic_debug_mode(), 0),
    ]
    for change, current, default in settings:
        if current != default:
            restore.callback(change, current)
            change(default)
    _set_default_precision(restore)
    restore.enter_context(single_threaded_blas())


def single_threaded_blas() -> AbstractContextManager[object]:
    """Return a context in which matrix products have one thread, on which their rounding depends.

    The limit applies to the whole process.
    """
    return _find_blas().limit(limits=1)


@functools.cache
def _find_blas() -> ThreadpoolController:
    """Search the loaded libraries, which takes too long for every call."""
    for module in "cv2", "scipy.linalg":  # like NumPy, each brings its own
        importlib.import_module(module)
    return ThreadpoolController().select(user_api="blas")


def _set_default_precision(restore: ExitStack) -> None:
    """Compute with all bits of float32. With fewer, positions would be rounded to about a pixel."""
    import torch

    # `torch.backends` wraps these functions, but its setter for mkldnn changes the generic scope.
    change = torch._C._set_fp32_precision_setter
    for scope in _PRECISION_SCOPES:
        # A scope shows its own value, and not an inherited one, once those above it are cleared.
        restore.callback(change, *scope, torch._C._get_fp32_precision_getter(*scope))
        change(*scope, "none")
    # The legacy setting can be read only now that no scope contradicts it.
    if (legacy := torch.get_float32_matmul_precision()) != "highest":
        restore.callback(torch.set_float32_matmul_precision, legacy)
        torch.set_float32_matmul_precision("highest")


def _disable_cudnn(restore: ExitStack) -> None:
    from torch.backends import cudnn

    restore.callback(setattr, cudnn, "enabled", cudnn.enabled)
    cudnn.enabled = False


_process_state = PerProcess(lambda: _ProcessState(_set_defaults))
_cudnn_state = PerProcess(lambda: _ProcessState(_disable_cudnn))
_caller: ContextVar[_ThreadModes | None] = ContextVar("caller", default=None)
"""The modes of the caller of the outermost public call, or None outside of one."""


def isolate[**P, R](function: Callable[P, R], differentiable: bool = False) -> Callable[P, R]:
    """Decorate a public function so that it neither depends on nor changes global state.

    The call uses the `max_threads` of an argument that has them, as a `Run` does. Otherwise it uses
    the caller's number of torch threads, up to the usable cores.

    Args:
        function: Function or method. It may return an iterator, also as an item of a tuple.
        differentiable: Whether the caller's gradient mode stays in effect.
    """

    @functools.wraps(function)
    def call(*args: P.args, **kwargs: P.kwargs) -> R:
        # Functions that need no torch, such as `load_config`, must not spend seconds importing it.
        if _caller.get() is not None or "torch" not in sys.modules:
            return function(*args, **kwargs)
        limits = (getattr(value, "max_threads", 0) for value in (*args, *kwargs.values()))
        threads = next(filter(None, limits), 0)
        with _own_state(threads, differentiable):
            result = function(*args, **kwargs)
        return cast(R, _isolate_iterators(result, threads))

    return call


def isolated() -> AbstractContextManager[None]:
    """Return a context that isolates the rest of a call which began before torch was imported."""
    return _own_state(0) if _caller.get() is None and "torch" in sys.modules else nullcontext()


def isolate_methods[Class: type](differentiable: bool = False) -> Callable[[Class], Class]:
    """Return a decorator that applies `isolate` to the public methods and properties of a class."""

    def decorate(cls: Class) -> Class:
        for name, member in list(vars(cls).items()):
            if name.startswith("_"):
                continue
            if inspect.isfunction(member):
                setattr(cls, name, isolate(member, differentiable))
            elif isinstance(member, property) and member.fget:
                setattr(cls, name, member.getter(isolate(member.fget, differentiable)))
            elif isinstance(member, classmethod):
                setattr(cls, name, classmethod(isolate(member.__func__, differentiable)))
        return cls

    return decorate


@contextmanager
def as_caller(is_alone: bool = True) -> Iterator[None]:
    """Return to the caller's state within the block, to run code that the caller has passed in.

    The state that threads share returns too, if the block `is_alone`: no other stage computes.
    """
    with ExitStack() as stack:
        if (modes := _caller.get()) is not None:
            stack.callback(_caller.reset, _caller.set(None))
            if is_alone:
                state = _process_state.get()
                state.__exit__()
                stack.callback(state.__enter__)
            stack.enter_context(modes.applied())
        yield


def without_cudnn() -> AbstractContextManager[None]:
    """Return a context in which torch uses its own kernels instead of cuDNN's.

    `cudnn.flags` also resets other settings, and fails if the caller has set an `fp32_precision`.
    """
    return _cudnn_state.get()


@contextmanager
def _own_state(threads: int, differentiable: bool = False) -> Iterator[None]:
    import torch

    caller = _ThreadModes.read()
    # Inference mode always ends here, because a later call may differentiate what this one loads.
    modes = _ThreadModes(gradients=caller.gradients or not differentiable)
    threads = threads or min(torch.get_num_threads(), count_usable_cores())
    token = _caller.set(caller)
    try:
        with _process_state.get(), modes.applied(), torch_threads(threads), explain_forked_cuda():
            yield
    finally:
        _caller.reset(token)


def _isolate_iterators(result: object, threads: int) -> object:
    if type(result) is tuple:
        return tuple(_isolate_iterators(part, threads) for part in result)
    return _iterate(result, threads) if isinstance(result, Iterator) else result


def _iterate[R](items: Iterator[R], threads: int) -> Iterator[R]:
    """Compute each item in omni's state, and yield it in that of the consumer."""
    try:
        while True:
            with _own_state(threads) if _caller.get() is None else nullcontext():
                try:
                    with no_background_tasks():
                        item = next(items)
                except StopIteration:
                    return
            yield item
    finally:
        if isinstance(items, Generator):
            items.close()
