"""The pipeline stages and the `Run` facade: imported matches, caching and read-only access."""

import gc
import shutil
import subprocess
import sys
from dataclasses import replace

import imageio.v3 as iio
import numpy as np
import psutil
import pytest
import torch
from fits import fit_store, import_into, make_predictor

import omni
from omni import export
from omni.apps.paint import paint_frames
from omni.cli import main
from omni.config import load_config, to_yaml
from omni.errors import OmniError
from omni.field.training.trainer import Trainer
from omni.geometry.coords import grid_queries
from omni.geometry.timeline import Timeline
from omni.io.tracks.api import Tracks
from omni.io.video.source import open_video
from omni.pipeline.loading import load
from omni.pipeline.optimize import fit, track
from omni.pipeline.outputs.previews import write_overlay
from omni.storage.lock import is_locked
from omni.storage.store import Store


def exact_tracks(scene, size=None, frames=None):
    """Return ground-truth tracks of a grid, at the original resolution or at `size`."""
    size = size or (2 * scene.size[0], 2 * scene.size[1])
    scale = size[0] / scene.size[0]
    queries = np.concatenate([grid_queries(scene.size, frame, 2) for frame in (0, 3, 5)])
    tracks, visible = [], []
    for frame in (0, 3, 5):
        xy = queries[queries[:, 0] == frame][:, :0:-1].astype(float)
        path = np.stack([scene.track(xy, frame, t) for t in range(scene.num_frames)], 1)
        square = scene.on_square(xy, frame)[:, None]
        on_square = [scene.on_square(path[:, t], t) for t in range(scene.num_frames)]
        inside = ((path >= 0) & (path <= scene.size[::-1])).all(-1)
        tracks.append(path)
        visible.append(inside & (square | ~np.stack(on_square, 1)))
    tracks, visible = np.concatenate(tracks)[:, :frames], np.concatenate(visible)[:, :frames]
    queries[:, 1:] *= scale
    return Tracks(
        tracks=(scale * tracks).astype(np.float32),
        visible=visible,
        visibility=visible.astype(np.float32),
        confidence=visible.astype(np.float32),
        sigma=np.full(visible.shape, 0.3 * scale, np.float32),
        query_points=queries,
        size=size,
        timeline=Timeline.uniform(visible.shape[1], 25.0),
    )


@pytest.fixture
def run(small_store, tmp_path):
    """Return the folder of a preprocessed run without a fit."""
    return shutil.copytree(small_store.run, tmp_path / "run")


def test_matches_of_the_same_size_are_imported_unchanged(run, scene, tmp_path):
    tracks = exact_tracks(scene)
    tracks.save(tmp_path / "other.npz")
    import_into(run, tmp_path / "other.npz")
    assert (run / "matches.npz").read_bytes() == (tmp_path / "other.npz").read_bytes()


def test_matches_are_rescaled_to_the_video(run, scene, tmp_path):
    exact_tracks(scene, size=(72, 96)).save(tmp_path / "other.npz")
    import_into(run, tmp_path / "other.npz")
    imported, expected = Tracks.load(run / "matches.npz"), exact_tracks(scene)
    assert imported.size == (48, 64)
    for name in ("tracks", "sigma", "query_points"):
        actual = getattr(imported, name)
        np.testing.assert_allclose(actual, getattr(expected, name), rtol=1e-5, atol=1e-4)


def test_matches_of_another_length_without_frame_numbers_are_rejected(run, scene, tmp_path):
    tracks = exact_tracks(scene, frames=5)
    np.savez(tmp_path / "other.npz", tracks=tracks.tracks, visible=tracks.visible)
    with pytest.raises(OmniError, match=r"other\.npz .* 5 frames, .* 6 .* --matches-frames"):
        import_into(run, tmp_path / "other.npz")
    assert not (run / "matches.npz").exists()


def test_unreadable_matches_are_rejected(run, tmp_path):
    (tmp_path / "text.npz").write_text("tracks")
    with pytest.raises(OmniError, match="text.npz"):
        import_into(run, tmp_path / "text.npz")
    with pytest.raises(OmniError, match="missing.npz"):
        import_into(run, tmp_path / "missing.npz")


def test_folder_as_output_file_is_rejected(run, tmp_path, capsys):
    for command in ("export", "baseline"):
        with pytest.raises(SystemExit, match="2"):
            main([command, str(run), "-o", str(tmp_path)])
        assert "is a folder" in capsys.readouterr().err


def test_training_uses_one_thread_and_restores_the_thread_count(run, small_config, monkeypatch):

    counts, step = [], Trainer.train_step

    def counted(trainer):
        counts.append(torch.get_num_threads())
        return step(trainer)

    monkeypatch.setattr(Trainer, "train_step", counted)
    config = load_config(small_config, TINY_SETTINGS)
    before = torch.get_num_threads()
    torch.set_num_threads(3)
    try:
        fit_store(run, config)
        fit_store(run, replace(config, seed=1, threads=2))
        assert counts == [1] * 4 and torch.get_num_threads() == 3
    finally:
        torch.set_num_threads(before)


@pytest.fixture(scope="module")
def inconsistent_run(scene, write_store, tmp_path_factory):
    """Return a preprocessed run with random, mutually inconsistent flows."""
    rng = np.random.default_rng(0)
    pairs = [(i, j) for i in range(6) for j in range(6) if abs(i - j) in (1, 2)]
    flows = {pair: rng.uniform(-10, 10, (*scene.size, 2)) for pair in pairs}
    frames = np.stack([scene.frame(t) for t in range(6)])
    return write_store(tmp_path_factory.mktemp("contradictory"), frames, pairs, flows).run


def fit_error(run, scene, config):
    """Fit a run and return the field's mean error on visible points, in original pixels."""
    fit_store(run, config)
    truth = exact_tracks(scene)
    predicted = load(run, device="cpu").field.track(truth.query_points)
    return np.linalg.norm(predicted.xy - truth.tracks, axis=-1)[truth.visible].mean()


@pytest.mark.slow
def test_imported_tracks_guide_a_fit_whose_flows_are_inconsistent(
    inconsistent_run, scene, small_config, tmp_path
):
    config = replace(small_config, device="cpu")
    plain, guided = (
        shutil.copytree(inconsistent_run, tmp_path / name) for name in ("plain", "guided")
    )
    exact_tracks(scene).save(tmp_path / "other.npz")
    import_into(guided, tmp_path / "other.npz")
    without, with_tracks = (fit_error(run, scene, config) for run in (plain, guided))
    assert with_tracks < 0.75 * without


def test_fit_restarts_only_when_the_matches_change(run, scene, small_config, tmp_path):
    config = load_config(small_config, TINY_SETTINGS)
    checkpoint = run / "checkpoint.safetensors"

    def fitted_again():
        before = checkpoint.stat().st_mtime_ns if checkpoint.exists() else None
        fit_store(run, config)
        return checkpoint.stat().st_mtime_ns != before

    assert fitted_again() and not fitted_again()
    exact_tracks(scene).save(tmp_path / "other.npz")
    import_into(run, tmp_path / "other.npz")
    assert fitted_again() and not fitted_again()
    import_into(run, tmp_path / "other.npz")
    assert not fitted_again()


@pytest.fixture(scope="module")
def clip(scene, tmp_path_factory):
    folder = tmp_path_factory.mktemp("clip")
    for t in range(scene.num_frames):
        iio.imwrite(folder / f"{t}.png", scene.frame(t).repeat(2, 0).repeat(2, 1))
    return folder


TINY_SETTINGS = "optim.warm_start_steps=2 optim.steps=2 sampling.num_tracks=200".split()
TINY_SETTINGS += "device=cpu threads=1 flow.provider=dis flow.workers=1".split()
TINY_SETTINGS += "data.resolution=0 output.render_frames=1 output.render_side=16".split()


@pytest.mark.slow
def test_optimize_takes_matches_from_the_command_line(clip, scene, tmp_path):
    exact_tracks(scene).save(tmp_path / "other.npz")
    settings = [f"--set={setting}" for setting in TINY_SETTINGS]
    matches = ["--matches", str(tmp_path / "other.npz")]
    main(["optimize", str(clip), "-o", str(tmp_path / "run"), *settings, *matches])
    assert (tmp_path / "run" / "matches.npz").read_bytes() == (tmp_path / "other.npz").read_bytes()
    assert Tracks.load(tmp_path / "run" / "tracks.npz").tracks.shape[1:] == (6, 2)


@pytest.fixture(scope="module")
def optimized(clip, tmp_path_factory):
    folder = tmp_path_factory.mktemp("optimized") / "run"
    return omni.optimize(clip, folder, overrides=TINY_SETTINGS)


def test_optimize_and_load_return_equivalent_runs(optimized):
    opened = optimized
    loaded = omni.load(opened.folder, device="cpu")
    assert loaded.config == opened.config and loaded.fitted.step == opened.fitted.step == 2
    queries = opened.queries()
    for tracks in (opened.tracks(queries), loaded.tracks(queries)):
        assert tracks.to_bytes() == omni.Tracks.load(opened.paths.tracks).to_bytes()
    assert opened.report == loaded.report
    assert not is_locked(opened.folder)


def test_invalid_output_frame_is_rejected_without_changing_the_run(optimized, clip, tmp_path):
    run = shutil.copytree(optimized.folder, tmp_path / "run")
    before = {path: path.stat().st_mtime_ns for path in run.rglob("*") if path.is_file()}
    for call in (
        lambda: omni.optimize(clip, run, overrides=["output.frame=200"]),
        lambda: omni.track(clip, run, overrides=["output.frame=6"]),
        lambda: fit(run, overrides=["output.frame=200"]),
    ):
        with pytest.raises(OmniError, match=r"output\.frame .* 0 to 5"):
            call()
    after = {path: path.stat().st_mtime_ns for path in run.rglob("*") if path.is_file()}
    assert before == after


def test_output_settings_apply_without_a_new_fit(optimized, clip, tmp_path):
    run = shutil.copytree(optimized.folder, tmp_path / "run")
    fitted = (run / "checkpoint.safetensors").read_bytes()
    again = omni.optimize(run, overrides=["output.grid=24", "output.frame=2"], previews=False)
    assert (run / "checkpoint.safetensors").read_bytes() == fitted
    queries = grid_queries(again.store.video_size, 2, 24)
    np.testing.assert_array_equal(Tracks.load(run / "tracks.npz").query_points, queries)
    assert load_config(str(run / "config.yaml")).output.grid == 24
    np.testing.assert_array_equal(omni.load(run, device="cpu").at(1.5).query_points, queries)


@pytest.mark.slow
def test_flow_tracks_are_recomputed_only_when_outdated(clip, tmp_path):
    def write(*settings):
        return track(
            clip, tmp_path / "run", overrides=[*TINY_SETTINGS, *settings], previews=False
        ).paths.unfitted_tracks

    path = write()
    first, written = path.read_bytes(), path.stat().st_mtime_ns
    assert write("optim.steps=7").stat().st_mtime_ns == written
    path.write_bytes(first[:-9])
    assert write().read_bytes() == first
    assert Tracks.load(write("data.fps=7")).timeline.fps == 7


def snapshot_files(folder):
    """Return the contents and modification time of every file except the report."""
    files = [path for path in folder.rglob("*") if path.is_file() and path.name != "report.json"]
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in files}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "darwin", reason="psutil lists no mapped files there")
def test_deleting_a_run_object_unmaps_its_files_immediately(clip, tmp_path, weights_of_the_user):
    """Windows cannot delete mapped files, so this must not wait for the garbage collector."""
    weights = weights_of_the_user["dinov2"]
    settings = ["data.resolution=0", "output.grid=16", "output.render_frames=1"]
    settings += ["optim.warm_start_steps=5", "optim.steps=5"]
    settings += [f"descriptors.weights={weights.path}"] if weights else []

    def list_mapped_files():
        paths = (mapping.path for mapping in psutil.Process().memory_maps())
        return [path for path in paths if path.startswith(str(tmp_path))]

    gc.disable()
    try:
        run = omni.optimize(clip, tmp_path, config="cpu", overrides=settings)
        run.dense(0, stride=2)
        list(paint_frames(run, {0: np.full((*run.video.size, 4), 255, np.uint8)}))
        assert list_mapped_files()
        del run
        assert not list_mapped_files()
    finally:
        gc.enable()


@pytest.mark.slow
def test_tracking_avoids_slow_imports(optimized):
    """Each of these modules would add about half a second to every command."""
    script = f"import sys, omni; omni.load({str(optimized.folder)!r}).tracks([[0, 20, 20]]); "
    script += "print({'sympy', 'scipy.signal', 'torch._dynamo', 'av'} & sys.modules.keys())"
    process = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert process.stdout.strip() == "set()", process.stderr


def test_export_reads_the_run_and_changes_nothing_in_it(optimized, tmp_path):
    run = shutil.copytree(optimized.folder, tmp_path / "run")
    before = snapshot_files(run)
    export(run, tmp_path / "out.npz")
    assert snapshot_files(run) == before
    assert (tmp_path / "out.npz").read_bytes() == omni.Tracks.load(run / "tracks.npz").to_bytes()


def test_export_succeeds_if_the_report_is_not_writable(optimized, tmp_path, caplog):
    """This is the case in a read-only run folder."""
    run = shutil.copytree(optimized.folder, tmp_path / "run")
    (run / "report.json").unlink()
    (run / "report.json").mkdir()
    export(run, tmp_path / "out.npz")
    assert (tmp_path / "out.npz").read_bytes() == omni.Tracks.load(run / "tracks.npz").to_bytes()
    assert "cannot write" in caplog.text and "report.json" in caplog.text


def test_run_with_an_unavailable_device_can_be_read(optimized, tmp_path):
    run = shutil.copytree(optimized.folder, tmp_path / "run")
    settings = replace(optimized.config, device="nowhere")
    (run / "config.yaml").write_text(to_yaml(settings))
    omni.load(run, device="cpu")
    main(["baseline", str(run), "-o", str(tmp_path / "mft.npz")])
    with pytest.raises(OmniError, match="'nowhere' is not one of"):
        fit(run, overrides=["device=nowhere"])


@pytest.mark.parametrize("command", ["visualize", "export", "fit", "baseline"])
def test_missing_run_gives_one_line_and_creates_no_folder(command, tmp_path, capsys):
    folder = tmp_path / "missing"
    before = sorted(tmp_path.rglob("*"))
    out = ["-o", str(tmp_path / "new" / "out.npz")] if command in ("export", "baseline") else []
    with pytest.raises(SystemExit) as stopped:
        main([command, str(folder), *out])
    lines = capsys.readouterr().err.strip().splitlines()
    assert stopped.value.code == 2
    assert len(lines) == 1 and lines[0].startswith("omni: ") and "omni optimize" in lines[0]
    assert sorted(tmp_path.rglob("*")) == before


@pytest.mark.slow
def test_overlay_is_independent_of_precomputed_tracks(run):
    opened, overlays = omni.load(run, device="cpu"), set()
    for tracks in (
        None,
        opened.dense(0, stride=opened.config.output.grid),
        opened.dense(2, stride=20),
    ):
        if tracks:
            tracks.save(run / "other.npz")
        write_overlay(opened, file=tracks and run / "other.npz")
        overlays.add((run / "overlay.mp4").read_bytes())
    assert len(overlays) == 1


def test_run_without_a_fit_uses_optical_flow(run, tmp_path, caplog):

    main(["export", str(run), "-o", str(tmp_path / "t.npz"), "--points", "0,20,24", "2,30,40"])
    assert "has no fit: its tracks come from the long tracks" in caplog.text
    points = np.array([[0, 20, 24], [2, 30, 40]], np.float32)
    expected = make_predictor(Store.open(run)).tracks(points)
    np.testing.assert_array_equal(Tracks.load(tmp_path / "t.npz").tracks, expected.tracks)
    main(["export", str(run), "-o", str(tmp_path / "m.####.exr"), "--map", "stmap", "--grid", "8"])
    main(["visualize", str(run), "-o", str(tmp_path / "v.mp4")])
    main(["visualize", str(run)])
    assert len(open_video(run / "overlay.mp4")) == len(open_video(tmp_path / "v.mp4")) == 6
    assert len(omni.load(run, device="cpu").dense(0, stride=8).tracks) == 48


def test_queries_and_times_may_be_reversed_views(run):
    opened = load(run)
    queries = np.array([[0, 10, 12], [1, 14, 9]], np.float32)
    times = np.arange(3.0)
    expected = opened.tracks(queries, times).tracks[::-1, ::-1]
    np.testing.assert_allclose(
        opened.tracks(queries[::-1], times[::-1]).tracks, expected, atol=1e-4
    )


def test_a_pixel_predictor_needs_a_positive_stride(run):
    with pytest.raises(OmniError, match="stride is 0"):
        load(run).pixel_predictor(0)
