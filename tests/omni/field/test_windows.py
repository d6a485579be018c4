"""Planning, fitting, resuming and reading a video in several windows."""

import shutil
import signal
import time
import weakref
from itertools import pairwise

import numpy as np
import pytest
import torch
from fits import fit_run, plan_fit
from sliding_square import compute_truth, make_video
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
from training_helpers import CPU, at_step, diff_states

from omni.cli.doctor.pipeline import diagnose_pipeline
from omni.config import load_config
from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint, save_checkpoint
from omni.field.loading import is_fit_finished, load_windows, read_window
from omni.field.training.held_out import read_held_out_errors
from omni.field.windows import Windows
from omni.geometry.coords import grid_queries, length, pixel_centers
from omni.pipeline.motion.fit_key import hash_fit
from omni.pipeline.motion.fitting import Fit
from omni.preprocess.windows import measure_change, plan_windows
from omni.runtime.threads import torch_threads
from omni.storage.window import select_window

SETTINGS = "model.window=8 optim.steps=4 optim.warm_start_steps=0 sampling.num_tracks=300"
CONFIG = load_config("default", SETTINGS.split())
FILES = ["checkpoint.safetensors", "windows/0001.safetensors", "windows/0002.safetensors"]
TIMES = np.arange(16)


@pytest.fixture
def plan(write_store, tmp_path):
    """Return a function that plans the windows of a video that is 32 pixels wide."""

    def plan(count, *settings, speed_px=0, cuts=()):
        pairs = [p for t in range(1, count) for p in ((t - 1, t), (t, t - 1))]
        flow = np.full((24, 32, 2), (speed_px, 0), np.float32)
        flows = {(i, j): (j - i) * flow for i, j in pairs}
        store = write_store(tmp_path, np.zeros((count, 24, 32, 3), np.uint8), pairs, flows)
        store.meta("frames").update(cuts=list(cuts), shots=list(range(len(cuts) + 1)))
        return plan_windows(store, load_config("default", settings))

    return plan


@pytest.mark.parametrize("count, limit", [(2, 4), (5, 4), (20, 20), (21, 20), (130, 30)])
def test_windows_are_bounded_overlap_and_cover_the_video(plan, count, limit):
    windows = plan(count, f"model.window={limit}")
    lengths = [len(window) for window in windows]
    assert set().union(*windows) == set(range(count)) and (len(windows) == 1) == (count <= limit)
    assert max(lengths) <= min(limit, min(lengths) + 1)
    assert sum(lengths) < 1.3 * count or limit == 4  # which shares half of its frames
    assert all(a.start < b.start < a.stop < b.stop for a, b in pairwise(windows))


def test_a_pan_shortens_the_windows(plan):
    windows = plan(60, speed_px=2)
    assert set().union(*windows) == set(range(60))
    assert all(32 <= 2 * (len(window) - 1) <= 1.5 * 32 for window in windows)


@pytest.mark.parametrize(
    "count, limit, shared", [(6, 4, 2), (11, 7, 3), (17, 10, 3), (54, 30, 6), (108, 60, 12)]
)
def test_windows_share_a_fifth_but_at_least_three_frames_or_half(plan, count, limit, shared):
    assert plan(count, f"model.window={limit}") == [range(limit), range(limit - shared, count)]


@pytest.mark.parametrize("count, limit", [(10, 6), (16, 6), (25, 16)])
def test_no_frame_lies_in_three_windows(plan, count, limit):
    windows = plan(count, f"model.window={limit}")
    assert all(a.stop <= c.start for a, c in zip(windows, windows[2:], strict=False))


XY = pixel_centers((64, 80))
STILL = np.zeros_like(XY)


@pytest.fixture
def write_flow(write_store, tmp_path):
    """Return a function that writes a video in which all frames have the same flows (64, 80, 2)."""

    def write_flow(count, backward, forward):
        flows = {(t, t - 1): np.float32(backward) for t in range(1, count)}
        flows |= {(t - 1, t): np.float32(forward) for t in range(1, count)}
        return write_store(tmp_path, np.zeros((count, 64, 80, 3), np.uint8), list(flows), flows)

    return write_flow


def make_shear(shift_px):
    """Return flows that move each column down by a function of x, and back."""
    flow = np.stack([STILL[..., 0], shift_px(XY[..., 0] - 0.5)], -1)
    return flow, -flow


CHANGES = {
    "still": (STILL, STILL, 0),
    "zoom in": ((XY - (40, 32)) / -4, (XY - (40, 32)) / 3, 0),
    "a pan reveals a fifth": (STILL - (16, 0), STILL + (16, 0), 0.2),
    "a quarter has no way back": (STILL, 5.0 * (XY[..., 1:] < 16) + STILL, 0.25),
    # The second difference of x² / 1024 at a step of 8 px is 1 / 8 px.
    "bending": (*make_shear(lambda x: x**2 / 1024), 1 / 64),
    # Two of the eight inner columns lie at the tear, and count no more than in full. The right
    # half moves by three of the eight rows, which leave the frame.
    "tearing": (*make_shear(lambda x: 24.0 * (x > 36)), 2 / 8 + 3 / 16),
}


@pytest.mark.parametrize("name", CHANGES)
def test_change_is_the_fraction_that_appears_plus_the_deformation(write_flow, name):
    *flows, expected = CHANGES[name]
    change = measure_change(write_flow(3, *flows))
    np.testing.assert_allclose(change, [0, expected, expected], atol=0.003)


@pytest.mark.parametrize(
    "flows, lengths",
    [
        ((STILL, STILL), [90]),
        ((STILL, 5.0 * (XY[..., 1:] < 8) + STILL), [53, 53]),  # 81 frames fit and share 16
        (make_shear(lambda x: 2.0 * (x // 8 % 2)), [37, 37, 36]),  # 48 frames, the least, share 10
    ],
    ids=["static", "turnover", "deformation"],
)
def test_change_shortens_the_windows(write_flow, flows, lengths):
    windows = plan_windows(write_flow(90, *flows), load_config("default"))
    assert [len(window) for window in windows] == lengths
    assert set().union(*windows) == set(range(90))


def test_windows_end_at_cuts_and_skip_shots_of_one_frame(plan):
    assert plan(12, cuts=[1, 5, 6, 11]) == [range(1, 5), range(6, 11)]


FIVE_WINDOWS = Windows([range(3 * k, 3 * k + 4) for k in range(5)])


def test_a_time_is_assigned_to_the_first_window_on_the_way():
    times = np.array([0, 3, 5.5, 6, 9, 9.5, 12, 15])
    assert FIVE_WINDOWS.assign_times(2, times).tolist() == [0, 1, 1, 2, 2, 3, 3, 4]
    assert FIVE_WINDOWS.assign_times(0, times).tolist() == [0, 0, 1, 1, 2, 3, 3, 4]


def test_times_beyond_a_cut_are_reached_only_where_the_shot_resumes():
    spans, times = [range(3), range(3, 6), range(6, 9)], np.array([1, 4, 7])
    assert Windows(spans).assign_times(0, times).tolist() == [0, -1, -1]
    assert Windows(spans, [0, 1, 0]).assign_times(2, times).tolist() == [0, -1, 2]
    assert Windows(spans, [0, 1, 0]).assign_times(1, times).tolist() == [-1, 1, -1]


def test_a_sweep_leads_each_batch_only_as_far_as_needed_in_two_passes():
    routes, visits = [(2, {0, 2, 4}), (4, {3}), (0, {0, 1}), (1, set())], []

    def start(batch):
        visits.append(routes[batch][0])
        return [routes[batch][0]]

    def hand_over(path, window, successor):
        assert path[-1] == window
        visits.append(successor)
        return [*path, successor]

    assert list(FIVE_WINDOWS.sweep(routes, start, hand_over)) == [
        (2, 0, [0]),
        (2, 1, [0, 1]),
        (0, 2, [2]),
        (0, 4, [2, 3, 4]),
        (1, 3, [4, 3]),
        (0, 0, [2, 1, 0]),
    ]
    assert visits == [0, 1, 2, 3, 4, 4, 3, 1, 0]


@pytest.mark.parametrize(
    "lengths, count",
    [([100] * 9, 5), ([128] * 4, 4), ([320] * 4, 2), ([10] * 20 + [170] * 4, 3)],
)
def test_any_cached_windows_fit_into_the_limit_unless_a_handover_needs_them(lengths, count):
    spans = [range(start, stop) for start, stop in pairwise(np.cumsum([0, *lengths]))]
    assert Windows(spans).count_cached() == count


def fit(store, folder, windows=(0, 1, 2), stop_at=None):
    """Fit windows, with an optional interrupt, and return the (window, step) that were trained."""
    planned, steps = plan_fit(store, CONFIG, folder / FILES[0]), set()
    stop = at_step(stop_at, lambda: signal.raise_signal(signal.SIGINT))
    for index in windows:
        trainer = planned.make_trainer(store, CPU, index)
        trainer.on_scalars = lambda step, _, k=index: (steps.add((k, step)), stop((k, step), _))
        with torch_threads(1):
            trainer.run()
    return sorted((index, step) for index, step in steps if step)  # step 0 is only validated


def open_windows(store, folder, **changes):
    path = folder / FILES[0]
    return load_windows(path, load_checkpoint(path) | changes, store, CPU)[0]


def read_progress(store, folder):
    """Return the steps of all windows, and whether the fit is finished."""
    key = hash_fit(store, CONFIG)
    states = [read_window(folder / name, key, index) for index, name in enumerate(FILES)]
    return sum(state["step"] for state in states if state), is_fit_finished(folder / FILES[0], key)


def assert_same_fit(store, folder):
    assert sorted(p.relative_to(folder).as_posix() for p in folder.rglob("*.safetensors")) == FILES
    assert read_progress(store, folder) == (12, True)
    for name in FILES:
        assert diff_states(load_checkpoint(folder / name), load_checkpoint(store.run / name)) == []


@pytest.fixture(scope="module")
def store(write_store, tmp_path_factory):
    """A run that is fitted in the windows 0-7, 5-11 and 9-15."""
    store = write_store(tmp_path_factory.mktemp("run"), *make_video(len(TIMES)))
    with torch_threads(1):
        fit(store, store.run)
    return store


def test_a_window_of_a_store_renumbers_its_frames_and_flows(store):
    window = select_window(store, range(5, 8))
    np.testing.assert_array_equal(window.frames, make_video(8)[0][5:])
    assert sorted(window.pairs.tolist()) == [[0, 1], [0, 2], [1, 0], [1, 2], [2, 0], [2, 1]]
    assert window.timeline.times.tolist() == [0, 1, 2]
    assert window.timeline.numbers.tolist() == [5, 6, 7]
    for k, pair in enumerate((window.pairs + 5).tolist()):
        index = store.pairs.tolist().index(pair)
        np.testing.assert_array_equal(window.flow[k], store.flow[index])
        np.testing.assert_array_equal(window.consistency[k], store.consistency[index])


@pytest.fixture(scope="module")
def converged(write_store, tmp_path_factory):
    """The same windows, fitted until they agree in the frames that they share."""
    store = write_store(tmp_path_factory.mktemp("converged"), *make_video(len(TIMES)))
    config = load_config(CONFIG, ["optim.warm_start_steps=100", "optim.steps=60"])
    return fit_run(store, config).field


@pytest.mark.parametrize("frame", [0, 7.5, 15])
@pytest.mark.slow
def test_tracks_are_handed_over_between_windows(store, converged, frame):
    queries = np.float32(grid_queries(store.video_size, 0, 10) + [frame, 0, 0])
    times = np.arange(0, 15.5, 0.5)
    truth, visible = compute_truth(queries, times)
    tracks, moves_right = converged.track(queries, times), truth[:, 1, 0] > truth[:, 0, 0]
    error = length(tracks.xy / 2 - truth).max(1)
    back = converged(tracks.xy, times, frame).numpy()
    cycle = length(back - queries[:, None, :0:-1]).max(1) / 2
    for surface in (moves_right, ~moves_right):
        assert np.quantile(error[surface & visible.all(1)], 0.6) < 0.25
        assert np.median(cycle[surface & visible.all(1)]) < 0.1


@pytest.mark.parametrize(("frame", "end", "beyond"), [(0, 7, 7.001), (15, 9, 8.999)])
def test_tracks_are_continuous_where_the_window_changes(store, frame, end, beyond):
    field, queries = open_windows(store, store.run), grid_queries(store.video_size, frame, 5)
    mapped = field(queries[:, None, :0:-1], frame, [end, beyond]).numpy()
    for path in (mapped, field.track(queries, [end, beyond]).xy):
        assert length(path[:, 1] - path[:, 0]).max() < 0.1


def test_the_first_window_is_freed_and_reloaded_like_the_others(store, monkeypatch):
    monkeypatch.setattr("omni.field.windows.MAX_LOADED_FRAMES", 1)
    field = open_windows(store, store.run)
    first = weakref.ref(field.window_fields.get_reader(0).field)
    moved = field([10.0, 12.0], 0, 15)
    assert first() is None
    assert torch.equal(field([10.0, 12.0], 0, 15), moved)


def test_derivatives_of_derivatives_are_right_across_windows(store):
    field, xy = open_windows(store, store.run), torch.tensor([10.3, 12.6])
    jacobian = torch.autograd.functional.jacobian(lambda p: field(p, 0, 15), xy)
    _, product = torch.autograd.functional.jvp(lambda p: field(p, 0, 15), xy, torch.ones(2))
    assert product.min() > 0.5 and torch.allclose(product, jacobian.sum(1), atol=1e-4)


def test_every_window_reports_its_own_held_out_error(store):
    errors = read_held_out_errors(store.run / FILES[0])
    histories = [load_checkpoint(store.run / name)["history"] for name in FILES]
    assert [entry["window"] for entry in errors] == [0, 1, 2]
    assert [entry["mean"] for entry in errors] == [history[-1]["mean"] for history in histories]


def test_windows_resume_exactly_in_any_order_and_repeat_no_step(store, tmp_path):
    with pytest.raises(KeyboardInterrupt):
        fit(store, tmp_path, windows=(2, 0), stop_at=(0, 2))
    assert read_progress(store, tmp_path) == (6, False)
    assert open_windows(store, tmp_path).frames == range(8)
    assert fit(store, tmp_path) == [(0, 3), (0, 4), *((1, step) for step in range(1, 5))]
    assert_same_fit(store, tmp_path)


@pytest.mark.slow
def test_a_worker_process_fits_the_same_windows(store, tmp_path, monkeypatch, caplog):
    make_trainer, others = Fit.make_trainer, set(FILES)

    def wait_for_worker(self, store, device, index):
        """Keep this process busy until the worker has saved the other windows."""
        others.remove(FILES[index])
        deadline = time.monotonic() + 300
        while not all((tmp_path / name).exists() for name in others):
            assert time.monotonic() < deadline
            time.sleep(0.1)
        return make_trainer(self, store, device, index)

    monkeypatch.setattr(Fit, "make_trainer", wait_for_worker)
    monkeypatch.setattr("omni.pipeline.motion.workers._count_jobs", lambda *_: 2)
    caplog.set_level("INFO", "omni")
    (tmp_path / "windows").mkdir()
    (tmp_path / "windows" / "0003.safetensors").touch()  # from an earlier fit
    (planned := plan_fit(store, CONFIG, tmp_path / FILES[0])).run(store, CPU)
    record = planned.conclude()
    assert_same_fit(store, tmp_path)
    assert record["steps"] == 12 and record["windows"] == [[0, 7], [5, 11], [9, 15]]
    assert all(f"window {k} of 3" in caplog.text for k in (1, 2, 3))
    for name in ("", "window-2", "window-3"):
        tags = EventAccumulator(str(tmp_path / "tensorboard" / name)).Reload().Tags()
        assert "validation/median" in {*tags["scalars"], *tags["tensors"]}


DAMAGE = {
    "missing": lambda path: path.unlink(),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:-100]),
    "other window": lambda path: shutil.copy(path.with_stem("0002"), path),
    "other fit": lambda path: save_checkpoint(path, load_checkpoint(path) | {"key": "other"}),
}


@pytest.mark.parametrize("damage", DAMAGE)
def test_a_damaged_window_is_reported_and_only_its_window_is_refitted(store, tmp_path, damage):
    run = shutil.copytree(store.run, tmp_path / "run")
    opened = open_windows(store, run)
    DAMAGE[damage](run / FILES[1])
    with pytest.raises(DamagedError, match=r"0001\.safetensors .* run `omni fit`"):
        opened.render(7)
    assert open_windows(store, run).frames == range(8)
    *_, finding = diagnose_pipeline(run)
    assert finding.status == "problem" and "0001.safetensors" in str(finding)
    assert not is_fit_finished(run / FILES[0], hash_fit(store, CONFIG))
    assert fit(store, run) == [(1, step) for step in range(1, 5)]
    assert_same_fit(store, run)


@pytest.mark.parametrize(
    "changes",
    [
        {"window": 2},
        *({"windows": value} for value in ([], [[3, 3]], [[12, 18]], [[5, 11], [0, 6]])),
    ],
)
def test_crafted_windows_are_rejected(store, changes):
    with pytest.raises(DamagedError, match="is inconsistent"):
        open_windows(store, store.run, **changes)
