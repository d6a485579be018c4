"""Videos whose frames carry side data that PyAV does not know."""

import numpy as np
from footage import ffmpeg, pan, write_plate

from omni.io.video.source import open_video


def test_a_rotated_video_with_exif_data_is_read_upright(tmp_path):
    for t, frame in enumerate(pan(2).astype(np.uint8)):
        write_plate(tmp_path / f"{t}.png", np.dstack([frame] * 3), "uint8", Artist="omni")
    video = tmp_path / "clip.mov"
    ffmpeg("-display_rotation", 90, "-i", tmp_path / "%d.png", "-c", "copy", video)
    assert (next(iter(open_video(video)))[..., 0] == np.rot90(pan(1)[0].astype(np.uint8))).all()
