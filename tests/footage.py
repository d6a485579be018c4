"""Synthetic test videos with known motion, and helpers to encode them."""

import struct
import subprocess

import cv2
import imageio_ffmpeg
import numpy as np
import OpenImageIO as oiio
from scipy.ndimage import map_coordinates

SIZE = (96, 128)


def pan(count, x=2, y=1):
    """Return (T, 96, 128) float frames of a smooth texture, panning by (x, y) pixels per frame."""
    noise = np.random.default_rng(0).normal(size=(400, 500)).astype(np.float32)
    noise = cv2.GaussianBlur(noise, (0, 0), 2)
    texture = 32 + 223 * (noise - noise.min()) / np.ptp(noise)
    height, width = SIZE
    return np.stack([texture[40 + y * t :, 40 + x * t :][:height, :width] for t in range(count)])


def sample_image(image, xy):
    """Sample an image (H, W, C) bilinearly at pixel positions (N, 2), replicating its border."""
    index, channels = xy.T[::-1] - 0.5, np.moveaxis(image, -1, 0)
    return np.stack([map_coordinates(c, index, order=1, mode="nearest") for c in channels], -1)


def write_plate(path, image, kind="half", **attributes):
    """Write an (h, w) or (h, w, C) image with OpenImageIO, setting header `attributes`."""
    image = image if image.ndim == 3 else image[..., None]
    spec = oiio.ImageSpec(image.shape[1], image.shape[0], image.shape[2], kind)
    for name, value in attributes.items():
        if hasattr(spec, name):
            setattr(spec, name, value)
        elif isinstance(value, tuple):
            spec.attribute(name, oiio.TypeRational, value)
        else:
            spec[name] = value
    output = oiio.ImageOutput.create(str(path))
    assert output.open(str(path), spec) and output.write_image(np.ascontiguousarray(image))
    output.close()


def linear(values):
    """Convert 8-bit sRGB gray levels to linear light."""
    return ((values / 255 + 0.055) / 1.055) ** 2.4


def ffmpeg(*arguments):
    """Run the FFmpeg executable and return its standard output."""
    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-y", "-nostdin", "-loglevel", "error"]
    return subprocess.check_output([*command, *map(str, arguments)])


def convert_colors(path, frames, space, pixels="yuv444p10le"):
    """Write sRGB frames (T, h, w, 3) as a lossless video in a color space of FFmpeg's zscale."""
    raw = path.with_suffix(".rgb")
    raw.write_bytes(np.uint8(frames).tobytes())
    size = "{1}x{0}".format(*frames[0].shape)
    srgb = "setparams=color_primaries=bt709:color_trc=iec61966-2-1,format=gbrp"
    filters = f"{srgb},zscale={space},format={pixels}"
    inputs = "-f", "rawvideo", "-pix_fmt", "rgb24", "-s", size, "-i", raw
    levels = "pc" if "r=full" in space else "tv"
    ffmpeg(*inputs, "-vf", filters, "-color_range", levels, "-c:v", "ffv1", path)
    return path


def write_movie(path, frames, aspect=1, rotation=0, aperture=None, hdr="", chroma=420):
    """Write RGB frames (T, h, w, 3) of uint8 or uint16 as a lossless H.264 movie.

    Args:
        aspect: Pixel aspect ratio.
        rotation: Counterclockwise rotation for display, in degrees.
        aperture: Clean aperture (x, y, width, height) in stored pixels.
        hdr: FFmpeg's name of the HDR transfer function that the frames are encoded with.
        chroma: Chroma subsampling.
    """
    frames = np.asarray(frames)
    height, width = frames.shape[1:3]
    raw = path.with_suffix(".raw")
    frames.tofile(raw)
    layout = "rgb24" if frames.dtype == np.uint8 else "rgb48le"
    filters = f"setsar={aspect}"
    if hdr:
        filters += ",scale=out_color_matrix=bt2020,setparams=colorspace=bt2020nc"
        filters += f":color_primaries=bt2020:color_trc={hdr}"
    upright = path.with_stem("upright")
    source = "-f", "rawvideo", "-pix_fmt", layout, "-s", f"{width}x{height}", "-i", raw
    encoding = "-qp", 0, "-g", 4, "-pix_fmt", f"yuv{chroma}p10le" if hdr else f"yuv{chroma}p"
    ffmpeg(*source, "-vf", filters, *encoding, upright)
    ffmpeg("-display_rotation", rotation, "-i", upright, "-c", "copy", path)
    if aperture:
        x, y, w, h = aperture
        center = 2 * x + w - width, 2, 2 * y + h - height, 2
        clap = struct.pack(">I4s8i", 40, b"clap", w, 1, h, 1, *center)
        data = bytearray(path.read_bytes())
        start = data.rindex(b"moov") - 4  # after the samples, so that their offsets stay valid
        for name in b"moov", b"trak", b"mdia", b"minf", b"stbl", b"stsd", b"avc1":
            start = data.index(name, start) - 4
            struct.pack_into(">I", data, start, struct.unpack_from(">I", data, start)[0] + 40)
        end = data.index(b"avcC", start) - 4
        path.write_bytes(data[:end] + clap + data[end:])
    return path


def encode_hdr(light, transfer):
    """Encode linear BT.709 RGB (..., 3), with diffuse white at 1, as uint16 by ITU-R BT.2100."""
    to_bt2020 = [[0.6274, 0.3293, 0.0433], [0.0691, 0.9195, 0.0114], [0.0164, 0.088, 0.8956]]
    nits = 203 * light @ np.transpose(to_bt2020)
    if transfer == "smpte2084":
        power = (nits / 10_000) ** 0.1593017578125
        signal = ((0.8359375 + 18.8515625 * power) / (1 + 18.6875 * power)) ** 78.84375
    else:
        luminance = (nits @ [[0.2627], [0.678], [0.0593]] / 1000).clip(1e-9)
        scene = nits / 1000 * luminance ** (-1 / 6)
        high = 0.17883277 * np.log((12 * scene - 0.28466892).clip(1e-9)) + 0.55991073
        signal = np.where(scene <= 1 / 12, np.sqrt(3 * scene), high)
    return np.rint(65535 * signal).astype(np.uint16)
