"""Video and image files: reading frames and masks, writing videos and images.

May import `omni.errors`, `omni.maths`, `omni.system` and `omni.config`.
"""

from omni.video.images import SUFFIXES, image_size, list_images, read_image, read_layer, read_mask
from omni.video.key_frames import read_key_frame
from omni.video.levels import in_type, white_of
from omni.video.masks import frames_of, load_masks, write_labels
from omni.video.names import compile_pattern, numbered_name, sequence_files, warn_about_leftovers
from omni.video.output import EditOutput, check_output_format
from omni.video.pictures import check_pictures, write_pictures
from omni.video.plates import write_image
from omni.video.source import (
    VideoSource,
    check_size,
    expand,
    open_footage,
    open_video,
    parse_region,
)
from omni.video.writing import check_codecs, write_video

__all__ = [
    "warn_about_leftovers",
    "SUFFIXES",
    "EditOutput",
    "VideoSource",
    "check_codecs",
    "check_output_format",
    "check_pictures",
    "check_size",
    "compile_pattern",
    "expand",
    "frames_of",
    "image_size",
    "in_type",
    "list_images",
    "load_masks",
    "numbered_name",
    "open_footage",
    "open_video",
    "parse_region",
    "read_image",
    "read_key_frame",
    "read_layer",
    "read_mask",
    "sequence_files",
    "white_of",
    "write_image",
    "write_labels",
    "write_pictures",
    "write_video",
]
