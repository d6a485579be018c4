"""Resource requests, against a real Ray instance and local workers."""

import os
import time
from pathlib import Path

import numpy as np
import pytest
import torch
from commands import FAST_OPTIONS, write_clip
from long_clip import list_differences, make_frames, process

from omni.batch import supervisor
from omni.batch.planning import plan_batch
from omni.batch.supervisor import run_batch
from omni.cli.main import main
from omni.cluster.api import Cluster
from omni.errors import OmniError
from omni.runtime.executor import JobExecutor


@pytest.fixture
def runs(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(supervisor, "_PROGRESS_INTERVAL_SECONDS", 0.05)
    plan_batch(
        [Path("a.mp4"), Path("b.mp4")],
        Path("runs"),
        options={"overrides": ["descriptors.provider=none"]},
    )
    return Path("runs")


@pytest.fixture(scope="module")
def ray():
    ray = pytest.importorskip("ray")
    resources = {"num_cpus": 2, "num_gpus": 1, "object_store_memory": 80 << 20}
    ray.init("local", include_dashboard=False, **resources)
    yield ray
    ray.shutdown()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("resources", "expected"),
    [
        ({}, {"CPU": 2, "GPU": 1}),
        (
            {"gpus_per_job": 0.5, "cpus_per_job": 1, "memory_per_job": "64M"},
            {"CPU": 1, "GPU": 0.5, "memory": 64 << 20},
        ),
        ({"gpus_per_job": 0}, {"CPU": 1}),
    ],
)
def test_ray_assigns_the_requested_resources(ray, runs, resources, expected):
    cluster = Cluster("ray", jobs=2, **resources)
    cluster.connect(runs, "auto")
    expression = "__import__('ray').get_runtime_context().get_assigned_resources()"
    with cluster.open_executor() as executor:
        assert executor.submit(eval, expression).result() == expected  # Ray cannot import tests
        assert executor.threads == expected["CPU"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "excess", [{"gpus_per_job": 2}, {"cpus_per_job": 3}, {"memory_per_job": "99T"}]
)
def test_a_request_that_fits_no_ray_node_is_rejected(ray, runs, excess):
    with pytest.raises(OmniError, match="no Ray node .* nodes have 2 CPUs, 1 GPUs"):
        run_batch(runs, Cluster("ray", **excess))


@pytest.mark.slow
def test_ray_tracks_a_video_given_by_a_relative_path(ray, runs, capsys):
    write_clip(Path("a.mp4").absolute(), 0, 4)
    options = "--command track --engine ray --cpus-per-job 1 --gpus-per-job 0 --json"
    main(["batch", "a.mp4", *options.split(), *FAST_OPTIONS])
    assert '"state": "done"' in capsys.readouterr().out and list(runs.glob("*/chains.npz"))


@pytest.mark.slow
def test_one_video_on_ray_gives_the_local_tracks(ray, runs, monkeypatch):
    tasks, submit = [], JobExecutor.submit

    def count_task(self, work, item):
        tasks.append(work.func.__name__)
        return submit(self, work, item)

    monkeypatch.setattr(JobExecutor, "submit", count_task)
    write_clip(Path("a.mp4").absolute(), 0, 6)
    settings = "device=cpu model.window=4 flow.max_gap=1 optim.steps=3 optim.warm_start_steps=3"
    command = ["optimize", "a.mp4", *FAST_OPTIONS, *(f"--set={s}" for s in settings.split())]
    main([*command, "-o", "local"])
    main([*command, "-o", "spread", "--engine", "ray", "--jobs", "2"])
    assert tasks == ["_run_task"] + ["_process_window"] * 3  # flow, one shot and two windows
    with np.load("local/tracks.npz") as local, np.load("spread/tracks.npz") as spread:
        for name in ("tracks", "sigma"):
            np.testing.assert_array_equal(spread[name], local[name])
    assert list(Path("spread/tensorboard/window-2").glob("events.*"))


@pytest.mark.slow
def test_the_spans_of_a_long_video_on_ray_give_the_local_arrays(ray, tmp_path):
    np.save(video := tmp_path / "clip.npy", make_frames())
    local = process(video, tmp_path / "local")
    spread = process(video, tmp_path / "spread", cluster=Cluster("ray", jobs=2, gpus_per_job=0))
    assert list_differences(local.folder, spread.folder) == []


@pytest.mark.parametrize("options", ["--jobs 2", "--engine ray --time 4h"])
def test_options_of_another_engine_are_rejected_for_one_video(runs, capsys, options):
    with pytest.raises(SystemExit, match="2"):
        main(["optimize", "a.mp4", *options.split()])
    assert f"leave out {options.split()[-2]}" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("a.mp4 --address auto", "leave out --address"),
        ("a.mp4 --gpus-per-job 1", "leave out --gpus-per-job"),
        ("a.mp4 --engine ray --time 4h --partition gpu", "leave out --time, --partition"),
        ("a.mp4 --engine slurm --gpus-per-job 0.5", "whole GPUs"),
        ("a.mp4 --memory-per-job much", "invalid --memory-per-job"),
        ("a.mp4 --jobs -1", "invalid --jobs"),
        ("a.mp4 --retries -1", "invalid --retries"),
        ("a.mp4 --set unknown=1", "unknown"),
        ("status runs --keep tracks", "leave out --keep"),
    ],
)
def test_invalid_options_leave_the_previous_batch_unchanged(runs, capsys, options, message):
    before = (runs / "batch.json").read_text()
    with pytest.raises(SystemExit, match="2"):
        main(["batch", *options.split()])
    assert message in capsys.readouterr().err and (runs / "batch.json").read_text() == before


def test_the_api_rejects_unknown_choices(runs):
    with pytest.raises(OmniError, match="--engine"):
        Cluster("Ray")
    with pytest.raises(OmniError, match="--keep"):
        plan_batch([Path("a.mp4")], runs, keep="other")


def crash(runs, threads):
    os._exit(3)


@pytest.mark.slow
def test_workers_that_cannot_start_are_not_restarted_forever(runs, monkeypatch):
    monkeypatch.setattr(supervisor, "run_worker", crash)
    with pytest.raises(OmniError, match="a worker process ended"):
        run_batch(runs, Cluster(jobs=1))


def record_gpu_and_crash_once(runs, threads):
    with open(runs / f"gpu-{os.environ['CUDA_VISIBLE_DEVICES']}", "a") as file:
        is_first = file.tell() == 0
        file.write("x")
    if is_first:
        os._exit(1)
    while sum(len(path.read_text()) for path in runs.glob("gpu-*")) < 4:
        time.sleep(0.1)


@pytest.mark.slow
def test_each_gpu_gets_one_worker_that_keeps_it_after_a_crash(runs, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "4,6")
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 2)
    monkeypatch.setattr(supervisor, "_prefetch_weights", lambda *_: None)
    monkeypatch.setattr(supervisor, "run_worker", record_gpu_and_crash_once)
    run_batch(runs)
    starts = {path.name: len(path.read_text()) for path in runs.glob("gpu-*")}
    assert starts == {"gpu-4": 2, "gpu-6": 2} and os.environ["CUDA_VISIBLE_DEVICES"] == "4,6"
