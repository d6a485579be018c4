"""What `open_video` gives of many kinds of files, against what ffmpeg itself decodes and shows."""

import subprocess

import cv2
import imageio_ffmpeg
import numpy as np
import pytest

from omni.io.video.source import open_video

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
PIXELS = {"libx264": ["yuv420p", "yuv444p"], "ffv1": ["gray", "yuv422p10le"], "gif": ["pal8"]}
PIXELS |= {"prores_ks": ["yuv422p10le"], "mjpeg": ["yuvj422p"], "qtrle": ["rgb24"]}
KINDS = {
    "plain": [],
    "wide": ["-vf", "setsar=2"],
    "variable": ["-vf", "select=not(mod(n\\,3))+not(mod(n\\,5))", "-fps_mode", "vfr"],
}
DISPLAYED = {
    "90": ["-display_rotation", 90],
    "180": ["-display_rotation", 180],
    "270": ["-display_rotation", 270],
    "mirrored": ["-display_hflip"],
    "upside down": ["-display_vflip"],
    "90 mirrored": ["-display_rotation", 90, "-display_hflip"],
    "270 upside down": ["-display_rotation", 270, "-display_vflip"],
}


def ffmpeg(*arguments):
    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-y", "-nostdin", "-loglevel", "error"]
    return subprocess.run([*command, *map(str, arguments)], check=True, capture_output=True).stdout


@pytest.fixture(scope="module")
def footage(tmp_path_factory):
    """Soft colours that move, and a grey bar as long as the number of the frame."""
    folder = tmp_path_factory.mktemp("footage")
    noise = np.random.default_rng(0).normal(size=(64, 200, 3)).astype(np.float32)
    noise = cv2.GaussianBlur(noise, (0, 0), 6)
    colors = 60 + 140 * (noise - noise.min()) / np.ptp(noise)
    for t in range(20):
        image = colors[:, 4 * t : 4 * t + 96].astype(np.uint8)
        image[:8, : 4 * t + 4] = 128
        cv2.imwrite(str(folder / f"{t:02d}.png"), image)
    return folder / "%02d.png"


def compare(path):
    """Check every frame, its time and the rate; returns how many there were.

    Colours may differ by what two ways of filling in missing colour resolution do, times by the
    hundredths of a second that GIF counts in.
    """
    source = open_video(path)
    square = "format=rgb24,scale=trunc(iw*sar+0.5):ih:flags=bilinear,setsar=1"
    raw = ffmpeg("-i", path, "-vf", square, "-fps_mode", "passthrough", "-f", "rawvideo", "-")
    expected = np.frombuffer(raw, np.uint8).reshape(-1, *source.size, 3)
    assert len(expected) == len(source), path.name
    for ours, theirs in zip(source, expected, strict=True):
        apart = cv2.absdiff(ours, theirs)
        assert apart.mean() < 1.5 and np.percentile(apart, 99) < 8, path.name
    stamps = ffmpeg("-i", path, "-fps_mode", "passthrough", "-f", "framecrc", "-c", "rawvideo", "-")
    unit, rows = None, []
    for line in stamps.decode().splitlines():
        if line.startswith("#tb 0:"):
            above, below = line.split(": ")[1].split("/")
            unit = int(above) / int(below)
        elif not line.startswith("#"):
            rows.append(int(line.split(",")[2]) * unit)
    np.testing.assert_allclose(source.timeline.seconds, np.subtract(rows, rows[0]), atol=1e-2)
    return len(source)


@pytest.mark.slow
def test_every_frame_of_every_kind_of_file_is_what_ffmpeg_shows(tmp_path, footage):
    files = frames = 0
    for suffix, codecs in CODECS.items():
        for codec in codecs:
            for pixels in PIXELS.get(codec, ["yuv420p"]):
                for kind, options in KINDS.items():
                    path = tmp_path / f"{codec}-{pixels}-{kind}.{suffix}"
                    given = ["-framerate", 24, "-i", footage, *options]
                    ffmpeg(*given, "-c:v", codec, "-pix_fmt", pixels, "-g", 6, path)
                    files, frames = files + 1, frames + compare(path)
    flat = tmp_path / "libx264-yuv420p-plain.mp4"
    for name, options in DISPLAYED.items():
        turned = tmp_path / f"{name}.mp4"
        ffmpeg(*options, "-i", flat, "-c", "copy", turned)
        files, frames = files + 1, frames + compare(turned)
    for start in (0.1, 0.4):
        cut = tmp_path / f"cut{start}.mp4"
        ffmpeg("-ss", start, "-i", flat, "-c", "copy", cut)
        files, frames = files + 1, frames + compare(cut)
    print(f"{files} files, {frames} frames compared")
    assert files >= 60 and frames >= 900
