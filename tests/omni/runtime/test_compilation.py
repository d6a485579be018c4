"""The compilation of kernels is announced."""

import logging

import numba

from omni.runtime import kernels


def test_only_the_first_compilation_is_announced(caplog):
    caplog.set_level(logging.INFO, "omni")
    kernels._announce_compilation.cache_clear()
    numba.njit(lambda: 0)()
    numba.njit(lambda: 1)()
    assert caplog.text.count("compiling kernels") == 1
