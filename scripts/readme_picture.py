"""Make the README's first picture from `make demo`: a painted frame, and the video with it.

python scripts/readme_picture.py runs/demo docs/images/paint.webp
"""

import argparse
from pathlib import Path

import cv2
import numpy as np
from PIL import Image, ImageDraw, ImageFont

from omni.io.video.previews import write_preview
from omni.io.video.source import open_video
from omni.tasks.paint import paint_video

SCALE = 1.5
"""Of the picture to the demo clip."""


def edited(frame: np.ndarray) -> Image.Image:
    """A copy of the first frame of the demo clip with a word on its wall."""
    picture = Image.fromarray(frame)
    font = ImageFont.load_default(58)
    ImageDraw.Draw(picture).text((8, 4), "omni", (255, 240, 90), font, stroke_width=1)
    return picture


def main() -> None:
    """Paint on the first frame, carry it to all, and join both side by side."""
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("demo", type=Path, help="folder of `make demo`")
    parser.add_argument("out", type=Path, help=".webp to write")
    options = parser.parse_args()
    edit, video = options.demo / "edit.png", options.demo / "painted.mp4"
    edited(next(iter(open_video(options.demo / "demo.mp4")))).save(edit)
    paint_video(options.demo / "run", video, edit, frame=0)
    left, source = np.array(Image.open(edit)), open_video(video)
    size = round(left.shape[1] * SCALE), round(left.shape[0] * SCALE)
    joined = (
        np.hstack([cv2.resize(each, size, interpolation=cv2.INTER_CUBIC) for each in (left, frame)])
        for frame in source
    )
    write_preview(options.out, joined, source.timeline.playback_fps)


if __name__ == "__main__":
    main()
