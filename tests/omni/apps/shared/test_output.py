"""Round trips with an empty edit. The FFmpeg executable creates the inputs and reads the output."""

import re
import shlex
import subprocess
from functools import partial

import av
import imageio_ffmpeg
import numpy as np
import pytest
import tifffile
from PIL import Image, ImageCms

from omni.apps.paint import paint
from omni.apps.remove import inpaint
from omni.apps.shared.output import EditOutput
from omni.apps.stabilize import stabilize
from omni.cli import main
from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.video.media import expand_video_glob
from omni.io.video.properties import shift_timecode
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from tests.footage import ffmpeg, pan, write_plate

BEEP = """-f lavfi -i "aevalsrc='sin(6000*t)*between(t,0.24,0.28)':s=48000:d=0.48" """
TAGS = "-vf setparams=colorspace={}:color_primaries={}:color_trc={}"
BT709, HLG = TAGS.format(*["bt709"] * 3), TAGS.format("bt2020nc", "bt2020", "arib-std-b67")
VARIABLE = """-vf "setpts='if(lt(N,7),N,2*N-7)'" -fps_mode passthrough"""

slow_case = partial(pytest.param, marks=pytest.mark.slow)


@pytest.fixture(autouse=True)
def in_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def create_video(name, options="", size="64x48", rate="25"):
    """Create 12 frames of color and alpha gradients."""
    image = f"nullsrc={size}:r={rate},trim=end_frame=12,format=yuva444p"
    image += ",geq=lum=80+X+2*N:cb=100+Y:cr=150-X/2:a=2*X"
    ffmpeg("-f", "lavfi", "-i", image, *shlex.split(options), name)


def rewrite(name, out, numbers="", content="edited", **options):
    source = open_video(name, DataConfig(frames=numbers))
    EditOutput(source.path.with_name(out), source, content, **options).write(source.native_frames())


def run_ffmpeg(name, options):
    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-nostdin", "-copyts"]
    command += ["-c:v", "libvpx-vp9"] * name.endswith("webm")
    process = subprocess.run([*command, "-i", name, *options.split(), "-"], capture_output=True)
    assert process.returncode == 0, process.stderr
    return process.stdout, process.stderr.decode()


def decode_samples(name, pixel_format="rgba", dtype=np.uint8):
    flags = "-sws_flags accurate_rnd+full_chroma_int -fps_mode passthrough"
    return np.frombuffer(run_ffmpeg(name, f"{flags} -pix_fmt {pixel_format} -f rawvideo")[0], dtype)


def inspect(name):
    """Return the timestamps, the tags, and FFmpeg's whole report."""
    report = run_ffmpeg(name, "-vf showinfo -f null")[1].replace(
        "sar:0/1", "sar:1/1"
    )  # both are square
    tags = dict(re.findall(r"\b(fmt|sar|s|color_\w+):(\S+)", report))
    tags["codec"] = re.search(r"Video: (\w+)", report)[1]
    return np.array(re.findall(r"pts_time:(\S+)", report), float), tags, report


def measure_beep_and_duration(name, track=0):
    options = f"-map 0:a:{track} -af aresample=48000:async=1:min_hard_comp=0.002:first_pts=0"
    sound = np.frombuffer(run_ffmpeg(name, f"{options} -ac 1 -f f32le")[0], np.float32)
    return np.argmax(np.abs(sound) > 0.2) / 48000, len(sound) / 48000


def assert_same_colors(name, out):
    error = (decode_samples(out).astype(float) - decode_samples(name)).reshape(-1, 4)
    assert np.abs(error.mean(0)).max() < 1
    assert np.abs(error).mean() < 2


@pytest.mark.parametrize(
    ("suffix", "options"),
    [
        ("mp4", "-pix_fmt yuv420p"),
        slow_case("mp4", f"-pix_fmt yuvj420p {BT709}"),
        ("mp4", f"-pix_fmt yuv420p10le {HLG}"),
        slow_case("mov", f"-pix_fmt yuv420p10le -c:v libx265 {HLG}"),
        ("mp4", f"-pix_fmt yuv422p {VARIABLE}"),
        slow_case("mkv", f"-pix_fmt yuv420p {VARIABLE}"),
        ("mp4", "-pix_fmt yuv444p -vf crop=63:47"),
        ("mp4", "-pix_fmt yuv420p -vf setsar=4/3"),
        slow_case("mkv", "-pix_fmt yuv420p -vf setsar=4/3 -c:a aac"),
        ("mp4", "-pix_fmt yuv420p -output_ts_offset 1.4"),
        slow_case("mp4", "-pix_fmt yuv420p -vf setpts=PTS+3 -fps_mode passthrough"),
        slow_case("mov", f"-pix_fmt yuv422p10le -c:v prores_ks -c:a pcm_s24le {BT709}"),
        ("mov", f"-pix_fmt yuva444p10le -c:v prores_ks {BT709}"),
        ("mkv", "-pix_fmt gray16le -c:v ffv1 -c:a flac"),
        slow_case("mkv", "-pix_fmt bgra -c:v ffv1"),
        slow_case("mkv", "-pix_fmt gbrp12le -c:v ffv1"),
        ("webm", f"-pix_fmt yuva420p {BT709},crop=63:47"),
    ],
)
def test_round_trip_preserves_colors_tags_timestamps_and_audio(suffix, options):
    name, out = f"in.{suffix}", f"out.{suffix}"
    create_video(name, BEEP + options)
    rewrite(name, out, content="edited" if open_video(name).has_alpha else "warped")
    before, after = inspect(name), inspect(out)
    assert after[0] == pytest.approx(before[0], abs=1.1e-3)
    assert after[1] == before[1]
    assert_same_colors(name, out)
    assert measure_beep_and_duration(out)[0] == pytest.approx(
        measure_beep_and_duration(name)[0], abs=0.003
    )
    assert (
        run_ffmpeg(out, "-map 0:a -c copy -f data")[0]
        == run_ffmpeg(name, "-map 0:a -c copy -f data")[0]
    )


@pytest.mark.parametrize(
    "numbers", ["4-9", *(pytest.param(text, marks=pytest.mark.slow) for text in ("", "4-8x2"))]
)
@pytest.mark.parametrize(
    ("name", "audio", "out", "codec", "converted"),
    [
        ("in.mp4", "aac", "out.mp4", "hevc", False),
        ("in.mp4", "aac", "out.mkv", "ffv1", False),
        ("in.mp4", "ac3 -ac 6 -ar 44100", "out.webm", "vp9", True),
        ("in.mov", "pcm_s24le", "out.mov", "prores", False),
        ("in.mov", "pcm_mulaw", "out.mp4", "h264", True),
        ("in.avi", "pcm_s16le -c:v libx264", "out.mp4", "h264", True),
        ("in.mov", "pcm_s24le", "out.mp4", "h264", True),
        ("in.mkv", "flac", "out.mov", "h264", True),
        ("in.mkv", "libopus", "out.mkv", "h264", False),
    ],
)
def test_audio_is_trimmed_in_sync(name, audio, out, codec, converted, numbers, caplog):
    create_video(name, f"{BEEP} -pix_fmt yuv420p -c:a {audio}")
    rewrite(name, out, numbers, codec=codec)
    (times, tags, _), (beep, end) = inspect(out), measure_beep_and_duration(out)
    assert tags["codec"] == codec
    assert times == pytest.approx(np.arange(0, 6 if numbers else 12, 1 + ("x" in numbers)) / 25)
    assert beep == pytest.approx(0.08 if numbers else 0.24, abs=0.005)
    assert end == pytest.approx(0.24 if numbers else 0.48, abs=0.03)
    assert ("audio track 1 converted" in caplog.text) == converted
    if not numbers:
        assert_same_colors(name, out)


def test_transport_stream_starts_at_zero():
    create_video("in.ts", f"{BEEP} -c:v libx264 -pix_fmt yuv420p -c:a aac")
    rewrite("in.ts", "out.mp4")
    start = inspect("out.mp4")[0][0]
    assert start < 0.03
    assert measure_beep_and_duration("out.mp4")[0] - start == pytest.approx(0.24, abs=0.003)


@pytest.mark.parametrize("out", ["out.mov", "out.mp4", "out.mkv"])
def test_languages_and_drop_frame_timecode_are_kept(out):
    tracks = "-map 0 -map 1 -map 1 -metadata:s:a:0 language=eng -metadata:s:a:1 language=jpn"
    options = f"{BEEP} {tracks} -c:a pcm_s24le -c:v prores -timecode 10:20:59;28"
    create_video("in.mov", options, rate="30000/1001")
    rewrite("in.mov", out, "3-11")
    report = inspect(out)[2].partition("Stream mapping")[0]
    codec = "aac" if out.endswith(".mp4") else "pcm_s24le"
    assert re.findall(rf"\((\w+)\): Audio: {codec}", report) == ["eng", "jpn"]
    assert "10:21:00;03" in report and "29.97 fps" in report
    assert measure_beep_and_duration(out, 1)[0] == pytest.approx(0.14, abs=0.002)


def test_timecode_arithmetic():
    assert shift_timecode("00:09:59;29", 1, 29.97) == "00:10:00;00"
    assert shift_timecode("00:00:00;00", 107892, 29.97) == "01:00:00;00"
    assert shift_timecode("00:00:59;59", 1, 59.94) == "00:01:00;04"
    assert shift_timecode("23:59:59:23", 2, 23.976) == "00:00:00:01"
    assert shift_timecode("01:00:00:40", 4, 50, step=2) == "01:00:00:22"


@pytest.mark.parametrize("out", ["out.mp4", "out.mkv", "out.webm"])
def test_rotation_stays_metadata(out):
    create_video("flat.mp4", "-pix_fmt yuv420p")
    ffmpeg("-display_rotation", 90, "-i", "flat.mp4", "-c", "copy", "in.mp4")
    rewrite("in.mp4", out)
    assert "rotation of 90" in inspect(out)[2]
    assert_same_colors("in.mp4", out)


@pytest.mark.parametrize("codec", ["h264", "hevc"])
def test_hdr10_metadata_is_kept(codec):
    display = "G(13250,34500)B(7500,3000)R(34000,16000)WP(15635,16450)L(10000000,50)"
    options = f"-c:v libx265 -x265-params master-display={display}:max-cll=900,300"
    create_video("in.mp4", f"-pix_fmt yuv420p10le {options}")
    rewrite("in.mp4", "out.mp4", codec=codec)
    for pattern in "has_primaries.*", "MaxCLL.*":
        before, after = (re.search(pattern, inspect(name)[2])[0] for name in ("in.mp4", "out.mp4"))
        assert before == after


@pytest.mark.parametrize("codec", ["ffv1", "h264", "hevc"])
def test_lossless_output_keeps_samples_outside_the_rgb_gamut(codec):
    create_video("in.mkv", "-vf noise=all_strength=100,format=yuv420p10le -c:v ffv1")
    rewrite("in.mkv", "out.mkv", codec=codec, crf=None if codec == "ffv1" else 0)
    assert np.array_equal(
        decode_samples("in.mkv", "yuv420p10le"), decode_samples("out.mkv", "yuv420p10le")
    )


@pytest.mark.parametrize(("size", "matrix"), [("1280x720", "bt709"), ("720x576", "bt601")])
def test_untagged_video_is_decoded_by_its_size(size, matrix):
    convert = f"scale=out_color_matrix={matrix},format=yuv420p,setparams=colorspace=unknown"
    ffmpeg("-f", "lavfi", "-i", f"color=0x1ec81e:{size}:d=0.08,format=rgb24,{convert}", "in.mp4")
    assert next(iter(open_video("in.mp4")))[9, 9].tolist() == pytest.approx([30, 200, 30], abs=2)


@pytest.mark.parametrize(
    ("suffix", "pixel_format"),
    [("png", "rgba"), ("png", "rgba64be"), ("png", "gray16be"), ("exr", "gbrapf32le")],
)
def test_image_sequence_is_unchanged(suffix, pixel_format):
    name, out = f"in%02d.{suffix}", f"out%02d.{suffix}"
    create_video(name, f"-pix_fmt {pixel_format}")
    rewrite(name, out)
    assert inspect(out)[1]["fmt"] == pixel_format
    assert np.array_equal(decode_samples(name, pixel_format), decode_samples(out, pixel_format))


@pytest.mark.parametrize(
    ("pixel_format", "out", "stored"),
    [
        ("rgb24", "out.mp4", "yuv444p"),
        ("gray", "out.mp4", "yuv444p"),
        ("rgb48be", "out.mp4", "yuv444p10le"),
        ("rgba", "out.mov", "yuva444p12le"),
        ("gray16be", "out.mkv", "gray16le"),
    ],
)
def test_odd_sized_images_become_video(pixel_format, out, stored):
    create_video("%02d.png", f"-pix_fmt {pixel_format}", "63x47")
    rewrite("%02d.png", out)
    assert inspect(out)[1]["fmt"] == stored
    assert_same_colors("%02d.png", out)


def test_layer_is_linear_premultiplied_exr_or_straight_prores(tmp_path):
    create_video("in.mp4", "-pix_fmt yuv420p")
    layers = np.full((12, 48, 64, 4), (127.5, 0, 64, 0.5), np.float32)
    for name in "##.exr", "out.mov":
        EditOutput(tmp_path / name, open_video("in.mp4"), "layer").write(layers)
    exr = decode_samples("00.exr", "gbrapf32le", np.float32).reshape(4, -1)[[2, 0, 1, 3], 0]
    assert exr == pytest.approx([0.5, 0, 0.108, 0.5], abs=1e-3)
    assert decode_samples("out.mov")[:4].tolist() == pytest.approx([255, 0, 128, 128], abs=2)
    with av.open("out.mov") as file:
        assert file.streams.video[0].cctx.codec_tag == "ap4h"


def test_conversions_are_correct_and_reported_in_one_line(caplog):
    for t in range(2):
        write_plate(f"{t}.exr", np.full((48, 64, 4), (0.108, 0.5, 0, 0.5), np.float32))
    rewrite("*.exr", "out.mp4")
    (line,) = (record.message for record in caplog.records if record.levelname == "WARNING")
    assert "over black" in line and "sRGB" in line
    assert decode_samples("out.mp4")[:3].tolist() == pytest.approx([64, 128, 0], abs=2)


@pytest.mark.parametrize(("transfer", "white"), [("arib-std-b67", 721), ("smpte2084", 573)])
def test_hdr_reference_white_is_one_in_exr(transfer, white):
    tags = TAGS.format("bt2020nc", "bt2020", transfer)
    create_video("in.mkv", f"{tags},format=yuv420p10le,lutyuv={white}:512:512 -c:v ffv1")
    rewrite("in.mkv", "##.exr")
    assert np.allclose(decode_samples("00.exr", "gbrpf32le", np.float32), 1, atol=0.01)


@pytest.mark.parametrize("command", [paint, inpaint, stabilize])
def test_invalid_options_are_rejected_before_reading_the_source(command):
    for out, options, message in [
        ("x.mp4", {"codec": "prores"}, "cannot hold prores"),
        ("x.mp4", {"codec": "divx"}, "codec must be"),
        ("x.mkv", {"codec": "ffv1", "crf": 3}, "does not apply"),
        ("x.mp4", {"crf": 52}, "0 to 51"),
        ("##.png", {"crf": 0}, "only to video"),
    ]:
        with pytest.raises(OmniError, match=message):
            command("missing", out, **options)


@pytest.mark.slow
def test_editing_commands_keep_alpha():
    frames = np.repeat(pan(3).astype(np.uint8)[..., None], 4, axis=3)
    for t, frame in enumerate(frames):
        frame[..., 3] = np.clip(4 * (np.arange(128) + 2 * t) - 80, 0, 255)  # moves with the image
        write_plate(f"in{t}.png", frame, "uint8", **{"oiio:UnassociatedAlpha": 1})
    main(shlex.split("track in%01d.png -o run --config draft"))
    main(shlex.split("stabilize run -o still.mkv --codec vp9 --crf 0 --model translation"))
    still = np.stack(list(open_video("still.mkv").native_rgba_frames()))
    assert inspect("still.mkv")[1]["codec"] == "vp9"
    assert np.abs(still[2].astype(int) - frames[0])[8:, 8:, 3].max() <= 3

    masks = np.zeros((3, 96, 128), bool)
    masks[:, 10:40, 90:120] = True
    np.save("masks.npy", masks)
    main(shlex.split("inpaint run --masks masks.npy --holes --plate 1 -o clean.png"))
    clean = decode_samples("clean.png").reshape(96, 128, 4)
    assert np.array_equal(clean[60:], frames[1, 60:]) and clean[25, 105, 3] == 0


def test_premultiplied_tiff_keeps_its_convention_and_profile():
    image = np.full((8, 8, 4), (10, 20, 30, 51), np.uint8)
    profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
    for t in range(2):
        tifffile.imwrite(f"in{t}.tif", image, extrasamples=["assocalpha"], iccprofile=profile)
    rewrite("in*.tif", "##.tif")
    rewrite("in*.tif", "##.png")
    assert np.array_equal(tifffile.imread("00.tif"), image)
    with Image.open("00.tif") as tiff, Image.open("00.png") as png:
        assert tiff.getpixel((0, 0)) == png.getpixel((0, 0)) == (50, 100, 150, 51)
        assert tiff.info["icc_profile"] == profile


def test_an_edit_list_is_not_reported_as_truncation(caplog):
    create_video("in.mp4")
    ffmpeg("-ss", "0.3", "-i", "in.mp4", "-c", "copy", "cut.mp4")
    assert len(open_video("cut.mp4")) == 4
    assert "is truncated" not in caplog.text


@pytest.mark.parametrize(("given", "stored"), [("deu", "ger"), ("fre", "fra"), ("haw", None)])
def test_audio_language_is_kept_in_quicktime_or_reported(given, stored, caplog):
    create_video("in.mp4", f"{BEEP} -metadata:s:a language={given}")
    rewrite("in.mp4", "out.mov")
    assert re.findall(r"\((\w+)\): Audio: aac", inspect("out.mov")[2]) == [stored] * bool(stored)
    assert (f"({given}) not kept" in caplog.text) == (stored is None)


def test_omitted_chapters_and_data_tracks_are_reported(tmp_path, caplog):
    (tmp_path / "tags").write_text(
        ";FFMETADATA1\n[CHAPTER]\nTIMEBASE=1/25\nSTART=0\nEND=9\ntitle=A\n"
    )
    create_video("in.mov", "-i tags -timecode 01:00:00:00")
    rewrite("in.mov", "out.mov")
    assert "chapters not kept" in caplog.text and "data tracks" not in caplog.text
    create_video("hinted.mp4", "-movflags rtphint")
    rewrite("hinted.mp4", "out.mov")
    assert "data tracks not kept" in caplog.text


def test_leftover_frames_are_reported_and_kept(tmp_path, caplog):
    create_video("in.mp4")
    rewrite("in.mp4", "####.png")
    assert "older" not in caplog.text
    rewrite("in.mp4", "####.png", "0-5")
    assert "6 older file(s), starting with 0006.png" in caplog.text
    assert len(list(tmp_path.glob("*.png"))) == 12


@pytest.mark.parametrize("name", ["plate#1.png", "100%done.png"])
def test_the_name_of_a_still_is_no_pattern(name, tmp_path):
    np.save("in.npy", frames := np.arange(3, dtype=np.uint8).repeat(64).reshape(3, 8, 8))
    source = open_video("in.npy")
    EditOutput(tmp_path / name, source, still=2).write([np.dstack([frames[2]] * 3)])
    assert [path.name for path in tmp_path.glob("*.png")] == [name]
    assert (np.array(Image.open(name)) == 2).all()


def test_only_the_last_placeholder_is_the_frame_number(tmp_path):
    np.save("in.npy", np.zeros((2, 8, 8), np.uint8))
    rewrite("in.npy", "take#1.##.png")
    assert sorted(path.name for path in tmp_path.glob("*.png")) == [
        "take#1.00.png",
        "take#1.01.png",
    ]
    assert len(open_video("take#1.##.png")) == 2


def test_brackets_in_a_folder_name_are_no_pattern(tmp_path):
    (folder := tmp_path / "shot[1]").mkdir()
    (folder / "a.mp4").touch()
    assert expand_video_glob(folder / "*.mp4") == [folder / "a.mp4"]


@pytest.mark.parametrize("count", [0, 2])
def test_a_missing_input_is_not_blamed_on_the_output(count, tmp_path):
    def read_frames():
        yield from np.zeros((count, 16, 16, 3), np.uint8)
        (tmp_path / "gone.png").read_bytes()

    with pytest.raises(OmniError, match="cannot read .*gone.png"):
        write_video("out.mp4", read_frames(), 25)
    assert not list(tmp_path.iterdir())
