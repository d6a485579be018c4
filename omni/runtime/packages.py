"""Explain how to install an optional package. No package index has omni itself."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from omni.errors import OmniError, short_reason

__all__ = ["explain_missing_packages"]

_PACKAGES = {
    "einshape": "einshape",
    "matplotlib": "matplotlib",
    "pandas": "pandas",
    "pxr": "usd-core",
    "pyarrow": "pyarrow",
    "ray": "ray",
    "rerun": "rerun-sdk",
    "submitit": "submitit",
    "tables": "tables",
    "zarr": "zarr",
}
"""The PyPI name of each optional module."""

_USE_OLDER_PYTHON = "install omni with Python 3.14"

_REMEDIES_WITHOUT_BUILD = {
    "ray": _USE_OLDER_PYTHON,
    "tables": f"run `pip install tables`, which needs a C++ compiler, or {_USE_OLDER_PYTHON}",
    "usd-core": _USE_OLDER_PYTHON,
}
"""The packages that the markers of pyproject.toml leave out from Python 3.15 on."""


@contextmanager
def explain_missing_packages(feature: str, extra: str) -> Iterator[None]:
    """Raise an `OmniError` with the remedy if the block fails to import a package.

    Args:
        feature: What needs the packages, as the subject of a sentence.
        extra: The extra of pyproject.toml that holds them.
    """
    try:
        yield
    except ImportError as error:
        raise OmniError(f"{feature} {_describe_failure(error, extra)}") from None


def _describe_failure(error: ImportError, extra: str) -> str:
    install_extra = f'`pip install ".[{extra}]"` in omni\'s checkout'
    package = _PACKAGES.get((error.name or "").partition(".")[0])
    # A user's folder, such as `tables`, imports as an empty package, which has no path.
    if package is None or error.path:
        return f"cannot load a package ({short_reason(error)}): run {install_extra}"
    if package in _REMEDIES_WITHOUT_BUILD and sys.version_info[:2] > (3, 14):
        version = "{}.{}".format(*sys.version_info)
        remedy = _REMEDIES_WITHOUT_BUILD[package]
        return (
            f"needs {package}, which has no complete build for Python {version}: "
            f"{remedy}, using {install_extra}"
        )
    return f"needs {package}: run `pip install {package}`, or {install_extra}"
