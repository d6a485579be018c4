"""Imported tracks and trackers, on a small ball that bounces too fast for optical flow."""

import shutil
import sys
from dataclasses import replace
from functools import partial

import numpy as np
import pytest
import torch
from fits import import_into
from footage import SIZE, pan
from PIL import Image

import omni
from omni.cli import main
from omni.correspondences.imported import external_tracker
from omni.correspondences.imported.conversion import Layout
from omni.errors import OmniError
from omni.geometry.coords import inside, pixel_centers
from omni.pipeline.loading import open_preprocessed
from omni.pipeline.optimize import preprocess_video
from omni.pipeline.saved_request import read_request

NUM_FRAMES, RADIUS = 10, 4
TIMES = np.arange(NUM_FRAMES)
BALL = np.array([(10 + 12 * min(t, 10 - t), 30 + 4 * t) for t in TIMES]) + 0.5
CAMERA = np.column_stack([TIMES**2 // 3, TIMES])
"""Offset of each frame. It accelerates, so that a shift in time shows."""
ON_BALL = np.array([[0, 30.5, 10.5]])
SETTINGS = "data.resolution=0 threads=1 flow.workers=1 device=cpu sampling.num_tracks=240".split()
SETTINGS += "optim.warm_start_steps=4 optim.steps=2 output.grid=48".split()


def true_tracks(queries):
    start, xy = queries[:, 0].astype(int), queries[:, :0:-1]
    on_ball = (np.linalg.norm(xy - BALL[start], axis=-1) < RADIUS)[:, None]
    moved = (xy - BALL[start])[:, None] + BALL, (xy + CAMERA[start])[:, None] - CAMERA
    tracks = np.where(on_ball[..., None], *moved)
    covered = np.linalg.norm(tracks - BALL, axis=-1) < RADIUS
    return tracks, inside(tracks, SIZE) & (on_ball | ~covered)


GRID = np.insert(pixel_centers(SIZE, 8).reshape(-1, 2)[:, ::-1], 0, 0, axis=1)
TRACKS, VISIBLE = true_tracks(np.vstack([ON_BALL, GRID]))


@pytest.fixture(scope="module")
def video(tmp_path_factory):
    folder, (height, width) = tmp_path_factory.mktemp("ball"), SIZE
    ground = np.pad(pan(1)[0], ((0, 16), (0, 32)), mode="reflect")
    for t, (x, y) in enumerate(CAMERA):
        frame = np.dstack(3 * [ground[y : y + height, x : x + width]]).astype(np.uint8)
        frame[np.linalg.norm(pixel_centers(SIZE) - BALL[t], axis=-1) < RADIUS] = 250, 240, 40
        Image.fromarray(frame).save(folder / f"{t:04d}.png")
    return folder


@pytest.fixture(scope="module")
def preprocessed(video, tmp_path_factory):
    return preprocess_video(
        video, tmp_path_factory.mktemp("run"), config="draft", overrides=SETTINGS
    ).folder


@pytest.fixture
def run(preprocessed, tmp_path):
    return open_preprocessed(shutil.copytree(preprocessed, tmp_path / "run"))


@pytest.fixture
def save(tmp_path):
    def save(tracks=TRACKS, visible=VISIBLE):
        np.savez(tmp_path / "other.npz", tracks=tracks, visibles=visible)
        return tmp_path / "other.npz"

    return save


def ball_error(run):
    tracks = run.tracks(ON_BALL)
    return np.linalg.norm(tracks.tracks[0] - BALL[tracks.timeline.numbers.astype(int)], axis=-1)


def read_files(run):
    return {path: path.read_bytes() for path in run.folder.iterdir() if path.is_file()}


def test_one_track_corrects_its_query_until_it_is_dropped(video, run, save):
    import_into(run, save(TRACKS[:1], VISIBLE[:1]))
    assert ball_error(run).max() < 2 and run.tracks(ON_BALL).visible.all()
    omni.track(video, run, config="draft", overrides=SETTINGS, overwrite=True)
    assert not run.paths.matches.exists() and "matches" not in run.report["stages"]
    assert ball_error(run.unrefined()).max() > 20


def test_imported_tracks_can_be_switched_off_without_losing_them(video, run, save):
    settings = [*SETTINGS, "tracking.imported_tracks=false"]
    matches = save(TRACKS[:1], VISIBLE[:1])
    ignoring = omni.track(video, run, config="draft", overrides=settings, matches=matches)
    assert ball_error(ignoring.unrefined()).max() > 20
    assert run.paths.matches.exists()


@pytest.mark.parametrize("layout", ["mosca", "compact"])
def test_files_of_mosca_and_compact_files_need_no_options(run, tmp_path, layout):
    arrays = {"tracks": TRACKS.swapaxes(0, 1), "visibility": VISIBLE.T}
    if layout == "compact":
        sigma = np.full(VISIBLE.shape, 0.5, np.float16)
        arrays = {"tracks": np.float32(TRACKS), "visible": VISIBLE, "sigma": sigma}
    np.savez(tmp_path / "other.npz", **arrays)
    import_into(run, tmp_path / "other.npz")
    assert ball_error(run).max() < 2


@pytest.mark.slow
@pytest.mark.parametrize("tracker", ["full", "chains"])
def test_one_track_survives_the_fit(run, save, tracker):
    settings = [f"sampling.tracker={tracker}"]
    path = save(TRACKS[:1], VISIBLE[:1])
    fitted = omni.optimize(run, overrides=settings, matches=path, queries=ON_BALL)
    assert ball_error(fitted).max() < 2


def test_tracks_keep_their_source_frames(video, run, save, caplog):
    run = omni.load(run, video=video)
    omni.track(
        run, matches=save(TRACKS[:, :7], VISIBLE[:, :7]), matches_frames="0-6", previews=False
    )
    changed = omni.track(run, frames="2-8x2", region="0,8,112,80")
    assert (
        "3 of 4 frames" in caplog.text
        and changed.report["stages"]["matches"]["covered_frames"] == 3
    )
    tracks = changed.tracks([[0, *BALL[2, ::-1]]]).tracks[0]
    assert np.linalg.norm(tracks[:3] - BALL[2:7:2], axis=-1).max() < 2


def test_outliers_are_counted_and_noise_is_measured(run, save):
    rng = np.random.default_rng(0)
    tracks = TRACKS + rng.normal(0, 0.8, TRACKS.shape)
    tracks[60:80] = rng.uniform(0, 96, (20, NUM_FRAMES, 2))
    import_into(run, save(tracks, VISIBLE | (np.arange(len(TRACKS)) // 20 == 3)[:, None]))
    report = run.report["stages"]["matches"]
    assert report["total"] == len(TRACKS) and report["noise_px"] == pytest.approx(0.8, abs=0.2)
    assert 18 <= report["total"] - report["used"] == report["compared"] - report["agreeing"] <= 22


@pytest.mark.parametrize(
    ("tracks", "visible", "layout"),
    [
        (TRACKS * [256 / 128, 256 / 96], VISIBLE, Layout(size=(256, 256))),
        (TRACKS / 2, VISIBLE, Layout(size=(48, 64))),
        (TRACKS / [128, 96], VISIBLE, Layout(size=(1, 1))),
        (TRACKS[..., ::-1], VISIBLE, Layout(order="ntyx")),
        (TRACKS[..., ::-1], VISIBLE & (TRACKS[..., 0] < 96), Layout(order="ntyx")),
        (TRACKS.swapaxes(0, 1), VISIBLE.T, Layout(order="tnxy")),
        (TRACKS[:, ::-1], VISIBLE[:, ::-1], Layout(frames="9-0")),
    ],
    ids=["256", "half", "normalized", "yx", "yx inside", "time first", "reversed"],
)
def test_a_file_of_another_layout_is_refused_until_converted(run, save, tracks, visible, layout):
    before = read_files(run)
    (option,) = (name for name, value in vars(layout).items() if value)
    with pytest.raises(OmniError, match=f"--matches-{option}"):
        import_into(run, save(tracks, visible))
    assert read_files(run) == before
    import_into(run, save(tracks, visible), layout=layout)
    assert ball_error(run).max() < 2


def test_a_run_continues_without_the_tracks_that_it_has_refused(video, run, save):
    run = omni.load(run, video=video)
    backward = {"matches": save(), "matches_frames": "9-0"}
    malformed = {"tracker": lambda video, queries: None}
    for options in (backward, malformed):
        with pytest.raises(OmniError, match="has not saved this --"):
            omni.track(run, previews=False, **options)
        assert omni.track(run).matches is None


def test_refused_tracks_do_not_replace_accepted_ones(video, run, save):
    run = omni.track(omni.load(run, video=video), matches=save(), previews=False)
    accepted = read_request(run.folder)
    with pytest.raises(OmniError, match="agree.*has not saved this --matches"):
        omni.track(run, matches_frames="9-0")
    assert read_request(run.folder) == accepted

    save(TRACKS[:, ::-1], VISIBLE[:, ::-1])
    with pytest.raises(OmniError, match="agree.*To drop the saved --matches"):
        omni.track(run)
    assert read_request(run.folder) == accepted
    assert ball_error(run).max() < 2


def test_an_interrupted_import_stays_in_the_request(video, run):
    def tracker(video, queries):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        omni.track(omni.load(run, video=video), tracker=tracker)
    assert read_request(run.folder).request.imports_tracks


@pytest.mark.parametrize("seed", range(3))
def test_noisy_tracks_are_accepted(run, save, seed):
    noise = np.random.default_rng(seed).normal(0, 1.2, TRACKS.shape)
    import_into(run, save((TRACKS + noise)[:: 1 + 2 * seed], VISIBLE[:: 1 + 2 * seed]))
    assert run.matches is not None


def test_tracks_that_are_visible_in_one_frame_only_are_refused(run, save):
    with pytest.raises(OmniError, match="no track .* is visible in two frames"):
        import_into(run, save(TRACKS, VISIBLE & (VISIBLE.cumsum(1) == 1)))


def test_inverted_flags_are_named(run, save):
    with pytest.raises(OmniError, match="inverted"):
        import_into(run, save(TRACKS, ~VISIBLE))
    tracks = omni.Tracks.load(save(), size=SIZE)
    with pytest.raises(OmniError, match="inverted"):
        import_into(run, replace(tracks, visible=~tracks.visible))


def test_tracks_of_another_size_are_refused_before_any_work(video, save, tmp_path, capsys):
    command = ["optimize", str(video), "-o", str(tmp_path / "new"), "--matches"]
    with pytest.raises(SystemExit) as stopped:
        main([*command, str(save(TRACKS * [2, 256 / 96]))])
    assert stopped.value.code == 2 and "--matches-size" in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


@pytest.mark.parametrize("walk", [False, True])
def test_random_tracks_are_refused(run, save, walk):
    rng = np.random.default_rng(0)
    walks = TRACKS[:, :1] + rng.normal(0, 4, TRACKS.shape).cumsum(1)
    with pytest.raises(OmniError, match="agree.*--matches-size.*-order.*-frames"):
        import_into(run, save(walks if walk else rng.uniform(0, 96, TRACKS.shape)))


def test_a_tracks_object_is_imported_at_its_own_size(run, save):
    tracks = omni.Tracks.load(save(), size=SIZE)
    import_into(run, replace(tracks, tracks=3 * tracks.tracks, size=(288, 384)))
    np.testing.assert_allclose(run.matches.tracks, TRACKS, atol=1e-3)


def test_a_tracker_resumes_after_a_failure_and_is_not_called_again(run, monkeypatch):
    monkeypatch.setattr(external_tracker, "MAX_BATCH_QUERIES", 100)
    calls = []

    def tracker(video, queries):
        calls.append(len(queries))
        assert video.shape == (NUM_FRAMES, *SIZE, 3) and video.dtype == np.uint8
        if len(calls) == 2:
            raise RuntimeError("device lost")
        return true_tracks(queries)

    tracker.cache_key = "first"
    with pytest.raises(OmniError, match="RuntimeError: device lost"):
        import_into(run, tracker=tracker)
    for _ in range(2):
        import_into(run, tracker=tracker)
        assert calls == [100, 100, 100, 40]
    assert ball_error(run).max() < 2, "some queries are on the ball, although flow loses it"
    assert not list(run.store.folder.glob("tracker-*"))
    run.paths.matches.unlink()
    import_into(run, tracker=tracker)
    assert len(calls) == 7
    tracker.cache_key = "second"
    import_into(run, tracker=tracker)
    assert len(calls) == 10


def test_the_tracks_of_another_model_are_never_reused(run):
    model = {"offset": 0.0}  # a change that the function does not show

    def tracker(video, queries):
        tracks, visible = true_tracks(queries)
        return tracks + model["offset"], visible

    import_into(run, tracker=tracker)
    first, model["offset"] = run.matches.tracks, 0.25
    import_into(run, tracker=tracker)
    assert np.nanmedian(run.matches.tracks - first) == pytest.approx(0.25, abs=1e-3)


def test_a_long_video_is_tracked_in_overlapping_windows(video, run, monkeypatch):
    monkeypatch.setattr(external_tracker, "MAX_WINDOW_FRAMES", 5)
    frames, spans = np.stack([Image.open(path) for path in sorted(video.iterdir())]), []

    def tracker(video, queries):
        first = (frames == video[0]).all((1, 2, 3)).argmax()
        spans.append((first, first + len(video)))
        return [part[:, slice(*spans[-1])] for part in true_tracks(queries + [first, 0, 0])]

    import_into(run, tracker=tracker)
    assert spans == [(0, 5), (3, 8), (6, 10)] and len(run.matches.tracks) == 2 * 240
    assert ball_error(run).max() < 2


@pytest.mark.parametrize(
    ("fits", "expected"),
    [
        (lambda frames, queries: queries <= 128, [(10, 128), (10, 112)]),
        (lambda frames, queries: frames <= 5, [(5, 240), (5, 240), (4, 240)]),
        (
            lambda frames, queries: frames * queries <= 5 * 64,
            [(t, n) for t in (5, 5, 4) for n in (64, 64, 64, 48)],
        ),
    ],
)
def test_calls_shrink_when_memory_runs_out(video, run, monkeypatch, fits, expected):
    monkeypatch.setattr(external_tracker, "MIN_WINDOW_FRAMES", 5)
    frames, calls = np.stack([Image.open(path) for path in sorted(video.iterdir())]), []

    def tracker(video, queries):
        if not fits(len(video), len(queries)):
            raise torch.OutOfMemoryError("CUDA out of memory")
        first = (frames == video[0]).all((1, 2, 3)).argmax()
        calls.append((len(video), len(queries)))
        return [
            part[:, first : first + len(video)] for part in true_tracks(queries + [first, 0, 0])
        ]

    import_into(run, tracker=tracker)
    assert calls == expected
    tracks = run.matches
    last = slice(240)  # the rows of the last window
    true, visible = true_tracks(tracks.query_points[last])
    np.testing.assert_allclose(tracks.tracks[last, -4:], true[:, -4:], atol=1e-3)
    assert np.array_equal(tracks.visible[last, -4:], visible[:, -4:])
    assert np.isfinite(tracks.tracks).any((0, 2)).all(), "every frame is covered"


def test_a_tracker_that_never_fits_in_memory_is_explained(run):
    with pytest.raises(OmniError, match="out of memory even with 16 queries in 10 frames"):
        import_into(run, tracker=lambda video, queries: np.empty(1 << 60, np.uint8))


@pytest.mark.parametrize(
    ("change", "problem"),
    [
        (lambda tracks, visible: None, "None"),
        (lambda tracks, visible: (tracks.swapaxes(0, 1), visible.T), "shapes"),
        (lambda tracks, visible: (tracks[..., ::-1], visible), "own queries"),
        (lambda tracks, visible: (tracks, 8.0 * visible - 4), "logits"),
        (lambda tracks, visible: (tracks, ~visible), "inverted"),
    ],
)
def test_malformed_results_are_explained(run, change, problem):
    with pytest.raises(OmniError, match=problem):
        import_into(run, tracker=lambda video, queries: change(*true_tracks(queries)))
    assert run.matches is None


def test_trackers_are_found_by_module_or_entry_point(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    (tmp_path / "my_tracker.py").write_text("def track(video, queries): ...")
    (info := tmp_path / "mine-1.dist-info").mkdir()
    (info / "METADATA").write_text("Name: mine\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[omni.trackers]\nmine = my_tracker:track\n")
    resolve = partial(external_tracker.resolve_tracker, device=torch.device("cpu"))
    assert resolve("my_tracker:track") is resolve("mine")
    with pytest.raises(OmniError, match="give bootstapir, tapir, cotracker3, mine or module"):
        resolve("cotracker3_online")
    for name in ("other", "my_tracker:missing", "missing:track", "my_tracker:__name__"):
        with pytest.raises(OmniError, match=name):
            resolve(name)
