"""Synthetic test videos with known motion, and helpers to encode them."""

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
