"""The repair of OpenCV, in an environment with stand-ins for pip and cv2."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import lazy_loader
import pytest

REPO = Path(__file__).resolve().parents[2]
BROKEN = "raise ImportError('libxcb.so.1 is missing')"
PIP = """
import sys
print("pip", *sys.argv[3:])
if "install" in sys.argv:
    {install}
"""


def repair(folder, packages, cv2="", install="open('cv2.py', 'w').close()"):
    """Run the script without the real site-packages; return its result and its calls of pip."""
    shutil.copytree(lazy_loader.__path__[0], folder / "lazy_loader")
    (folder / "cv2.py").write_text(cv2)
    (folder / "pip.py").write_text(PIP.format(install=install))
    for name in packages:
        record = folder / f"{name.replace('-', '_')}-4.11.dist-info"
        record.mkdir()
        (record / "METADATA").write_text(f"Name: {name}\nVersion: 4.11\n")
    environment = os.environ | {"PYTHONPATH": f"{folder}{os.pathsep}{REPO}"}
    command = [sys.executable, "-S", REPO / "scripts" / "repair_opencv.py"]
    result = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True)
    assert "Traceback" not in result.stderr
    return result, [line for line in result.stdout.splitlines() if line.startswith("pip ")]


@pytest.mark.parametrize(
    "packages", [[], ["opencv-python"], ["opencv-python", "opencv-contrib-python"]]
)
def test_an_opencv_that_loads_is_left_alone(tmp_path, packages):
    result, _ = repair(tmp_path, packages)
    assert result.returncode == 0 and not result.stdout


@pytest.mark.parametrize(
    ("packages", "replacement"),
    [
        ("opencv-python", "opencv-python-headless"),
        ("opencv-python opencv-python-headless", "opencv-python-headless"),
        ("opencv-python opencv-contrib-python", "opencv-contrib-python-headless"),
    ],
)
def test_a_broken_opencv_keeps_its_version_and_modules(tmp_path, packages, replacement):
    result, calls = repair(tmp_path, packages.split(), BROKEN)
    assert result.returncode == 0 and "libxcb" in result.stdout
    assert calls == [f"pip uninstall -y {packages}", f"pip install --no-deps {replacement}==4.11"]


def test_a_broken_opencv_of_another_package_manager_is_only_reported(tmp_path):
    result, calls = repair(tmp_path, [], BROKEN)
    assert result.returncode and "libxcb" in result.stderr and not calls


@pytest.mark.parametrize(("install", "reason"), [("sys.exit(1)", "pip failed"), ("pass", "libxcb")])
def test_a_failed_repair_is_an_error(tmp_path, install, reason):
    result, _ = repair(tmp_path, ["opencv-python"], BROKEN, install)
    assert result.returncode and reason in result.stderr
