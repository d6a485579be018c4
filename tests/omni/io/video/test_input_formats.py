"""Real-world input formats and defects, drawn from bug reports against other trackers."""

import logging
from dataclasses import replace
from fractions import Fraction

import av
import cv2
import numpy as np
import pytest
import tifffile
from PIL import Image

from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.masks import load_masks
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from tests.footage import SIZE, ffmpeg, linear, pan, write_plate


def decode_gray(source):
    return np.stack(list(source))[..., 0].astype(float)


def assert_same_content(source, truth, tolerance=1.5):
    """Assert that frames match up to brightness and contrast, within a tolerance in gray levels."""
    values = decode_gray(source)
    slope, offset = np.polyfit(values.ravel(), truth.ravel(), 1)
    assert slope > 0 and np.abs(slope * values + offset - truth).mean() < tolerance


@pytest.fixture(scope="module")
def intact(tmp_path_factory):
    """Return undamaged one-second clips at 24 fps, keyed by container extension."""
    folder = tmp_path_factory.mktemp("intact")
    codecs = {"mkv": "libx264", "ts": "libx264", "avi": "mpeg4", "mov": "mjpeg", "mp4": "libx264"}
    clips = {suffix: folder / f"clip.{suffix}" for suffix in codecs}
    for suffix, codec in codecs.items():
        source = "testsrc2=size=192x128:rate=24:duration=1"
        ffmpeg("-f", "lavfi", "-i", source, "-c:v", codec, "-g", 8, clips[suffix])
    return clips


@pytest.mark.parametrize("scale, offset", [(1, 0), (500 / 255, 100), (16, 0), (257, 0)])
@pytest.mark.parametrize("channels", [1, 3])
def test_16_bit_images_use_the_range_of_the_clip(tmp_path, scale, offset, channels):
    truth = pan(4)
    for t, frame in enumerate(truth):
        deep = np.rint(frame * scale + offset).astype(np.uint16)
        cv2.imwrite(str(tmp_path / f"{t}.png"), np.dstack([deep] * channels))
    source = open_video(tmp_path)
    assert_same_content(source, truth)
    assert np.ptp(decode_gray(source)) > 200, "contrast was lost"


def test_levels_are_shared_by_all_frames(tmp_path):
    truth = pan(6) * np.linspace(0.3, 1, 6)[:, None, None]
    for t, frame in enumerate(truth):
        cv2.imwrite(str(tmp_path / f"{t}.png"), (frame * 10).astype(np.uint16))
    assert_same_content(open_video(tmp_path), truth)


@pytest.mark.parametrize("kind", ["plain", "imagej", "zlib", "float"])
def test_tiff_stacks_are_read(tmp_path, kind):
    truth, path = pan(9), tmp_path / "stack.tif"
    if kind == "float":
        tifffile.imwrite(path, (truth / 255).astype(np.float32))
    else:
        options = {"imagej": {"imagej": True, "metadata": {"axes": "TYX"}}}
        options["zlib"] = {"compression": "zlib"}
        tifffile.imwrite(path, (truth * 3 + 90).astype(np.uint16), **options.get(kind, {}))
    source = open_video(path, DataConfig(start=1, stop=8, stride=2))
    assert source.size == SIZE and source.num_frames == 4
    assert_same_content(source, truth[1:8:2])


def test_multichannel_and_volume_stacks_are_rejected(tmp_path):
    for axes, shape, message in (
        ("TCYX", (4, 2, 16, 16), "4 time points and 2 channels"),
        ("TZYX", (4, 3, 16, 16), "4 time points and 3 z-slices"),
    ):
        path = tmp_path / f"{axes}.ome.tif"
        tifffile.imwrite(path, np.zeros(shape, np.uint8), ome=True, metadata={"axes": axes})
        with pytest.raises(OmniError, match=message):
            open_video(path)


def test_arrays_are_read(tmp_path):
    truth = pan(5)
    np.save(tmp_path / "a.npy", truth.astype(np.uint8))
    colored = np.repeat(truth[..., None], 3, -1).astype(np.uint8)
    np.savez(tmp_path / "b.npz", video=colored, tracks=np.zeros((5, 5, 2)))
    for name in ("a.npy", "b.npz"):
        np.testing.assert_array_equal(
            decode_gray(open_video(tmp_path / name)), truth.astype(np.uint8)
        )
    np.savez(tmp_path / "c.npz", x=np.zeros(3))
    with pytest.raises(OmniError, match="0 arrays"):
        open_video(tmp_path / "c.npz")


def test_exr_sequence_is_gamma_encoded_and_keeps_frame_numbers(tmp_path):
    truth = pan(8)
    for t, frame in enumerate(truth):
        color = np.dstack([linear(frame)] * 3).astype(np.float32)
        write_plate(tmp_path / f"plate.{1001 + t}.exr", color)
    for pattern in ("", "plate.####.exr", "plate.%04d.exr", "plate.*.exr"):
        source = open_video(tmp_path / pattern)
        assert source.timeline.numbers.tolist() == list(range(1001, 1009)), pattern
        assert source.timeline.names.tolist()[0] == "plate.1001.exr"
        assert_same_content(source, truth)
    part = open_video(tmp_path, DataConfig(frames="1003-1007x2", fps=24))
    assert part.timeline.numbers.tolist() == [1003, 1005, 1007] and part.timeline.fps == 12
    raw = decode_gray(open_video(tmp_path, DataConfig(colorspace="display")))
    assert raw.mean() < decode_gray(source).mean() - 20, "the sRGB curve should brighten the image"
    with pytest.raises(OmniError, match="1-5 .* 1001 to 1008"):
        open_video(tmp_path, DataConfig(frames="1-5"))
    with pytest.raises(OmniError, match="invalid frame range"):
        open_video(tmp_path, DataConfig(frames="first ten"))


def test_frame_rate_is_read_from_image_metadata(tmp_path):
    images = np.zeros((2, 16, 24, 3), np.float32)
    headers = {
        "exr": {"FramesPerSecond": (24000, 1001)},
        "dpx": {"dpx:FrameRate": 25.0},
        "hdr": {},
    }
    for suffix, header in headers.items():
        for t, image in enumerate(images):
            write_plate(tmp_path / f"{t}.{suffix}", image, "float", **header)
    gray, options = np.zeros((5, 16, 24), np.uint16), {"axes": "TYX"}
    tifffile.imwrite(tmp_path / "j.tif", gray, imagej=True, metadata=options | {"finterval": 0.5})
    units = {"TimeIncrement": 2.0, "TimeIncrementUnit": "min"}
    tifffile.imwrite(tmp_path / "o.ome.tif", gray, metadata=options | units)
    tifffile.imwrite(tmp_path / "plain.tif", gray)
    expected = {"#.exr": 24000 / 1001, "#.dpx": 25, "j.tif": 2, "o.ome.tif": 1 / 120}
    for name, rate in expected.items():
        timeline = open_video(tmp_path / name).timeline
        assert timeline.fps == pytest.approx(rate) and timeline.seconds[1] == pytest.approx(
            1 / rate
        )
    for name in ("#.hdr", "plain.tif"):
        timeline = open_video(tmp_path / name).timeline
        assert np.isnan(timeline.fps) and np.isnan(timeline.seconds).all(), name
        assert open_video(tmp_path / name, DataConfig(fps=50)).timeline.seconds[1] == 0.02


@pytest.mark.parametrize("suffix", ["webp", "png", "avif"])
def test_animated_images_keep_frame_times(tmp_path, suffix):
    first, *others = [Image.fromarray(frame.astype(np.uint8)) for frame in pan(4)]
    path, options = tmp_path / f"a.{suffix}", {"webp": {"lossless": True}}.get(suffix, {})
    first.save(path, save_all=True, append_images=others, duration=[100, 50, 100, 100], **options)
    source = open_video(path)
    assert source.timeline.seconds.tolist() == pytest.approx([0, 0.1, 0.15, 0.25])
    for frame, image in zip(source, [first, *others], strict=True):
        assert np.abs(frame[..., 0].astype(int) - np.asarray(image)).mean() < 2


def test_transparent_pixels_become_black(tmp_path):
    colors = np.full((2, 32, 32, 4), 200, np.uint8)
    colors[:, 8:, :, 3] = 0
    for t, image in enumerate(colors):
        Image.fromarray(image).save(tmp_path / f"{t}.png")
        cv2.imwrite(str(tmp_path / f"{t}.tif"), image.astype(np.uint16) * 257)
    ffmpeg("-i", tmp_path / "%d.png", "-c:v", "qtrle", "-pix_fmt", "argb", tmp_path / "a.mov")
    for name in ("#.png", "#.tif", "a.mov"):
        image = decode_gray(open_video(tmp_path / name))
        assert image[:, :8].min() > 0 and not image[:, 8:].any(), name


def test_dicom_and_changing_frame_size_are_rejected(tmp_path, intact):
    (tmp_path / "scan.dcm").write_bytes(bytes(128) + b"DICM" + bytes(500))
    with pytest.raises(OmniError, match="DICOM.* TIFF"):
        open_video(tmp_path / "scan.dcm")
    ffmpeg("-i", intact["mp4"], "-vf", "scale=96:64", "-f", "h264", tmp_path / "small.h264")
    ffmpeg("-i", intact["mp4"], "-f", "h264", tmp_path / "large.h264")
    parts = [(tmp_path / f"{name}.h264").read_bytes() for name in ("large", "small")]
    (tmp_path / "both.h264").write_bytes(b"".join(parts))
    with pytest.raises(OmniError, match="frame 24.* 192x128.* 96x64"):
        open_video(tmp_path / "both.h264")


def test_10_bit_dpx_and_mixed_format_sequences(tmp_path):
    truth, mixed = pan(4), tmp_path / "mixed"
    mixed.mkdir()
    for t, frame in enumerate(truth):
        color = np.dstack([frame / 255] * 3).astype(np.float32)
        write_plate(tmp_path / f"{t}.dpx", color, "uint16", **{"oiio:BitsPerSample": 10})
        cv2.imwrite(str(mixed / f"{t}{'.png' if t % 2 else '.tif'}"), frame.astype(np.uint8))
    assert_same_content(open_video(tmp_path / "#.dpx"), truth)
    np.testing.assert_array_equal(decode_gray(open_video(mixed)), truth.astype(np.uint8))


def test_only_the_display_window_of_an_exr_is_shown(tmp_path):
    inner = linear(pan(2)[:, 10:80, 20:100]).astype(np.float32)
    window = {"full_x": 0, "full_y": 0, "full_width": 128, "full_height": 96}
    for t, frame in enumerate(inner):
        write_plate(tmp_path / f"{t}.exr", frame, "float", x=20, y=10, **window)
    images = decode_gray(open_video(tmp_path))
    assert images.shape[1:] == SIZE and not images[:, :10].any() and not images[:, :, 100:].any()
    assert images[:, 10:80, 20:100].min() > 0


@pytest.mark.parametrize("aspect, width", [(2.0, 256), (0.5, 64)])
def test_pixels_become_square_as_in_a_player(tmp_path, intact, aspect, width):
    for t, frame in enumerate(pan(2)):
        plate = linear(frame).astype(np.float32)
        write_plate(tmp_path / f"{t}.exr", plate, "float", PixelAspectRatio=aspect)
    assert open_video(tmp_path).size == (96, width)
    path = tmp_path / "wide.mp4"
    ffmpeg("-i", intact["mp4"], "-vf", f"setsar={aspect}", path)
    source = open_video(path)
    assert source.size == (128, round(192 * aspect)) == next(iter(source)).shape[:2]


@pytest.mark.parametrize(
    "names, numbers",
    [
        (["1305031102.05", "1305031102.1", "1305031102.15"], [0, 1, 2]),
        (["f_-002", "f_-001", "f_0000", "f_0010"], [-2, -1, 0, 10]),
        (["shot-9", "shot-10"], [9, 10]),
        (["v2_009_final", "v2_010_final"], [9, 10]),
        (["2024-01-05T10-59", "2024-01-05T11-00"], [0, 1]),
        (["shot_2014-10-28_14-05-09", "shot_2014-10-28_14-05-10"], [0, 1]),
        (["IMG_20240105_140559", "IMG_20240105_140600"], [0, 1]),
        (["IMG_20240105_140559_007", "IMG_20240105_140559_008"], [7, 8]),
        (["1403636579763555584", "1403636579813555456"], [0, 1]),
        (["a1_f9083", "a2_f12"], [1, 2]),
        (["start", "the end"], [0, 1]),
    ],
)
def test_frame_numbers_are_parsed_from_file_names(tmp_path, names, numbers):
    for name in reversed(names):
        cv2.imwrite(str(tmp_path / f"{name}.png"), np.zeros((16, 16, 3), np.uint8))
    source = open_video(tmp_path)
    assert (
        source.timeline.names.tolist() == [f"{name}.png" for name in names]
        and source.timeline.numbers.tolist() == numbers
    )


@pytest.mark.parametrize(
    "others, message",
    [
        (["000.jpg", "001.jpg"], r"###\.jpg, ###\.png"),
        (["000_mask.png", "001_mask.png"], r"###\.png, ###_mask\.png"),
        (["preview.png"], r"###\.png, preview\.png"),
    ],
)
def test_several_sequences_in_a_folder_are_refused_and_named(tmp_path, others, message):
    for name in ["000.png", "001.png", "002.png", *others]:
        cv2.imwrite(str(tmp_path / name), np.zeros((16, 16, 3), np.uint8))
    with pytest.raises(OmniError, match=f"several sequences .{message}"):
        open_video(tmp_path)
    assert open_video(tmp_path / "###.png").num_frames == 3


def test_a_single_image_is_refused_with_its_pattern(tmp_path):
    cv2.imwrite(str(tmp_path / "plate.1001.png"), np.zeros((16, 16, 3), np.uint8))
    with pytest.raises(OmniError, match=r"single image: .*plate\.####\.png"):
        open_video(tmp_path / "plate.1001.png")


def write_corrupt_copy(path, target):
    """Copy a file, overwriting 5% of its bytes near the middle with zeros."""
    data = bytearray(path.read_bytes())
    first, last = int(0.45 * len(data)), int(0.5 * len(data))
    data[first:last] = bytes(last - first)
    target.write_bytes(data)
    return target


@pytest.mark.parametrize("suffix", ["mkv", "ts", "avi", "mov", "mp4"])
def test_damage_is_reported_and_intact_frames_keep_their_numbers(tmp_path, intact, caplog, suffix):
    source = open_video(write_corrupt_copy(intact[suffix], tmp_path / f"torn.{suffix}"))
    assert "lacks frames" in caplog.text
    assert source.timeline.fps == pytest.approx(24, rel=1e-3) and 12 <= len(source) < 24
    originals = {number: frame for number, frame in enumerate(open_video(intact[suffix]))}
    compared = 0
    for number, frame in zip(source.timeline.numbers.tolist(), source, strict=True):
        if number < 6 or number >= 16:
            nearest = min(
                originals, key=lambda other: np.abs(originals[other].astype(int) - frame).mean()
            )
            assert nearest == number
            compared += 1
    assert compared >= 12


def test_stream_copied_excerpt_opens_without_warnings(tmp_path, intact, caplog):
    for suffix in ("mp4", "mov", "mkv"):
        ffmpeg("-ss", "0.5", "-i", intact[suffix], "-c", "copy", tmp_path / f"cut.{suffix}")
        cut = open_video(tmp_path / f"cut.{suffix}")
        expected = list(open_video(intact[suffix]))[-len(cut) :]
        assert len(cut) in (12, 16) and cut.timeline.numbers.tolist()[0] == 0
        assert all(np.array_equal(a, b) for a, b in zip(cut, expected, strict=True))
    assert not caplog.records


def test_pauses_and_concatenation_preserve_frame_rate(tmp_path, intact, caplog):
    (tmp_path / "list.txt").write_text(f"file '{intact['mp4']}'\n" * 2)
    ffmpeg(
        "-f", "concat", "-safe", 0, "-i", tmp_path / "list.txt", "-c", "copy", tmp_path / "j.mkv"
    )
    joined = open_video(tmp_path / "j.mkv")
    assert joined.timeline.fps == pytest.approx(24, rel=1e-3) and len(joined) == 48
    later = "setpts='PTS+gte(N,12)*10/TB'"
    ffmpeg("-i", intact["mp4"], "-vf", later, "-fps_mode", "passthrough", tmp_path / "p.mkv")
    paused = open_video(tmp_path / "p.mkv")
    assert paused.timeline.fps == pytest.approx(24, rel=1e-3) and len(paused) == 24
    assert paused.timeline.seconds[11:13] == pytest.approx([11 / 24, 10.5], abs=2e-3)


@pytest.mark.parametrize("suffix, codec", [("mkv", "libx264"), ("webm", "libvpx"), ("flv", "flv")])
def test_millisecond_timestamp_rounding_is_undone(tmp_path, suffix, codec):
    path = tmp_path / f"fast.{suffix}"
    ffmpeg("-f", "lavfi", "-i", "testsrc2=size=64x48:rate=240:duration=0.3", "-c:v", codec, path)
    source = open_video(path)
    assert source.timeline.fps == pytest.approx(
        240, rel=1e-3
    ) and source.timeline.numbers.tolist() == list(range(72))
    assert np.diff(source.timeline.seconds) == pytest.approx(1 / 240, rel=1e-3)


def test_variable_rate_is_distinguished_from_dropped_frames(tmp_path, caplog):
    timestamps = {
        "phone": [0, 33, 66, 117, 150, 167, 200, 233, 284, 317],
        "lost": [0, 33, 67, 133, 167, 200, 233],
    }
    for name, times in timestamps.items():
        with av.open(str(tmp_path / f"{name}.mp4"), "w") as container:
            stream = container.add_stream("libx264", rate=30)
            stream.cctx.width, stream.cctx.height, stream.cctx.pix_fmt = 64, 48, "yuv420p"
            stream.codec_context.time_base = Fraction(1, 1000)
            for time in times:
                frame = av.VideoFrame(64, 48, "yuv420p")
                frame.pts, frame.time_base = time, Fraction(1, 1000)
                container.mux(stream.encode(frame))
            container.mux(stream.encode(None))
    phone = open_video(tmp_path / "phone.mp4")
    assert phone.timeline.numbers.tolist() == list(range(10)) and not caplog.records
    assert phone.timeline.seconds == pytest.approx(np.array(timestamps["phone"]) / 1000, abs=1e-3)
    lost = open_video(tmp_path / "lost.mp4")
    assert lost.timeline.numbers.tolist() == [0, 1, 2, 4, 5, 6, 7]
    assert lost.timeline.positions.tolist() == list(range(7)) and "lacks frames 3" in caplog.text


def test_the_main_stream_is_found_behind_previews_and_covers(tmp_path, intact, caplog):
    caplog.set_level(logging.INFO)
    small = ["-f", "lavfi", "-i", "color=red:size=32x32:rate=24:duration=0.2"]
    first = ["-map", 0, "-map", 1, "-c:v:0", "mjpeg", "-c:v:1", "copy"]
    dispositions = {
        "cover.mkv": ["-disposition:v:0", "attached_pic"],
        "preview.mkv": ["-disposition:v:0", "0", "-disposition:v:1", "default"],
        "equal.mkv": ["-disposition:v:0", "default", "-disposition:v:1", "default"],
    }
    for name, options in dispositions.items():
        ffmpeg(*small, "-i", intact["mp4"], *first, *options, tmp_path / name)
        source = open_video(tmp_path / name)
        assert source.size == (128, 192) and len(source) == 24, name
    assert caplog.text.count("using stream 1, 192x128") == 3


def test_depth_video_of_16_bits_keeps_its_range(tmp_path):
    truth = pan(6)
    raw = tmp_path / "raw"
    raw.write_bytes((truth * 2 + 300).astype("<u2").tobytes())
    input_options = ["-f", "rawvideo", "-pix_fmt", "gray16le", "-s", "128x96", "-r", 24]
    ffmpeg(*input_options, "-i", raw, "-c:v", "ffv1", tmp_path / "depth.mkv")
    assert_same_content(open_video(tmp_path / "depth.mkv"), truth)


def test_fingerprint_covers_whole_file(tmp_path, intact):
    path = tmp_path / "clip.mp4"
    data = bytearray(intact["mp4"].read_bytes() + bytes(3 << 20))
    path.write_bytes(data)
    before = open_video(path).fingerprint
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    assert open_video(path).fingerprint != before


def write_masks(folder, masks, template="{:05d}.png"):
    folder.mkdir()
    for t, mask in enumerate(masks):
        assert cv2.imwrite(str(folder / template.format(t)), mask)
    return folder


@pytest.fixture
def frames(tmp_path):
    write_masks(tmp_path / "frames", pan(3).astype(np.uint8))
    return open_video(tmp_path / "frames")


def test_16_bit_labels_are_renumbered_consistently(tmp_path, frames):
    masks = np.zeros((3, *SIZE), np.uint16)
    masks[:, 10:40, 10:40], masks[:, 50:80, 50:80] = 5, 200
    labels = load_masks(write_masks(tmp_path / "a", masks), frames)
    assert all(set(np.unique(labels[t])) == {0, 5, 200} for t in range(3))
    masks[1][masks[1] == 200] = 300
    labels = load_masks(write_masks(tmp_path / "b", masks), frames)
    assert [labels[t][20, 20] for t in range(3)] == [1, 1, 1]
    assert [labels[t][60, 60] for t in range(3)] == [2, 3, 2]


@pytest.mark.parametrize("kind", ["jpg", "soft", "blurred", "alpha"])
def test_soft_masks_are_binarized(tmp_path, frames, kind):
    hard = np.zeros(SIZE, np.uint8)
    cv2.circle(hard, (60, 45), 25, 255, -1)
    mask = cv2.GaussianBlur(hard, (0, 0), {"soft": 0.7, "blurred": 6}.get(kind, 1e-3))
    if kind == "alpha":
        mask = np.dstack([pan(1)[0].astype(np.uint8), hard, hard, mask])
    suffix = "jpg" if kind == "jpg" else "png"
    labels = load_masks(write_masks(tmp_path / "m", [mask] * 3, f"{{:05d}}.{suffix}"), frames)
    assert set(np.unique(labels[0])) == {0, 1}
    assert np.abs((labels[0] > 0).sum() - (hard > 0).sum()) < 0.06 * (hard > 0).sum()


@pytest.mark.parametrize("name", ["masks.mp4", "masks.npy", "masks.tif"])
def test_masks_in_one_file_belong_to_the_frames_in_order(tmp_path, frames, name):
    masks = np.zeros((3, *SIZE), np.uint8)
    for t in range(3):
        cv2.circle(masks[t], (40 + 10 * t, 45), 20, 255, -1)
    if name.endswith("mp4"):
        write_video(tmp_path / name, np.repeat(masks[..., None], 3, -1), 24)
    elif name.endswith("npy"):
        np.save(tmp_path / name, masks > 0)
    else:
        tifffile.imwrite(tmp_path / name, masks // 255, photometric="minisblack")
    labels = load_masks(tmp_path / name, frames)
    for t in range(3):
        assert ((labels[t] == 1) != (masks[t] > 0)).mean() < (
            0.01 if name.endswith("mp4") else 1e-9
        )
    np.save(tmp_path / "short.npy", masks[:2])
    with pytest.raises(OmniError, match="holds 2 masks, .* has 3 frames"):
        load_masks(tmp_path / "short.npy", frames)


def test_masks_are_matched_by_number_in_file_name(tmp_path, frames):
    masks = np.zeros((3, *SIZE), np.uint8)
    masks[:, 10:40, 10:40] = [[[1]], [[2]], [[3]]]
    for case, template in enumerate(("frame_{:05d}_id1.png", "{}.png", "{:05d}.png")):
        labels = load_masks(write_masks(tmp_path / f"{case}", masks, template), frames)
        assert [labels[t][20, 20] for t in range(3)] == [1, 2, 3], template
    single = tmp_path / "mask_00002.png"
    cv2.imwrite(str(single), masks[2])
    assert list(load_masks(single, frames)) == [2]
    for t in range(3):
        several = tmp_path / "several" if t else write_masks(tmp_path / "several", [])
        for label in (1, 2):
            cv2.imwrite(str(several / f"{t:05d}_id{label}.png"), masks[label])
    with pytest.raises(OmniError, match="00000_id1.png.* 00000_id2.png.* frame 0"):
        load_masks(several, frames)


@pytest.mark.parametrize(
    ("name", "codec"),
    [
        ("dv.mpg", ["-c:v", "mpeg2video", "-qscale:v", 2, "-flags", "+ildct+ilme"]),
        ("camcorder.mp4", ["-c:v", "libx264", "-crf", 12, "-x264opts", "interlaced=1"]),
        ("tape.mov", ["-c:v", "prores_ks", "-flags", "+ildct"]),
    ],
)
def test_deinterlacing_keeps_first_field(tmp_path, name, codec):
    """Encode 50 fields per second as 25 interlaced frames."""
    fields = pan(16, 3, 2)
    for t, image in enumerate(fields):
        cv2.imwrite(str(tmp_path / f"{t:02d}.png"), image.astype(np.uint8))
    recorded = "-vf", "interlace=lowpass=0,format=yuv422p", "-r", 25
    ffmpeg("-framerate", 50, "-i", tmp_path / "%02d.png", *recorded, *codec, tmp_path / name)
    video = open_video(tmp_path / name)
    assert len(video) == 8 and video.timeline.fps == 25
    for frame, first_field in zip(video, fields[::2], strict=True):
        error = np.abs(frame.astype(float) - first_field[..., None])[4:-4, 4:-4]
        assert error.mean() < 3, "the error without deinterlacing is 11"


def write_sequence(folder, frames):
    folder.mkdir()
    for t, frame in enumerate(frames):
        cv2.imwrite(str(folder / f"{t}.png"), frame.astype(np.uint8))
    return open_video(folder)


def test_dark_and_low_contrast_videos_are_enhanced(tmp_path):
    frames = pan(3)
    dark, low_contrast = (
        write_sequence(tmp_path / "dark", 0.1 * frames),
        write_sequence(tmp_path / "d", 100 + frames / 9),
    )
    for source in (dark, low_contrast):
        assert np.ptp(decode_gray(source)) < 30, "displayed frames must not be enhanced"
        assert np.ptp(decode_gray(source.contrast_enhanced())) > 240
        assert source.contrast_enhanced().fingerprint == source.fingerprint
        assert_same_content(source.contrast_enhanced(), frames, tolerance=6)
    night = 255 * (frames / 255) ** 4
    night[:, :5, :5] = 255
    enhanced = decode_gray(write_sequence(tmp_path / "night", night).contrast_enhanced())
    assert np.median(enhanced) > 1.8 * np.median(night) and enhanced.max() == 255


@pytest.mark.parametrize("dtype", [np.uint16, np.float32])
@pytest.mark.parametrize("lamp_rows, crop", [(2, None), (20, None), (40, (0, 40, 64, 24))])
def test_a_lamp_leaves_gray_levels_for_the_rest_of_a_deep_frame(tmp_path, dtype, lamp_rows, crop):
    y, x = np.mgrid[:64, :64]
    frames = 1200 + 60 * np.sin(x / 5) * np.cos(y / 3) + 58000 * (y < lamp_rows)
    frames = frames + np.random.default_rng(0).normal(0, 2, (3, 64, 64))
    np.save(tmp_path / "deep.npy", frames.astype(dtype))
    source = replace(open_video(tmp_path / "deep.npy"), crop=crop)
    assert np.ptp(decode_gray(source)[:, 40:]) <= 1
    enhanced = decode_gray(source.contrast_enhanced())
    assert np.ptp(enhanced[:, 40:]) > (240 if crop else 60)
    assert np.corrcoef(enhanced[:, 40:].ravel(), frames[:, 40:].ravel())[0, 1] > 0.95
    assert enhanced[:, 0].min() >= enhanced[:, 40:].max()


def test_sparse_bright_cells_keep_their_shading_over_a_noisy_background(tmp_path):
    cell = 20000 * np.exp(-np.square(np.mgrid[-32:32, -32:32]).sum(0) / 30)
    noise = np.random.default_rng(0).normal(500, 10, (3, 64, 64))
    np.save(tmp_path / "cell.npy", np.uint16(cell + noise))
    enhanced = decode_gray(open_video(tmp_path / "cell.npy").contrast_enhanced())
    assert enhanced[:, :10].std() < 8 and (np.diff(enhanced[0, 32, 22:32].astype(int)) > 0).all()


def test_normal_and_letterboxed_videos_are_not_enhanced(tmp_path):
    frames = pan(3)
    boxed = np.pad(frames, ((0, 0), (100, 100), (0, 0)))
    for name, images in (("plain", frames), ("boxed", boxed), ("black", 0 * frames)):
        source = write_sequence(tmp_path / name, images)
        assert np.array_equal(decode_gray(source.contrast_enhanced()), decode_gray(source))
