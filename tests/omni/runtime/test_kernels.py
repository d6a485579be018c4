"""Test the compilation of kernels."""

import numpy as np

from omni.runtime.kernels import as_input, kernel


def test_kernel_works_without_a_writable_cache_and_compiles_once(monkeypatch):
    def refuse(*args, **kwargs):
        raise PermissionError

    with monkeypatch.context() as patch:
        patch.setattr("os.makedirs", refuse)
        get_last = kernel(lambda values: values[-1])
    values = np.arange(4.0)
    arrays = values, values[::2], np.broadcast_to(7, 3)
    assert [get_last(as_input(array, np.float64)) for array in arrays] == [3, 2, 7]
    assert get_last.stats.cache_path is None and len(get_last.signatures) == 1
    assert values.flags.writeable
