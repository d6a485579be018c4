"""The code revision and machine description that are recorded with results."""

import platform
import subprocess
from pathlib import Path

from omni import __version__
from omni.runtime.cores import count_usable_cores

__all__ = ["code_revision", "describe_machine"]


def code_revision() -> str:
    """Return `git describe` of omni's own checkout, or the version of an installed package."""
    command = ["git", "describe", "--always", "--dirty"]
    folder = Path(__file__).parents[2]
    if not (folder / ".git").exists():  # Git would search upward and find the user's repository
        return __version__
    try:
        result = subprocess.run(
            command, cwd=folder, capture_output=True, encoding="utf-8", check=True
        )
    except (OSError, subprocess.CalledProcessError):
        return __version__
    return result.stdout.strip()


def describe_machine() -> dict[str, object]:
    """Return the hardware and library versions to record with a measurement."""
    import cv2
    import numpy as np
    import torch

    gpu = torch.cuda.get_device_name() if torch.cuda.is_available() else None
    versions = {"python": platform.python_version(), "torch": torch.__version__}
    versions |= {"opencv": cv2.__version__, "numpy": np.__version__}
    return {"platform": platform.platform(), "cores": count_usable_cores(), "gpu": gpu, **versions}
