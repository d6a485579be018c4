"""Frame selection, mask matching, error messages and basic video writing."""

import logging
import re
import subprocess
from fractions import Fraction

import av
import cv2
import imageio_ffmpeg
import numpy as np
import pytest
from PIL import Image

from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.images.reading import read_mask
from omni.io.masks import load_masks
from omni.io.video.media import expand_video_glob
from omni.io.video.source import open_video
from omni.io.video.writing import write_video

SIZE = (64, 96)


def make_numbered_frame(number, size=SIZE):
    """Create a frame with a red left edge, whose gray level robustly encodes its number."""
    frame = np.full((*size, 3), 10 + 8 * number, np.uint8)
    frame[:, : size[1] // 4] = (220, 30, 30)
    return frame


def decode_frame_number(frame):
    return round((float(frame[:, frame.shape[1] // 2 :].mean()) - 10) / 8)


def write_av(path, codec, numbers, timestamps=None, pixel_format="yuv420p"):
    """Encode numbered frames; `timestamps` are presentation times in milliseconds."""
    with av.open(str(path), "w") as container:
        stream = container.add_stream(codec, rate=25)
        stream.cctx.height, stream.cctx.width = SIZE
        stream.cctx.pix_fmt = pixel_format
        if timestamps is not None:
            stream.codec_context.time_base = Fraction(1, 1000)
        for index, number in enumerate(numbers):
            frame = av.VideoFrame.from_ndarray(make_numbered_frame(number), format="rgb24")
            if timestamps is not None:
                frame.pts, frame.time_base = timestamps[index], Fraction(1, 1000)
            container.mux(stream.encode(frame))
        container.mux(stream.encode(None))
    return path


def write_folder(folder, names, size=SIZE):
    folder.mkdir(exist_ok=True)
    for number, name in enumerate(names):
        Image.fromarray(make_numbered_frame(number, size)).save(folder / name)
    return folder


@pytest.mark.parametrize(
    "name, codec, pixel_format",
    [
        ("clip.mp4", "libx264", "yuv420p"),
        ("clip.mov", "libx264", "yuv444p"),
        ("CLIP.AVI", "mjpeg", "yuvj420p"),
        ("clip.webm", "libvpx", "yuv420p"),
    ],
)
def test_every_container_yields_all_frames_in_order_twice(tmp_path, name, codec, pixel_format):
    path = write_av(tmp_path / name, codec, range(12), pixel_format=pixel_format)
    source = open_video(path)
    assert (source.num_frames, source.size, source.path) == (12, SIZE, path)
    assert source.timeline.fps == pytest.approx(25, rel=1e-3)
    for _ in range(2):
        frames = list(source)
        assert [decode_frame_number(frame) for frame in frames] == list(range(12))
    assert frames[0].shape == (*SIZE, 3) and frames[0].dtype == np.uint8
    assert np.abs(frames[3][32, 8].astype(int) - (220, 30, 30)).max() < 25, "not RGB"


def test_range_and_stride_select_the_same_frames_of_file_and_folder(tmp_path):
    file = open_video(
        write_av(tmp_path / "a.mp4", "libx264", range(12)), DataConfig(start=2, stop=11, stride=3)
    )
    names = [f"{number}.png" for number in range(12)]
    folder = open_video(
        write_folder(tmp_path / "a", names), DataConfig(start=2, stop=11, stride=3, fps=24)
    )
    for source, fps in ((file, 25), (folder, 24)):
        assert [decode_frame_number(frame) for frame in source] == [2, 5, 8]
        assert source.num_frames == 3 and source.timeline.fps == pytest.approx(fps / 3)


@pytest.mark.parametrize("name, codec", [("v.mp4", "libx264"), ("v.webm", "libvpx")])
def test_variable_frame_rate_keeps_every_frame_and_reports_the_average(tmp_path, name, codec):
    timestamps = [0, 20, 40, 60, 300, 320, 800, 820, 840, 1000]
    source = open_video(write_av(tmp_path / name, codec, range(10), timestamps))
    assert [decode_frame_number(frame) for frame in source] == list(range(10))
    assert source.timeline.fps == pytest.approx(9, rel=0.11)


@pytest.mark.parametrize("degrees", [90, 180, 270])
def test_rotation_metadata_is_applied(tmp_path, degrees):
    upright = write_av(tmp_path / "flat.mp4", "libx264", range(3))
    rotated = tmp_path / "turned.mp4"
    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-loglevel", "error", "-display_rotation"]
    subprocess.run([*command, str(degrees), "-i", upright, "-c", "copy", rotated], check=True)
    expected = [np.rot90(frame, degrees // 90) for frame in open_video(upright)]
    source = open_video(rotated)
    assert source.size == expected[0].shape[:2]
    assert all(np.array_equal(a, b) for a, b in zip(source, expected, strict=True))


def test_folder_is_sorted_naturally_and_ignores_other_files(tmp_path):
    names = ["f1.png", "f2.PNG", "f9.jpg", "f10.JPG", "f011.jpeg", "f100.JPEG"]
    folder = write_folder(tmp_path / "clip", names)
    (folder / "notes.txt").write_text("no frame")
    (folder / "._f1.png").write_bytes(b"macOS leaves these")
    (folder / "thumbs").mkdir()
    source = open_video(folder)
    assert source.timeline.names.tolist() == names
    assert [decode_frame_number(frame) for frame in source] == list(range(6))


def test_every_kind_of_image_becomes_8_bit_rgb(tmp_path):
    gray = np.arange(35 * 47, dtype=np.uint8).reshape(35, 47)
    color = np.dstack([gray, gray[::-1], gray[:, ::-1]])
    deep = gray.astype(np.uint16) * 257
    Image.fromarray(gray).save(tmp_path / "0.png")
    Image.fromarray(color).save(tmp_path / "1.png")
    Image.fromarray(np.dstack([color, np.full_like(gray, 9)])).save(tmp_path / "2.png")
    Image.fromarray(np.dstack([gray, np.full_like(gray, 9)])).save(tmp_path / "3.png")
    cv2.imwrite(str(tmp_path / "4.png"), deep)
    cv2.imwrite(str(tmp_path / "5.png"), color[..., ::-1].astype(np.uint16) * 257)
    Image.fromarray(gray).convert("P").save(tmp_path / "6.png")
    gray_rgb = np.repeat(gray[..., None], 3, axis=2)
    expected = [gray_rgb, color, color, gray_rgb, gray_rgb, color, gray_rgb]
    source = open_video(tmp_path)
    assert source.size == (35, 47), "odd sizes are kept"
    for name, frame, image in zip(source.timeline.names.tolist(), source, expected, strict=True):
        np.testing.assert_array_equal(frame, image, err_msg=name)


def test_exif_orientation_is_applied(tmp_path):
    exif = Image.Exif()
    exif[0x0112] = 6
    for number in range(2):
        Image.fromarray(make_numbered_frame(number)).save(tmp_path / f"{number}.jpg", exif=exif)
    source = open_video(tmp_path)
    frame = next(iter(source))
    assert source.size == frame.shape[:2] == SIZE[::-1]
    assert frame[4, 30, 0] > 180 > frame[80, 30, 0], "the red left edge is now on top"


def test_fingerprint_depends_only_on_content_and_selection(tmp_path):
    first = write_av(tmp_path / "a.mp4", "libx264", range(6))
    (tmp_path / "moved").mkdir()
    copy = tmp_path / "moved" / "b.mp4"
    copy.write_bytes(first.read_bytes())
    other = write_av(tmp_path / "c.mp4", "libx264", range(1, 7))
    fingerprints = [
        open_video(first, DataConfig(stop=6)).fingerprint,
        open_video(first, DataConfig(stop=6, stride=2)).fingerprint,
    ]
    fingerprints += [
        open_video(first, DataConfig(start=1, stop=6)).fingerprint,
        open_video(other).fingerprint,
    ]
    assert len(set(fingerprints)) == 4
    assert open_video(copy).fingerprint == fingerprints[0]
    folder = write_folder(tmp_path / "f", ["0.png", "1.png"])
    before = open_video(folder).fingerprint
    Image.fromarray(make_numbered_frame(5)).save(folder / "1.png")
    assert open_video(folder).fingerprint != before


@pytest.mark.parametrize(
    "suffix, codec", [("mkv", "libx264"), ("webm", "libvpx"), ("avi", "mjpeg")]
)
def test_truncated_video_yields_intact_frames_and_warns(tmp_path, caplog, suffix, codec):
    pixel_format = "yuvj420p" if codec == "mjpeg" else "yuv420p"
    noise = np.random.default_rng(0).integers(0, 255, (24, *SIZE, 3), np.uint8)
    path = tmp_path / f"clip.{suffix}"
    with av.open(str(path), "w") as container:
        stream = container.add_stream(codec, rate=25)
        stream.cctx.height, stream.cctx.width, stream.cctx.pix_fmt = *SIZE, pixel_format
        for image in noise:
            container.mux(stream.encode(av.VideoFrame.from_ndarray(image, format="rgb24")))
        container.mux(stream.encode(None))
    original = list(open_video(path))
    data = path.read_bytes()
    path.write_bytes(data[: len(data) // 2])
    assert not caplog.records
    with caplog.at_level(logging.WARNING):
        source = open_video(path)
    assert "is truncated" in caplog.text
    assert 2 <= source.num_frames < len(original)
    decoded = list(source)
    assert len(decoded) == source.num_frames
    assert all(np.array_equal(a, b) for a, b in zip(decoded[:-1], original, strict=False))


@pytest.mark.parametrize(
    "selection, message",
    [
        ((-1, 0, 1), "data.start"),
        ((0, 0, 0), "stride"),
        ((6, 0, 1), "has 6 frames"),
        ((0, 7, 1), "has 6 frames"),
        ((4, 5, 1), "fewer than 2"),
        ((4, 2, 1), "after start"),
        ((0, -2, 1), "data.stop"),
        ((0, 0, 6), "fewer than 2"),
    ],
)
def test_invalid_ranges_raise_clear_errors(tmp_path, selection, message):
    path = write_av(tmp_path / "a.mp4", "libx264", range(6))
    folder = write_folder(tmp_path / "f", [f"{number}.png" for number in range(6)])
    data = dict(zip(("start", "stop", "stride"), selection, strict=True))
    for source in (path, folder):
        check_error(lambda source=source: open_video(source, DataConfig(**data)), message)


def check_error(action, *parts):
    with pytest.raises(OmniError) as caught:
        action()
    message = str(caught.value)
    assert "\n" not in message
    for part in parts:
        assert re.search(part, message), f"{part!r} not in {message!r}"


def test_error_names_file_that_is_not_a_video(tmp_path):
    check_error(lambda: open_video(tmp_path / "gone.mp4"), "gone.mp4 does not exist")
    for name in ("text.mp4", "text.txt"):
        (tmp_path / name).write_text("this is no video\n" * 200)
        check_error(lambda name=name: open_video(tmp_path / name), name, "video")
    (tmp_path / "zero.mp4").write_bytes(b"")
    check_error(lambda: open_video(tmp_path / "zero.mp4"), "zero.mp4")
    original = write_av(tmp_path / "whole.mp4", "libx264", range(6)).read_bytes()
    (tmp_path / "torn.mp4").write_bytes(original[: len(original) // 2])
    check_error(lambda: open_video(tmp_path / "torn.mp4"), "torn.mp4")
    with av.open(str(tmp_path / "sound.wav"), "w") as container:
        container.add_stream("pcm_s16le", rate=8000)
    check_error(lambda: open_video(tmp_path / "sound.wav"), "sound.wav")


def test_video_globs_are_expanded(tmp_path):
    for name in ("b.mp4", "a.mp4", "a.txt", "plate.1001.png", "plate.1002.png"):
        (tmp_path / name).touch()
    (tmp_path / "shots").mkdir()
    assert expand_video_glob(tmp_path / "*.mp4") == [tmp_path / "a.mp4", tmp_path / "b.mp4"]
    assert expand_video_glob(tmp_path / "sh*") == [tmp_path / "shots"]
    for pattern in ("plate.*.png", "plate.####.png", "a.mp4", "shots", "none.mp4", "none*.mp4"):
        assert expand_video_glob(tmp_path / pattern) == [tmp_path / pattern]


def test_error_names_folder_without_frames(tmp_path):
    (tmp_path / "empty").mkdir()
    check_error(lambda: open_video(tmp_path / "empty"), "empty holds no images")
    (tmp_path / "empty" / "readme.txt").write_text("x")
    check_error(lambda: open_video(tmp_path / "empty"), "empty holds no images")
    one = write_folder(tmp_path / "one", ["0.png"])
    check_error(lambda: open_video(one), "fewer than 2")
    check_error(lambda: open_video(tmp_path), "holds no images: .* such as .*one$")


def test_frames_of_different_sizes_name_the_file_and_both_sizes(tmp_path):
    folder = write_folder(tmp_path / "f", ["0.png", "1.png", "2.png"])
    Image.fromarray(make_numbered_frame(0, (20, 30))).save(folder / "1.png")
    check_error(lambda: open_video(folder), "1.png", "30x20", "96x64")
    assert len(open_video(folder, DataConfig(stride=2))) == 2, "unselected frames must be ignored"


def test_undecodable_frame_is_named(tmp_path):
    names = ["0.jpg", "1.jpg", "2.jpg"]
    folder = write_folder(tmp_path / "f", names)
    (folder / "1.jpg").write_bytes((folder / "0.jpg").read_bytes()[:-200])
    check_error(lambda: list(open_video(folder)), "1.jpg cannot be read")
    (folder / "1.jpg").write_text("no image")
    check_error(lambda: open_video(folder), "1.jpg cannot be read")


def save_indexed(path, labels):
    image = Image.fromarray(labels.astype(np.uint8)).convert("L")
    image = Image.frombytes("P", image.size, image.tobytes())
    image.putpalette([7 * i % 256 for i in range(768)])
    image.save(path)


def make_labels(number):
    labels = np.zeros(SIZE, np.uint8)
    labels[number : number + 5] = 3
    labels[40:, :7] = 255
    return labels


def test_indexed_masks_are_matched_by_frame_name(tmp_path):
    folder = write_folder(tmp_path / "f", [f"x{number}.jpg" for number in range(8)])
    masks = tmp_path / "m"
    masks.mkdir()
    for number in (1, 2, 5, 7):
        save_indexed(masks / f"x{number}.png", make_labels(number))
    loaded = load_masks(masks, open_video(folder, DataConfig(start=1, stop=8, stride=2)))
    assert sorted(loaded) == [0, 2, 3]
    for index, number in ((0, 1), (2, 5), (3, 7)):
        np.testing.assert_array_equal(loaded[index], make_labels(number))
        assert loaded[index].dtype == np.uint8


def test_masks_of_video_file_are_matched_by_number_or_order(tmp_path):
    source = open_video(
        write_av(tmp_path / "a.mp4", "libx264", range(6)), DataConfig(start=2, stop=6, stride=2)
    )
    cases = {
        "numbers": {f"{number:05d}": number for number in range(6)},
        "sparse": {"mask_4": 4},
        "from one": {f"{number + 1:04d}": number for number in range(6)},
        "order": {letter: number for number, letter in enumerate("abcdef")},
    }
    for case, names in cases.items():
        masks = tmp_path / case
        masks.mkdir()
        for name, number in names.items():
            save_indexed(masks / f"{name}.png", make_labels(number))
        loaded = load_masks(masks, source)
        expected = {(n - 2) // 2: n for n in names.values() if n in (2, 4)}
        assert sorted(loaded) == sorted(expected), case
        for index, number in expected.items():
            np.testing.assert_array_equal(loaded[index], make_labels(number), err_msg=case)


def test_mask_matching_is_independent_of_stop(tmp_path):
    video = write_av(tmp_path / "a.mp4", "libx264", range(12))
    for case, first, step in (("every other", 0, 2), ("from one", 1, 1)):
        masks = tmp_path / case
        masks.mkdir()
        for number in range(0, 12, step):
            save_indexed(masks / f"{number + first:05d}.png", make_labels(number))
        for stop in (0, 4, 6, 12):
            loaded = load_masks(masks, open_video(video, DataConfig(stop=stop)))
            assert list(loaded) == list(range(0, stop or 12, step)), (case, stop)
            for number, labels in loaded.items():
                np.testing.assert_array_equal(labels, make_labels(number), f"{case} {stop}")


def test_sparse_masks_use_ffmpeg_or_opencv_numbering(tmp_path, caplog):
    """FFmpeg numbers extracted frames from 1, and OpenCV from 0."""
    caplog.set_level("INFO")
    video = open_video(write_av(tmp_path / "a.mp4", "libx264", range(12)))
    lost = [40 * tick for tick in (0, 1, 2, 3, 4, 6, 7, 8, 9, 10)]
    damaged = open_video(write_av(tmp_path / "b.mp4", "libx264", range(10), lost))
    cases = [
        (video, (1, 7), (0, 6), "FFmpeg"),
        (video, (0, 7), (0, 7), ""),
        (video, (5,), (5,), "OpenCV"),
        (video, (5, 12), (4, 11), "FFmpeg"),
        (damaged, (0, 7), (0, 7), ""),
        (damaged, (0, 10), (0, 9), ""),  # by time: there are only ten frames
    ]
    for case, (source, numbers, frames, message) in enumerate(cases):
        masks = tmp_path / f"masks{case}"
        masks.mkdir()
        for number in numbers:
            save_indexed(masks / f"{number:06d}.png", make_labels(1))
        caplog.clear()
        assert tuple(load_masks(masks, source)) == frames, case
        assert message in caplog.text and bool(message) == bool(caplog.records), case


@pytest.mark.parametrize("name, index", [("x4", 2), ("anything", 0), ("mask_00004", 2)])
def test_single_mask_belongs_to_the_frame_of_its_name_or_the_first(tmp_path, name, index):
    folder = write_folder(tmp_path / "f", [f"x{number}.png" for number in range(6)])
    save_indexed(tmp_path / f"{name}.png", make_labels(1))
    loaded = load_masks(tmp_path / f"{name}.png", open_video(folder, DataConfig(stride=2)))
    assert list(loaded) == [index]


def test_masks_outside_frame_range_are_ignored(tmp_path):
    folder = write_folder(tmp_path / "f", [f"{number:05d}.png" for number in range(4, 8)])
    masks = tmp_path / "masks"
    masks.mkdir()
    for number in range(12):
        save_indexed(masks / f"{number:05d}.png", make_labels(number))
    loaded = load_masks(masks, open_video(folder))
    for position, labels in loaded.items():
        np.testing.assert_array_equal(labels, make_labels(position + 4))
    assert len(loaded) == 4


@pytest.mark.parametrize("mode", ["RGBA", "LA"])
def test_the_mask_of_a_white_cut_out_is_its_alpha(tmp_path, mode):
    alpha = np.zeros((48, 64), np.uint8)
    alpha[10:20, 10:30] = 255
    image = Image.new(mode, (64, 48), "white")
    image.putalpha(Image.fromarray(alpha))
    image.save(tmp_path / "m.png")
    values, indexed = read_mask(tmp_path / "m.png")
    assert not indexed and (values == alpha).all()


def test_binary_and_soft_gray_masks_are_binarized(tmp_path):
    source = open_video(write_folder(tmp_path / "f", ["0.png", "1.png", "2.png"]))
    box = np.zeros(SIZE, np.uint8)
    box[10:30, 20:50] = 255
    soft = cv2.GaussianBlur(box, (0, 0), 3)
    for case, image in {"hard": box, "soft": soft, "color": np.dstack([box] * 3)}.items():
        masks = tmp_path / case
        masks.mkdir()
        Image.fromarray(image).save(masks / "0.png")
        Image.fromarray(image * 0).save(masks / "1.png")
        Image.fromarray(box > 0).save(masks / "2.png")
        loaded = load_masks(masks, source)
        assert set(np.unique(loaded[0])) == {0, 1} and not loaded[1].any(), case
        assert np.abs((loaded[0] > 0).sum() - (box > 0).sum()) < 40, case
        np.testing.assert_array_equal(loaded[2], box > 0)


def test_gray_masks_with_small_values_are_labels(tmp_path):
    source = open_video(write_folder(tmp_path / "f", ["0.png", "1.png"]))
    Image.fromarray(make_labels(3)).save(tmp_path / "0.png")
    np.testing.assert_array_equal(load_masks(tmp_path / "0.png", source)[0], make_labels(3))


@pytest.mark.parametrize("name", ["0.png", "stack.npy"])
@pytest.mark.parametrize(("size", "unit"), [((32, 48), 1), ((192, 289), 6)])
def test_masks_of_another_resolution_are_resized(name, size, unit, tmp_path):
    source = open_video(write_folder(tmp_path / "f", ["0.png", "1.png"]))
    given, expected = np.zeros(size, np.uint8), np.zeros(SIZE, np.uint8)
    for labels, k in (given, unit), (expected, 2):
        labels[4 * k : 20 * k, : 12 * k], labels[4 * k : 20 * k, 12 * k : 24 * k] = 3, 9
    Image.fromarray(given).save(tmp_path / "0.png")
    np.save(tmp_path / "stack.npy", [given, given])
    loaded = load_masks(tmp_path / name, source)[0]
    assert set(np.unique(loaded)) == {0, 3, 9} and (loaded != expected).sum() <= 6  # the corners


def test_invalid_masks_raise_clear_errors(tmp_path):
    source = open_video(write_folder(tmp_path / "f", ["0.png", "1.png"]))
    masks = tmp_path / "m"
    check_error(lambda: load_masks(masks, source), "m does not exist")
    masks.mkdir()
    check_error(lambda: load_masks(masks, source), "m holds no")
    save_indexed(masks / "9.png", make_labels(0))
    check_error(lambda: load_masks(masks, source), "no mask in .*m belongs")
    save_indexed(masks / "1.png", make_labels(0)[:20, :40])
    check_error(lambda: load_masks(masks, source), "1.png", "40x20", "96x64")
    photo = np.random.default_rng(0).integers(256, size=(*SIZE, 3), dtype=np.uint8)
    Image.fromarray(photo).save(masks / "1.png")
    check_error(lambda: load_masks(masks, source), "color image without uniform areas")
    (masks / "1.png").write_bytes(b"x")
    check_error(lambda: load_masks(masks, source), "1.png cannot be read")


def test_written_video_is_browser_compatible_and_round_trips(tmp_path):
    path = tmp_path / "out.mp4"
    write_video(path, (make_numbered_frame(number, (63, 95)) for number in range(10)), fps=12.5)
    with av.open(str(path)) as container:
        stream = container.streams.video[0]
        assert (stream.codec_context.name, stream.codec_context.pix_fmt) == ("h264", "yuv420p")
    data = path.read_bytes()
    assert data.index(b"moov") < data.index(b"mdat"), "streaming requires the index first"
    source = open_video(path)
    assert source.size == (64, 96) and source.timeline.fps == 12.5
    frames = list(source)
    assert [decode_frame_number(frame) for frame in frames] == list(range(10))
    assert np.abs(frames[4][20, 10].astype(int) - (220, 30, 30)).max() < 6


def test_the_same_frames_give_the_same_file_whatever_the_memory_held_before(tmp_path):
    rng = np.random.default_rng(0)
    blocks = rng.integers(0, 255, (4, 6, 3), np.uint8).repeat(12, 0).repeat(12, 1)
    frames = [np.roll(blocks, 2 * t, axis=1) for t in range(6)]
    contents = set()
    for _ in range(20):
        rng.bytes(rng.integers(3_000_000))  # leaves noise in memory that the encoder may get next
        write_video(tmp_path / "clip.mp4", frames, fps=24)
        contents.add((tmp_path / "clip.mp4").read_bytes())
    assert len(contents) == 1


def test_failed_write_keeps_old_file_and_removes_temporary_files(tmp_path):
    path = tmp_path / "out.mp4"
    path.write_bytes(b"old")

    def failing_frames():
        yield make_numbered_frame(0)
        raise KeyError("the caller's own error")

    with pytest.raises(KeyError):
        write_video(path, failing_frames(), fps=10)
    frames = [make_numbered_frame(0), make_numbered_frame(1, (20, 30))]
    check_error(lambda: write_video(path, frames, fps=10), "30x20", "96x64")
    check_error(lambda: write_video(path, [], fps=10), "no frames")
    check_error(lambda: write_video(path / "x.mp4", frames, fps=10), "out.mp4")
    check_error(lambda: write_video(tmp_path, frames, fps=10), "cannot write")
    assert path.read_bytes() == b"old"
    assert [file.name for file in tmp_path.iterdir()] == ["out.mp4"]
