"""Batches report failed videos, resume after being killed, and never repeat finished work."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from commands import FAST_OPTIONS, OMNI, run_cli, write_clip
from locks import lock_in_other_process

from omni.batch.jobs import read_batch
from omni.batch.outcomes import read_outcomes
from omni.batch.planning import plan_batch
from omni.batch.supervisor import run_batch
from omni.batch.worker import run_worker
from omni.errors import OmniError

CORRUPT_CLIPS = (3, 7)


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    paths = [write_clip(folder / f"clip{k:02d}.mp4", k, 6) for k in range(8)]
    for k in CORRUPT_CLIPS:
        paths[k].write_bytes(b"no video")
    return paths


def start_batch(videos, runs, *options):
    command = [
        *OMNI,
        "batch",
        *map(str, videos),
        "-o",
        str(runs),
        "--command",
        "track",
        *FAST_OPTIONS,
    ]
    return subprocess.Popen(
        [*command, "--jobs", "2", *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def read_track_files(runs):
    return {path.parent.name: path.read_bytes() for path in runs.glob("*/chains.npz")}


@pytest.fixture(scope="module")
def finished(videos, tmp_path_factory):
    runs = tmp_path_factory.mktemp("runs")
    process = start_batch(videos, runs)
    printed, _ = process.communicate(timeout=300)
    return runs, process.returncode, printed


@pytest.mark.slow
def test_corrupt_videos_are_reported_and_the_others_finish(finished, capsys):
    runs, code, printed = finished
    assert code == 1 and printed.startswith("8 videos: 6 done, 2 failed")
    assert all(f"clip{k:02d}.mp4 is not a readable video" in printed for k in CORRUPT_CLIPS)
    assert len(read_track_files(runs)) == 6
    assert run_cli("batch", "status", runs, "--json") == 0
    statuses = json.loads(capsys.readouterr().out)
    assert [status["state"] for status in statuses].count("failed") == 2
    assert all(status["seconds"] > 0 for status in statuses if status["state"] == "done")


@pytest.mark.slow
def test_killed_batch_resumes_with_identical_tracks_and_no_repeated_work(
    videos, finished, tmp_path
):
    runs, done = tmp_path / "runs", {}
    for wait, number in ((4, signal.SIGKILL), (7, signal.SIGTERM), (9, signal.SIGINT), (300, None)):
        process = subprocess.Popen(
            [
                *OMNI,
                "batch",
                *map(str, videos),
                "-o",
                str(runs),
                "--command",
                "track",
                *FAST_OPTIONS,
            ]
            + ["--jobs", "2"],
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        try:
            process.wait(timeout=wait)
        except subprocess.TimeoutExpired:
            os.killpg(process.pid, number)
            process.wait()
        for name, mtime in done.items():
            assert (runs / name / "chains.npz").stat().st_mtime_ns == mtime, "done twice"
        done = {path.parent.name: path.stat().st_mtime_ns for path in list_finished_tracks(runs)}
    assert process.returncode == 1
    assert read_track_files(runs) == read_track_files(finished[0])


def list_finished_tracks(runs):
    for path in runs.glob("*/outcome.json"):
        if json.loads(path.read_text())["state"] == "done":
            yield path.with_name("chains.npz")


@pytest.mark.slow
def test_keep_tracks_deletes_intermediate_files(videos, tmp_path):
    video_list = tmp_path / "list.csv"
    video_list.write_text(f"video,run,frames\n{videos[0]},first,0-3\n{videos[1]},second,\n")
    process = start_batch([video_list], tmp_path / "runs", "--keep", "tracks")
    printed, errors = process.communicate(timeout=200)
    assert process.returncode == 0, printed + errors
    names = {path.name for path in (tmp_path / "runs" / "first").iterdir()}
    assert sorted(names - {"lock"}) == [
        "chains.npz",
        "config.yaml",
        "log.txt",
        "manifest.json",
        "outcome.json",
        "overlay.mp4",
        "plate.mp4",
        "report.json",
        "request.json",
    ]


def test_missing_weights_stop_a_batch_before_any_clip(videos, tmp_path):
    batch = plan_batch(
        videos, tmp_path / "runs", options={"overrides": ["descriptors.provider=dinov2"]}
    )
    with pytest.raises(OmniError, match="dinov2 weights could not be downloaded"):
        run_batch(tmp_path / "runs")
    assert not any(Path(clip.run).exists() for clip in batch.clips)


def test_invalid_video_lists_are_rejected(tmp_path):
    video_list = tmp_path / "list.csv"
    for text, message in (
        ("file\na.mp4\n", "the column video.*row 1 is 'file'"),
        ("video,mask\na.mp4,m\n", "no others than run, masks"),
        ("video,run\na.mp4,x\n,y\n", "row 3: video is empty"),
        ("video,objects\na.mp4,0,103,95\n", "row 2: there are more cells"),
        ("video\n", "lists no videos"),
        ("video,run\na.mp4,x\nb.mp4,x\n", "would share the run folder"),
        ("video,run,frames\na.mp4,x,1-50\na.mp4,x,51-100\n", "would share the run folder"),
        ("video,masks\na.mp4,first\na.mp4,second\n", "would share the run folder"),
    ):
        video_list.write_text(text)
        with pytest.raises(OmniError, match=message):
            plan_batch([video_list], tmp_path / "runs")
    with pytest.raises(OmniError, match="no valid batch.json"):
        read_batch(tmp_path)


def test_a_video_list_is_read_as_a_spreadsheet_saves_it(tmp_path):
    text = "My clips;;\r\nVideo;Run ;\r\n#1 Käfer.mp4;a,b;\r\n;;\r\n"
    (tmp_path / "list.csv").write_bytes(text.encode("cp1252"))
    (clip,) = plan_batch([tmp_path / "list.csv"], tmp_path / "runs").clips
    assert (Path(clip.video).name, Path(clip.run).name) == ("#1 Käfer.mp4", "a,b")


def test_frame_ranges_of_one_video_get_separate_run_folders(tmp_path):
    video_list = tmp_path / "list.csv"
    video_list.write_text("video,frames\nfilm.mp4,1-50\nfilm.mp4,51-100\nfilm.mp4,\n")
    first, second, whole = (clip.run for clip in plan_batch([video_list], tmp_path / "runs").clips)
    assert (first, second) == (f"{whole}-1-50", f"{whole}-51-100")


@pytest.mark.parametrize("fields", [{}, {"state": "done", "token": "", "tries": "many"}])
def test_damaged_outcome_resets_a_clip(tmp_path, videos, fields):
    batch = plan_batch(videos[:1], tmp_path / "runs")
    (clip,) = batch.clips
    Path(clip.run).mkdir()
    Path(clip.run, "outcome.json").write_text(json.dumps({"key": batch.hash_task(clip)} | fields))
    assert read_outcomes(batch)[0].state == "waiting"


def test_a_finished_clip_is_reopened_by_any_change_but_that_of_the_threads(tmp_path, videos):
    def plan(*overrides):
        options = {"config": str(settings), "overrides": overrides, "previews": False}
        batch = plan_batch(videos[:1], runs, command="track", options=options)
        return read_outcomes(batch)[0]

    runs, settings = tmp_path / "runs", tmp_path / "my.yaml"
    for resolution in (24, 32):
        settings.write_text(f"data: {{resolution: {resolution}}}")
        assert plan().state == "waiting"
        run_worker(runs, 1)
    assert plan().state == plan("threads=3").state == "done"
    assert plan("flow.max_gap=4").state == "waiting"
    assert run_cli("track", plan().clip.run, "--points", "0,9,9") == 0
    with pytest.raises(OmniError, match="--points"):
        plan()


@pytest.mark.slow
def test_unwritable_run_folder_does_not_stop_other_clips(tmp_path, videos):
    (tmp_path / "runs").mkdir()
    (tmp_path / "runs" / f"{videos[0].parent.name}-clip00").write_text(
        "a file where a folder should be"
    )
    process = start_batch(videos[:2], tmp_path / "runs")
    printed, log = process.communicate(timeout=120)
    assert process.returncode == 1 and "1 waiting, 1 done" in printed
    assert "clip00" in log and "Traceback" not in log


def test_clip_of_a_killed_worker_is_waiting(tmp_path, videos):
    batch = plan_batch(videos[:1], tmp_path / "runs")
    clip = batch.clips[0]
    with lock_in_other_process(clip.run):
        record = {
            "key": batch.hash_task(clip),
            "token": batch.token,
            "state": "started",
            "tries": 1,
        }
        (Path(clip.run) / "outcome.json").write_text(json.dumps(record))
        assert read_outcomes(batch)[0].state == "running"
    assert read_outcomes(batch)[0].state == "waiting"


@pytest.mark.slow
def test_a_ray_cluster_finishes_all_clips_when_a_node_is_lost(videos, tmp_path):
    pytest.importorskip("ray", reason='needs ray: pip install ".[cluster]"')
    script = f"""
import subprocess, sys, threading, time
from ray.cluster_utils import Cluster
cluster = Cluster(initialize_head=True, head_node_args={{"num_cpus": 1}})
node = cluster.add_node(num_cpus=1)
cluster.wait_for_nodes()
command = {[*OMNI, "batch", *map(str, videos[:6]), "-o", str(tmp_path / "runs"), *FAST_OPTIONS]!r}
command += ["--command", "track", "--jobs", "2", "--engine", "ray", "--address", cluster.address]
process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
time.sleep(20)
cluster.remove_node(node)
print(process.communicate()[0])
cluster.shutdown()
"""
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert "6 videos: 5 done, 1 failed" in result.stdout, result.stderr[-2000:]


@pytest.mark.slow
def test_slurm_engine_runs_locally_without_slurm(videos, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    process = start_batch(videos[:4], tmp_path / "runs", "--engine", "slurm")
    printed, errors = process.communicate(timeout=300)
    assert printed.startswith("4 videos: 3 done, 1 failed"), printed + errors


def test_a_batch_calls_its_tracker_and_logs_each_video(videos, tmp_path, monkeypatch):
    (tmp_path / "broken.py").write_text("def track(video, queries): raise KeyError('was called')")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", sys.path[:])
    settings = dict(config="draft", overrides=["data.resolution=32"])
    with pytest.raises(OmniError, match="unknown --tracker"):
        plan_batch(videos[:1], tmp_path / "runs", options={"tracker": "unheard"})
    batch = plan_batch(
        videos[:1], tmp_path / "runs", options={**settings, "tracker": "broken:track"}, retries=0
    )
    run_worker(tmp_path / "runs", 1)
    (outcome,) = read_outcomes(batch)
    assert "was called" in outcome.message
    assert "1/7 flow" in Path(outcome.clip.run, "log.txt").read_text()


def test_an_interruption_does_not_use_up_a_try(videos, tmp_path, monkeypatch):
    def interrupt(*_, **__):
        raise KeyboardInterrupt

    batch = plan_batch(videos[:1], tmp_path / "runs", command="track", retries=0)
    monkeypatch.setattr("omni.batch.worker.execute", interrupt)
    for _ in range(2):
        with pytest.raises(KeyboardInterrupt):
            run_worker(tmp_path / "runs", 1)
    assert read_outcomes(batch)[0].state == "waiting"
