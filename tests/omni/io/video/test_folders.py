"""The content of a folder's files decides which are frames, whatever their names."""

import numpy as np
import pytest
import tifffile
from PIL import Image

from omni.errors import OmniError
from omni.io.images import listing
from omni.io.masks import list_mask_names, load_masks
from omni.io.protection import ProtectedInputs
from omni.io.video.media import expand_video_glob
from omni.io.video.source import open_video
from tests.footage import ffmpeg, pan

FRAMES = pan(4).astype(np.uint8)
IMAGES = list(map(Image.fromarray, FRAMES))


def save_frames(folder, template, image_format=None):
    for t, image in enumerate(IMAGES):
        image.save(folder / template.format(10_008 + t), image_format)


def add_strays(folder):
    for name in "notes.txt", "README", "Thumbs.db", ".DS_Store", "._1.png", "log.1", "log.2":
        (folder / name).write_text("P1 was switched on\n" * 20)
    (folder / "empty.dat").touch()
    IMAGES[0].save(folder / "folder.ico")
    IMAGES[0].save(folder / "preview.gif", save_all=True, append_images=IMAGES[1:])


def read_gray(path):
    return np.stack(list(open_video(path)))[..., 0]


@pytest.mark.parametrize(
    "template, image_format, pattern",
    [
        ("scan_{}.gif", None, "scan_#.gif"),
        ("cam1.{}", "TIFF", "cam1.#####"),
        ("cam1.tif.{}", "TIFF", "cam1.*"),
        ("frame{}", "PNG", "frame%d"),
        ("{}.pnm", "PPM", "*.pnm"),
        ("{}.sgi", None, "*.sgi"),
        ("{}.pcx", None, "*.pcx"),
        ("{}.tif", "PNG", "*.tif"),
    ],
)
def test_images_are_found_by_content_among_other_files(tmp_path, template, image_format, pattern):
    save_frames(tmp_path, template, image_format)
    add_strays(tmp_path)
    (tmp_path / (template.format(10_008) + "_targets")).write_text("1 2 3")
    for path in tmp_path, tmp_path / pattern:
        np.testing.assert_array_equal(read_gray(path), FRAMES)
        assert open_video(path).timeline.numbers.tolist() == [10_008, 10_009, 10_010, 10_011]
        assert expand_video_glob(path) == [path]
    with pytest.raises(OmniError, match="single image.*####"):
        open_video(tmp_path / template.format(10_008))


def test_companions_in_other_formats_do_not_change_a_sequence(tmp_path):
    save_frames(tmp_path, "f{}.png")
    fingerprint = open_video(tmp_path).fingerprint
    save_frames(tmp_path, "f{}.dng", "TIFF")
    save_frames(tmp_path, "f{}.png.bak", "PNG")
    add_strays(tmp_path)
    assert open_video(tmp_path).fingerprint == fingerprint


def test_a_frame_with_an_unusual_extension_fills_its_gap(tmp_path):
    save_frames(tmp_path, "f{}.png")
    (tmp_path / "f10009.png").rename(tmp_path / "f10009.gif")
    np.testing.assert_array_equal(read_gray(tmp_path), FRAMES)


def test_a_few_usual_images_do_not_hide_a_sequence(tmp_path):
    save_frames(tmp_path, "cam1.{}", "TIFF")
    for name in "calibration.tif", "mask.tif":
        IMAGES[0].save(tmp_path / name)
    with pytest.raises(OmniError, match=r"several sequences .*cam1\.#####"):
        open_video(tmp_path)


def test_few_files_are_opened_to_find_the_frames(tmp_path, monkeypatch):
    for t in range(50):
        tifffile.imwrite(tmp_path / f"cam1.{t}", FRAMES[0])
        (tmp_path / f"{chr(97 + t // 26)}{chr(97 + t % 26)}.json").write_text("{}")
    opened, is_still = [], listing.is_still
    monkeypatch.setattr(listing, "is_still", lambda path: opened.append(path) or is_still(path))
    assert len(listing.find_images(tmp_path)) == 50 and len(opened) == 3


def test_a_folder_without_images_names_what_it_holds(tmp_path):
    for t in range(2):
        (tmp_path / f"{t}.czi").write_bytes(b"ZISRAWFILE" + bytes(100))
    with pytest.raises(OmniError, match=r"no images.* 0\.czi"):
        open_video(tmp_path)


@pytest.mark.parametrize("suffix", ["gif", "mjpeg"])
def test_videos_that_start_like_images_stay_videos(tmp_path, suffix):
    paths = [tmp_path / f"{number}.{suffix}" for number in range(2)]
    for path in paths:
        ffmpeg("-f", "lavfi", "-i", "testsrc2=s=64x48", "-frames:v", 3, path)
    assert expand_video_glob(tmp_path / f"*.{suffix}") == paths and len(open_video(paths[0])) == 3
    with pytest.raises(OmniError, match="one of its videos"):
        open_video(tmp_path)


def test_an_animated_gif_gives_all_frames_with_their_times(tmp_path):
    IMAGES[0].save(tmp_path / "a.gif", save_all=True, append_images=IMAGES[1:], duration=10)
    np.testing.assert_array_equal(read_gray(tmp_path / "a.gif"), FRAMES)
    assert open_video(tmp_path / "a.gif").timeline.fps == pytest.approx(100)


@pytest.mark.parametrize("suffix", ["gif", "png", "webp"])
def test_an_animation_in_a_sequence_is_refused(tmp_path, suffix):
    save_frames(tmp_path, "{}." + suffix)
    IMAGES[0].save(tmp_path / f"10009.{suffix}", save_all=True, append_images=IMAGES[1:])
    with pytest.raises(OmniError, match=rf"10009\.{suffix} holds 4 frames"):
        open_video(tmp_path)


def test_the_preview_in_a_photograph_is_no_frame(tmp_path):
    for t, image in enumerate(IMAGES):
        image.save(tmp_path / f"{t}.jpg", "MPO", save_all=True, append_images=[image])
    assert len(open_video(tmp_path)) == 4


def test_masks_are_matched_to_numbers_as_extensions(tmp_path):
    save_frames(tmp_path, "cam1.{}", "TIFF")
    video = open_video(tmp_path)
    (tmp_path / "masks").mkdir()
    for t, name in enumerate(list_mask_names(video)):
        Image.new("L", (128, 96), t + 1).save(tmp_path / "masks" / f"{name}.png")
    assert [mask.max() for mask in load_masks(tmp_path / "masks", video).values()] == [1, 2, 3, 4]


def test_frames_of_any_format_are_not_overwritten(tmp_path):
    save_frames(tmp_path, "{}.gif")
    with pytest.raises(OmniError, match="10008.gif"):
        ProtectedInputs(tmp_path).check_output(tmp_path / "10008.gif")
