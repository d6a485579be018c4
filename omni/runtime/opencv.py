"""Explain why OpenCV does not import.

`opencv-python` links to libGL and other libraries of a desktop, which slim containers and many
clusters lack. omni opens no window, so `opencv-python-headless` serves just as well.
"""

import shlex
import sys
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

from omni.errors import OmniError, short_reason

__all__ = ["HEADLESS_PACKAGE", "explain_opencv_errors", "find_opencv_packages", "format_repair"]

HEADLESS_PACKAGE = "opencv-python-headless"

_PACKAGES = (
    "opencv-python",
    HEADLESS_PACKAGE,
    "opencv-contrib-python",
    "opencv-contrib-python-headless",
)


def find_opencv_packages() -> dict[str, str]:
    """Return the version of each installed package that provides `cv2`, by name."""
    from importlib import metadata  # slow to import, and every command imports this module

    return {
        name: found.version for name in _PACKAGES for found in metadata.distributions(name=name)
    }


def format_repair() -> str:
    """Return the shell command that leaves one working OpenCV. All packages share their files."""
    pip = f"{'python' if sys.platform == 'win32' else shlex.quote(sys.executable)} -m pip"
    installed = " ".join(find_opencv_packages())
    install = f"{pip} install {HEADLESS_PACKAGE}"
    return f"{pip} uninstall -y {installed} && {install}" if installed else install


@contextmanager
def explain_opencv_errors() -> Iterator[None]:
    """Raise an `OmniError` with the remedy if the block fails to import `cv2`."""
    try:
        yield
    except ImportError as error:
        frames = traceback.walk_tb(error.__traceback__)
        if "cv2" not in (error.name, *(frame.f_globals.get("__name__") for frame, _ in frames)):
            raise
        raise OmniError(
            f"OpenCV does not load ({short_reason(error)}): install its build that needs no "
            f"desktop libraries with `{format_repair()}`"
        ) from None
