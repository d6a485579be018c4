"""Every format is read back by its own library, or by a parser written for the test."""

import json
import pickle
import re
import sqlite3
import tracemalloc
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from PIL import Image

from omni.core.timeline import Timeline
from omni.errors import OmniError
from omni.evaluation.truth import load_prediction
from omni.io.tracks.api import Tracks
from omni.io.tracks.registry import FORMATS, find_format, save_tracks

EXACT = 1e-3
"""Pixels between what is written and what is read."""
NAMES = st.text(st.characters(exclude_categories=("Cs", "Cc")), min_size=1, max_size=12)


def make_tracks(points=7, times=9, first=1001, size=(120, 200), fps=24.0, seed=0):
    """Random tracks, a third of them hidden, of numbered plates."""
    rng = np.random.default_rng(seed)
    xy = rng.uniform(-5, max(size) + 5, (points, times, 2)).astype(np.float32)
    visible = rng.random((points, times)) > 0.3
    query = (
        np.column_stack([np.zeros(points), *xy[:, 0, ::-1].T]) if times else np.zeros((points, 3))
    )
    counted = np.arange(times, dtype=np.float64)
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
            Timeline.uniform(times, fps), numbers=counted + first, names=names, first=first
        ),
    )


def expected(tracks, first=None):
    """{(track, frame): (x, y)} of all visible positions."""
    numbers = tracks.timeline.numbers
    numbers = numbers if first is None or not len(numbers) else numbers - numbers[0] + first
    return {
        (int(n), int(numbers[t])): tuple(tracks.tracks[n, t].tolist())
        for n, t in zip(*np.nonzero(tracks.visible), strict=True)
    }


def assert_same(found, truth):
    assert found.keys() == truth.keys()
    for key, place in truth.items():
        assert np.abs(np.subtract(found[key], place)).max() < EXACT, key


def read_table(frame):
    rows = frame[frame.visible.astype(bool)]
    return {(row.track, row.frame): (row.x, row.y) for row in rows.itertuples()}


def read_csv(path, tracks):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install "omni-motion[science]"')
    facts = json.loads(path.read_text(encoding="utf-8").splitlines()[0].removeprefix("# "))
    assert (facts["height"], facts["width"]) == tracks.size and facts["fps"] == tracks.fps
    return read_table(pd.read_csv(path, skiprows=1, keep_default_na=False))


def read_parquet(path, tracks):
    pq = pytest.importorskip(
        "pyarrow.parquet", reason='needs pyarrow: pip install "omni-motion[science]"'
    )
    table = pq.read_table(path)
    assert json.loads(table.schema.metadata[b"omni"])["width"] == tracks.size[1]
    return read_table(table.to_pandas())


def nuke_curve(text):
    """{frame: value} of a Nuke curve: `x` sets the frame, every value moves on by one."""
    found, frame = {}, None
    for part in re.findall(r"[^\s{}]+", text):
        if part.startswith("x"):
            frame = int(part[1:])
        elif part not in ("curve", "K"):
            found[frame] = float(part)
            frame += 1
    return found


def nuke_rows(text):
    """Words and braces of a Nuke script as nested lists."""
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


def flat(part):
    return " ".join(flat(one) if isinstance(one, list) else one for one in part)


def read_nuke(path, tracks):
    _, script = path.read_text(encoding="utf-8").split("\n", 1)
    node, knobs = nuke_rows(script)
    (one, columns, count), header, rows = knobs[knobs.index("tracks") + 1]
    assert node == "Tracker4" and (one, columns) == ("1", "31") and len(header) == 31
    assert int(count) == len(rows) == len(tracks.tracks) and all(len(row) == 31 for row in rows)
    found = {}
    for index, row in enumerate(rows):
        x, y, error = (nuke_curve(flat(row[column])) for column in (2, 3, 9))
        assert x.keys() == y.keys() == error.keys()
        found |= {(index, frame): (x[frame], tracks.size[0] - y[frame]) for frame in x}
    return found


def read_equalizer(path, tracks):
    lines = iter(path.read_text(encoding="utf-8").split("\n"))
    found = {}
    for index in range(int(next(lines))):
        next(lines), next(lines)
        for _ in range(int(next(lines))):
            frame, x, y = next(lines).split()
            found[index, int(frame)] = float(x), tracks.size[0] - float(y)
    assert list(lines) == [""]
    return found


def read_aftereffects(path, tracks):
    text = path.read_text(encoding="utf-8")
    assert text.startswith("Adobe After Effects 8.0 Keyframe Data\n")
    assert text.endswith("End of Keyframe Data\n")
    assert f"\tSource Width\t{tracks.size[1]}\n" in text
    found = {}
    for index, block in enumerate(re.split(r"\n\n(?=Motion|Effects)", text)[1:]):
        for row in re.findall(r"^\t(-?\d+)\t(\S+)\t(\S+)$", block, re.M):
            found[index, int(row[0])] = float(row[1]), float(row[2])
    return found


def read_blender(path, tracks):
    """Runs the script with a stand-in for the few calls it makes; see also the test with bpy."""
    text = path.read_text(encoding="utf-8")
    compile(text, str(path), "exec")
    data = json.loads(re.search(r'json.loads\(r"""\n(.*)\n"""\)', text, re.S)[1])
    height, width = tracks.size
    return {
        (index, frame): (x * width, (1 - y) * height)
        for index, (_, frames, places, hidden) in enumerate(data)
        for frame, (x, y), mute in zip(frames, places, hidden, strict=True)
        if not mute
    }


def read_colmap(path, tracks):
    """Keypoints, told apart by the matches between frames."""
    database = sqlite3.connect(path)
    names = [name for (name,) in database.execute("SELECT name FROM images ORDER BY image_id")]
    assert names == tracks.timeline.names.tolist()
    found = {}
    for image, rows, columns, data in database.execute("SELECT * FROM keypoints"):
        points = np.frombuffer(data, np.float32).reshape(rows, columns)
        shown = np.flatnonzero(tracks.visible[:, image - 1])
        number = int(tracks.timeline.numbers[image - 1])
        found |= {(int(n), number): tuple(p) for n, p in zip(shown, points.tolist(), strict=True)}
    return found


def read_deeplabcut(path, tracks):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install "omni-motion[science]"')
    return read_bodyparts(pd.read_csv(path, header=[0, 1, 2], index_col=0))


def read_deeplabcut_h5(path, tracks):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install "omni-motion[science]"')
    pytest.importorskip("tables", reason='needs tables: pip install "omni-motion[science]"')
    return read_bodyparts(pd.read_hdf(path, "df_with_missing"))


def read_bodyparts(frame):
    assert [str(level) for level in frame.columns.names][:1] == ["scorer"]
    values = frame.to_numpy(float).reshape(len(frame), -1, 3)
    return {
        (n, int(number)): tuple(values[t, n, :2] + 0.5)
        for t, number in enumerate(frame.index)
        for n in range(values.shape[1])
        if np.isfinite(values[t, n, 0])
    }


def read_tapvid(path, tracks):
    clip = pickle.loads(path.read_bytes())["omni"]
    places = clip["points"] * [tracks.size[1], tracks.size[0]]
    return read_arrays(places, ~clip["occluded"], tracks)


def read_cotracker(path, tracks):
    return read_prediction(path, tracks)


def read_npz(path, tracks):
    found = Tracks.load(path)
    assert found.timeline.names.tolist() == tracks.timeline.names.tolist()
    assert found.to_bytes() == tracks.to_bytes()
    return read_prediction(path, tracks)


def read_prediction(path, tracks):
    found = load_prediction(path)
    return read_arrays(found.tracks, found.visible, tracks)


def read_arrays(places, visible, tracks):
    numbers = tracks.timeline.numbers.astype(int).tolist()
    return {
        (int(n), numbers[t]): tuple(places[n, t].tolist())
        for n, t in zip(*np.nonzero(visible), strict=True)
    }


def read_rerun(path, tracks):
    rr = pytest.importorskip("rerun", reason='needs rerun-sdk: pip install "omni-motion[vfx]"')
    pytest.importorskip("datafusion", reason='needs datafusion: pip install "rerun-sdk[catalog]"')
    found = {}
    with rr.server.Server(datasets={"tracks": [path]}) as server:
        data = server.client().get_dataset("tracks").filter_contents(["/video/points"])
        for _, row in data.reader(index="frame").to_pandas().iterrows():
            ids, places = (row[f"/video/points:Points2D:{n}"] for n in ("class_ids", "positions"))
            for n, place in zip(ids, places, strict=True):
                found[int(n), int(row["frame"])] = tuple(place)
    return found


def read_usd(path, tracks):
    pxr = pytest.importorskip("pxr", reason='needs usd-core: pip install "omni-motion[vfx]"')
    from pxr import Usd, UsdGeom

    assert pxr
    stage = Usd.Stage.Open(str(path))
    assert stage.GetFramesPerSecond() == tracks.fps
    cloud = UsdGeom.Points(stage.GetPrimAtPath("/omni/tracks"))
    found = {}
    for number in tracks.timeline.numbers.astype(int).tolist():
        places, widths = cloud.GetPointsAttr().Get(number), cloud.GetWidthsAttr().Get(number)
        for n, (place, width) in enumerate(zip(places, widths, strict=True)):
            if width:
                found[n, number] = place[0], tracks.size[0] - place[1]
    return found


def read_zarr(path, tracks):
    zarr = pytest.importorskip("zarr", reason='needs zarr: pip install "omni-motion[science]"')
    group = zarr.open_group(str(path), mode="r")
    assert group["frame"][...].tolist() == tracks.timeline.numbers.tolist()
    return read_arrays(group["tracks"][...], group["visible"][...], tracks)


FIRST = dict(equalizer=1, blender=1, aftereffects=0, deeplabcut=0, deeplabcut_h5=0)
"""What programs call the first frame that do not count as the plate does."""
SUFFIX = {
    one.name: (one.suffixes or {"deeplabcut": (".csv",)}.get(one.name, (".npz",)))[0]
    for one in FORMATS
}
NAMED = [one.name for one in FORMATS if one.name != "cornerpin"]


@pytest.mark.parametrize("name", NAMED)
def test_tracks_come_back_with_their_frames_and_hidden_points_hidden(tmp_path, name):
    tracks, path = make_tracks(), tmp_path / f"tracks{SUFFIX[name]}"
    tracks.save(path, format=name)
    truth = expected(tracks, FIRST.get(name))
    assert_same(globals()[f"read_{name}"](path, tracks), truth)
    assert [file.name for file in tmp_path.iterdir()] == [path.name], "something was left behind"


@settings(max_examples=25, deadline=None)
@given(
    points=st.integers(0, 6),
    times=st.integers(1, 6),
    first=st.integers(-3, 2000),
    size=st.tuples(st.integers(1, 5000), st.integers(1, 5000)),
    fps=st.sampled_from([12.5, 23.976, 24.0, 60.0]),
    seed=st.integers(0, 99),
    names=st.lists(NAMES, min_size=6, max_size=6, unique=True),
    shown=st.sampled_from([0, 0.5, 1]),
)
@pytest.mark.parametrize(
    "name", ["npz", "csv", "nuke", "equalizer", "blender", "deeplabcut", "colmap", "tapvid"]
)
def test_any_tracks_come_back(
    tmp_path_factory, name, points, times, first, size, fps, seed, names, shown
):
    tracks = make_tracks(points, times, first, size, fps, seed)
    tracks = replace(
        tracks, visible=tracks.visible | (shown == 1) if shown else tracks.visible & False
    )
    path = tmp_path_factory.mktemp("any") / f"tracks{SUFFIX[name]}"
    tracks.save(
        path,
        format=name,
        names=names[:points] if find_format(path, name).supports("names") else None,
    )
    if name == "deeplabcut" and not points:
        return  # pandas reads no table without columns
    assert_same(globals()[f"read_{name}"](path, tracks), expected(tracks, FIRST.get(name)))


def test_names_that_are_no_unicode_can_be_written(tmp_path):
    """Linux keeps the bytes of names, here Latin-1; Python hands them on as surrogates."""
    pytest.importorskip("zarr", reason='needs zarr: pip install "omni-motion[science]"')
    tracks = make_tracks(2, 3)
    files = np.array([f"\udce9.{t}.png" for t in range(3)])
    tracks = replace(tracks, timeline=replace(tracks.timeline, names=files))
    for name in ("csv", "colmap", "parquet", "zarr", "usd", "nuke"):
        path = tmp_path / f"t{SUFFIX[name]}"
        tracks.save(path, names=["\udce9", "b"] if find_format(path).supports("names") else None)
    assert "é.0.png" in (tmp_path / "t.csv").read_text(encoding="utf-8")


def test_colmap_gets_the_names_of_the_pictures_that_are_there(tmp_path, caplog):
    """FFmpeg calls the first frame of a video 000001."""
    tracks = make_tracks(20, 4)
    tracks = replace(tracks, timeline=Timeline.uniform(6, 24.0).select_range(range(2, 6)))
    tracks.save(tmp_path / "guess.db")
    assert "--images" in caplog.text
    (tmp_path / "pictures").mkdir()
    for number in range(1, 7):
        Image.new("L", (200, 120)).save(tmp_path / "pictures" / f"{number:06d}.png")
    tracks.save(tmp_path / "t.db", images=tmp_path / "pictures")
    with sqlite3.connect(tmp_path / "t.db") as database:
        names = [name for (name,) in database.execute("SELECT name FROM images ORDER BY image_id")]
    assert names == [f"{number:06d}.png" for number in range(3, 7)]
    (tmp_path / "pictures" / "000006.png").unlink()
    with pytest.raises(OmniError, match="holds 5 pictures, but the tracks reach frame 5"):
        tracks.save(tmp_path / "t.db", images=tmp_path / "pictures")


def four_corners(xy, appears=(0, 0, 0, 0)):
    """Tracks of four points that move right by 5 pixels a frame, each seen from a frame on."""
    steps = 5 * np.arange(5)[:, None] * [1, 0]
    tracks = make_tracks(4, 5)
    places = (np.asarray(xy, np.float32)[:, None] + steps).astype(np.float32)
    queries = [[t, *places[n, t, ::-1]] for n, t in enumerate(appears)]
    visible = np.arange(5) >= np.asarray(appears)[:, None]
    return replace(tracks, tracks=places, visible=visible, query_points=np.float32(queries))


LYING = [[20, 30], [150, 20], [30, 90], [160, 100]]
"""Upper left, upper right, lower left, lower right."""


def pinned(path, tracks):
    """{corner: places (T, 2)} of After Effects' corner pin."""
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
def test_after_effects_pins_the_corners_as_they_were_given(tmp_path, order):
    """Row by row or around, from the upper or the lower left one; in disorder as they lie."""
    tracks = four_corners([LYING[corner] for corner in order], appears=(0, 3, 0, 1))
    found = pinned(tmp_path / "pin.txt", tracks)
    names = ("Upper Left", "Upper Right", "Lower Left", "Lower Right")
    for name, place in zip(names, LYING, strict=True):
        np.testing.assert_allclose(found[name][:, 1], place[1], atol=EXACT)
        np.testing.assert_allclose(found[name][0], place, atol=EXACT)


def test_a_picture_lying_on_its_side_is_pinned_as_it_was_given(tmp_path):
    turned = [LYING[corner] for corner in (1, 3, 0, 2)]  # its upper edge is on the right
    found = pinned(tmp_path / "pin.txt", four_corners(turned))
    np.testing.assert_allclose(found["Upper Left"][0], LYING[1], atol=EXACT)
    np.testing.assert_allclose(found["Lower Left"][0], LYING[0], atol=EXACT)


def test_a_corner_pin_starts_from_one_moment_though_a_corner_appears_later(tmp_path):
    save_tracks(four_corners(LYING, appears=(0, 0, 3, 0)), tmp_path / "pin.nk", "cornerpin")
    _, knobs = nuke_rows((tmp_path / "pin.nk").read_text().split("\n", 1)[1])
    start = [list(map(float, knobs[knobs.index(f"from{corner}") + 1])) for corner in (1, 2, 3, 4)]
    expected = [[LYING[n][0] + 15, 120 - LYING[n][1]] for n in (2, 3, 1, 0)]
    np.testing.assert_allclose(start, expected, atol=EXACT)


def test_a_corner_pin_follows_its_four_tracks_from_the_bottom_left(tmp_path):
    tracks = four_corners([[150, 20], [30, 90], [20, 30], [160, 100]])
    save_tracks(tracks, tmp_path / "pin.nk", "cornerpin")
    _, script = (tmp_path / "pin.nk").read_text().split("\n", 1)
    node, knobs = nuke_rows(script)
    assert node == "CornerPin2D"
    for corner, index in enumerate((1, 3, 0, 2), 1):
        x, y = (nuke_curve(flat(curve)) for curve in knobs[knobs.index(f"to{corner}") + 1])
        np.testing.assert_allclose(list(x.values()), tracks.tracks[index, :, 0], atol=EXACT)
        np.testing.assert_allclose(list(y.values()), 120 - tracks.tracks[index, :, 1], atol=EXACT)
    with pytest.raises(OmniError, match="four tracks, not 3"):
        save_tracks(tracks.subset(slice(3)), tmp_path / "pin.nk", "cornerpin")


def test_blender_itself_adds_the_tracks(tmp_path):
    bpy = pytest.importorskip("bpy", reason="needs bpy, Blender as a module: pip install bpy")
    from omni.io.video.writing import write_video

    tracks, clip = make_tracks(), tmp_path / "clip.mp4"
    height, width = tracks.size
    # Blender keeps markers within the frame, as visible points are.
    tracks = replace(tracks, tracks=np.clip(tracks.tracks, 0, (width, height)))
    write_video(clip, iter(np.zeros((9, height, width, 3), np.uint8)), 24.0)
    tracks.save(tmp_path / "tracks.py")
    loaded = bpy.data.movieclips.load(str(clip))
    exec(compile((tmp_path / "tracks.py").read_text(), "tracks.py", "exec"), {"__name__": "script"})
    found = {
        (n, marker.frame): (marker.co[0] * width, (1 - marker.co[1]) * height)
        for n, track in enumerate(loaded.tracking.tracks)
        for marker in track.markers
        if not marker.mute
    }
    assert_same(found, expected(tracks, 1))


def test_colmap_itself_reads_the_matches(tmp_path):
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
        np.asarray(first)[matches[:, 0], :2], tracks.tracks[both, 0], atol=EXACT
    )
    np.testing.assert_allclose(
        np.asarray(second)[matches[:, 1], :2], tracks.tracks[both, 2], atol=EXACT
    )


def test_uncertain_positions_are_hidden_and_hidden_ones_left_out_where_asked_for(tmp_path):
    pd = pytest.importorskip("pandas", reason='needs pandas: pip install "omni-motion[science]"')
    tracks = make_tracks()
    tracks.save(
        tmp_path / "t.csv", max_sigma=2.0, visible_only=True, first_frame=5, names=list("abcdefg")
    )
    table = pd.read_csv(tmp_path / "t.csv", skiprows=1)
    assert len(table) == (tracks.visible & (tracks.sigma <= 2)).sum()
    assert table.sigma.max() <= 2 and table.frame.min() >= 5 and set(table.name) <= set("abcdefg")


@pytest.mark.parametrize("name", [format.name for format in FORMATS if not format.extra])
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


def test_resizing_transforms_the_covariance():
    tracks = replace(make_tracks(), aspect=np.float32(1.5), correlation=np.float32(0.4))
    resized = tracks.resized((3 * tracks.size[0], 2 * tracks.size[1]))
    np.testing.assert_allclose(resized.covariance, tracks.covariance * [[4, 6], [6, 9]], rtol=1e-5)


def at_times(tracks, times):
    """The tracks at other times; positions are those of the frames before."""
    picked = tracks.select_times(np.floor(times).astype(int))
    return replace(picked, timeline=tracks.timeline.at(times))


@pytest.mark.parametrize("times", [[0, 2, 4], [3, 4, 7], [5], [4, 3, 0]])
@pytest.mark.parametrize("name", ["nuke", "equalizer", "blender", "aftereffects"])
def test_some_frames_keep_the_numbers_they_have_among_all(tmp_path, name, times):
    tracks, path = make_tracks(), tmp_path / "tracks"
    at_times(tracks, times).save(path, format=name)
    first = FIRST.get(name, 1001)
    truth = expected(tracks, first)
    truth = {key: place for key, place in truth.items() if key[1] - first in times}
    assert_same(globals()[f"read_{name}"](path, tracks), truth)


@pytest.mark.parametrize(
    "name", ["nuke", "cornerpin", "equalizer", "aftereffects", "blender", "colmap", "deeplabcut"]
)
def test_programs_that_count_whole_frames_get_no_others(tmp_path, name):
    for times, message in (
        ([0, 0.5, 1, 1.5, 2], r"time 0\.5 lies between two frames: .* write \.npz"),
        ([0.5, 1.5], r"time 0\.5 lies between"),
        ([0, 1, 1], "time 1 is there twice"),
    ):
        with pytest.raises(OmniError, match=message):
            at_times(make_tracks(4), times).save(tmp_path / "tracks", format=name)
    assert not list(tmp_path.iterdir())


def test_other_files_keep_times_between_frames(tmp_path):
    tracks = at_times(make_tracks(), [0, 0.5, 1])
    tracks.save(tmp_path / "t.npz")
    assert Tracks.load(tmp_path / "t.npz").timeline.numbers.tolist() == [1001, 1001.5, 1002]
    tracks.save(tmp_path / "t.csv")
    assert "\n0,1001.5," in (tmp_path / "t.csv").read_text()
    pytest.importorskip("pxr", reason='needs usd-core: pip install "omni-motion[vfx]"')
    from pxr import Usd, UsdGeom

    tracks.save(tmp_path / "t.usdc")
    stage = Usd.Stage.Open(str(tmp_path / "t.usdc"))
    points = UsdGeom.Points(stage.GetPrimAtPath("/omni/tracks")).GetPointsAttr()
    assert points.GetTimeSamples() == [1001, 1001.5, 1002]


def test_packages_offer_formats_and_a_broken_one_stops_no_other(tmp_path, monkeypatch):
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
    with pytest.raises(OmniError, match="no format 'maya': choose one of npz, .*, broken, still"):
        tracks.save(tmp_path / "t.npz", format="maya")


def test_tables_in_python_hold_the_same(tmp_path):
    pytest.importorskip("pandas", reason='needs pandas: pip install "omni-motion[science]"')
    pytest.importorskip("xarray", reason='needs xarray: pip install "omni-motion[science]"')
    tracks = make_tracks()
    assert_same(read_table(tracks.to_pandas()), expected(tracks))
    data = tracks.to_xarray()
    np.testing.assert_array_equal(data.tracks.sel(track=3), tracks.tracks[3])
    assert data.frame.values.tolist() == tracks.timeline.numbers.tolist()
    assert "7 tracks" in tracks._repr_html_()


def test_what_cannot_be_written_is_one_sentence_before_any_file(tmp_path, monkeypatch):
    tracks = make_tracks()
    for path, options, message in (
        ("t.json", {}, r"t\.json has no extension of a known format"),
        ("t.npz", {"format": "maya"}, "there is no format 'maya'"),
        ("t.csv", {"names": ["a"]}, "1 names for 7 tracks"),
    ):
        with pytest.raises(OmniError, match=message):
            tracks.save(tmp_path / path, **options)
    monkeypatch.setitem(__import__("sys").modules, "pyarrow", None)
    monkeypatch.delitem(__import__("sys").modules, "omni.io.tracks.parquet", raising=False)
    with pytest.raises(OmniError, match=r'needs pyarrow.*: pip install "omni-motion\[science\]"'):
        tracks.save(tmp_path / "t.parquet")
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["csv", "nuke", "equalizer"])
def test_many_tracks_take_little_more_memory_than_themselves(tmp_path, name):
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

    def failing(tracks, names):
        raise OSError(28, "No space left on device")

    monkeypatch.setattr(writer, "rows", failing)
    with pytest.raises(OmniError, match="No space left"):
        make_tracks().save(path)
    assert path.read_text() == "old" and len(list(tmp_path.iterdir())) == 1
