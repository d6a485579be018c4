"""Composite exported layers with FFmpeg and compare the result with the source.

    python benchmarks/layer_export.py RUN... --layers runs/layers -o layer_export.json

The runs must be of 8-bit videos and have objects. PSNR is measured in RGB. CPU seconds include the
removal that renders the background.
"""

import argparse
import subprocess
import time
from pathlib import Path

import cv2
import imageio_ffmpeg
import numpy as np
from record import format_markdown, write_record

import omni
from omni.apps.layers import layers


def composite_layers(folder: Path, manifest: dict) -> np.ndarray:
    """Overlay the layers of an export with FFmpeg, and return the (T, H, W, 3) uint8 frames."""
    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-nostdin", "-loglevel", "error"]
    for layer in manifest["layers"]:
        if "%" in layer["path"]:
            command += ["-start_number", str(manifest["first_frame"])]
        command += ["-i", str(folder / layer["path"])]
    overlays = (f"[v{k}];[v{k}][{k}]overlay=format=auto" for k in range(1, len(manifest["layers"])))
    command += ["-filter_complex", f"[0]null{''.join(overlays)}"]
    data = subprocess.check_output([*command, "-f", "rawvideo", "-pix_fmt", "rgb24", "-"])
    return np.frombuffer(data, np.uint8).reshape(-1, manifest["height"], manifest["width"], 3)


def score_export(run: Path, out: Path, format: str, with_shadow: bool) -> dict[str, object]:
    """Export a run's layers into the folder `out`, and return its row of results."""
    start = time.process_time()
    manifest = layers(run, out, format=format, with_shadow=with_shadow)
    seconds = time.process_time() - start
    pairs = zip(composite_layers(out, manifest), omni.load(run).video.native_frames(), strict=True)
    scores = [cv2.PSNR(*pair) for pair in pairs]
    return {
        "clip": run.name,
        "objects": len(manifest["layers"]) - 1,
        "format": format,
        "median PSNR": round(float(np.median(scores)), 1),
        "lowest PSNR": round(min(scores), 1),
        "CPU seconds": round(seconds, 1),
    }


def main() -> None:
    """Score the runs on the command line, write the results and print them as a table."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("runs", type=Path, nargs="+", help="run folders")
    parser.add_argument("--layers", type=Path, required=True, help="parent of the exported folders")
    parser.add_argument("--with-shadow", action="store_true", help="include the shadows")
    parser.add_argument("-o", "--output", type=Path, required=True, help="JSON file to write")
    options = parser.parse_args()
    rows = [
        score_export(run, options.layers / run.name / format, format, options.with_shadow)
        for run in options.runs
        for format in ("png", "prores")
    ]
    write_record(options.output, rows)
    print(format_markdown(list(rows[0]), [list(row.values()) for row in rows]))


if __name__ == "__main__":
    main()
