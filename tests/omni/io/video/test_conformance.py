"""Compare `open_video` with the FFmpeg executable across containers and codecs."""

import cv2
import numpy as np
import pytest

from omni.io.video.source import open_video
from tests.footage import ffmpeg

CODECS = {
    "mp4": ["libx264", "libsvtav1"],
    "mov": ["libx264", "prores_ks", "qtrle"],
    "mkv": ["libx265", "ffv1", "mpeg4"],
    "avi": ["mpeg4", "mjpeg"],
    "webm": ["libvpx-vp9"],
    "ts": ["libx264"],
    "mpg": ["mpeg2video"],
    "flv": ["flv1"],
    "ogv": ["libtheora"],
    "gif": ["gif"],
}
PIXEL_FORMATS = {
    "libx264": ["yuv420p", "yuv444p"],
    "ffv1": ["gray", "yuv422p10le"],
    "gif": ["pal8"],
}
PIXEL_FORMATS |= {"prores_ks": ["yuv422p10le"], "mjpeg": ["yuvj422p"], "qtrle": ["rgb24"]}
VARIANTS = {
    "plain": [],
    "wide": ["-vf", "setsar=2"],
    "variable": ["-vf", "select=not(mod(n\\,3))+not(mod(n\\,5))", "-fps_mode", "vfr"],
}
ORIENTATIONS = {
    "90": ["-display_rotation", 90],
    "180": ["-display_rotation", 180],
    "270": ["-display_rotation", 270],
    "mirrored": ["-display_hflip"],
    "upside down": ["-display_vflip"],
    "90 mirrored": ["-display_rotation", 90, "-display_hflip"],
    "270 upside down": ["-display_rotation", 270, "-display_vflip"],
}


@pytest.fixture(scope="module")
def frame_pattern(tmp_path_factory):
    """Write frames of a moving color texture with a gray bar that encodes the frame number."""
    folder = tmp_path_factory.mktemp("footage")
    noise = np.random.default_rng(0).normal(size=(64, 200, 3)).astype(np.float32)
    noise = cv2.GaussianBlur(noise, (0, 0), 6)
    colors = 60 + 140 * (noise - noise.min()) / np.ptp(noise)
    for t in range(20):
        image = colors[:, 4 * t : 4 * t + 96].astype(np.uint8)
        image[:8, : 4 * t + 4] = 128
        cv2.imwrite(str(folder / f"{t:02d}.png"), image)
    return folder / "%02d.png"


def assert_matches_ffmpeg(path):
    """Compare all frames and timestamps with FFmpeg's, and return the frame count.

    The tolerances allow for different chroma upsampling and for GIF's 10 ms time resolution.
    """
    source = open_video(path)
    square = "format=rgb24,scale=trunc(iw*sar+0.5):ih:flags=bilinear,setsar=1"
    raw = ffmpeg("-i", path, "-vf", square, "-fps_mode", "passthrough", "-f", "rawvideo", "-")
    expected = np.frombuffer(raw, np.uint8).reshape(-1, *source.size, 3)
    assert len(expected) == len(source), path.name
    for frame, reference in zip(source, expected, strict=True):
        error = cv2.absdiff(frame, reference)
        assert error.mean() < 1.5 and np.percentile(error, 99) < 8, path.name
    timestamps = ffmpeg(
        "-i", path, "-fps_mode", "passthrough", "-f", "framecrc", "-c", "rawvideo", "-"
    )
    unit, rows = None, []
    for line in timestamps.decode().splitlines():
        if line.startswith("#tb 0:"):
            numerator, denominator = line.split(": ")[1].split("/")
            unit = int(numerator) / int(denominator)
        elif not line.startswith("#"):
            rows.append(int(line.split(",")[2]) * unit)
    np.testing.assert_allclose(source.timeline.seconds, np.subtract(rows, rows[0]), atol=1e-2)
    return len(source)


@pytest.mark.slow
def test_decoded_frames_match_ffmpeg(tmp_path, frame_pattern):
    files = frames = 0
    for suffix, codecs in CODECS.items():
        for codec in codecs:
            for pixels in PIXEL_FORMATS.get(codec, ["yuv420p"]):
                for kind, options in VARIANTS.items():
                    path = tmp_path / f"{codec}-{pixels}-{kind}.{suffix}"
                    inputs = ["-framerate", 24, "-i", frame_pattern, *options]
                    ffmpeg(*inputs, "-c:v", codec, "-pix_fmt", pixels, "-g", 6, path)
                    files, frames = files + 1, frames + assert_matches_ffmpeg(path)
    upright = tmp_path / "libx264-yuv420p-plain.mp4"
    for name, options in ORIENTATIONS.items():
        rotated = tmp_path / f"{name}.mp4"
        ffmpeg(*options, "-i", upright, "-c", "copy", rotated)
        files, frames = files + 1, frames + assert_matches_ffmpeg(rotated)
    for start in (0.1, 0.4):
        cut = tmp_path / f"cut{start}.mp4"
        ffmpeg("-ss", start, "-i", upright, "-c", "copy", cut)
        files, frames = files + 1, frames + assert_matches_ffmpeg(cut)
    print(f"{files} files, {frames} frames compared")
    assert files >= 60 and frames >= 900
