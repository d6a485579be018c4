"""What leaves a run, used as the programs that it is for use it."""

import subprocess
import sys

import cv2
import numpy as np
import OpenImageIO as oiio
import pytest
from footage import SIZE
from PIL import Image

import omni
from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_queries
from omni.pipeline.exports import export, export_maps
from omni.pipeline.previews import draw
from omni.pipeline.queries import cover_video, parse_points

pytestmark = pytest.mark.slow


def frames(run):
    folder = run.folder.parent / "plate"
    return [np.array(Image.open(path)).astype(np.float32) for path in sorted(folder.iterdir())]


def read_exr(path):
    source = oiio.ImageInput.open(str(path))
    names = source.spec().channelnames
    return dict(zip(names, np.moveaxis(source.read_image("float"), -1, 0), strict=True))


def warped(picture, x, y):
    """A picture sampled at places in pixels, whose centres are half integers."""
    places = (x - 0.5).astype(np.float32), (y - 0.5).astype(np.float32)
    return cv2.remap(picture, *places, cv2.INTER_LINEAR)


def difference(first, second, where):
    return np.abs(first - second).mean(-1)[where].mean()


@pytest.mark.parametrize("kind", ["stmap", "stmap_back"])
def test_an_stmap_lays_the_plate_on_the_reference_and_back(plate_run, tmp_path, kind):
    written = export_maps(
        plate_run.folder, tmp_path / "st.####.exr", kind, 1003, 2 if kind == "stmap" else None
    )
    assert [path.name for path in written] == [f"st.{1001 + t}.exr" for t in range(8)]
    plate = frames(plate_run)
    for t in (0, 7):
        maps = read_exr(written[t])
        x, y = maps["R"] * SIZE[1], (1 - maps["G"]) * SIZE[0]
        source, target = (plate[t], plate[2]) if kind == "stmap" else (plate[2], plate[t])
        seen = maps["A"] > 0.5
        assert 0.6 < seen.mean() <= 1
        before, after = (
            difference(source, target, seen),
            difference(warped(source, x, y), target, seen),
        )
        assert after < before / 3, (t, before, after)


def test_motion_vectors_lead_to_the_next_frame_and_back(plate_run, tmp_path):
    written = export_maps(plate_run.folder, tmp_path / "m.%04d.exr", "motion")
    plate, (row, column) = frames(plate_run), np.indices(SIZE) + 0.5
    for name, other in (("forward", 4), ("backward", 2)):
        maps = read_exr(written[3])
        x, y = column + maps[f"{name}.u"], row - maps[f"{name}.v"]
        seen = (x > 0) & (x < SIZE[1]) & (y > 0) & (y < SIZE[0])
        after = difference(warped(plate[other], x, y), plate[3], seen)
        assert after < difference(plate[other], plate[3], seen) / 3
    assert not read_exr(written[7])["forward.u"].any()


def test_sigma_and_visibility_are_maps_of_one_channel(plate_run, tmp_path):
    for kind in ("sigma", "visibility"):
        written = export_maps(plate_run.folder, tmp_path / f"{kind}.#.exr", kind, grid=8)
        (values,) = read_exr(written[4]).values()
        assert values.shape == SIZE and values.min() >= 0
    with pytest.raises(OmniError, match="no frame 5: the video has 1001 to 1008"):
        export_maps(plate_run.folder, tmp_path / "s.#.exr", "sigma", reference=5)
    with pytest.raises(OmniError, match="must name an EXR for each frame"):
        export_maps(plate_run.folder, tmp_path / "one.exr", "sigma")


def test_points_are_given_as_text_table_object_or_cover(plate_run, tmp_path):
    (tmp_path / "q.csv").write_text("name,t,y,x\nnose,0,30,40\n'tail',3,50,60.5\n")
    export(plate_run.folder, tmp_path / "a.csv", tmp_path / "q.csv")
    text = (tmp_path / "a.csv").read_text()
    assert ",nose," in text and ",1008," in text
    from_table, _ = read_queries(tmp_path / "q.csv")
    np.testing.assert_array_equal(parse_points(["0,30,40", "3,50,60.5"]), from_table)
    with pytest.raises(OmniError, match="are not t,y,x"):
        parse_points(["0,30"])
    export(plate_run.folder, tmp_path / "object.npz", label=1, grid=6, frame=1003)
    on_object = Tracks.load(tmp_path / "object.npz")
    motion = on_object.tracks[:, 7] - on_object.tracks[:, 0]
    assert len(on_object.tracks) == 25 and np.abs(np.median(motion, 0) - [21, 7]).max() < 1
    with pytest.raises(OmniError, match="has label 9: it holds 0, 1"):
        export(plate_run.folder, tmp_path / "no.npz", label=9)
    covering = cover_video(plate_run, 12)
    points = np.stack(np.meshgrid(np.arange(6, 128, 12), np.arange(6, 96, 12)), -1)
    points = points.reshape(-1, 1, 2)
    for t in range(8):
        shown = covering.tracks[covering.visible[:, t], t]
        assert np.linalg.norm(points - shown, axis=-1).min(1).max() < 18


def test_positions_without_the_camera_are_those_of_things_alone(plate_run, tmp_path):
    """The picture pans by (-2, -1) pixels a frame, the square over it moves by (3, 1)."""
    motions = {}
    for name, label in (("ground", 0), ("square", 1)):
        for options in ({}, {"stabilize": True}):
            path = tmp_path / f"{name}.npz"
            export(plate_run.folder, path, label=label, grid=8, **options)
            found = Tracks.load(path)
            shown = found.visible[:, 0] & found.visible[:, 7]
            moved = (found.tracks[:, 7] - found.tracks[:, 0])[shown]
            motions[name, bool(options)] = np.median(moved, 0) / 7
    expected = {("ground", False): (-2, -1), ("ground", True): (0, 0)}
    expected |= {("square", False): (3, 1), ("square", True): (5, 2)}
    for way, motion in expected.items():
        assert np.abs(motions[way] - motion).max() < 0.15, (way, motions[way])


def test_a_grid_s_frame_is_named_by_the_footage_s_number(plate_run, tmp_path):
    export(plate_run.folder, tmp_path / "t.npz", frame=1004, grid=40)
    assert (Tracks.load(tmp_path / "t.npz").query_points[:, 0] == 3).all()
    with pytest.raises(OmniError, match="there is no frame 3: the video has 1001 to 1008"):
        export(plate_run.folder, tmp_path / "t.npz", frame=3, grid=40)


def test_times_beyond_the_video_are_refused(plate_run, tmp_path):
    with pytest.raises(OmniError, match="reach beyond the video, which has frames 0 to 7"):
        export(plate_run.folder, tmp_path / "x.npz", times=np.array([5.5, 99]))
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "name, options",
    [
        ("o.mp4", {"color": "speed", "compare": "tracks"}),
        ("o.gif", {"stabilize": True}),
        ("o.webp", {"color": "sigma", "numbered": True}),
        ("o.####.png", {"video": "plate", "trail": 0}),
    ],
)
def test_pictures_have_the_size_of_the_plate(plate_run, tmp_path, name, options):
    if "compare" in options:
        options = options | {"compare": plate_run.folder / "tracks.npz"}
    if "video" in options:
        options = options | {"video": plate_run.folder.parent / "plate"}
    draw(plate_run.folder, tmp_path / name, **options)
    made = sorted(tmp_path.iterdir())
    assert len(made) == (8 if "#" in name else 1)
    if name.endswith("png"):
        assert made[0].name == "o.1001.png"
        drawn = np.array(Image.open(made[3])).astype(np.float32)
        assert np.median(np.abs(cv2.resize(drawn, SIZE[::-1]) - frames(plate_run)[3])) < 12


def test_a_run_shows_itself_in_a_notebook(plate_run):
    shown = plate_run._repr_html_()
    assert "8 frames of 128 x 96 pixels" in shown and "data:image/jpeg" in shown


@pytest.mark.slow
def test_the_quickstart_notebook_runs(tmp_path):
    nbformat = pytest.importorskip("nbformat", reason="needs nbformat and nbclient")
    nbclient = pytest.importorskip("nbclient", reason="needs nbformat and nbclient")
    pytest.importorskip("ipykernel", reason="needs ipykernel")
    pytest.importorskip("matplotlib", reason='needs matplotlib: pip install "omni-motion[science]"')
    source = omni.__path__[0] + "/../docs/quickstart.ipynb"
    notebook = nbformat.read(source, as_version=4)
    place = {"metadata": {"path": tmp_path}}
    client = nbclient.NotebookClient(notebook, timeout=300, resources=place)
    client.execute()
    assert (tmp_path / "runs" / "quickstart" / "tracks.nk").is_file()
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", [])]
    kinds = [data for output in outputs for data in output.get("data", {})]
    assert kinds.count("text/html") >= 3  # the run, its tracks and the table
    assert "fit" in "".join(output.get("text", "") for output in outputs)  # the bars
    assert (
        max(len(output["data"].get("text/plain", "")) for output in outputs if "data" in output)
        < 1500
    )


def test_a_missing_extra_and_an_unknown_extension_are_told_before_any_work(plate_run, tmp_path):
    for name, told in (("t.json", "no extension of a known format"), ("/proc/t.csv", "/proc")):
        command = [sys.executable, "-m", "omni.cli", "export", str(plate_run.folder), "-o", name]
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
        assert result.returncode == 2 and told in result.stderr
        assert len(result.stderr.strip().splitlines()) == 1


@pytest.mark.parametrize(
    ("name", "arguments", "named"),
    [
        ("a.npz", {"dense": True, "queries": np.zeros((1, 3))}, "queries"),
        ("a.npz", {"dense": True, "label": 1, "max_sigma": 0.0}, "label, --max-sigma"),
        ("a.csv", {"dense": True, "covering": True, "max_sigma": 0.0}, "cover"),
        ("a.npz", {"covering": True, "times": np.array([0, 1])}, "times"),
    ],
)
def test_arguments_without_effect_are_refused_before_any_work(tmp_path, name, arguments, named):
    with pytest.raises(OmniError, match=f"leave out --{named}$"):
        export(tmp_path / "no run", tmp_path / name, **arguments)
    assert not any(tmp_path.iterdir())


def test_what_cannot_be_written_is_told_before_any_work(tmp_path):
    for word, write in {
        "NAME.####.exr": lambda: export_maps(tmp_path, tmp_path / "m.png", "visibility"),
        "are written as": lambda: draw(tmp_path, tmp_path / "o.foo"),
        "stride is 0": lambda: export(tmp_path, tmp_path / "a.npz", grid=0),
    }.items():
        with pytest.raises(OmniError, match=word):
            write()
    assert not any(tmp_path.iterdir())


def test_pictures_of_another_video_are_refused(plate_run, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    for index in range(3):
        Image.new("RGB", SIZE[::-1]).save(other / f"{index}.png")
    with pytest.raises(OmniError, match="is not the video of"):
        draw(plate_run.folder, tmp_path / "o.mp4", video=other)


def test_a_table_of_queries_is_read_as_people_write_it(tmp_path):
    path = tmp_path / "q.csv"
    path.write_text('t, y, x, name\n0, 100, 200, "a, b"\n')
    points, names = read_queries(path)
    assert points.tolist() == [[0, 100, 200]] and names == ["a, b"]
    same = {
        "a spreadsheet in German": "t;y;x;name\n0;100,5;200,5;Nase\n",
        "tabs": "t\ty\tx\n0\t100.5\t200.5\n",
        "napari, with whole pixel centres": "index,axis-0,axis-1,axis-2\n0.0,0.0,100.0,200.0\n",
        "ImageJ, which counts from 1": " ,Area,X,Y,Slice\n1,0,200.5,100.5,1\n",
        "our own tracks": "# {}\ntrack,frame,x,y,time\n0,1001,200.5,100.5,0\n",
    }
    for program, text in same.items():
        path.write_text(text)
        assert read_queries(path)[0].tolist() == [[0, 100.5, 200.5]], program
    path.write_text("frame;x;y\n1;2;3\n")
    with pytest.raises(OmniError, match="it has 'frame, x, y', separated by ';'"):
        read_queries(path)
    for text in ("", "t,y,x\n"):
        path.write_text(text)
        with pytest.raises(OmniError, match="holds no queries"):
            read_queries(path)
