"""The content of a folder's files decides which are frames, whatever their names."""

import numpy as np
import pytest
import tifffile
from PIL import Image

from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.images import listing
from omni.io.masks import list_mask_names, load_masks
from omni.io.protection import ProtectedInputs
from omni.io.video.media import expand_video_glob, open_media_as_before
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


def save_named(folder, names):
    """Save images whose gray value is their place in `names`."""
    for value, name in enumerate(names):
        Image.new("L", (16, 16), value).save(folder / f"{name}.png")


@pytest.mark.parametrize(
    "template, pattern",
    [
        ("img_t00{t}_c{n}", "img_t###_c1.png"),
        ("img_ch{n}_{t}", "img_ch1_#.png"),
        ("t0{t}z00{n}", "t##z001.png"),
        ("plate_B0{n}_T{t}", "plate_B01_T#.png"),
        ("cam{n}_2024-05-0{t}_{t}", "cam1_2024-05-*_#.png"),
    ],
)
def test_channels_and_positions_are_not_interleaved(tmp_path, template, pattern):
    save_named(tmp_path, [template.format(t=t, n=n) for n in (1, 2) for t in (1, 2, 3)])
    with pytest.raises(OmniError, match="several sequences") as error:
        open_video(tmp_path)
    assert str(error.value).endswith(str(tmp_path / pattern))
    assert read_gray(tmp_path / pattern)[:, 0, 0].tolist() == [0, 1, 2]


@pytest.mark.parametrize(
    "names",
    [
        "shot_v2.999 shot_v2.1000 shot_v2.1001",
        "shot_v2.8 shot_v2.9 shot_v2.11",
        "cam0.5 cam0.15 cam0.25",
        "take0.9 take0.11 take0.12 take1.1",
        "z001 z002 z003",
        "img_t0_c1 img_t1_c1 img_t2_c1",
        "scene1_001 scene1_002 scene2_003",
        "08h59m59s500 09h00m00s000 09h00m00s500",
        "2024_01_29_2030 2024_01_30_1930 2024_02_01_2000",
        "cam1_2024-01-31_23-59-59 cam1_2024-02-01_00-00-00",
        "1305031102.05 1305031102.175 1305031102.2",
        "t_0.00s t_0.25s t_0.50s t_1.00s",
        "01.02.2024 02.02.2024 03.02.2024",
    ],
)
def test_ordinary_names_keep_their_order_and_fingerprint(tmp_path, names):
    save_named(tmp_path, names.split())
    assert read_gray(tmp_path)[:, 0, 0].tolist() == list(range(len(names.split())))
    earlier = open_media_as_before(tmp_path, None)
    assert open_video(tmp_path).media.files == earlier.files


def test_the_longest_sequence_is_suggested(tmp_path):
    save_named(tmp_path, ["background", "f00", "f01"])
    with pytest.raises(OmniError, match=r"such as .*f##\.png$"):
        open_video(tmp_path)


@pytest.mark.parametrize(
    "names",
    [
        "30.01.2024 31.01.2024 01.02.2024 02.02.2024",
        "plant_12-31-2023 plant_1-1-2024 plant_1-2-2024",
        "31012024_0800 31012024_2000 01022024_0800",
        "t_0.0s t_0.25s t_0.5s",
        "t_0.5s t_0.75s t_1.0s t_1.25s",
        "t_-0.5s t_-0.25s t_0.0s",
        "t0.0 t0.033 t0.1 t0.133",
    ],
)
def test_dates_and_decimal_times_are_put_in_order(tmp_path, names):
    save_named(tmp_path, names.split())
    assert read_gray(tmp_path)[:, 0, 0].tolist() == list(range(len(names.split())))


@pytest.mark.parametrize("names", ["01-01-2024 02-01-2024 01-02-2024", "t0.13 t0.4 t1.27"])
def test_names_that_allow_two_orders_are_refused(tmp_path, names):
    save_named(tmp_path, names.split())
    with pytest.raises(OmniError, match="do not tell whether .* comes first"):
        open_video(tmp_path)


def test_the_warning_about_gaps_says_what_the_times_are(tmp_path, caplog):
    save_named(tmp_path, ["plant_0840", "plant_0850", "plant_0900"])
    assert open_video(tmp_path, DataConfig(fps=1)).timeline.seconds.tolist() == [0, 10, 60]
    assert "skip 58 frames" in caplog.text and "times count the skipped" in caplog.text
