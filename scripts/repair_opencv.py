"""Replace OpenCV in this environment by its headless build, unless it loads. This needs no root."""

import subprocess
import sys

from omni.runtime.opencv import HEADLESS_PACKAGE, find_opencv_packages


def main() -> None:
    """Leave one working OpenCV, of the version that is installed."""
    installed = find_opencv_packages()
    fails = subprocess.run([sys.executable, "-c", "import cv2"], capture_output=True).returncode
    if not fails and len(installed) == 1:
        return
    print(f"OpenCV lacks libraries of a desktop, such as libGL: installing {HEADLESS_PACKAGE}")
    pip = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check"]
    headless = f"{HEADLESS_PACKAGE}=={next(iter(installed.values()))}"
    subprocess.run([*pip, "uninstall", "-y", *installed], check=True)
    subprocess.run([*pip, "install", "--no-deps", headless], check=True)


if __name__ == "__main__":
    main()
