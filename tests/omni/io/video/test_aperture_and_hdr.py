"""Videos are read as players show them: within the clean aperture, and with HDR tone-mapped."""

import numpy as np
import pytest
from PIL import Image

from omni.apps.paint.painted_frames import extract_paint_layers
from omni.apps.shared.output import EditOutput
from omni.config import DataConfig
from omni.io.images.transfer_functions import ToneMap, compress_highlights, from_linear, to_linear
from omni.io.masks import load_masks
from omni.io.video.source import open_video
from tests.footage import encode_hdr, ffmpeg, linear, pan, write_movie

FRAMES = (pan(10)[..., None] * [1, 0.8, 0.6]).astype(np.uint8)
APERTURE = 10, 4, 112, 80
HDR = ["arib-std-b67", "smpte2084"]


@pytest.mark.parametrize("rotation", [0, 90, 180, 270])
def test_aperture_is_cropped_before_the_rotation(tmp_path, rotation):
    whole = np.stack(list(open_video(write_movie(tmp_path / "whole.mov", FRAMES))))
    path = write_movie(tmp_path / "clip.mov", FRAMES, rotation=rotation, aperture=APERTURE)
    expected = np.rot90(whole[:, 4:84, 10:122], rotation // 90, (1, 2))
    video = open_video(path)
    np.testing.assert_array_equal(list(video), expected)
    np.testing.assert_array_equal(
        video.raster.crop(np.rot90(whole[0], rotation // 90)), expected[0]
    )
    assert video.is_seekable
    np.testing.assert_array_equal(
        list(open_video(path, DataConfig(start=5), is_seekable=True)), expected[5:]
    )


def test_aspect_stretches_only_the_aperture(tmp_path):
    path = write_movie(tmp_path / "clip.mov", FRAMES, aspect=2, aperture=APERTURE)
    cropped = write_movie(tmp_path / "cropped.mov", FRAMES[:, 4:84, 10:122], aspect=2)
    assert open_video(path).size == (80, 224)
    # The encoder filters the chroma across the edge of the aperture.
    np.testing.assert_allclose(np.int16(list(open_video(path))), list(open_video(cropped)), atol=4)


@pytest.mark.parametrize("aperture", [(0, 0, 128, 96), (0, 0, 0, 0), (-8, -8, 144, 112)])
def test_whole_or_impossible_aperture_changes_nothing(tmp_path, aperture):
    video = open_video(write_movie(tmp_path / "clip.mov", FRAMES, aperture=aperture))
    assert video.size == (96, 128) and video.raster is None


@pytest.mark.parametrize(
    "aperture, error", [(APERTURE, 0), ((10, 4, 111, 79), 0), ((9, 3, 112, 80), 2)]
)
def test_edited_copy_shows_the_same_aperture(tmp_path, aperture, error):
    video = open_video(write_movie(tmp_path / "clip.mov", FRAMES, rotation=90, aperture=aperture))
    EditOutput(tmp_path / "out.mkv", video, codec="ffv1").write(video.native_frames())
    copy = np.int16(list(open_video(tmp_path / "out.mkv")))
    assert np.abs(copy - list(video)).mean() <= error  # an odd offset shifts the chroma samples


@pytest.mark.parametrize("box", [np.s_[:, :], np.s_[4:84, 10:122]])
def test_masks_in_stored_pixels_are_converted(tmp_path, box):
    video = open_video(write_movie(tmp_path / "clip.mov", FRAMES, aspect=2, aperture=APERTURE))
    mask = np.zeros((96, 128), np.uint8)
    mask[20:40, 30:50] = 255
    Image.fromarray(mask[box]).save(tmp_path / "mask.png")
    rows, columns = load_masks(tmp_path / "mask.png", video)[0].nonzero()
    assert (rows.min(), rows.max(), columns.min(), columns.max()) == (16, 35, 40, 79)


@pytest.mark.parametrize("transfer", HDR)
def test_hdr_is_shown_and_tracked_in_its_true_colors(tmp_path, transfer):
    colors = np.array([(188, 48, 48), (40, 160, 60), (118, 118, 118), (30, 30, 30)])
    chart = encode_hdr(linear(colors), transfer)[None].repeat(16, 0).repeat(16, 1)
    video = open_video(write_movie(tmp_path / "clip.mov", [chart] * 2, hdr=transfer))
    np.testing.assert_allclose(next(iter(video))[8, 8::16], colors, atol=3)
    native = next(video.native_frames())
    np.testing.assert_allclose(video.to_gray_levels(native)[8, 8::16], colors, atol=3)
    np.testing.assert_allclose(native[8, 8::16], chart[8, 8::16], atol=400)
    tracked = next(iter(video.contrast_enhanced()))[8, 8]
    assert tracked[1] < 0.35 * tracked[0]


@pytest.mark.parametrize("transfer", [16, 18])
@pytest.mark.parametrize("dtype", [np.uint8, np.uint16])
def test_tables_give_the_tone_mapping_of_edited_images(transfer, dtype):
    white = np.iinfo(dtype).max
    image = np.random.default_rng(0).integers(0, white + 1, (300, 200, 3)).astype(dtype)
    expected = from_linear(compress_highlights(to_linear(image / white, transfer, 9)))
    np.testing.assert_allclose(ToneMap(transfer, 9)(image) / 65535, expected, atol=1e-3)


@pytest.mark.parametrize("transfer", ["bt2020-10", "smpte2084"])
def test_the_colorspace_display_shows_the_signal(tmp_path, transfer):
    path = write_movie(tmp_path / "clip.mov", FRAMES[:2], hdr=transfer)
    video = open_video(path, DataConfig(colorspace="display"))
    np.testing.assert_array_equal(list(video), np.stack(list(video.native_frames())) >> 8)


@pytest.mark.parametrize("as_shown", [True, False])
def test_paint_is_found_on_either_copy_of_an_hdr_frame(tmp_path, as_shown):
    signal = encode_hdr(2 * linear(FRAMES[:2]), HDR[0])
    video = open_video(write_movie(tmp_path / "clip.mov", signal, hdr=HDR[0]))
    copy = next(iter(video)) if as_shown else (next(video.native_frames()) >> 8).astype(np.uint8)
    copy[30:50, 30:50] = 40
    (paint,) = extract_paint_layers({0: copy}, video)
    assert paint.layer[32:48, 32:48, 3].min() == 1 and (paint.layer[..., 3] > 0).sum() < 30**2
    painted = np.rint(paint.layer[..., :3]).astype(np.uint16)
    np.testing.assert_allclose(
        (video.to_uint8(painted) if as_shown else painted >> 8)[40, 40], 40, atol=2
    )


@pytest.mark.parametrize("suffix", [".mov", ".mkv"])
def test_tags_that_are_not_utf8_are_written_back(tmp_path, suffix):
    path = tmp_path / f"clip{suffix}"
    inputs = "-f lavfi -i testsrc=s=64x48:d=0.2 -f lavfi -i sine=d=0.2 -c:a aac".split()
    ffmpeg(*inputs, "-metadata", "title=rosX", "-metadata:s:a", "handler_name=thX", path)
    path.write_bytes(path.read_bytes().replace(b"rosX", b"ros\xe9").replace(b"thX", b"th\xe9"))
    video = open_video(path)
    out = path.with_stem("out")
    EditOutput(out, video).write(video.native_frames())
    copy = open_video(out)
    assert len(copy) == 5 and copy.media.info.has_audio
    assert copy.media.info.properties.metadata["title"].startswith("ros")
