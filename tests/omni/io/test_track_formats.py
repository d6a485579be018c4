"""Every format is read back by its own library, or by a parser written for the test."""

import json
import pickle
import re
import sqlite3
import sys
import tracemalloc
from contextlib import closing
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from PIL import Image

from omni.errors import OmniError
from omni.evaluation.truth import load_truth
from omni.geometry.coords import grid_queries
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_queries
from omni.io.tracks.registry import FORMATS, find_format
from omni.io.tracks.saving import save_tracks

TOLERANCE_PX = 1e-3
NAMES = st.text(st.characters(exclude_categories=("Cs", "Cc")), min_size=1, max_size=12)


def make_tracks(points=7, times=9, first=1001, size=(120, 200), fps=24.0, seed=0):
    """Create random tracks of a numbered image sequence, with 30% of the positions occluded."""
    rng = np.random.default_rng(seed)
    xy = rng.uniform(-5, max(size) + 5, (points, times, 2)).astype(np.float32)
    visible = rng.random((points, times)) > 0.3
    query = (
        np.column_stack([np.zeros(points), *xy[:, 0, ::-1].T]) if times else np.zeros((points, 3))
    )
    indices = np.arange(times, dtype=np.float64)
    names = np.array([f"shot.{first + t}.exr" for t in range(times)], str)
    return Tracks(
        tracks=xy,
        visible=visible,
        visibility=rng.random((points, times)).astype(np.float32),
        confidence=rng.random((points, times)).astype(np.float32),
        sigma=rng.uniform(0.1, 5, (points, times)).astype(np.float32),
        query_points=query.astype(np.float32),
        size=size,
        timeline=replace(
            Timeline.uniform(times, fps), numbers=indices + first, names=names, first=first
        ),
    )


def visible_positions(tracks, first=None):
    """Return {(track, frame): (x, y)} for all visible positions."""
    numbers = tracks.timeline.numbers
    numbers = numbers if first is None or not len(numbers) else numbers - numbers[0] + first
    return {
        (int(n), int(numbers[t])): tuple(tracks.tracks[n, t].tolist())
        for n, t in zip(*np.nonzero(tracks.visible), strict=True)
    }


def assert_same_positions(actual, truth):
    assert actual.keys() == truth.keys()
    for key, point in truth.items():
        assert np.abs(np.subtract(actual[key], point)).max() < TOLERANCE_PX, key


def read_table(frame):
    rows = frame[frame.visible.astype(bool)]
    return {(row.track, row.frame): (row.x, row.y) for row in rows.itertuples()}


def read_csv(path, tracks):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install ".[science]"')
    metadata = json.loads(path.read_text(encoding="utf-8").splitlines()[0].removeprefix("# "))
    assert (metadata["height"], metadata["width"]) == tracks.size and metadata["fps"] == tracks.fps
    return read_table(pd.read_csv(path, skiprows=1, keep_default_na=False))


def read_parquet(path, tracks):
    pq = pytest.importorskip("pyarrow.parquet", reason='needs pyarrow: pip install ".[science]"')
    table = pq.read_table(path)
    assert json.loads(table.schema.metadata[b"omni"])["width"] == tracks.size[1]
    return read_table(table.to_pandas())


def parse_nuke_curve(text):
    """Parse a curve into {frame: value}. `xN` sets the frame, and each value advances it by one."""
    keyframes, frame = {}, None
    for token in re.findall(r"[^\s{}]+", text):
        if token.startswith("x"):
            frame = int(token[1:])
        elif token not in ("curve", "K"):
            keyframes[frame] = float(token)
            frame += 1
    return keyframes


def parse_nuke_script(text):
    """Parse the words and braces of a Nuke script into nested lists."""
    stack = [[]]
    for token in re.findall(r'"[^"]*"|[{}]|[^\s{}"]+', text):
        if token == "{":
            stack.append([])
        elif token == "}":
            done = stack.pop()
            stack[-1].append(done)
        else:
            stack[-1].append(token)
    assert len(stack) == 1, "braces do not match"
    return stack[0]


def join_tokens(tokens):
    return " ".join(join_tokens(token) if isinstance(token, list) else token for token in tokens)


def read_nuke(path, tracks):
    _, script = path.read_text(encoding="utf-8").split("\n", 1)
    node, knobs = parse_nuke_script(script)
    (version, columns, count), header, rows = knobs[knobs.index("tracks") + 1]
    assert node == "Tracker4" and (version, columns) == ("1", "31") and len(header) == 31
    assert int(count) == len(rows) == len(tracks.tracks) and all(len(row) == 31 for row in rows)
    positions = {}
    for index, row in enumerate(rows):
        x, y, error = (parse_nuke_curve(join_tokens(row[column])) for column in (2, 3, 9))
        assert x.keys() == y.keys() == error.keys()
        positions |= {(index, frame): (x[frame], tracks.size[0] - y[frame]) for frame in x}
    return positions


def read_equalizer(path, tracks):
    lines = iter(path.read_text(encoding="utf-8").split("\n"))
    positions = {}
    for index in range(int(next(lines))):
        next(lines), next(lines)
        for _ in range(int(next(lines))):
            frame, x, y = next(lines).split()
            positions[index, int(frame)] = float(x), tracks.size[0] - float(y)
    assert list(lines) == [""]
    return positions


def read_aftereffects(path, tracks):
    text = path.read_text(encoding="utf-8")
    assert text.startswith("Adobe After Effects 8.0 Keyframe Data\n")
    assert text.endswith("End of Keyframe Data\n")
    assert f"\tSource Width\t{tracks.size[1]}\n" in text
    positions = {}
    for index, block in enumerate(re.split(r"\n\n(?=Motion|Effects)", text)[1:]):
        for row in re.findall(r"^\t(-?\d+)\t(\S+)\t(\S+)$", block, re.M):
            positions[index, int(row[0])] = float(row[1]), float(row[2])
    return positions


def read_blender(path, tracks):
    """Check the script's syntax and parse its embedded data, without running Blender."""
    text = path.read_text(encoding="utf-8")
    compile(text, str(path), "exec")
    data = json.loads(re.search(r'json.loads\(r"""\n(.*)\n"""\)', text, re.S)[1])
    height, width = tracks.size
    return {
        (index, frame): (x * width, (1 - y) * height)
        for index, (_, frames, coordinates, muted) in enumerate(data)
        for frame, (x, y), mute in zip(frames, coordinates, muted, strict=True)
        if not mute
    }


def read_colmap(path, tracks):
    """Read the keypoints, which are stored in the order of the visible tracks."""
    database = sqlite3.connect(path)
    names = [name for (name,) in database.execute("SELECT name FROM images ORDER BY image_id")]
    assert names == tracks.timeline.names.tolist()
    positions = {}
    for image, rows, columns, data in database.execute("SELECT * FROM keypoints"):
        points = np.frombuffer(data, np.float32).reshape(rows, columns)
        track_indices = np.flatnonzero(tracks.visible[:, image - 1])
        number = int(tracks.timeline.numbers[image - 1])
        positions |= {
            (int(n), number): tuple(p) for n, p in zip(track_indices, points.tolist(), strict=True)
        }
    return positions


def read_deeplabcut(path, tracks):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install ".[science]"')
    return read_bodyparts(pd.read_csv(path, header=[0, 1, 2], index_col=0))


def read_deeplabcut_h5(path, tracks):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install ".[science]"')
    return read_bodyparts(pd.read_hdf(path, "df_with_missing"))


def read_bodyparts(frame):
    """Take row t for frame t, as DeepLabCut does."""
    assert frame.index.tolist() == list(range(len(frame)))
    assert [str(level) for level in frame.columns.names][:1] == ["scorer"]
    values = frame.to_numpy(float).reshape(len(frame), -1, 3)
    return {
        (n, t): tuple(values[t, n, :2] + 0.5)
        for t in range(len(frame))
        for n in range(values.shape[1])
        if np.isfinite(values[t, n, 0])
    }


def read_tapvid(path, tracks):
    clip = pickle.loads(path.read_bytes())["omni"]
    coordinates = clip["points"] * [tracks.size[1], tracks.size[0]]
    return read_arrays(coordinates, ~clip["occluded"], tracks)


def read_cotracker(path, tracks):
    return read_prediction(path, tracks)


def read_mosca(path, tracks):
    with np.load(path) as data:
        assert data["visibility"].dtype == bool and data["tracks"].dtype == np.float32
        return read_arrays(data["tracks"].swapaxes(0, 1), data["visibility"].T, tracks)


def read_npz(path, tracks):
    loaded = Tracks.load(path)
    assert loaded.timeline.names.tolist() == tracks.timeline.names.tolist()
    assert loaded.to_bytes() == tracks.to_bytes()
    return read_prediction(path, tracks)


def read_prediction(path, tracks):
    prediction = Tracks.load(path)
    return read_arrays(prediction.tracks, prediction.visible, tracks)


def read_arrays(coordinates, visible, tracks):
    numbers = tracks.timeline.numbers.astype(int).tolist()
    return {
        (int(n), numbers[t]): tuple(coordinates[n, t].tolist())
        for n, t in zip(*np.nonzero(visible), strict=True)
    }


def read_rerun(path, tracks):
    rr = pytest.importorskip("rerun", reason='needs rerun-sdk: pip install ".[vfx]"')
    pytest.importorskip("datafusion", reason='needs datafusion: pip install "rerun-sdk[catalog]"')
    positions = {}
    with rr.server.Server(datasets={"tracks": [path]}) as server:
        data = server.client().get_dataset("tracks").filter_contents(["/video/points"])
        for _, row in data.reader(index="frame").to_pandas().iterrows():
            ids, coordinates = (
                row[f"/video/points:Points2D:{n}"] for n in ("class_ids", "positions")
            )
            for n, point in zip(ids, coordinates, strict=True):
                positions[int(n), int(row["frame"])] = tuple(point)
    return positions


def skip_without_build(name):
    if module := {"deeplabcut_h5": "tables.file", "usd": "pxr"}.get(name):
        pytest.importorskip(module, reason="needs Python 3.14")


def read_usd(path, tracks):
    pxr = pytest.importorskip("pxr", reason='needs usd-core: pip install ".[vfx]"')
    from pxr import Usd, UsdGeom

    assert pxr
    stage = Usd.Stage.Open(str(path))
    assert stage.GetFramesPerSecond() == tracks.fps
    cloud = UsdGeom.Points(stage.GetPrimAtPath("/omni/tracks"))
    positions = {}
    for number in tracks.timeline.numbers.astype(int).tolist():
        coordinates, widths = cloud.GetPointsAttr().Get(number), cloud.GetWidthsAttr().Get(number)
        for n, (point, width) in enumerate(zip(coordinates, widths, strict=True)):
            if width:
                positions[n, number] = point[0], tracks.size[0] - point[1]
    return positions


def read_zarr(path, tracks):
    zarr = pytest.importorskip("zarr", reason='needs zarr: pip install ".[science]"')
    group = zarr.open_group(str(path), mode="r")
    assert group["frame"][...].tolist() == tracks.timeline.numbers.tolist()
    return read_arrays(group["tracks"][...], group["visible"][...], tracks)


FIRST_FRAME_NUMBER = dict(equalizer=1, blender=1, aftereffects=0, deeplabcut=0, deeplabcut_h5=0)
"""Number of the first frame in formats that do not keep the source numbering."""
SUFFIX = {
    file_format.name: (
        file_format.suffixes or {"deeplabcut": (".csv",)}.get(file_format.name, (".npz",))
    )[0]
    for file_format in FORMATS
}
ROUND_TRIP_FORMATS = [
    entry.name for entry in FORMATS if entry.name not in ("cornerpin", "shape_of_motion")
]


@pytest.mark.parametrize("name", ROUND_TRIP_FORMATS)
def test_round_trip_preserves_positions_frames_and_visibility(tmp_path, name):
    skip_without_build(name)
    tracks, path = make_tracks(), tmp_path / f"tracks{SUFFIX[name]}"
    tracks.save(path, format=name)
    truth = visible_positions(tracks, FIRST_FRAME_NUMBER.get(name))
    assert_same_positions(globals()[f"read_{name}"](path, tracks), truth)
    assert [file.name for file in tmp_path.iterdir()] == [path.name], "temporary files remain"


@pytest.mark.parametrize("dense", [False, True], ids=["sparse", "dense"])
@pytest.mark.parametrize("entry", [f for f in FORMATS if f.read_as], ids=lambda entry: entry.name)
def test_omni_reads_back_what_it_writes(tmp_path, entry, dense):
    queries = np.concatenate([grid_queries((6, 10), t, 1) for t in (1, 4)])
    queries = queries if dense else queries[::17] + np.float32([0, 0.25, -0.125])
    tracks = replace(make_tracks(len(queries), 5, size=(6, 10)), query_points=queries)
    tracks.visible[0] = False
    path = tmp_path / f"tracks{SUFFIX[entry.name]}"
    tracks.save(path, format=entry.name)
    results = [load_truth(path)]
    if entry.read_as == "tracks":
        results.append(Tracks.load(path))
        assert results[-1].fps == tracks.fps
        np.testing.assert_array_equal(read_queries(path)[0], queries)
    for result in results:
        assert result.size == tracks.size
        np.testing.assert_allclose(result.tracks, tracks.tracks, rtol=0, atol=1e-5)
        np.testing.assert_array_equal(result.visible, tracks.visible)
        np.testing.assert_array_equal(result.query_points, queries)


@pytest.mark.parametrize("entry", [f for f in FORMATS if f.suffixes and f.read_as != "tracks"])
def test_other_formats_are_refused_as_tracks(entry):
    with pytest.raises(OmniError, match=r"as an \.npz"):
        Tracks.load(f"tracks{entry.suffixes[0]}")


@pytest.mark.parametrize("batched", [False, True])
def test_every_reader_accepts_occluded_in_place_of_visible(tmp_path, batched):
    tracks, path = make_tracks(), tmp_path / "other.npz"
    tracks.visible[:, 0] = True
    arrays = {"tracks": tracks.tracks, "occluded": ~tracks.visible}
    np.savez(path, size=tracks.size, **{k: v[None] if batched else v for k, v in arrays.items()})
    for result in Tracks.load(path), load_truth(path):
        np.testing.assert_array_equal(result.visible, tracks.visible)
        np.testing.assert_array_equal(result.tracks, tracks.tracks)
    np.testing.assert_array_equal(read_queries(path)[0], tracks.query_points)


def test_a_compressed_file_needs_the_memory_of_its_arrays_once(tmp_path, monkeypatch):
    tracks = make_tracks(3000)
    tracks.save(tmp_path / "small.npz", compress=True)
    size = sum(array.nbytes for array in np.load(tmp_path / "small.npz").values())
    monkeypatch.setattr("omni.runtime.memory.available_memory", lambda: 1.2 * size)
    monkeypatch.setattr("omni.runtime.archives.UNCHECKED_BYTES", 0)
    assert len(Tracks.load(tmp_path / "small.npz").tracks) == 3000
    monkeypatch.setattr("omni.runtime.memory.available_memory", lambda: 0.9 * size)
    with pytest.raises(OmniError, match="memory"):
        Tracks.load(tmp_path / "small.npz")


def test_file_larger_than_the_memory_is_mapped_and_verified(tmp_path, monkeypatch):
    tracks, path = make_tracks(300), tmp_path / "tracks.npz"
    tracks.save(path)
    content = bytearray(path.read_bytes())
    for module in ("memory", "archives"):
        monkeypatch.setattr(f"omni.runtime.{module}.available_memory", lambda: len(content) // 2)
    Tracks.load(path).save(tmp_path / "copy.npz")
    assert (tmp_path / "copy.npz").read_bytes() == content
    content[15000] ^= 1
    (tmp_path / "damaged.npz").write_bytes(content)
    with pytest.raises(OmniError, match="CRC"):
        Tracks.load(tmp_path / "damaged.npz")


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(
    points=st.integers(0, 6),
    times=st.integers(1, 6),
    first=st.integers(-3, 2000),
    size=st.tuples(st.integers(1, 5000), st.integers(1, 5000)),
    fps=st.sampled_from([12.5, 23.976, 24.0, 60.0]),
    seed=st.integers(0, 99),
    names=st.lists(NAMES, min_size=6, max_size=6, unique=True),
    visible_fraction=st.sampled_from([0, 0.5, 1]),
)
@pytest.mark.parametrize(
    "name", ["npz", "csv", "nuke", "equalizer", "blender", "deeplabcut", "colmap", "tapvid"]
)
def test_round_trip_of_arbitrary_tracks(
    tmp_path_factory, name, points, times, first, size, fps, seed, names, visible_fraction
):
    tracks = make_tracks(points, times, first, size, fps, seed)
    tracks = replace(
        tracks,
        visible=tracks.visible | (visible_fraction == 1)
        if visible_fraction
        else tracks.visible & False,
    )
    path = tmp_path_factory.mktemp("any") / f"tracks{SUFFIX[name]}"
    if find_format(path, name).supports("names"):
        tracks = tracks.with_names(names[:points])
    tracks.save(path, format=name)
    if name == "deeplabcut" and not points:
        return  # pandas cannot read a table without columns
    assert_same_positions(
        globals()[f"read_{name}"](path, tracks),
        visible_positions(tracks, FIRST_FRAME_NUMBER.get(name)),
    )


@pytest.mark.skipif(sys.platform == "win32", reason="requires byte-based file names")
def test_names_that_are_not_utf8_are_kept_or_refused(tmp_path):
    """Python represents Latin-1 file names on Linux with surrogate escapes."""
    tracks = make_tracks(2, 3)
    files = [f"\udce9.{t}.png" for t in range(3)]
    tracks = replace(tracks, timeline=replace(tracks.timeline, names=np.array(files)))
    for name in ("t.csv", "t.db"):
        with pytest.raises(OmniError, match=r"udce9\.0\.png.*UTF-8.*--images"):
            tracks.save(tmp_path / name)
    for name in ("t.npz", "t.nk"):
        with pytest.raises(OmniError, match="UTF-8.*--names"):
            tracks.save(tmp_path / name, names=["\udce9", "b"])
    assert not any(tmp_path.iterdir())

    tracks.save(tmp_path / "t.nk")  # which names no files
    tracks.save(tmp_path / "t.npz")
    assert Tracks.load(tmp_path / "t.npz").timeline.names.tolist() == files
    for t in range(3):
        Image.new("L", (200, 120)).save(tmp_path / f"é.{t}.png")
    tracks.save(tmp_path / "t.csv", images=tmp_path)
    assert "é.0.png" in (tmp_path / "t.csv").read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("numbers", "count", "expected", "programs"),
    [
        ([0, 1, 2], 5, [0, 1, 2], []),
        ([0, 1, 3], 3, [0, 1, 2], ["OpenCV"]),
        ([0, 1, 3], 4, [0, 1, 3], ["FFmpeg"]),
    ],
    ids=["no dropped frame", "an image per decoded frame", "an image per frame number"],
)
def test_images_of_a_video_with_dropped_frames(
    tmp_path, caplog, numbers, count, expected, programs
):
    tracks = make_tracks(2, 3)
    timeline = replace(Timeline.uniform(3, 24.0), numbers=np.array(numbers, float))
    for index in range(count):
        Image.new("L", (200, 120)).save(tmp_path / f"{index}.png")
    replace(tracks, timeline=timeline).save(tmp_path / "t.npz", images=tmp_path)
    assert Tracks.load(tmp_path / "t.npz").timeline.names.tolist() == [f"{k}.png" for k in expected]
    assert [name for name in ("OpenCV", "FFmpeg") if name in caplog.text] == programs


def test_frames_that_colmap_cannot_register_are_reported(tmp_path, caplog):
    tracks = replace(make_tracks(15, 4), visible=np.ones((15, 4), bool))
    tracks.save(tmp_path / "all.db")
    assert not caplog.text
    tracks.visible[0, 2] = False
    tracks.save(tmp_path / "some.db")
    assert "cannot register 1 of the 4 frames" in caplog.text


def test_colmap_uses_image_file_names(tmp_path, caplog):
    """FFmpeg names the first extracted frame 000001."""
    tracks = make_tracks(20, 4)
    tracks = replace(tracks, timeline=Timeline.uniform(6, 24.0).select_range(range(2, 6)))
    tracks.save(tmp_path / "guess.db")
    assert "--images" in caplog.text
    (tmp_path / "images").mkdir()
    for number in range(1, 7):
        Image.new("L", (200, 120)).save(tmp_path / "images" / f"{number:06d}.png")
    tracks.save(tmp_path / "t.db", images=tmp_path / "images")
    with sqlite3.connect(tmp_path / "t.db") as database:
        names = [name for (name,) in database.execute("SELECT name FROM images ORDER BY image_id")]
    assert names == [f"{number:06d}.png" for number in range(3, 7)]
    (tmp_path / "images" / "000006.png").unlink()
    with pytest.raises(OmniError, match="5 images.* frame 5"):
        tracks.save(tmp_path / "t.db", images=tmp_path / "images")


def make_corner_tracks(xy, appears=(0, 0, 0, 0)):
    """Create four tracks that move right by 5 px per frame and become visible at given frames."""
    steps = 5 * np.arange(5)[:, None] * [1, 0]
    tracks = make_tracks(4, 5)
    coordinates = (np.asarray(xy, np.float32)[:, None] + steps).astype(np.float32)
    queries = [[t, *coordinates[n, t, ::-1]] for n, t in enumerate(appears)]
    visible = np.arange(5) >= np.asarray(appears)[:, None]
    return replace(tracks, tracks=coordinates, visible=visible, query_points=np.float32(queries))


CORNERS = [[20, 30], [150, 20], [30, 90], [160, 100]]
"""Upper left, upper right, lower left, lower right."""


def export_corner_pin(path, tracks):
    """Export an After Effects corner pin and parse it into {corner name: (T, 2) positions}."""
    tracks.save(path, format="aftereffects")
    blocks = re.split(r"\n\n(?=Effects)", path.read_text(encoding="utf-8"))[1:]
    return {
        re.search(r"#1\t(.*) #\d", block)[1]: np.float32(
            [row.split()[1:] for row in re.findall(r"^\t\d+\t\S+\t\S+$", block, re.M)]
        )
        for block in blocks
    }


@pytest.mark.parametrize(
    "order", [(0, 1, 2, 3), (0, 1, 3, 2), (2, 3, 1, 0), (2, 3, 0, 1), (1, 2, 0, 3)]
)
def test_after_effects_corner_order(tmp_path, order):
    """Conventional corner orders are respected; others fall back to the screen positions."""
    tracks = make_corner_tracks([CORNERS[corner] for corner in order], appears=(0, 3, 0, 1))
    positions = export_corner_pin(tmp_path / "pin.txt", tracks)
    names = ("Upper Left", "Upper Right", "Lower Left", "Lower Right")
    for name, point in zip(names, CORNERS, strict=True):
        np.testing.assert_allclose(positions[name][:, 1], point[1], atol=TOLERANCE_PX)
        np.testing.assert_allclose(positions[name][0], point, atol=TOLERANCE_PX)


def test_rotated_corner_pin_keeps_given_order(tmp_path):
    rotated = [CORNERS[corner] for corner in (1, 3, 0, 2)]  # its upper edge is on the right
    positions = export_corner_pin(tmp_path / "pin.txt", make_corner_tracks(rotated))
    np.testing.assert_allclose(positions["Upper Left"][0], CORNERS[1], atol=TOLERANCE_PX)
    np.testing.assert_allclose(positions["Lower Left"][0], CORNERS[0], atol=TOLERANCE_PX)


def test_corner_pin_reference_frame_has_all_corners_visible(tmp_path):
    save_tracks(make_corner_tracks(CORNERS, appears=(0, 0, 3, 0)), tmp_path / "pin.nk", "cornerpin")
    _, knobs = parse_nuke_script((tmp_path / "pin.nk").read_text().split("\n", 1)[1])
    start = [list(map(float, knobs[knobs.index(f"from{corner}") + 1])) for corner in (1, 2, 3, 4)]
    expected = [[CORNERS[n][0] + 15, 120 - CORNERS[n][1]] for n in (2, 3, 1, 0)]
    np.testing.assert_allclose(start, expected, atol=TOLERANCE_PX)


def test_nuke_corner_pin_starts_at_bottom_left(tmp_path):
    tracks = make_corner_tracks([[150, 20], [30, 90], [20, 30], [160, 100]])
    save_tracks(tracks, tmp_path / "pin.nk", "cornerpin")
    _, script = (tmp_path / "pin.nk").read_text().split("\n", 1)
    node, knobs = parse_nuke_script(script)
    assert node == "CornerPin2D"
    for corner, index in enumerate((1, 3, 0, 2), 1):
        x, y = (
            parse_nuke_curve(join_tokens(curve)) for curve in knobs[knobs.index(f"to{corner}") + 1]
        )
        np.testing.assert_allclose(list(x.values()), tracks.tracks[index, :, 0], atol=TOLERANCE_PX)
        np.testing.assert_allclose(
            list(y.values()), 120 - tracks.tracks[index, :, 1], atol=TOLERANCE_PX
        )
    with pytest.raises(OmniError, match="four tracks, not 3"):
        save_tracks(tracks.subset(slice(3)), tmp_path / "pin.nk", "cornerpin")


def test_pycolmap_reads_matches(tmp_path):
    pycolmap = pytest.importorskip("pycolmap", reason="needs pycolmap: pip install pycolmap")
    tracks = make_tracks(60, 4)
    tracks.save(tmp_path / "tracks.db")
    with pycolmap.Database.open(tmp_path / "tracks.db") as database:
        images = database.read_all_images()
        assert [image.name for image in images] == tracks.timeline.names.tolist()
        matches = database.read_matches(images[0].image_id, images[2].image_id)
        first, second = (database.read_keypoints(images[k].image_id) for k in (0, 2))
    both = tracks.visible[:, 0] & tracks.visible[:, 2]
    assert len(matches) == both.sum()
    np.testing.assert_allclose(
        np.asarray(first)[matches[:, 0], :2], tracks.tracks[both, 0], atol=TOLERANCE_PX
    )
    np.testing.assert_allclose(
        np.asarray(second)[matches[:, 1], :2], tracks.tracks[both, 2], atol=TOLERANCE_PX
    )


def test_max_sigma_and_visible_only_filter_rows(tmp_path):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install ".[science]"')
    tracks = make_tracks()
    tracks.save(
        tmp_path / "t.csv", max_sigma=2.0, visible_only=True, first_frame=5, names=list("abcdefg")
    )
    table = pd.read_csv(tmp_path / "t.csv", skiprows=1)
    assert len(table) == (tracks.visible & (tracks.sigma <= 2)).sum()
    assert table.sigma.max() <= 2 and table.frame.min() >= 5 and set(table.name) <= set("abcdefg")


def test_min_confidence_hides_positions_and_needs_a_confidence(compact_file, tmp_path):
    tracks = make_tracks()
    tracks.save(tmp_path / "t.npz", min_confidence=0.6)
    visible = Tracks.load(tmp_path / "t.npz").visible
    assert (visible == (tracks.visible & (tracks.confidence >= 0.6))).all()
    assert 0 < visible.sum() < tracks.visible.sum()
    with pytest.raises(OmniError, match="no confidence"):
        Tracks.load(compact_file).save(tmp_path / "t.npz", min_confidence=0.6)


@pytest.mark.parametrize(
    "name", [f.name for f in FORMATS if not (f.extra or f.name == "shape_of_motion")]
)
def test_every_option_changes_the_file_or_is_rejected(tmp_path, name):
    tracks, path = make_tracks(4 if name == "cornerpin" else 7), tmp_path / "tracks"
    unnamed = np.full_like(tracks.timeline.names, "")
    tracks = replace(tracks, timeline=replace(tracks.timeline, names=unnamed))
    tracks.save(path, format=name)
    plain = path.read_bytes()
    options = {"first_frame": 77, "fps": 7, "max_sigma": 1e-3, "visible_only": True}
    options["names"] = list("abcdefg")[: len(tracks.tracks)]
    for option, value in options.items():
        try:
            tracks.save(path, format=name, **{option: value})
        except OmniError as error:
            assert f"leave out --{option.replace('_', '-')}" in str(error)
        else:
            assert path.read_bytes() != plain, option


@pytest.fixture
def compact_file(tmp_path):
    replace(make_tracks(2000, 50), compact=True).save(tmp_path / "compact.npz")
    return tmp_path / "compact.npz"


def test_half_precision_keeps_sigma_positive_and_finite(tmp_path):
    sigma = np.float32([[0, 1e-12, 0.3, 1e9, np.inf, np.nan]])
    replace(make_tracks(1, 6), sigma=sigma, compact=True).save(tmp_path / "t.npz")
    stored = np.load(tmp_path / "t.npz")["sigma"]
    assert stored.dtype == np.float16
    np.testing.assert_allclose(stored[0], [0, 2**-14, 0.3, 65504, np.inf, np.nan], rtol=2**-11)
    assert Tracks.load(tmp_path / "t.npz").select_times(3).covariance.max() == pytest.approx(
        65504**2
    )


def test_compact_file_is_mapped_and_copied_without_expanding(tmp_path, monkeypatch):
    compact_file = tmp_path / "compact.npz"
    replace(make_tracks(2000, 250), compact=True).save(compact_file)  # far above the read buffers
    for module in ("memory", "archives"):
        monkeypatch.setattr(f"omni.runtime.{module}.available_memory", lambda: 1000)
    monkeypatch.setattr("omni.runtime.archives._BLOCK_BYTES", 1000)
    tracemalloc.start()
    tracks = Tracks.load(compact_file)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 2000 * 250, "less than a byte per position"
    assert tracks.confidence.shape == (2000, 250) and np.isnan(tracks.visibility).all()
    tracks.save(tmp_path / "copy.npz")
    assert (tmp_path / "copy.npz").read_bytes() == compact_file.read_bytes()


def test_compact_tracks_gain_no_arrays(compact_file, tmp_path):
    tracks = Tracks.load(compact_file).subset(slice(3)).select_times(np.arange(9))
    tracks = Tracks.concatenate([make_tracks(2), tracks]).resized((240, 200))
    tracks.save(tmp_path / "t.npz")
    with np.load(tmp_path / "t.npz") as data:
        assert {name for name in data if data[name].shape[:2] == (5, 9)} == {
            "tracks",
            "visible",
            "sigma",
            "lost",
        }
    tracks.save(tmp_path / "t.csv")
    header, *rows = (line.split(",") for line in (tmp_path / "t.csv").read_text().splitlines()[1:])
    empty = {name for name, *cells in zip(header, *rows, strict=True) if not any(cells)}
    assert empty == {"visibility", "confidence", "aspect", "correlation"}


@pytest.mark.parametrize("name", ROUND_TRIP_FORMATS)
def test_compact_tracks_convert_to_every_format(compact_file, tmp_path, name):
    skip_without_build(name)
    tracks, path = Tracks.load(compact_file).subset(slice(7)), tmp_path / f"t{SUFFIX[name]}"
    tracks.save(path, format=name)
    truth = visible_positions(tracks, FIRST_FRAME_NUMBER.get(name))
    assert_same_positions(globals()[f"read_{name}"](path, tracks), truth)


def test_files_of_mosca_are_read_without_their_depth_and_queries(tmp_path):
    xyz = np.arange(18, dtype=np.float32).reshape(3, 2, 3)
    flags = np.array([[0, 1], [1, 1], [1, 0]], bool)
    np.savez_compressed(tmp_path / "t.npz", tracks=xyz, visibility=flags, queries=np.zeros((1, 3)))
    tracks = Tracks.load(tmp_path / "t.npz", size=(20, 20))
    assert tracks.tracks[1].tolist() == [[3, 4], [9, 10], [15, 16]]
    assert tracks.visible[1].tolist() == [True, True, False]
    assert tracks.query_points.tolist() == [[1, 7, 6], [0, 4, 3]]
    np.savez(tmp_path / "t.npz", tracks=xyz, visibility=flags.T)
    with pytest.raises(OmniError, match="MoSca"):
        Tracks.load(tmp_path / "t.npz", size=(20, 20))


def test_mosca_refuses_a_selection_of_times(tmp_path):
    np.savez(tmp_path / "t.npz", tracks=np.ones((3, 2, 2)), visibility=np.ones((3, 2), bool))
    tracks = Tracks.load(tmp_path / "t.npz", size=(20, 20)).select_times([2, 0])
    with pytest.raises(OmniError, match="--times"):
        tracks.save(tmp_path / "out.npz", format="mosca")


def test_resizing_transforms_the_covariance():
    tracks = replace(make_tracks(), aspect=np.float32(1.5), correlation=np.float32(0.4))
    resized = tracks.resized((3 * tracks.size[0], 2 * tracks.size[1]))
    np.testing.assert_allclose(resized.covariance, tracks.covariance * [[4, 6], [6, 9]], rtol=1e-5)


def resample_tracks(tracks, times):
    """Resample tracks at arbitrary times, using the position in the preceding frame."""
    picked = tracks.select_times(np.floor(times).astype(int))
    return replace(picked, timeline=tracks.timeline.at(times))


@pytest.mark.parametrize("times", [[0, 2, 4], [3, 4, 7], [5], [4, 3, 0]])
@pytest.mark.parametrize(
    "name", ["nuke", "equalizer", "blender", "aftereffects", "deeplabcut", "deeplabcut_h5"]
)
def test_frame_subset_keeps_source_numbers(tmp_path, name, times):
    tracks, path = make_tracks(), tmp_path / "tracks"
    resample_tracks(tracks, times).save(path, format=name)
    first = FIRST_FRAME_NUMBER.get(name, 1001)
    truth = visible_positions(tracks, first)
    truth = {key: point for key, point in truth.items() if key[1] - first in times}
    assert_same_positions(globals()[f"read_{name}"](path, tracks), truth)


@pytest.mark.parametrize(
    "name", ["nuke", "cornerpin", "equalizer", "aftereffects", "blender", "colmap", "deeplabcut"]
)
def test_integer_frame_formats_reject_fractional_and_repeated_times(tmp_path, name):
    for times, message in (
        ([0, 0.5, 1, 1.5, 2], r"time 0\.5.* \.npz"),
        ([0.5, 1.5], r"time 0\.5 lies between"),
        ([0, 1, 1], "time 1 is repeated"),
    ):
        with pytest.raises(OmniError, match=message):
            resample_tracks(make_tracks(4), times).save(tmp_path / "tracks", format=name)
    assert not list(tmp_path.iterdir())


def test_deeplabcut_gets_empty_rows_for_skipped_frames(tmp_path):
    tracks = replace(make_tracks(1, 2), timeline=Timeline.uniform(9).select_range(range(2, 5, 2)))
    tracks.save(tmp_path / "t.csv", format="deeplabcut")
    rows = (tmp_path / "t.csv").read_text().splitlines()[3:]
    assert [row for row in rows if row.endswith(",,,0.0")] == [f"{t},,,0.0" for t in (0, 1, 3)]
    assert len(rows) == 5
    with pytest.raises(OmniError, match="no frame -1"):
        tracks.save(tmp_path / "t.csv", format="deeplabcut", first_frame=-3)


@pytest.mark.parametrize("name", ["cotracker", "tapvid"])
def test_queries_count_the_rows_of_formats_without_frame_numbers(tmp_path, caplog, name):
    tracks = replace(make_tracks(2), visible=np.ones((2, 9), bool))
    tracks.query_points[0] = 4, *tracks.tracks[0, 4, ::-1]
    tracks.save(path := tmp_path / f"t{SUFFIX[name]}", format=name)
    assert not caplog.text
    tracks.select_times([2, 4, 6]).save(path, format=name)
    assert "frames 1003 to 1007 in steps of 2" in caplog.text
    expected = [[1, *tracks.tracks[0, 4, ::-1]], [0, *tracks.tracks[1, 2, ::-1]]]
    np.testing.assert_allclose(load_truth(path).query_points, expected, atol=TOLERANCE_PX)


def test_colmap_gets_the_geometry_of_each_pair(tmp_path):
    """A camera moves sideways past points at several depths, then rests, and then all coincide."""
    tracks = replace(make_tracks(60, 4), visible=np.ones((60, 4), bool))
    xy = tracks.tracks
    xy[:, 1] = xy[:, 2] = 1.1 * xy[:, 0] + np.linspace(0, 30, 60)[:, None] * (1, 0.5)
    xy[:, 3] = 7
    tracks.save(tmp_path / "t.db")
    with closing(sqlite3.connect(tmp_path / "t.db")) as database:
        pairs = database.execute("SELECT config, F, H FROM two_view_geometries").fetchall()
    assert [pairs[k][0] for k in (0, 3)] == [3, 6]
    assert all(fundamental for config, fundamental, _ in pairs if config == 3)
    first, second = (np.c_[xy[:, t], np.ones(60)] for t in (0, 1))
    lines = first @ np.frombuffer(pairs[0][1]).reshape(3, 3).T
    assert np.abs((lines * second).sum(1) / np.hypot(*lines.T[:2])).max() < 0.01
    homography = np.frombuffer(pairs[3][2]).reshape(3, 3)
    np.testing.assert_allclose(homography / homography[2, 2], np.eye(3), atol=1e-3)


def test_npz_csv_and_usd_keep_fractional_times(tmp_path):
    tracks = resample_tracks(make_tracks(), [0, 0.5, 1])
    tracks.save(tmp_path / "t.npz")
    assert Tracks.load(tmp_path / "t.npz").timeline.numbers.tolist() == [1001, 1001.5, 1002]
    tracks.save(tmp_path / "t.csv")
    assert "\n0,1001.5," in (tmp_path / "t.csv").read_text()
    pytest.importorskip("pxr", reason='needs usd-core: pip install ".[vfx]"')
    from pxr import Usd, UsdGeom

    tracks.save(tmp_path / "t.usdc")
    stage = Usd.Stage.Open(str(tmp_path / "t.usdc"))
    points = UsdGeom.Points(stage.GetPrimAtPath("/omni/tracks")).GetPointsAttr()
    assert points.GetTimeSamples() == [1001, 1001.5, 1002]


def test_broken_plugin_does_not_affect_other_formats(tmp_path, monkeypatch):
    (tmp_path / "stillformat.py").write_text(
        "def export_still(tracks, names, path):\n    path.write_text(' '.join(names))\n\n"
        "export_still.suffixes = ('.still',)\n"
    )
    (tmp_path / "brokenformat.py").write_text("import absent_library\n")
    info = tmp_path / "stillformat-1.0.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: stillformat\nVersion: 1.0\n")
    (info / "entry_points.txt").write_text(
        "[omni.tracks]\nbroken = brokenformat:write\nstill = stillformat:export_still\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    tracks = make_tracks(2)
    tracks.save(tmp_path / "t.npz")
    for path, format in (("t.still", ""), ("t.other", "still")):
        tracks.save(tmp_path / path, format=format)
        assert (tmp_path / path).read_text() == "track_0 track_1"
    reason = r"the format broken \(brokenformat:write\) could not be loaded \(ModuleNotFoundError: "
    for path, format in (("t.other", "broken"), ("t.json", "")):
        with pytest.raises(OmniError, match=reason):
            tracks.save(tmp_path / path, format=format)
    with pytest.raises(OmniError, match="--format 'maya'.* npz, .*, broken, still"):
        tracks.save(tmp_path / "t.npz", format="maya")


def test_pandas_and_xarray_conversions(tmp_path):
    pytest.importorskip("pandas", reason='needs pandas: pip install ".[science]"')
    pytest.importorskip("xarray", reason='needs xarray: pip install ".[science]"')
    tracks = make_tracks()
    assert_same_positions(read_table(tracks.to_pandas()), visible_positions(tracks))
    data = tracks.to_xarray()
    np.testing.assert_array_equal(data.tracks.sel(track=3), tracks.tracks[3])
    assert data.frame.values.tolist() == tracks.timeline.numbers.tolist()
    assert "7 tracks" in tracks._repr_html_()


def test_invalid_export_fails_before_creating_files(tmp_path, monkeypatch):
    tracks = make_tracks()
    for path, options, message in (
        ("t.json", {}, r"t\.json.* --format"),
        ("t.npz", {"format": "maya"}, "unknown --format 'maya'"),
        ("t.csv", {"names": ["a"]}, "1 names for 7 tracks"),
    ):
        with pytest.raises(OmniError, match=message):
            tracks.save(tmp_path / path, **options)
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    monkeypatch.delitem(sys.modules, "omni.io.tracks.parquet", raising=False)
    with pytest.raises(OmniError, match=r'pyarrow.* "\.\[science\]"'):
        tracks.save(tmp_path / "t.parquet")
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["csv", "nuke", "equalizer"])
def test_large_export_has_bounded_memory(tmp_path, name):
    tracks = make_tracks(10_000, 2)
    tracemalloc.start()
    tracks.save(tmp_path / "many", format=name)
    _, peak = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak < 30e6
    with open(tmp_path / "many", encoding="utf-8") as file:
        assert sum(1 for _ in file) > 10_000


def test_a_failed_write_leaves_the_old_file(tmp_path, monkeypatch):
    import omni.io.tracks.csv as writer

    path = tmp_path / "t.csv"
    path.write_text("old")

    def raise_disk_full(tracks, names):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(writer, "iter_table_chunks", raise_disk_full)
    with pytest.raises(OmniError, match="No space left"):
        make_tracks().save(path)
    assert path.read_text() == "old" and len(list(tmp_path.iterdir())) == 1
