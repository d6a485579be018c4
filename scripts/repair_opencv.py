"""Replace OpenCV in this environment by its headless build, unless it loads. This needs no root."""

import subprocess
import sys

from omni.runtime.opencv import HEADLESS_PACKAGE, find_opencv_packages

PIP = sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"


def find_import_error() -> str | None:
    """Return why a new process cannot import `cv2`, or None if it can."""
    command = [sys.executable, "-c", "import cv2"]
    result = subprocess.run(command, capture_output=True, text=True, errors="replace")
    if result.returncode == 0:
        return None
    lines = result.stderr.strip().splitlines()
    return lines[-1] if lines else f"exit code {result.returncode}"


def choose_replacement(installed: dict[str, str]) -> str:
    """Return the requirement of the headless build with the installed modules and version."""
    for name, version in installed.items():
        if "contrib" in name:
            return f"opencv-contrib-python-headless=={version}"
    return f"{HEADLESS_PACKAGE}=={next(iter(installed.values()))}"


def main() -> None:
    """Leave a working OpenCV, or exit with the reason and a remedy."""
    error = find_import_error()
    if error is None:
        return
    installed = find_opencv_packages()
    if not installed:
        sys.exit(
            f"OpenCV does not load ({error}), and pip did not install it: repair it with the "
            f"package manager that did, or run `pip install {HEADLESS_PACKAGE}`"
        )
    replacement = choose_replacement(installed)
    print(f"OpenCV does not load ({error}): installing {replacement}", flush=True)
    try:
        subprocess.run([*PIP, "uninstall", "-y", *installed], check=True)
        subprocess.run([*PIP, "install", "--no-deps", replacement], check=True)
    except subprocess.CalledProcessError:
        sys.exit(f"pip failed: fix the error above, then run `pip install {replacement}`")
    if error := find_import_error():
        sys.exit(f"{replacement} does not load either ({error}): create a new environment")


if __name__ == "__main__":
    main()
