"""Commands must not wait for libraries that they do not need."""

import subprocess
import sys


def test_help_loads_no_numerical_library():
    command = [sys.executable, "-X", "importtime", "-m", "omni.cli", "--help"]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stderr.splitlines()
    loaded = {line.rpartition("|")[2].strip() for line in lines}
    assert "omni.cli.main" in loaded
    assert not loaded & {"numpy", "torch", "cv2", "scipy", "numba", "av", "pydantic"}
