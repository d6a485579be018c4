"""Exported tracks, maps and previews, checked the way that their target programs use them."""

import base64
import io
import re

import av
import cv2
import numpy as np
import OpenImageIO as oiio
import pytest
from commands import run_cli
from footage import SIZE
from PIL import Image

import omni
from omni import export, export_maps
from omni.cli.view import visualize
from omni.errors import OmniError
from omni.geometry.queries import parse_points
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_queries
from omni.pipeline.outputs.covering import cover_video


def read_source_frames(run):
    folder = run.folder.parent / "plate"
    return [np.array(Image.open(path)).astype(np.float32) for path in sorted(folder.iterdir())]


def read_exr(path):
    source = oiio.ImageInput.open(str(path))
    names = source.spec().channelnames
    return dict(zip(names, np.moveaxis(source.read_image("float"), -1, 0), strict=True))


def sample_image(image, x, y):
    """Sample an image bilinearly, with pixel centers at half-integer coordinates."""
    coordinates = (x - 0.5).astype(np.float32), (y - 0.5).astype(np.float32)
    return cv2.remap(image, *coordinates, cv2.INTER_LINEAR)


def mean_difference(first, second, where):
    return np.abs(first - second).mean(-1)[where].mean()


@pytest.mark.parametrize("kind", ["stmap", "stmap_back"])
@pytest.mark.slow
def test_stmap_warps_between_a_frame_and_the_reference(plate_run, tmp_path, kind):
    written = export_maps(plate_run.folder, tmp_path / "st.####.exr", kind, reference=1003, grid=2)
    assert [path.name for path in written] == [f"st.{1001 + t}.exr" for t in range(8)]
    frames = read_source_frames(plate_run)
    for t in (0, 7):
        maps = read_exr(written[t])
        x, y = maps["R"] * SIZE[1], (1 - maps["G"]) * SIZE[0]
        source, target = (frames[t], frames[2]) if kind == "stmap" else (frames[2], frames[t])
        valid = maps["A"] > 0.5
        assert 0.6 < valid.mean() <= 1
        before, after = (
            mean_difference(source, target, valid),
            mean_difference(sample_image(source, x, y), target, valid),
        )
        assert after < before / 3, (t, before, after)


def test_motion_vectors_point_to_the_adjacent_frames(plate_run, tmp_path):
    written = export_maps(plate_run.folder, tmp_path / "m.%04d.exr", "motion")
    frames, (row, column) = read_source_frames(plate_run), np.indices(SIZE) + 0.5
    for name, other in (("forward", 4), ("backward", 2)):
        maps = read_exr(written[3])
        x, y = column + maps[f"{name}.u"], row - maps[f"{name}.v"]
        valid = (x > 0) & (x < SIZE[1]) & (y > 0) & (y < SIZE[0])
        after = mean_difference(sample_image(frames[other], x, y), frames[3], valid)
        assert after < mean_difference(frames[other], frames[3], valid) / 3
    assert not read_exr(written[7])["forward.u"].any()


def test_sigma_and_visibility_maps_have_one_channel(plate_run, tmp_path):
    for kind in ("sigma", "visibility"):
        written = export_maps(plate_run, tmp_path / f"{kind}.#.exr", kind, grid=8)
        (values,) = read_exr(written[4]).values()
        assert values.shape == SIZE and values.min() >= 0
    with pytest.raises(OmniError, match="1001 to 1008"):
        export_maps(plate_run.folder, tmp_path / "s.#.exr", "sigma", reference=3)
    with pytest.raises(OmniError, match="not an EXR sequence pattern"):
        export_maps(plate_run.folder, tmp_path / "one.exr", "sigma")


def test_queries_from_text_table_mask_and_cover(plate_run, tmp_path):
    (tmp_path / "q.csv").write_text("name,t,y,x\nnose,0,30,40\n'tail',3,50,60.5\n")
    export(plate_run.folder, tmp_path / "a.csv", queries=tmp_path / "q.csv")
    text = (tmp_path / "a.csv").read_text()
    assert ",nose," in text and ",1008," in text
    from_table, _ = read_queries(tmp_path / "q.csv")
    np.testing.assert_array_equal(parse_points(["0,30,40", "3,50,60.5"]), from_table)
    with pytest.raises(OmniError, match="invalid points"):
        parse_points(["0,30"])
    export(plate_run.folder, tmp_path / "object.npz", label=1, grid=6, frame=1003)
    on_object = Tracks.load(tmp_path / "object.npz")
    motion = on_object.tracks[:, 7] - on_object.tracks[:, 0]
    assert len(on_object.tracks) == 25 and np.abs(np.median(motion, 0) - [21, 7]).max() < 1
    with pytest.raises(OmniError, match=r"has label 9 \(the mask has 0, 1\)"):
        export(plate_run.folder, tmp_path / "no.npz", label=9)
    covering = cover_video(plate_run, 12, plate_run.tracks(plate_run.queries(stride=12)))
    points = np.stack(np.meshgrid(np.arange(6, 128, 12), np.arange(6, 96, 12)), -1)
    points = points.reshape(-1, 1, 2)
    for t in range(8):
        visible_xy = covering.tracks[covering.visible[:, t], t]
        assert np.linalg.norm(points - visible_xy, axis=-1).min(1).max() < 18


@pytest.mark.slow
def test_stabilized_export_removes_the_camera_motion(plate_run, tmp_path):
    """The background moves by (-2, -1) pixels per frame, and the square by (3, 1)."""
    motions = {}
    for name, label in (("ground", 0), ("square", 1)):
        for options in ([], ["--stabilize"]):
            path = tmp_path / f"{name}.npz"
            command = "export", plate_run.folder, "-o", path, "--label", label, "--grid", 8
            assert run_cli(*command, *options) == 0
            tracks = Tracks.load(path)
            visible = tracks.visible[:, 0] & tracks.visible[:, 7]
            moved = (tracks.tracks[:, 7] - tracks.tracks[:, 0])[visible]
            motions[name, bool(options)] = np.median(moved, 0) / 7
    expected = {("ground", False): (-2, -1), ("ground", True): (0, 0)}
    expected |= {("square", False): (3, 1), ("square", True): (5, 2)}
    for case, motion in expected.items():
        assert np.abs(motions[case] - motion).max() < 0.15, (case, motions[case])


def test_invalid_options_fail_before_the_camera_motion_is_estimated(plate_run, monkeypatch):
    monkeypatch.setattr("omni.apps.shared.camera.shots.track_scene", None)
    assert run_cli("export", plate_run.folder, "-o", "t.npz", "--stabilize", "--exact") == 2


def test_frames_are_source_numbers_and_only_the_command_line_prints(plate_run, tmp_path, capsys):
    path = tmp_path / "t.npz"
    assert export(plate_run, path, frame=1004, grid=40) == [path]
    assert not capsys.readouterr().out
    expected = path.read_bytes()
    assert (Tracks.load(path).query_points[:, 0] == 3).all()
    assert run_cli("export", plate_run.folder, "-o", path, "--frame", 1004, "--grid", 40) == 0
    assert path.read_bytes() == expected
    assert capsys.readouterr().out == f"{path}\n"
    assert run_cli("export", plate_run.folder, "-o", path, "--frame", 3) == 2
    assert "1001 to 1008" in capsys.readouterr().err
    with pytest.raises(OmniError, match="1001 to 1008"):
        export(plate_run, path, frame=3)


def test_times_beyond_the_video_are_refused(plate_run, tmp_path):
    with pytest.raises(OmniError, match="frames 0 to 7"):
        export(plate_run.folder, tmp_path / "x.npz", times=np.array([5.5, 99]))
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    "name, options",
    [
        ("o.mp4", {"color": "speed", "compare": "tracks"}),
        ("o.gif", {"stabilize": True}),
        ("o.webp", {"color": "sigma", "numbers": True}),
        ("o.####.png", {"video": "plate", "trail": 0}),
    ],
)
@pytest.mark.slow
def test_previews_are_written_in_each_format(plate_run, tmp_path, name, options):
    if "compare" in options:
        options = options | {"compare": plate_run.folder / "tracks.npz"}
    if "video" in options:
        options = options | {"video": plate_run.folder.parent / "plate"}
    visualize(plate_run.folder, tmp_path / name, **options)
    paths = sorted(tmp_path.iterdir())
    assert len(paths) == (8 if "#" in name else 1)
    if name.endswith("png"):
        assert paths[0].name == "o.1001.png"
        drawn = np.array(Image.open(paths[3])).astype(np.float32)
        assert (
            np.median(np.abs(cv2.resize(drawn, SIZE[::-1]) - read_source_frames(plate_run)[3])) < 12
        )


def test_run_has_an_html_preview(plate_run):
    html = plate_run._repr_html_()
    assert "8 frames of 128 x 96 pixels" in html and "data:image/jpeg" in html


@pytest.mark.slow
def test_quickstart_notebook_runs(tmp_path):
    nbformat = pytest.importorskip("nbformat", reason="needs nbformat and nbclient")
    nbclient = pytest.importorskip("nbclient", reason="needs nbformat and nbclient")
    pytest.importorskip("ipykernel", reason="needs ipykernel")
    pytest.importorskip("matplotlib", reason='needs matplotlib: pip install ".[science]"')
    source = omni.__path__[0] + "/../docs/quickstart.ipynb"
    notebook = nbformat.read(source, as_version=4)
    resources = {"metadata": {"path": tmp_path}}
    client = nbclient.NotebookClient(notebook, timeout=300, resources=resources)
    client.execute()
    assert (tmp_path / "runs" / "quickstart" / "tracks.nk").is_file()
    outputs = [output for cell in notebook.cells for output in cell.get("outputs", [])]
    kinds = [data for output in outputs for data in output.get("data", {})]
    assert kinds.count("text/html") >= 3  # the run, its tracks and the table
    pages = "".join(output.get("data", {}).get("text/html", "") for output in outputs)
    assert "tensorboard-frame" in pages  # shown only once the server has started
    embedded = base64.b64decode(re.search('data:video/mp4;base64,([^"]+)', pages)[1])
    with av.open(io.BytesIO(embedded)) as movie:
        stream = movie.streams.video[0]
        assert (stream.codec_context.name, stream.cctx.pix_fmt, stream.frames) == (
            "h264",
            "yuv420p",
            12,
        )
    assert "fit" in "".join(output.get("text", "") for output in outputs)  # progress bars
    assert (
        max(len(output["data"].get("text/plain", "")) for output in outputs if "data" in output)
        < 1500
    )


def test_unknown_extension_and_unwritable_path_give_one_line(plate_run, tmp_path, capsys):
    (tmp_path / "blocker").touch()
    for name, message in (("t.json", "extension"), ("blocker/t.csv", "blocker")):
        assert run_cli("export", plate_run.folder, "-o", tmp_path / name) == 2
        (line,) = capsys.readouterr().err.strip().splitlines()
        assert message in line.replace(str(tmp_path), "")


@pytest.mark.parametrize(
    ("name", "arguments", "named"),
    [
        ("a.npz", {"dense": True, "queries": np.zeros((1, 3))}, "queries"),
        ("a.npz", {"queries": np.zeros((1, 3)), "label": 1, "every": 2}, "every, --label"),
        ("a.csv", {"dense": True, "cover": True, "max_sigma": 0.0}, "cover"),
        ("a.npz", {"cover": True, "times": np.array([0, 1])}, "times"),
    ],
)
def test_arguments_without_effect_are_refused_before_any_work(tmp_path, name, arguments, named):
    with pytest.raises(OmniError, match=f"leave out --{named}$"):
        export(tmp_path / "no run", tmp_path / name, **arguments)
    assert not any(tmp_path.iterdir())


def test_invalid_output_is_reported_before_any_work(tmp_path):
    for message, write in {
        "NAME.####.exr": lambda: export_maps(tmp_path, tmp_path / "m.png", "visibility"),
        "unsupported preview output": lambda: visualize(tmp_path, tmp_path / "o.foo"),
        "stride is 0": lambda: export(tmp_path, tmp_path / "a.npz", grid=0),
    }.items():
        with pytest.raises(OmniError, match=message):
            write()
    assert not any(tmp_path.iterdir())


def test_drawing_on_another_video_is_rejected(plate_run, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    for index in range(3):
        Image.new("RGB", SIZE[::-1]).save(other / f"{index}.png")
    with pytest.raises(OmniError, match="is not the video of"):
        visualize(plate_run.folder, tmp_path / "o.mp4", video=other)


def test_query_tables_from_common_programs_are_read(tmp_path):
    path = tmp_path / "q.csv"
    path.write_text('t, y, x, name\n0, 100, 200, "a, b"\n')
    points, names = read_queries(path)
    assert points.tolist() == [[0, 100, 200]] and names == ["a, b"]
    tables = {
        "a spreadsheet in German": "t;y;x;name\n0;100,5;200,5;Nase\n",
        "tabs": "t\ty\tx\n0\t100.5\t200.5\n",
        "napari, with integer pixel centers": "index,axis-0,axis-1,axis-2\n0.0,0.0,100.0,200.0\n",
        "ImageJ, which counts from 1": " ,Area,X,Y,Slice\n1,0,200.5,100.5,1\n",
        "our own tracks": "# {}\ntrack,frame,x,y,time\n0,1001,200.5,100.5,0\n",
    }
    for program, text in tables.items():
        path.write_text(text)
        assert read_queries(path)[0].tolist() == [[0, 100.5, 200.5]], program
    path.write_text("frame;x;y\n1;2;3\n")
    with pytest.raises(OmniError, match="t, y and x; row 1 is 'frame;x;y'"):
        read_queries(path)
    for text in ("", "t,y,x\n"):
        path.write_text(text)
        with pytest.raises(OmniError, match="holds no queries"):
            read_queries(path)
