"""The description of the machine that is recorded with results."""

import platform

from omni.runtime.cores import count_usable_cores

__all__ = ["describe_machine"]


def describe_machine() -> dict[str, object]:
    """Return the hardware and library versions to record with a measurement."""
    import cv2
    import numpy as np
    import torch

    gpu = torch.cuda.get_device_name() if torch.cuda.is_available() else None
    versions = {"python": platform.python_version(), "torch": torch.__version__}
    versions |= {"opencv": cv2.__version__, "numpy": np.__version__}
    return {"platform": platform.platform(), "cores": count_usable_cores(), "gpu": gpu, **versions}
