"""Enable simulations in every Python process that has this folder on PYTHONPATH.

CUDA_SIM=1    Simulate CUDA devices. CUDA_SIM=FILE also logs host synchronizations to FILE.
SIM=win|mac   Apply the restrictions of Windows or macOS to the `omni` modules.
"""

import os

if os.environ.get("SIM"):
    import systems  # noqa: F401
if setting := os.environ.get("CUDA_SIM"):
    import devices

    devices.install("" if setting == "1" else setting)
