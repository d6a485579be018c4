"""A long video is computed span by span, can be used meanwhile, and is continued at little cost."""

import logging
import shutil
from pathlib import Path

import imageio.v3 as iio
import numpy as np
import pytest
from commands import run_cli
from long_clip import COUNT, QUERIES, SPANS, list_differences, make_frames, measure_errors, process
from werkzeug.test import Client

import omni
from omni.errors import OmniError
from omni.io.video.source import open_video
from omni.pipeline import preprocess_video
from omni.pipeline.motion.correspondences import compute_long_tracks
from omni.pipeline.motion.fitting import fit_field
from omni.pipeline.outputs.preview_files import renew_previews
from omni.pipeline.spans.restoring import _evict_at_exit, measure_folder
from omni.pipeline.spans.tasks import SpanTask, Work
from omni.preprocess.flow.pairs import schedule_pairs
from omni.preprocess.windows import plan_windows
from omni.storage.codec import decode_flow, list_filling_pairs
from omni.storage.store import Store
from omni.tracking.edits.edit import Edit
from omni.tracking.predictor import TrackPredictor
from omni.viewer.app import Application


@pytest.fixture(scope="module")
def video(tmp_path_factory):
    path = tmp_path_factory.mktemp("long") / "clip.npy"
    np.save(path, make_frames())
    return path


@pytest.fixture(scope="module")
def whole(video):
    return process(video, video.parent / "whole").folder


@pytest.fixture
def copied(whole, tmp_path):
    shutil.copy(whole.parent / "clip.npy", tmp_path)
    return shutil.copytree(whole, tmp_path / "run")


@pytest.fixture
def tasks(monkeypatch):
    """Return the tasks that run. One that is in their list already is interrupted instead."""
    started = []
    run = Work.run

    def record(work, task, *arguments):
        if task in started:
            started.clear()
            raise KeyboardInterrupt
        if task.kind != "tracks":  # these store nothing, so every command starts them again
            started.append(task)
        return run(work, task, *arguments)

    monkeypatch.setattr(Work, "run", record)
    return started


def stop_at(tasks, task, *arguments, **options):
    tasks[:] = [SpanTask(*task)]
    with pytest.raises(KeyboardInterrupt):
        process(*arguments, **options)


def test_points_are_tracked_through_all_spans_in_both_directions(whole):
    assert [*Store.open(whole).spans] == SPANS
    tracks = omni.Tracks.load(whole / "chains.npz")
    assert tracks.visible.all() and measure_errors(tracks).max() < 0.5
    late = omni.load(whole).tracks(np.array([[COUNT - 1, 30.5, 10.5]]))
    assert late.visible.all() and measure_errors(late).max() < 0.5


def test_the_store_reads_like_that_of_a_short_video(whole):
    store = Store.open(whole)
    np.testing.assert_array_equal(store.frames, make_frames())
    np.testing.assert_array_equal(
        store.frames[[40, 3], [1, 2], 5], make_frames()[[40, 3], [1, 2], 5]
    )
    assert store.timeline.numbers.tolist() == [*range(COUNT)] and not store.shots.any()
    keys = store.key_frames
    expected = np.r_[keys[schedule_pairs(len(keys), "sparse", 4)], list_filling_pairs(keys)]
    np.testing.assert_array_equal(store.pairs, expected)
    for (source, target), code in zip(store.pairs, store.flow, strict=True):
        assert np.median(decode_flow(code), (0, 1)) == pytest.approx([source - target, 0], abs=0.2)
    assert not list(whole.rglob("*.npy"))


@pytest.mark.parametrize("window", [4, 5, 9, 100])
def test_windows_cover_all_frames_at_most_twice_and_end_with_each_span(whole, window):
    run = omni.load(whole)
    windows = plan_windows(run.store, omni.load_config("draft", [f"model.window={window}"]))
    assert set(np.bincount(np.concatenate(windows), minlength=COUNT)) == {1, 2}
    assert {span.stop for span in SPANS} <= {each.stop for each in windows}
    assert max(map(len, windows)) <= window


def test_two_workers_give_the_same_arrays(video, whole, tmp_path):
    assert list_differences(whole, process(video, tmp_path, "threads=2").folder) == []


def test_a_finished_run_repeats_nothing(copied, tasks):
    before = (copied / "chains.npz").stat().st_mtime_ns
    omni.track(copied, queries=QUERIES)
    assert tasks == [] and (copied / "chains.npz").stat().st_mtime_ns == before


def test_a_stopped_run_has_its_first_frames_and_goes_on(video, whole, tmp_path, tasks, caplog):
    folder = tmp_path / "run"
    stop_at(tasks, ("forward", 0), video, folder)
    with pytest.raises(OmniError, match="no finished"):
        omni.load(folder)

    stop_at(tasks, ("forward", 3), video, folder)
    run = omni.load(folder)
    assert (run.store.num_frames, run.store.total_frames, len(run.video)) == (41, COUNT, 41)
    assert "finished up to frame 40" in caplog.text
    early = run.tracks(QUERIES)
    final = omni.Tracks.load(whole / "chains.npz")
    np.testing.assert_array_equal(early.tracks[:2, :25], final.tracks[:2, :25])
    assert measure_errors(early).max() < 0.5

    process(video, folder)
    assert {task.span for task in tasks} == {3}
    assert list_differences(whole, folder) == []
    assert len(run.video) == run.store.num_frames == 41  # an open run stays as it is


def test_commands_work_on_a_stopped_run(video, tmp_path, tasks, caplog, capsys):
    points = tmp_path / "points.csv"
    points.write_text("name,t,y,x\nearly,0,20.5,85.5\nlate,50,40.5,50.5\n")
    stop_at(tasks, ("flow", 2), video, tmp_path / "run", "data.fps=10", queries=points)
    assert run_cli("export", tmp_path / "run", "-o", tmp_path / "tracks.npz") == 0
    tracks = omni.Tracks.load(tmp_path / "tracks.npz")
    assert tracks.tracks.shape == (1, 25, 2) and tracks.point_names.tolist() == ["early"]
    assert measure_errors(tracks).max() < 0.5
    assert (
        run_cli(
            "measure", tmp_path / "run", "--points", "0,20.5,85.5", "-o", tmp_path / "speed.csv"
        )
        == 0
    )
    assert caplog.text.count("finished up to frame 24") == 2
    assert run_cli("measure", tmp_path / "run", "--points", "30,9,9", "-o", tmp_path / "l.csv") == 2
    assert "finished only up to frame 24" in caplog.text + capsys.readouterr().err
    with pytest.raises(OmniError, match="beyond the finished frames"):
        omni.load(tmp_path / "run").edits.add(Edit("pin", (0, 20.5, 85.5), 30, x=50, y=20))


def test_a_later_end_computes_only_the_new_spans(video, whole, tmp_path, tasks):
    process(video, tmp_path, frames="0-44")
    stop_at(tasks, ("seam", 2), video, tmp_path, frames=f"0-{COUNT - 1}")
    assert omni.load(tmp_path).tracks(QUERIES).tracks.shape[1] == 45  # the shorter run stays
    process(video, tmp_path, frames=f"0-{COUNT - 1}")
    assert {task.span for task in tasks} == {2, 3}
    assert list_differences(whole, tmp_path) == []
    assert not (tmp_path / ".previous").exists()


def test_appended_images_keep_names_and_corrections(tmp_path, tasks, caplog):
    def append(frames):
        for t in frames:
            iio.imwrite(tmp_path / "images" / f"{t:04d}.png", make_frames()[t])

    (tmp_path / "images").mkdir()
    append(range(45))
    run = process(tmp_path / "images", tmp_path / "run")
    run.edits.add(Edit("pin", tuple(QUERIES[0].tolist()), 12, x=74.5, y=23.5))
    append(range(45, COUNT))
    tasks.clear()
    with caplog.at_level(logging.WARNING):
        tracks = omni.Tracks.load(omni.track(run.folder, queries=QUERIES).paths.unfitted_tracks)
    assert {task.span for task in tasks} == {2, 3} and "changed" not in caplog.text
    assert tracks.tracks.shape[1] == COUNT and tracks.tracks[0, 12].tolist() == [74.5, 23.5]


def test_a_new_setting_repeats_only_its_stages(copied, tasks):
    omni.track(copied, queries=QUERIES, overrides=["sampling.num_tracks=300"])
    assert {task.kind for task in tasks} == {"forward", "backward", "quality"}
    assert {task.span for task in tasks} == {0, 1, 2, 3}


def test_a_run_becomes_short_and_long_again(copied, whole):
    short = omni.track(copied, queries=QUERIES[:2], frames="0-19")
    assert not short.store.spans and not (copied / "spans").exists()
    omni.track(copied, queries=QUERIES, frames="all")
    assert list_differences(whole, copied) == [] and not list(copied.rglob("*.npy"))


def test_a_budget_deletes_only_what_is_computed_again(video, whole, tmp_path, monkeypatch):
    run = process(video, tmp_path / "run", "disk_gb=1e-6")
    differences = list_differences(whole, run.folder)
    assert {name.split("/")[-1].split(".")[0] for name in differences} == {
        "frames",
        "flow",
        "evidence",
        "seam",
    }
    assert measure_folder(run.folder) < 0.8 * measure_folder(whole)

    at_exit = []
    _evict_at_exit.cache_clear()
    monkeypatch.setattr("omni.pipeline.spans.restoring.atexit.register", at_exit.append)
    np.testing.assert_array_equal(Store.open(run.folder).frames[0], Store.open(whole).frames[0])
    assert list_differences(whole, run.folder) != differences
    at_exit.pop()()
    omni.track(run.folder, queries=QUERIES, overrides=["disk_gb=0"])
    assert list_differences(whole, run.folder) == differences

    store = Store.open(run.folder)
    for expected, restored in zip(Store.open(whole).flow, store.flow, strict=True):
        np.testing.assert_array_equal(restored, expected)
    assert list_differences(whole, run.folder) == []


def test_damaged_flow_is_computed_again_unless_the_video_is_gone(copied, whole):
    (path,) = copied.glob("spans/000008-000024/store/flow.*.pack")
    intact = path.read_bytes()
    path.write_bytes(intact[:-50] + bytes(50))
    list(Store.open(copied).flow)
    assert path.read_bytes() == intact
    path.unlink()
    (copied.parent / "clip.npy").unlink()
    with pytest.raises(OmniError, match="put the video back"):
        list(Store.open(copied).flow)


def test_a_damaged_span_is_named_and_rebuilt(copied, whole, tasks):
    (copied / "spans" / "000024-000040" / "manifest.json").write_text("{")
    with pytest.raises(OmniError, match="000024-000040"):
        omni.load(copied)
    omni.track(copied, queries=QUERIES)
    assert {task.span for task in tasks if task.kind == "flow"} == {2}
    assert list_differences(whole, copied) == []


def test_the_fit_grows_with_the_spans(video, tmp_path, tasks):
    stop_at(tasks, ("flow", 2), video, tmp_path, command=omni.optimize, frames="0-44")
    partial = omni.load(tmp_path).fitted
    assert partial.finished and partial.field.frames == range(25)
    process(video, tmp_path, command=omni.optimize, frames="0-44")
    tasks.clear()
    run = process(video, tmp_path, command=omni.optimize, frames="all")
    assert {task.span for task in tasks} == {2, 3}
    assert run.fitted.finished and omni.load(tmp_path).field.frames == range(COUNT)
    moved = run.field([[85.5, 20.5]], source=0, target=COUNT - 1)
    assert np.ravel(moved) == pytest.approx([85.5 - (COUNT - 1), 20.5], abs=2)
    assert measure_errors(omni.Tracks.load(run.paths.tracks)).max() < 0.5
    tasks.clear()
    omni.optimize(run, queries=QUERIES)
    assert tasks == []


def test_queries_compute_the_long_tracks_after_preprocessing(video, whole, tmp_path):
    run = preprocess_video(video, tmp_path, config=str(whole / "config.yaml"))
    np.testing.assert_array_equal(
        run.tracks(QUERIES).tracks, np.load(whole / "chains.npz")["tracks"]
    )


@pytest.mark.parametrize("start, stop", [(23, 28), (24, 30), (25, 31), (18, 24), (19, 25)])
def test_a_shot_resumes_after_a_cutaway_at_the_end_of_a_span(tmp_path, start, stop):
    frames = make_frames(41)
    other = (
        np.random.default_rng(0).integers(0, 255, (8, 12, 3), np.uint8).repeat(8, 0).repeat(8, 1)
    )
    frames[start:stop] = other
    run = process(frames, tmp_path, queries=QUERIES[:2])
    assert run.store.meta("frames")["cuts"] == [start, stop]
    is_cutaway = np.isin(range(41), range(start, stop))
    assert run.store.shots.tolist() == is_cutaway.tolist()
    tracks = omni.Tracks.load(run.paths.unfitted_tracks)
    assert (tracks.visible == ~is_cutaway).all() and measure_errors(tracks)[
        :, ~is_cutaway
    ].max() < 1


def test_points_that_are_hidden_at_the_end_of_a_span_return(tmp_path):
    frames = make_frames(41)
    frames[23:26, 12:30, 52:72] = 128
    tracks = process(frames, tmp_path, "flow.key_frame_motion=0").tracks(QUERIES[:1])
    assert not tracks.visible[0, 24] and tracks.visible[0, 27:].all()
    assert measure_errors(tracks)[0, 27:].max() < 0.5


@pytest.mark.parametrize("queries", [QUERIES[:2], None], ids=["points", "grid"])
def test_no_point_of_the_first_span_is_left_for_the_end(copied, queries, monkeypatch):
    calls = []
    audit = TrackPredictor.audit
    monkeypatch.setattr(TrackPredictor, "audit", lambda *a, **k: calls.append(a) or audit(*a, **k))
    run = process(copied.parent / "clip.npy", copied, queries=queries, overwrite=True)
    assert len(calls) == len(SPANS) + 1 and len(calls[-1][1]) == 0
    stored = omni.Tracks.load(copied / "chains.npz")
    at_once = run.predictor.uncorrected.tracks(stored.query_points)
    np.testing.assert_allclose(stored.tracks, at_once.tracks, atol=1e-3)
    np.testing.assert_array_equal(stored.visible, at_once.visible)


def test_previews_are_joined_from_their_spans(copied, tmp_path, monkeypatch):
    run = omni.load(copied)
    renew_previews(run)
    plate, joined = (open_video(copied / name) for name in ("plate.mp4", "overlay.mp4"))
    np.testing.assert_allclose(np.diff(plate.timeline.seconds), 1 / plate.timeline.fps, atol=1e-4)
    assert np.abs(np.array([*plate], float) - make_frames()).mean((1, 2, 3)).max() < 6
    frames = np.array([*joined], float)
    monkeypatch.setattr("omni.pipeline.outputs.previews._split", lambda _: [range(COUNT)])
    renew_previews(run)
    assert np.abs(frames - [*open_video(copied / "overlay.mp4")]).mean((1, 2, 3)).max() < 3


def test_the_summary_and_the_estimate_cover_all_frames(video, tmp_path, caplog):
    with caplog.at_level(logging.INFO):
        quality = process(video, tmp_path).report["stages"]["quality"]
    assert list(quality["frames"]) == [str(t) for t in range(COUNT)]
    assert quality["shares"]["tracked"] > 0.9 and not quality["warnings"]
    assert "frames up to 8 are finished" in caplog.text and f"All {COUNT} will take" in caplog.text


def test_spans_with_and_without_key_frames_are_joined(tmp_path):
    queries = np.r_[QUERIES[:2], [[65, 40.5, 20.5]]]
    run = process(make_frames(66), tmp_path, "data.span=32", queries=queries)
    first, *others = run.store.spans.values()
    assert len(first.key_frames) == 17 and len(others[0].key_frames) < 17
    tracks = omni.Tracks.load(run.paths.unfitted_tracks)
    assert tracks.visible.all() and measure_errors(tracks).max() < 0.5
    long_tracks = run.long_tracks.read(range(66))
    steps = long_tracks.xy.diff(dim=1)[long_tracks.is_confident.unfold(1, 2, 1).all(-1)]
    assert (steps - steps.new_tensor([-1, 0])).norm(dim=-1).quantile(0.95) < 0.3
    assert long_tracks.is_confident.sum(0).min() > 100


def test_a_page_of_the_viewer_keeps_its_frames_while_more_are_finished(video, tmp_path, tasks):
    def read(route, **arguments):
        response = client.get(f"/{route}", query_string={"run": "run", **arguments})
        assert response.status_code == 200, response.data
        return response

    stop_at(tasks, ("flow", 2), video, tmp_path / "run")
    client = Client(Application(tmp_path))
    page = read("info").json
    assert page["frames"] == 25
    process(video, tmp_path / "run")
    data = read("query", points="0,20.5,85.5", frames_id=page["framesId"]).data.partition(b"\n")[2]
    assert np.frombuffer(data, "<f4").reshape(25, 8)[24, :2] == pytest.approx([61.5, 20.5], abs=0.5)
    assert read("info").json["frames"] == COUNT
    image = iio.imread(read("frame", frame=COUNT - 1).data)
    assert np.abs(image.astype(int) - make_frames()[-1]).mean() < 5  # JPEG


@pytest.mark.parametrize(
    "command",
    [
        "export RUN --dense --grid 8 -o dense.npz",
        "stabilize RUN -o stable.mp4",
        pytest.param("export RUN --map stmap -o st.####.exr", marks=pytest.mark.slow),
        pytest.param("paint RUN --image edit.png --frame 0 -o painted.mp4", marks=pytest.mark.slow),
        pytest.param("inpaint RUN --masks mask.png -o clean.mp4", marks=pytest.mark.slow),
        pytest.param("propagate RUN --masks mask.png -o labels", marks=pytest.mark.slow),
        pytest.param("layers RUN --masks mask.png -o rgba", marks=pytest.mark.slow),
        pytest.param("measure RUN --strain --region 30,8,64,48 -o e.mp4", marks=pytest.mark.slow),
        pytest.param("visualize RUN", marks=pytest.mark.slow),
    ],
)
def test_applications_work_across_spans(copied, command, monkeypatch):
    monkeypatch.chdir(copied.parent)
    mask = np.zeros((64, 96), np.uint8)
    mask[20:40, 70:90] = 1
    iio.imwrite("mask.png", mask)
    iio.imwrite("edit.png", np.where(mask[..., None], 255, make_frames()[0]).astype(np.uint8))
    assert run_cli(*command.replace("RUN", "run").split()) == 0
    for path in Path().glob("*.mp4"):
        assert len(open_video(path)) == COUNT
    if "--dense" in command:
        tracks = omni.Tracks.load("dense.npz")
        assert np.median(measure_errors(tracks)[:, -1][tracks.visible[:, -1]]) < 0.3


@pytest.mark.slow
def test_workers_complete_the_spans_of_a_preprocessed_video(tmp_path, monkeypatch):
    """This is how imported tracks, which need the flow of all spans first, reach both stages."""
    frames = make_frames()
    frames[14:20] = 255 - frames[14:20, ::-1] // 2  # a cutaway, so that a span has two shots
    folder = process(frames, tmp_path / "tasks", command=omni.optimize).folder
    run = omni.load(shutil.copytree(folder, tmp_path / "workers"))
    assert run.store.shots.any()
    for path in (run.paths.long_tracks, run.paths.windows):
        shutil.rmtree(path)
    monkeypatch.setattr("omni.pipeline.motion.workers._count_jobs", lambda n, _: min(n, 2))
    compute_long_tracks(run.store, run.config)
    fit_field(run.store, run.config)
    queries = QUERIES + 1  # whose tracks are not stored
    np.testing.assert_equal(
        omni.load(run.folder).tracks(queries).arrays, omni.load(folder).tracks(queries).arrays
    )
