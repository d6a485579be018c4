"""Simulate CUDA devices on the CPU, with real arithmetic and CUDA's restrictions.

    with simulated(): ...                                            # in a test
    CUDA_SIM=1 PYTHONPATH=tests/simulated:. python -m omni.cli ...   # in every process

A `CudaTensor` wraps a CPU tensor. Python sees it on `cuda:N`; torch's C++ code sees a `meta`
tensor, so `.to` and autograd never call the driver. Host synchronizations are counted in `WAITS`,
and raise during graph capture. A graph is a recorded list of operations. A float64 tensor on the
device raises, as it does on an Apple GPU; on most CUDA devices it would merely be slow.

Speed, memory limits, half precision and host reads inside torch's C++ code are not simulated.
"""

import atexit
import sys
import threading
import warnings
from collections import Counter
from contextlib import ExitStack, contextmanager, nullcontext
from functools import cache
from types import SimpleNamespace
from unittest.mock import patch
from weakref import WeakValueDictionary

import numpy as np
import torch
import torch._dynamo  # records torch's functions on import, so it must precede the patches
import torch.utils._device
from torch.utils._device import _device_constructors
from torch.utils._python_dispatch import TorchDispatchMode, _disable_current_modes

NUM_DEVICES = 2
MEMORY_BYTES = 2**33
WAITS = Counter()
"""Number of host synchronizations by (reason, source line in `omni`)."""

SYNCHRONIZING_OPS = {
    "_local_scalar_dense",
    "nonzero",
    "masked_select",
    "_unique2",
    "unique_dim",
    "bincount",
}
"""Operations that make the host read a result or its size."""
INDEXING_OPS = {"index", "index_put", "index_put_", "_index_put_impl_"}


class State(threading.local):
    """Per thread: the current device, the last used one, the stream and the captured graph."""

    current, last, stream, graph = 0, 0, None, None


STATE = State()


class CudaTensor(torch.Tensor):
    """A tensor on a simulated device."""

    __torch_function__ = torch._C._disabled_torch_function_impl

    @staticmethod
    def __new__(cls, cpu_tensor, index):
        properties = {"dtype": cpu_tensor.dtype, "layout": cpu_tensor.layout, "device": "meta"}
        properties |= {
            "strides": cpu_tensor.stride(),
            "storage_offset": cpu_tensor.storage_offset(),
        }
        self = torch.Tensor._make_wrapper_subclass(cls, cpu_tensor.shape, **properties)
        self.cpu_tensor, self.index = cpu_tensor, index
        return self

    device = property(lambda self: torch.device("cuda", self.index))
    is_cuda, is_meta = property(lambda self: True), property(lambda self: False)

    def get_device(self):
        return self.index

    def new_tensor(self, data, *, dtype=None, device=None):
        return torch.tensor(data, dtype=dtype or self.dtype, device=device or self.device)

    def tolist(self):
        return self.cpu().tolist()

    def __getitem__(self, index):
        return super().__getitem__(_convert_index(index))

    def __setitem__(self, index, value):
        super().__setitem__(_convert_index(index), value)

    def numpy(self, *args, **kwargs):
        raise TypeError("can't convert cuda:0 device type tensor to numpy. Use Tensor.cpu() first")

    def __reduce_ex__(self, protocol):  # serialize as a CPU tensor
        return self.cpu_tensor.__reduce_ex__(protocol)

    def __repr__(self, **kwargs):
        return f"CudaTensor({self.cpu_tensor}, index={self.index})"

    @classmethod
    def __torch_dispatch__(cls, func, types, args=(), kwargs=None):
        return _dispatch(func, args, kwargs or {})


def _convert_index(index):
    """Convert list and array indices to tensors; C++ would put them on `meta` and lose the data."""
    if isinstance(index, tuple):
        return tuple(map(_convert_index, index))
    return torch.as_tensor(index) if isinstance(index, list | np.ndarray) else index


def _map_tensors(function, value):
    """Apply `function` to every tensor in a nested argument or result."""
    if isinstance(value, torch.Tensor):
        return function(value)
    if isinstance(value, (tuple, list)):
        return type(value)([_map_tensors(function, item) for item in value])
    return value


def _collect_tensors(value):
    """List the tensors in a nested argument or result."""
    tensors = []
    _map_tensors(tensors.append, value)
    return tensors


class SimulationMode(TorchDispatchMode):
    """Intercepts operations that create CUDA tensors without having any as input."""

    def __torch_dispatch__(self, func, types, args=(), kwargs=None):
        if not types and "device" not in (kwargs or ()) and not _is_composite(func):
            return func(*args, **(kwargs or {}))  # fast path for operations that stay on the CPU
        return _dispatch(func, args, kwargs or {})


@cache
def _inspect_operation(func):
    """Return an operation's name and whether it returns a view. Reading the schema is slow."""
    schema = func._schema
    return schema.name.partition("::")[2], any(result.alias_info for result in schema.returns)


@cache
def _is_composite(func):
    key = torch._C.DispatchKey.CompositeImplicitAutograd
    return func.has_kernel_for_dispatch_key(key)


def execute(func, args, kwargs, index):
    """Do the arithmetic for device `index`, or for the host if it is None. Benchmarks time this."""
    return func(*args, **kwargs)


def _dispatch(func, args, kwargs):
    """Run an operation on the wrapped CPU tensors, raising wherever CUDA would."""
    # Inference mode and its tensors bypass autograd, which decomposes composite operations.
    is_copy = func.overloadpacket is torch.ops.aten.to
    if (torch.is_inference_mode_enabled() or is_copy) and _is_composite(func):
        with SimulationMode():
            return func.decompose(*args, **kwargs)
    name, is_view = _inspect_operation(func)
    tensors = _collect_tensors([*args, *kwargs.values()])
    cuda_tensors = [t for t in tensors if isinstance(t, CudaTensor)]
    index = _index_of_result(name, args, kwargs, cuda_tensors)
    if index is None and not cuda_tensors:
        return execute(func, args, kwargs, None)
    _check_devices(name, args, kwargs, tensors, index)
    if name == "bmm" and args[0].shape[-1] == 1:
        raise RuntimeError("torch 2.14 needs a C compiler for a batch of outer products")
    if "device" in kwargs:
        kwargs = {**kwargs, "device": torch.device("cpu")}
    if generator := Generator.instances.get(getattr(kwargs.get("generator"), "_cdata", None)):
        generator.advance(index)
    originals = {id(_unwrap(t)): t for t in tensors}
    args = _map_tensors(_unwrap, args)
    kwargs = {name: _map_tensors(_unwrap, value) for name, value in kwargs.items()}
    graph = STATE.graph if STATE.graph and STATE.graph.index == index else None
    if graph:
        graph.save(func, args)
    out = execute(func, args, kwargs, index)
    if graph:
        graph.tape.append((func, args, kwargs, out))
    if index is None:
        return out
    STATE.last = index

    def wrap(tensor):
        if tensor.dtype == torch.float64:
            raise TypeError(f"float64 is not allowed on the device ({name})")
        return originals[id(tensor)] if id(tensor) in originals else CudaTensor(tensor, index)

    # Even in inference mode, a view of a normal tensor is a normal tensor.
    normal = torch.is_inference_mode_enabled() and is_view and not cuda_tensors[0].is_inference()
    with torch.inference_mode(False) if normal else nullcontext():
        return _map_tensors(wrap, out)


def _unwrap(tensor):
    return tensor.cpu_tensor if isinstance(tensor, CudaTensor) else tensor


def _index_of_result(name, args, kwargs, cuda_tensors):
    """Return the device index of an operation's result, or None for the CPU."""
    if (device := kwargs.get("device")) is None:
        if not cuda_tensors or (name == "copy_" and not isinstance(args[0], CudaTensor)):
            return None
        return (args[0] if isinstance(args[0], CudaTensor) else cuda_tensors[0]).index
    default_device = torch.utils._device.CURRENT_DEVICE
    if device.type == "cpu" or (default_device and default_device.type == "meta"):
        return None
    # C++ passes `meta` when it copies the device of a simulated tensor.
    default = STATE.last if device.type == "meta" else STATE.current
    index = default if device.index is None else device.index
    if index >= NUM_DEVICES:
        raise RuntimeError("CUDA error: invalid device ordinal")
    return index


def _check_devices(name, args, kwargs, tensors, index):
    """Reject operations that mix devices, and record host synchronizations."""
    if name in INDEXING_OPS:
        if not isinstance(args[0], CudaTensor):
            raise RuntimeError("indices should be on the same device as the indexed tensor (cpu)")
        indices = [t for t in args[1] if t is not None]
        if any(not isinstance(t, CudaTensor) for t in indices):
            _record_wait("index to device")
        if any(t.dtype in (torch.bool, torch.uint8) for t in indices):
            _record_wait("mask")
    elif name in ("_to_copy", "copy_"):
        source, to_device = args[name == "copy_"], index is not None
        if isinstance(source, CudaTensor) != to_device and not kwargs.get("non_blocking"):
            _record_wait("to device" if to_device else "to host")
    else:
        cuda_tensors = [t for t in tensors if isinstance(t, CudaTensor)]
        cpu_tensors = [t for t in tensors if t.dim() and not isinstance(t, CudaTensor)]
        if cuda_tensors and (cpu_tensors or len({t.index for t in cuda_tensors}) > 1):
            devices = [str(t.device) for t in (*cuda_tensors, *cpu_tensors)]
            raise RuntimeError(f"Expected all tensors to be on the same device: {devices} ({name})")
    if name in SYNCHRONIZING_OPS or (
        name == "multinomial" and (args[1] == 1 or not any(args[2:3]))
    ):
        _record_wait("value" if name == "_local_scalar_dense" else name)


def _record_wait(kind):
    """Count a host synchronization against the innermost calling line in `omni`."""
    if STATE.graph:
        raise RuntimeError(f"operation not permitted when stream is capturing ({kind})")
    frame = sys._getframe(2)
    while frame.f_back and not frame.f_globals.get("__name__", "").startswith("omni."):
        frame = frame.f_back
    WAITS[kind, f"{frame.f_globals.get('__name__')}:{frame.f_lineno}"] += 1


class Generator(torch._C.Generator):
    """Counter-based generator with a 16-byte state, like CUDA's Philox generator."""

    instances = WeakValueDictionary()
    """Live generators by the address of their C++ object, which is all that operations receive."""

    def __new__(cls, device="cpu"):
        on_cuda = torch.device(device).type == "cuda"
        return super().__new__(cls) if on_cuda else torch._C.Generator(device)

    def __init__(self, device="cpu"):
        self.base_seed, self.offset = 67280421310721, 0
        self.index = STATE.current if (given := torch.device(device).index) is None else given
        self.instances[self._cdata] = self

    device = property(lambda self: torch.device("cuda", self.index))

    def manual_seed(self, seed):
        self.base_seed, self.offset = seed, 0
        return self

    def advance(self, index):
        """Check the device, and seed the generator for its next draw."""
        if STATE.graph:
            raise RuntimeError("the generator is not registered with the graph")
        if index != self.index:
            raise RuntimeError(f"Expected a 'cuda:{index}' generator but found '{self.device}'")
        super().manual_seed((self.base_seed * 1000003 + self.offset) % 2**63)
        self.offset += 1

    def get_state(self):
        return torch.tensor([self.base_seed, self.offset]).view(torch.uint8)

    def set_state(self, state):
        if state.numel() != 16:
            raise RuntimeError("RNG state is wrong size")
        self.base_seed, self.offset = state.clone().view(torch.int64).tolist()


class Stream:
    """Replacement for `torch.cuda.Stream`. All simulated operations run synchronously."""

    def __init__(self, device=None):
        self.device = device

    def wait_stream(self, stream):
        pass

    def is_capturing(self):
        return STATE.graph is not None


class Graph:
    """Replacement for `torch.cuda.CUDAGraph` that records the operations on one device."""

    def __init__(self):
        self.index, self.tape, self.backups = STATE.current, [], {}

    def save(self, func, args):
        """Back up the tensors that an operation overwrites, because capture has no side effects."""
        for value, argument in zip(args, func._schema.arguments, strict=False):
            if argument.alias_info is not None and argument.alias_info.is_write:
                for tensor in _collect_tensors(value):
                    storage = tensor.untyped_storage()
                    self.backups.setdefault(storage.data_ptr(), (storage, storage.clone()))

    def replay(self):
        with torch.no_grad(), _disable_current_modes():
            for func, args, kwargs, out in self.tape:
                result = execute(func, args, kwargs, self.index)
                if not _inspect_operation(func)[1]:
                    for old, new in zip(
                        _collect_tensors(out), _collect_tensors(result), strict=True
                    ):
                        old.copy_(new)


@contextmanager
def _select_stream(stream):
    before, STATE.stream = STATE.stream, stream
    try:
        yield
    finally:
        STATE.stream = before


@contextmanager
def _capture(graph, stream=None):
    graph.index, STATE.graph = STATE.current, graph
    try:
        with _select_stream(stream or Stream()):
            yield
    finally:
        STATE.graph = None
        for storage, before in graph.backups.values():
            storage.copy_(before)
    if not graph.tape:
        warnings.warn("The CUDA Graph is empty: captured on the wrong device?", stacklevel=3)


@contextmanager
def _select_device(device):
    device, before = torch.device(device), STATE.current
    if device.type != "cuda":
        raise ValueError(f"Expected a cuda device, but got: {device}")
    STATE.current = before if device.index is None else device.index
    try:
        yield
    finally:
        STATE.current = before


def _with_device_index(method):
    """Wrap `Tensor.to` so that it resolves `cuda` to the current device without the driver."""

    def add_index(value):
        is_unindexed = isinstance(value, str | torch.device) and str(value) == "cuda"
        return torch.device("cuda", STATE.current) if is_unindexed else value

    def wrapper(self, *args, **kwargs):
        return method(self, *map(add_index, args), **{k: add_index(v) for k, v in kwargs.items()})

    return wrapper


def _create_via_cpu(factory):
    """Wrap a factory such as `torch.tensor`, which calls the driver before any dispatch mode."""

    def wrapper(data, *args, device=None, **kwargs):
        if isinstance(data, CudaTensor) or device is None or torch.device(device).type != "cuda":
            return factory(data, *args, device=device, **kwargs)
        return factory(data, *args, device="cpu", **kwargs).to(device)

    return wrapper


def _without_half_precision(autocast):
    """Wrap `torch.autocast` so that it has no effect on CUDA."""
    return lambda kind, *a, **k: nullcontext() if kind == "cuda" else autocast(kind, *a, **k)


def _with_simulation(run):
    """Wrap `Thread.run` so that new threads also use the simulation."""

    def wrapper(self):
        with SimulationMode():
            run(self)

    return wrapper


def _make_driver_stubs():
    """Return replacements for the `torch.cuda` functions that need a driver, by name."""

    def no_op(*args, **kwargs):
        return None

    stream = Stream()
    properties = SimpleNamespace(name="simulated", major=8, minor=0, total_memory=MEMORY_BYTES)
    return {
        "_lazy_init": no_op,
        "_lazy_call": no_op,
        "manual_seed_all": no_op,
        "is_available": lambda: True,
        "is_initialized": lambda: True,
        "device_count": lambda: NUM_DEVICES,
        "current_device": lambda: STATE.current,
        "get_device_name": lambda device=None: properties.name,
        "get_device_properties": lambda device=None: properties,
        "get_device_capability": lambda device=None: (properties.major, properties.minor),
        "mem_get_info": lambda device=None: (MEMORY_BYTES, MEMORY_BYTES),
        "max_memory_allocated": lambda device=None: 2**20,
        "reset_peak_memory_stats": no_op,
        "empty_cache": no_op,
        "synchronize": lambda device=None: _record_wait("synchronize"),
        "Stream": Stream,
        "current_stream": lambda device=None: stream,
        "stream": _select_stream,
        "is_current_stream_capturing": stream.is_capturing,
        "device": _select_device,
        "CUDAGraph": Graph,
        "graph": _capture,
    }


@contextmanager
def simulated():
    """Simulate CUDA devices in this thread and in threads started inside the block."""
    with ExitStack() as stack:
        for name, stub in _make_driver_stubs().items():
            stack.enter_context(patch.object(torch.cuda, name, stub))
        for owner, name, stub in (
            (torch.accelerator, "current_stream", torch.cuda.current_stream),
            (torch, "tensor", _create_via_cpu(torch.tensor)),
            (torch, "as_tensor", _create_via_cpu(torch.as_tensor)),
            (torch, "Generator", Generator),
            (torch, "autocast", _without_half_precision(torch.autocast)),
            (torch.Tensor, "to", _with_device_index(torch.Tensor.to)),
            (threading.Thread, "run", _with_simulation(threading.Thread.run)),
        ):
            stack.enter_context(patch.object(owner, name, stub))
        # `with torch.device(...)` caches the factory functions, two of which were just replaced.
        _device_constructors.cache_clear()
        stack.callback(_device_constructors.cache_clear)
        torch._C._set_only_lift_cpu_tensors(True)
        stack.callback(torch._C._set_only_lift_cpu_tensors, False)
        stack.enter_context(SimulationMode())
        yield


def install(path):
    """Simulate devices until the process exits, then append `WAITS` to `path` if it is given."""
    devices = simulated()
    devices.__enter__()
    atexit.register(devices.__exit__, None, None, None)
    if path:
        atexit.register(_write_wait_report, path)


def _write_wait_report(path):
    with open(path, "a", encoding="utf-8") as file:
        print("#", *sys.argv, file=file)
        for (kind, location), count in WAITS.most_common():
            print(count, kind, location, file=file)
