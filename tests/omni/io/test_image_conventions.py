"""Color metadata and alpha conventions of key frames and masks."""

import struct
import zlib

import cv2
import numpy as np
import pytest
import tifffile
from PIL import Image, ImageCms

from omni.apps.shared.painted_images import read_painted_frame
from omni.io.images.reading import read_layer
from omni.io.masks import load_masks
from omni.io.video.source import open_video
from tests.footage import ffmpeg, write_plate

BOX = np.zeros((32, 48), bool)
BOX[7:21, 11:30] = True
SRGB_ICC = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
SWAPPED_ICC = SRGB_ICC.replace(b"rXYZ", b"?XYZ").replace(b"gXYZ", b"rXYZ").replace(b"?XYZ", b"gXYZ")
"""sRGB with its red and green primaries exchanged."""


def make_source(folder, **options):
    folder.mkdir(exist_ok=True)
    for t in range(2):
        Image.new("RGB", (48, 32)).save(folder / f"{t}.png", **options)
    return open_video(folder)


@pytest.fixture
def source(tmp_path):
    return make_source(tmp_path / "frames")


def write_png(path, image, name, data):
    png = cv2.imencode(".png", image[..., ::-1])[1].tobytes()
    chunk = len(data).to_bytes(4) + name + data + zlib.crc32(name + data).to_bytes(4)
    path.write_bytes(png[:33] + chunk + png[33:])
    return path


@pytest.mark.parametrize("scale", [np.uint8(1), np.uint16(257)])
@pytest.mark.parametrize(
    "name, data, expected",
    [
        (b"gAMA", struct.pack(">I", 100000), (229, 168, 122)),
        (b"gAMA", struct.pack(">I", 45455), (200, 100, 50)),
        (b"gAMA", bytes(4), (200, 100, 50)),
        (b"cICP", bytes([1, 1, 0, 1]), (200, 100, 50)),
        (b"cICP", bytes([12, 13, 0, 1]), (215, 93, 31)),
        (b"iCCP", b"icc\0\0" + zlib.compress(SWAPPED_ICC), (100, 200, 50)),
    ],
    ids=["linear", "2.2", "damaged", "BT.709", "P3", "ICC"],
)
def test_png_colors_are_converted(tmp_path, source, scale, name, data, expected):
    image = np.full((4, 4, 3), (200, 100, 50), np.uint8) * scale
    decoded = read_painted_frame(write_png(tmp_path / "k.png", image, name, data), source)
    assert decoded.dtype == image.dtype
    np.testing.assert_allclose(decoded[0, 0] / scale, expected, atol=1)


@pytest.mark.parametrize("name", ["k.jpg", "k.tif", "k.webp"])
def test_colors_are_converted_to_the_profile_of_the_video(tmp_path, source, name):
    Image.new("RGB", (8, 8), (200, 100, 50)).save(tmp_path / name, icc_profile=SWAPPED_ICC)
    tagged = make_source(tmp_path / "tagged", icc_profile=SWAPPED_ICC)
    for video, expected in (source, (100, 200, 50)), (tagged, (200, 100, 50)):
        np.testing.assert_allclose(
            read_painted_frame(tmp_path / name, video)[0, 0], expected, atol=3
        )


def test_a_grab_of_hdr_video_keeps_its_values(tmp_path):
    tags = "setparams=colorspace=bt2020nc:color_primaries=bt2020:color_trc=arib-std-b67"
    ffmpeg("-f", "lavfi", "-i", "color=s=48x32:d=0.1", "-vf", tags, tmp_path / "v.mp4")
    video, image = open_video(tmp_path / "v.mp4"), np.full((4, 4, 3), 255, np.uint8)
    for codes, expected in ([9, 18, 0, 1], 255), ([1, 13, 0, 1], 191):  # SDR white is 75% HLG
        key = write_png(tmp_path / "k.png", image, b"cICP", bytes(codes))
        assert (read_painted_frame(key, video) == expected).all()


@pytest.mark.parametrize("name", ["k.jpg", "k.tif"])
def test_cmyk_is_read_as_rgb(tmp_path, source, name):
    Image.new("CMYK", (8, 8), (0, 255, 255, 0)).save(tmp_path / name)
    np.testing.assert_allclose(
        read_painted_frame(tmp_path / name, source)[0, 0], (255, 0, 0), atol=2
    )


@pytest.mark.parametrize("dtype", [np.uint8, np.uint16])
def test_exif_orientation_is_applied(tmp_path, dtype):
    exif, image = Image.Exif(), np.arange(18, dtype=dtype).reshape(2, 3, 3)
    exif[0x0112] = 6
    decoded = read_layer(write_png(tmp_path / "k.png", image, b"eXIf", exif.tobytes()[6:]))
    np.testing.assert_array_equal(decoded, np.rot90(image, -1))


@pytest.mark.parametrize("kind, stored", [("assocalpha", 40), ("unassalpha", 200)])
def test_tiff_alpha_becomes_straight(tmp_path, kind, stored):
    image = np.full((8, 8, 4), (stored, 0, 0, 51), np.uint8)
    tifffile.imwrite(tmp_path / "k.tif", image, photometric="rgb", extrasamples=[kind])
    assert read_layer(tmp_path / "k.tif")[0, 0].tolist() == [200, 0, 0, 51]


def test_exr_is_linear_and_premultiplied(tmp_path, source):
    write_plate(tmp_path / "k.exr", np.full((4, 4, 4), (0.09, 0.5, 0, 0.5), np.float32))
    decoded = read_painted_frame(tmp_path / "k.exr", source)
    np.testing.assert_allclose(decoded[0, 0], (0.461, 1, 0, 0.5), atol=0.002)


def test_masks_in_every_convention(tmp_path, source):
    inverted = Image.fromarray(np.uint8(~BOX))
    inverted.putpalette([255, 255, 255, 0, 0, 0])
    inverted.save(tmp_path / "palette.png")
    inverted.putpalette([255, 0, 0, 0, 255, 0])
    inverted.save(tmp_path / "transparent.png", transparency=1)
    inverted.convert("RGB").save(tmp_path / "keyed.png", transparency=(0, 255, 0))
    tinted = Image.fromarray(np.uint8(np.where(BOX[..., None], (235, 232, 238), 16)))
    tinted.save(tmp_path / "lossy.jpg", quality=40)
    tinted.save(tmp_path / "lossy.webp", quality=40)
    write_plate(tmp_path / "deep.png", np.uint16(np.dstack([0 * BOX, BOX]) * 65535), "uint16")
    write_plate(tmp_path / "alpha.exr", np.float32(BOX), channelnames=("A",))
    write_plate(tmp_path / "no_alpha.exr", np.float32(np.dstack([BOX, BOX, BOX, 0 * BOX])))
    for file in tmp_path.glob("*.*"):
        np.testing.assert_array_equal(load_masks(file, source)[0], BOX, file.name)


@pytest.mark.parametrize(
    "name, options",
    [
        ("m.mov", "-c:v prores_ks -pix_fmt yuva444p10le"),
        ("m.mov", "-c:v qtrle"),
        ("m.webm", "-c:v libvpx-vp9 -pix_fmt yuva420p"),
        ("m.webm", "-c:v libvpx -pix_fmt yuva420p -auto-alt-ref 0"),
        ("m.mkv", "-c:v ffv1 -pix_fmt ya8"),
        ("m.mov", "-vf alphaextract -c:v prores_ks -pix_fmt yuva444p10le"),
        ("m.mp4", "-vf alphaextract -crf 30 -pix_fmt yuv420p"),
        ("m.png", "-f apng"),
        ("m.gif", "-vf split[a][b];[a]palettegen[p];[b][p]paletteuse"),
    ],
)
def test_video_masks_come_from_alpha_or_brightness(tmp_path, source, name, options):
    for t, mask in enumerate([BOX, 0 * BOX]):  # the object leaves
        image = Image.new("RGBA", (48, 32), "red")
        image.putalpha(Image.fromarray(np.uint8(255 * mask)))
        image.save(tmp_path / f"{t}.png")
    ffmpeg("-i", tmp_path / "%d.png", *options.split(), tmp_path / name)
    masks = load_masks(tmp_path / name, source)
    np.testing.assert_array_equal([masks[0], masks[1]], [BOX, 0 * BOX])
