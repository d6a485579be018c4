"""Every frame of a TIFF recording is read, or the file is refused with its real cause."""

import json
import logging
import pickle
import struct
import uuid

import numpy as np
import OpenImageIO as oiio
import pytest
import tifffile
from PIL import Image

from omni.config import DataConfig
from omni.errors import OmniError
from omni.io.images.reading import read_stored
from omni.io.masks import load_masks
from omni.io.video.media import open_media_as_before
from omni.io.video.source import open_video
from tests.footage import ffmpeg, pan

FRAMES = pan(6).astype(np.uint8)


def append(path, arrays, **options):
    for array in arrays:
        tifffile.imwrite(path, array, **{"append": True, "photometric": "minisblack"} | options)
    return path


def save_pages(path, images, **options):
    images[0].save(path, save_all=True, append_images=images[1:], **options)
    return path


def assert_frames(path, expected=FRAMES, **settings):
    video = open_video(path, DataConfig(**settings))
    np.testing.assert_array_equal(np.stack(list(video.native_frames()))[..., 0], expected)
    return video


def write_ome_set(folder, names, companion=""):
    """Write `FRAMES` as one OME image in several files, with its metadata in all or in one."""
    ids = [f"urn:uuid:{uuid.uuid4()}" for _ in names]
    count = len(FRAMES) // len(names)
    data = "".join(
        f'<TiffData FirstT="{k * count}" IFD="0" PlaneCount="{count}">'
        f'<UUID FileName="{name}">{ids[k]}</UUID></TiffData>'
        for k, name in enumerate(names)
    )
    image = (
        '<Image ID="Image:0"><Pixels ID="Pixels:0" DimensionOrder="XYCZT" Type="uint8" SizeX="128" '
        f'SizeY="96" SizeC="1" SizeZ="1" SizeT="6" TimeIncrement="0.5">{data}</Pixels></Image>'
    )
    wrap = (
        '<OME xmlns="http://www.openmicroscopy.org/Schemas/OME/2016-06" UUID="{}">{}</OME>'.format
    )
    if companion:
        (folder / companion).write_text(wrap("urn:uuid:0", image))
        image = f'<BinaryOnly MetadataFile="{companion}" UUID="urn:uuid:0"/>'
    for name, key, block in zip(names, ids, np.split(FRAMES, len(names)), strict=True):
        append(folder / name, [block], description=wrap(key, image), metadata=None, ome=False)


def write_micromanager(path, times):
    """Write some of `FRAMES` in Micro-Manager's layout: an index, and pages of fixed length."""
    summary = {"MicroManagerVersion": "2.0", "Frames": 6, "Prefix": "run", "Interval_ms": 250}
    text = json.dumps(summary).encode()
    first = 40 + len(text) + 8 + 20 * len(times)
    size = FRAMES[0].size
    offsets = [first + k * (162 + size + 8) for k in range(len(times))]
    marks = 54773648, 40 + len(text), 483765892, 0, 99384722, 0, 2355492, len(text)
    data = b"II*\0" + struct.pack("<9I", first, *marks) + text
    data += struct.pack("<2I", 3453623, len(times))
    data += b"".join(struct.pack("<5I", 0, 0, t, 0, o) for t, o in zip(times, offsets, strict=True))
    for t, offset, following in zip(times, offsets, [*offsets[1:], 0], strict=True):
        tags = {256: 128, 257: 96, 258: 8, 259: 1, 262: 1, 273: offset + 162, 277: 1, 278: 96}
        header = b"".join(struct.pack("<2H2I", code, 4, 1, value) for code, value in tags.items())
        header += struct.pack("<2H2I", 279, 4, 1, size)
        header += struct.pack("<2H2I", 51123, 2, 8, offset + 162 + size)
        header = struct.pack("<H", 10) + header + struct.pack("<I", following)
        data += header.ljust(162, b"\0") + FRAMES[t].tobytes() + b'{"a": 1}'
    path.write_bytes(data)


@pytest.mark.parametrize("options", [{}, {"metadata": None}, {"compression": "zlib"}])
@pytest.mark.parametrize("cuts", [[1, 2, 3, 4, 5], [2, 4], [1, 4]])
def test_appended_pages_and_blocks_are_one_recording(tmp_path, caplog, cuts, options):
    blocks = [block.squeeze() for block in np.split(FRAMES, cuts)]
    video = assert_frames(append(tmp_path / "a.tif", blocks, **options))
    assert len(list(pickle.loads(pickle.dumps(video)))) == 6 and not caplog.records


def test_pages_keep_their_order_if_their_compression_changes(tmp_path):
    for t, frame in enumerate(FRAMES):
        append(tmp_path / "a.tif", [frame], metadata=None, compression="lzw" if t % 2 else None)
    assert_frames(tmp_path / "a.tif")


@pytest.mark.parametrize("options", [{"ome": True}, {"imagej": True}])
def test_pages_after_those_in_the_metadata_are_read(tmp_path, options):
    tifffile.imwrite(tmp_path / "a.tif", FRAMES[:2], metadata={"axes": "TYX"}, **options)
    assert_frames(append(tmp_path / "a.tif", FRAMES[2:], append="force", metadata=None))


@pytest.mark.parametrize(
    "options",
    [
        {"truncate": True},
        {"truncate": True, "imagej": True, "metadata": {"axes": "TYX"}},
        {"volumetric": True, "tile": (16, 16)},
        {"bigtiff": True, "byteorder": ">"},
        *({"compression": name} for name in ("lzw", "deflate", "packbits", "zstd", "lzma", "png")),
    ],
    ids=str,
)
@pytest.mark.parametrize("name", ["a.tif", "a.btf"])
def test_every_layout_and_compression_is_read_under_any_name(tmp_path, name, options):
    tifffile.imwrite(tmp_path / name, FRAMES, **options)
    assert_frames(tmp_path / name, FRAMES[1::2], frames="1-5x2")


@pytest.mark.parametrize("mode", ["L", "RGB", "P", "CMYK", "YCbCr"])
def test_a_stack_has_the_colors_of_its_pages(tmp_path, mode):
    colors = np.uint8(FRAMES[..., None] * [1, 0.7, 0.4])
    pages = [Image.fromarray(c).convert(mode, palette=Image.Palette.ADAPTIVE) for c in colors]
    options = {"compression": "jpeg", "quality": 95} if mode in ("L", "RGB") else {}
    video = open_video(save_pages(tmp_path / "a.tif", pages, **options))
    assert np.abs(np.int16(list(video)) - [page.convert("RGB") for page in pages]).mean() < 1.5


@pytest.mark.parametrize(
    "layout", [{}, {"truncate": True}, {"rowsperstrip": 7}, {"tile": (32, 32)}], ids=str
)
@pytest.mark.parametrize(
    "samples, options",
    [
        (3, {"photometric": "ycbcr", "subsampling": (1, 1)}),
        (3, {"photometric": "ycbcr", "subsampling": (1, 1), "planarconfig": "separate"}),
        (3, {"photometric": "cielab"}),
        (3, {"photometric": "rgb", "planarconfig": "separate"}),
        (4, {"photometric": "separated"}),
        (1, {"photometric": "miniswhite"}),
        (1, {"colormap": np.arange(768, dtype="u2").reshape(3, 256) * 85}),
    ],
)
def test_converted_frames_of_one_block_equal_the_single_images(tmp_path, samples, options, layout):
    data = np.uint8(FRAMES[..., None] * [1, 0.7, 0.4, 0.2][:samples]).squeeze()
    data = np.moveaxis(data, -1, 1) if "planarconfig" in options else data
    tifffile.imwrite(tmp_path / "a.tif", data, **options, **layout)
    frames = open_video(tmp_path / "a.tif").native_frames()
    for frame, stored in zip(frames, data, strict=True):
        tifffile.imwrite(tmp_path / "one.tif", stored, **options)
        np.testing.assert_array_equal(frame, read_stored(tmp_path / "one.tif"))


def test_an_earlier_run_keeps_its_luma_and_chroma(tmp_path):
    data = np.uint8(FRAMES[..., None] * [1, 0.7, 0.4])
    tifffile.imwrite(tmp_path / "a.tif", data, photometric="ycbcr", subsampling=(1, 1))
    earlier = open_media_as_before(tmp_path / "a.tif", None)
    np.testing.assert_array_equal(list(earlier.read(range(6))), data)


def test_the_lookup_table_of_imagej_is_not_applied(tmp_path):
    table = np.random.default_rng(0).integers(0, 65535, (3, 256), np.uint16)
    options = {"imagej": True, "metadata": {"axes": "TYX"}}
    tifffile.imwrite(tmp_path / "a.tif", FRAMES, colormap=table, **options)
    assert_frames(tmp_path / "a.tif")


@pytest.mark.parametrize(
    "dtype, options",
    [
        *((dtype, {}) for dtype in ("?", "i2", "u4", "f2", "f8")),
        ("u1", {"photometric": "miniswhite"}),
        ("u2", {"bitspersample": 12}),
        ("u1", {"colormap": np.arange(768, dtype="u2").reshape(3, 256) * 85}),
        ("yuv420p", None),
    ],
)
def test_a_single_tiff_has_the_values_that_openimageio_gives(tmp_path, dtype, options):
    """The fingerprints of stored runs depend on them."""
    path = tmp_path / "a.tif"
    if options is None:
        ffmpeg("-f", "lavfi", "-i", "testsrc2=s=64x48", "-frames:v", 1, "-pix_fmt", dtype, path)
    else:
        tifffile.imwrite(path, (FRAMES[0] % 7 * 30).astype(dtype), **options)
    image = read_stored(path)
    expected = oiio.ImageBuf(str(path)).get_pixels(str(image.dtype).replace("float32", "float"))
    np.testing.assert_array_equal(image, np.broadcast_to(expected, image.shape))


@pytest.mark.parametrize("kind", ["marked", "first", "last", "each", "pyramid"])
def test_thumbnails_are_not_frames(tmp_path, caplog, kind):
    path = tmp_path / "a.tif"
    small = FRAMES[:, ::4, ::4]
    if kind == "pyramid":
        with tifffile.TiffWriter(path, ome=True) as file:
            file.write(FRAMES, subifds=1, metadata={"axes": "TYX"})
            file.write(FRAMES[:, ::2, ::2], subfiletype=1)
    elif kind == "marked":
        append(append(path, [small], subfiletype=1), [FRAMES])
    else:
        pairs = [page for pair in zip(FRAMES, small, strict=True) for page in pair]
        append(
            path, {"first": [small[0], *FRAMES], "last": [*FRAMES, small[0]], "each": pairs}[kind]
        )
    assert_frames(path)
    assert ("thumbnails" in caplog.text) == (kind in ("first", "last", "each"))


@pytest.mark.parametrize(
    "rest", [FRAMES[3:, ::2, ::2], FRAMES[5:, 1:], FRAMES[3:].astype(np.uint16)], ids=np.shape
)
def test_other_pages_are_refused_unless_they_are_not_selected(tmp_path, rest):
    path = append(tmp_path / "a.tif", [*FRAMES[:3], *rest])
    with pytest.raises(OmniError, match="different sizes or types: frame 3 .*--frames 0-2"):
        open_video(path)
    assert_frames(path, FRAMES[:3], frames="0-2")


@pytest.mark.parametrize(
    "axes, options, count, message",
    [
        ("TCYX", {"imagej": True}, 1, "3 time points and 2 channels"),
        ("TZYX", {}, 1, "3 time points and 2 z-slices"),
        ("CYX", {}, 2, "6 channels"),
        ("ZYX", {}, 2, "2 time points and 6 z-slices"),
    ],
)
def test_channels_and_slices_are_not_interleaved(tmp_path, axes, options, count, message):
    data = FRAMES.reshape(3, 2, 96, 128) if len(axes) == 4 else FRAMES
    path = append(tmp_path / "a.tif", [data] * count, metadata={"axes": axes}, **options)
    with pytest.raises(OmniError, match=message):
        open_video(path)


def test_stage_positions_are_not_joined(tmp_path):
    with tifffile.TiffWriter(tmp_path / "a.ome.tif") as file:
        for _ in range(2):
            file.write(FRAMES, metadata={"axes": "TYX"})
    with pytest.raises(OmniError, match="2 separate series"):
        open_video(tmp_path / "a.ome.tif")


def write_blocks(folder, blocks, is_appended, **options):
    """Write arrays as tifffile does by default, which makes colors of 3 or 4 planes."""
    for number, block in enumerate(blocks):
        kind = {"photometric": "rgb", "planarconfig": "separate"} if len(block) in (3, 4) else {}
        name = "a.tif" if is_appended else f"p{number}.tif"
        tifffile.imwrite(folder / name, block, append=True, **kind, **options)
    return folder / "a.tif" if is_appended else folder


@pytest.mark.parametrize("is_appended", [False, True])
@pytest.mark.parametrize("options", [{}, {"metadata": None}], ids=str)
@pytest.mark.parametrize("cuts", [[4, 8], [3, 6, 9], [4, 8, 10], [5, 9], [3]], ids=str)
@pytest.mark.parametrize("scene", ["pan", "noise"])
def test_gray_frames_that_were_stored_as_colors_are_refused(
    tmp_path, scene, cuts, options, is_appended
):
    frames = pan(12) * 200 if scene == "pan" else np.random.default_rng(0).poisson(9, (12, 32, 32))
    path = write_blocks(tmp_path, np.split(np.uint16(frames), cuts), is_appended, **options)
    with pytest.raises(OmniError, match="minisblack.*SYX"):
        open_video(path)
    with pytest.raises(OmniError, match="minisblack.*SYX"):
        load_masks(path, open_video(append(tmp_path / ".video.tif", [frames])))


@pytest.mark.parametrize("is_appended", [False, True])
@pytest.mark.parametrize("tint", [(1, 0.7, 0.4), (0, 1, 0), (1, 1, 1), (1, 0.95, 0.9), "labeled"])
def test_planar_color_images_are_read(tmp_path, tint, is_appended):
    if tint == "labeled":
        images, options = FRAMES.reshape(2, 3, 96, 128), {"metadata": {"axes": "SYX"}}
    else:
        images, options = np.uint8(FRAMES[:, None] * np.reshape(tint, (3, 1, 1))), {}
    video = open_video(write_blocks(tmp_path, images, is_appended, **options))
    np.testing.assert_array_equal(list(video), np.moveaxis(images, 1, -1))


@pytest.mark.parametrize("fraction", [0.1, 0.45, 0.7, 0.95])
@pytest.mark.parametrize("kind", ["array", "lzw", "pages", "imagej", "one page", "ome", "pillow"])
def test_a_truncated_stack_is_refused(tmp_path, capfd, kind, fraction):
    path = tmp_path / "a.tif"
    imagej = {"imagej": True, "metadata": {"axes": "TYX"}}
    options = {"lzw": {"compression": "lzw"}, "ome": {"ome": True, "metadata": {"axes": "TYX"}}}
    options |= {"imagej": imagej, "one page": imagej | {"truncate": True}}
    if kind == "pages":
        append(path, FRAMES)
    elif kind == "pillow":
        save_pages(path, list(map(Image.fromarray, FRAMES)), compression="tiff_lzw")
    else:
        tifffile.imwrite(path, FRAMES, **options.get(kind, {}))
    path.write_bytes(path.read_bytes()[: int(fraction * path.stat().st_size)])
    with pytest.raises(OmniError, match="is truncated"):
        open_video(path)
    if kind in ("pages", "lzw", "pillow") and fraction > 0.4:
        assert_frames(path, FRAMES[:2], frames="0-1")
    assert not capfd.readouterr().err


@pytest.mark.parametrize("pattern", ["", "part_#.tif", "*.tif", "*"])
def test_numbered_stacks_are_joined(tmp_path, caplog, pattern):
    caplog.set_level(logging.INFO, "omni")
    for number, block in zip((9, 10, 11), np.split(FRAMES, [3, 5]), strict=True):
        metadata = {"axes": "TYX", "finterval": 0.5}
        tifffile.imwrite(tmp_path / f"part_{number}.tif", block, imagej=True, metadata=metadata)
    (tmp_path / "metadata.txt").write_text("{}")
    video = assert_frames(tmp_path / pattern)
    assert video.timeline.seconds.tolist() == [0, 0.5, 1, 1.5, 2, 2.5] and "3 stacks" in caplog.text
    tifffile.imwrite(tmp_path / "part_11.tif", FRAMES[0])
    assert open_video(tmp_path / pattern).fingerprint != video.fingerprint


@pytest.mark.parametrize(
    "names", ["rec rec_1 rec_2", "rec rec_1", "cam1.raw cam1-1.raw cam1-2.raw", "a7 a7@0001"]
)
def test_the_first_part_of_a_split_recording_needs_no_number(tmp_path, caplog, names):
    for name, block in zip(names.split(), np.split(FRAMES, len(names.split())), strict=True):
        append(tmp_path / f"{name}.tif", [block])
    assert_frames(tmp_path)
    assert not caplog.records


def test_frames_that_are_labeled_as_channels_get_a_remedy(tmp_path):
    tifffile.imwrite(tmp_path / "a.tif", FRAMES, imagej=True)
    with pytest.raises(OmniError, match='6 channels.*"axes": "TYX"'):
        open_video(tmp_path / "a.tif")


@pytest.mark.parametrize(
    "suffix, header", [("h5", b"\x89HDF\r\n\x1a\n"), ("raw", b""), ("yuv", b"")]
)
def test_bare_pixels_are_to_be_saved_as_a_stack(tmp_path, suffix, header):
    (tmp_path / f"a.{suffix}").write_bytes(header + FRAMES.tobytes())
    with pytest.raises(OmniError, match=r"\.npy array .* or a TIFF stack"):
        open_video(tmp_path / f"a.{suffix}")


@pytest.mark.parametrize(
    "names, axes, message",
    [
        (["control", "treated"], "TYX", "not numbered as the parts"),
        (["a0_b0", "a0_b1", "a1_b0"], "TYX", "not numbered as the parts"),
        (["t0_c0", "t0_c1", "t1_c0"], "TYX", "several sequences .*such as .*t#_c0.tif"),
        (["cell_ch1", "cell_ch2"], "TYX", "several sequences .*such as .*cell_ch1.tif"),
        (["well_A01", "well_A02"], "TYX", "several sequences .*such as .*well_A01.tif"),
        (["run_Pos0", "run_Pos1"], "TYX", "several sequences"),
        (["t0", "t1"], "ZYX", "z-slices"),
    ],
)
def test_stacks_of_several_recordings_are_not_joined(tmp_path, names, axes, message):
    for name in names:
        tifffile.imwrite(tmp_path / f"{name}.tif", FRAMES, imagej=True, metadata={"axes": axes})
    with pytest.raises(OmniError, match=message):
        open_video(tmp_path)


def test_a_stack_among_single_images_is_refused(tmp_path):
    for number, block in enumerate([FRAMES[0], FRAMES[1:]]):
        tifffile.imwrite(tmp_path / f"{number}.tif", block)
    with pytest.raises(OmniError, match=r"1\.tif holds 5 frames"):
        open_video(tmp_path)


def test_single_images_may_have_thumbnails(tmp_path):
    for t, frame in enumerate(FRAMES):
        append(tmp_path / f"{t}.tif", [frame[::8, ::8], frame])
    assert assert_frames(tmp_path).media.is_sequence


@pytest.mark.parametrize("companion", ["", "set.companion.ome"])
def test_the_files_of_an_ome_set_are_read_in_its_order(tmp_path, companion):
    names = ["b.ome.tif", "c.ome.tif", "a.ome.tif"]
    write_ome_set(tmp_path, names, companion)
    for path in tmp_path, tmp_path / "c.ome.tif":
        assert assert_frames(path).timeline.fps == 2
    (tmp_path / "a.ome.tif").unlink()
    with pytest.raises(OmniError, match="lacks 2 of the 6 frames.* missing"):
        open_video(tmp_path)


def test_the_files_of_micromanager_are_one_recording(tmp_path):
    write_micromanager(tmp_path / "run_MMStack_Pos0.ome.tif", range(4))
    write_micromanager(tmp_path / "run_MMStack_Pos0_1.ome.tif", range(4, 6))
    for path in tmp_path, tmp_path / "run_MMStack_Pos0.ome.tif":
        assert assert_frames(path).timeline.fps == pytest.approx(4)


@pytest.mark.parametrize("kind", ["appended", "palette", "bool", "alpha", "jpeg", "parts", "int32"])
def test_masks_are_read_from_any_stack(tmp_path, kind):
    video = open_video(append(tmp_path / "video.tif", [FRAMES]))
    masks = np.zeros_like(FRAMES)
    for t, mask in enumerate(masks):
        mask[16:48, 8 * t : 8 * t + 32] = 1
    path = tmp_path / "masks"
    if kind == "appended":
        append(path, np.split(masks, 3), compression="lzw")
    elif kind == "palette":
        tifffile.imwrite(path, masks, colormap=np.full((3, 256), 30000, np.uint16))
    elif kind == "bool":
        tifffile.imwrite(path, masks > 0)
    elif kind == "alpha":
        rgba = np.stack([FRAMES] * 3 + [255 * masks], -1)
        tifffile.imwrite(path, rgba, photometric="rgb", extrasamples=["unassalpha"])
    elif kind == "jpeg":
        tifffile.imwrite(path, 255 * masks, compression="jpeg")
    else:
        path.mkdir()
        for number, block in enumerate(np.split(masks, 3) if kind == "parts" else np.int32(masks)):
            tifffile.imwrite(path / f"{number}.tif", block)
    np.testing.assert_array_equal(list(load_masks(path, video).values()), masks)


def test_a_truncated_hyperstack_is_not_offered_in_part(tmp_path):
    path = tmp_path / "a.tif"
    tifffile.imwrite(path, FRAMES.reshape(3, 2, 96, 128), imagej=True, metadata={"axes": "TCYX"})
    path.write_bytes(path.read_bytes()[:-600])
    with pytest.raises(OmniError, match="2 channels"):
        open_video(path, DataConfig(frames="0-1"))


def test_a_truncated_stack_of_masks_is_not_a_single_mask(tmp_path):
    video = open_video(append(tmp_path / "video.tif", [FRAMES]))
    path = tmp_path / "masks.tif"
    tifffile.imwrite(path, FRAMES // 128, imagej=True, metadata={"axes": "TYX"})
    path.write_bytes(path.read_bytes()[:30_000])
    with pytest.raises(OmniError, match="truncated"):
        load_masks(path, video)
