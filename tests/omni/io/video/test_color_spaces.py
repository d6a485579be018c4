"""Video in any color space of ITU-T H.273 is shown in its true colors. FFmpeg's zscale makes it."""

import av
import numpy as np
import pytest

from omni.apps.paint.painted_frames import extract_paint_layers
from omni.apps.shared.output import EditOutput
from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.images.reading import read_image
from omni.io.video.source import open_video
from tests.footage import convert_colors, ffmpeg

COLORS = np.array([(48, 160, 60), (188, 48, 48), (60, 70, 190), (118, 118, 118)], np.uint8)
CHART = COLORS[None].repeat(32, 0).repeat(16, 1)
SPACES = {
    "YCgCo": "m=ycgco:p=bt709:t=iec61966-2-1",
    "ICtCp": "m=ictcp:p=bt2020:t=smpte2084:npl=203",
    "PQ in P3": "m=bt709:p=smpte432:t=smpte2084:npl=203",
    "SDR in BT.2020": "m=bt2020nc:p=bt2020:t=bt2020-10",
    "constant luminance": "m=bt2020c:p=bt2020:t=bt2020-10",
    "Display P3": "m=chroma-derived-nc:p=smpte432:t=iec61966-2-1",
    "constant luminance in P3": "m=chroma-derived-c:p=smpte432:t=bt709",
    "linear": "m=bt709:p=bt709:t=linear",
    "logarithmic": "m=bt709:p=bt709:t=log100",
}


def read_colors(path, **settings):
    return next(iter(open_video(path, DataConfig(**settings))))[16, 8::16].astype(int)


@pytest.mark.parametrize("name, levels", [*((n, "limited") for n in SPACES), ("YCgCo", "full")])
def test_colors_are_restored_and_kept_in_edited_copies(tmp_path, name, levels):
    path = convert_colors(tmp_path / "a.mkv", [CHART] * 2, f"{SPACES[name]}:r={levels}")
    np.testing.assert_allclose(read_colors(path), COLORS, atol=3)
    video = open_video(path)
    for out in "out.mkv", "out.#.png":
        EditOutput(tmp_path / out, video).write(video.native_frames())
    np.testing.assert_allclose(read_colors(tmp_path / "out.mkv"), COLORS, atol=4)
    np.testing.assert_allclose(read_image(tmp_path / "out.0.png")[16, 8::16] / 257, COLORS, atol=4)


@pytest.mark.parametrize("primaries", ["smpte431", "bt470m", "film"])
def test_another_white_becomes_that_of_the_screen(tmp_path, primaries):
    path = convert_colors(tmp_path / "a.mkv", [CHART] * 2, "m=bt709:p=bt709:t=bt470m")
    ffmpeg(
        "-i",
        path,
        "-vf",
        f"colorspace=bt709:primaries={primaries}:trc=gamma22",
        "-c:v",
        "ffv1",
        tmp_path / "b.mkv",
    )
    np.testing.assert_allclose(read_colors(tmp_path / "b.mkv"), COLORS, atol=3)


@pytest.mark.parametrize("pixels", ["yuv420p", "yuv444p14le"])
def test_ycgco_is_read_at_any_depth(tmp_path, pixels):
    path = convert_colors(tmp_path / "a.mkv", [CHART] * 2, SPACES["YCgCo"], pixels)
    np.testing.assert_allclose(read_colors(path), COLORS, atol=3)


def test_ictcp_with_hlg_equals_the_same_signal_in_bt2020(tmp_path):
    paths = [
        convert_colors(
            tmp_path / f"{m}.mkv", [CHART] * 2, f"m={m}:p=bt2020:t=arib-std-b67:agamma=0"
        )
        for m in ("ictcp", "bt2020nc")
    ]
    np.testing.assert_allclose(*map(read_colors, paths), atol=4)


def test_png_frames_keep_the_color_space_of_their_video(tmp_path):
    path = convert_colors(tmp_path / "a.mkv", [CHART] * 2, SPACES["SDR in BT.2020"])
    ffmpeg("-i", path, "-pix_fmt", "rgb48be", tmp_path / "%d.png")
    np.testing.assert_allclose(read_colors(tmp_path / "#.png"), COLORS, atol=3)


@pytest.mark.parametrize("tags", ["bt709", "smpte170m", "bt470bg", "unknown"])
def test_ordinary_video_is_not_converted(tmp_path, tags):
    tagged = f"setparams=colorspace={tags}:color_primaries={tags}:color_trc={tags}"
    ffmpeg("-f", "lavfi", "-i", "testsrc2=s=64x48:d=0.1", "-vf", tagged, tmp_path / "a.mp4")
    video = open_video(tmp_path / "a.mp4")
    assert video.tone_map is None and not video.media.conversion


def test_paint_on_a_converted_frame_keeps_its_color(tmp_path):
    video = open_video(convert_colors(tmp_path / "a.mkv", [CHART] * 2, SPACES["SDR in BT.2020"]))
    copy = next(iter(video))
    copy[8:24, 2:14] = 220, 30, 160
    (paint,) = extract_paint_layers({0: copy}, video)
    shown = video.to_uint8(np.rint(paint.layer[..., :3]).astype(np.uint16))
    np.testing.assert_allclose(shown[16, 8], (220, 30, 160), atol=3)


def test_an_unsupported_matrix_is_refused_with_the_way_out(tmp_path):
    with av.open(tmp_path / "a.mkv", "w") as file:
        stream = file.add_stream("ffv1", 24, width=64, height=32, pix_fmt="yuv444p")
        stream.codec_context.colorspace = 15
        for _ in range(2):
            file.mux(stream.encode(av.VideoFrame(64, 32, "yuv444p")))
        file.mux(stream.encode())
    with pytest.raises(OmniError, match="IPT-C2.*--colorspace display"):
        open_video(tmp_path / "a.mkv")
    assert len(list(open_video(tmp_path / "a.mkv", DataConfig(colorspace="display")))) == 2
