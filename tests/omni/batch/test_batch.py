"""Many videos at once: broken ones are told, killed ones continued, none is done twice."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from test_inputs import OMNI, QUICK, write_clip

from omni.batch.engines import run_batch
from omni.batch.jobs import outcomes, plan, read_batch
from omni.errors import OmniError
from omni.storage.lock import lock_run

BROKEN = (3, 7)


@pytest.fixture(scope="module")
def videos(tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    paths = [write_clip(folder / f"clip{k:02d}.mp4", k, 6) for k in range(8)]
    for k in BROKEN:
        paths[k].write_bytes(b"no video")
    return paths


def start(videos, runs, *options):
    command = [*OMNI, "batch", *map(str, videos), "-o", str(runs), "--command", "track", *QUICK]
    return subprocess.Popen(
        [*command, "--jobs", "2", *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def tracks(runs):
    return {path.parent.name: path.read_bytes() for path in runs.glob("*/chains.npz")}


@pytest.fixture(scope="module")
def finished(videos, tmp_path_factory):
    runs = tmp_path_factory.mktemp("runs")
    process = start(videos, runs)
    printed, _ = process.communicate(timeout=300)
    return runs, process.returncode, printed


@pytest.mark.slow
def test_broken_videos_are_told_at_the_end_and_the_others_are_done(finished):
    runs, code, printed = finished
    assert code == 1 and printed.startswith("8 videos: 6 done, 2 failed")
    assert all(f"clip{k:02d}.mp4 is not a readable video" in printed for k in BROKEN)
    assert len(tracks(runs)) == 6
    command = [*OMNI, "batch", "status", str(runs), "--json"]
    told = json.loads(subprocess.run(command, capture_output=True, text=True).stdout)
    assert [one["state"] for one in told].count("failed") == 2
    assert all(one["seconds"] > 0 for one in told if one["state"] == "done")


@pytest.mark.slow
def test_a_batch_killed_three_times_gives_the_same_tracks_and_does_none_twice(
    videos, finished, tmp_path
):
    runs, done = tmp_path / "runs", {}
    for wait, number in ((4, signal.SIGKILL), (7, signal.SIGTERM), (9, signal.SIGINT), (300, None)):
        process = subprocess.Popen(
            [*OMNI, "batch", *map(str, videos), "-o", str(runs), "--command", "track", *QUICK]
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
        for name, when in done.items():
            assert (runs / name / "chains.npz").stat().st_mtime_ns == when, "done twice"
        done = {path.parent.name: path.stat().st_mtime_ns for path in _finished(runs)}
    assert process.returncode == 1
    assert tracks(runs) == tracks(finished[0])


def _finished(runs):
    for path in runs.glob("*/outcome.json"):
        if json.loads(path.read_text())["state"] == "done":
            yield path.with_name("chains.npz")


@pytest.mark.slow
def test_tracks_alone_are_kept_where_that_is_asked_for(videos, tmp_path):
    listed = tmp_path / "list.csv"
    listed.write_text(f"video,run,frames\n{videos[0]},first,0-3\n{videos[1]},second,\n")
    process = start([listed], tmp_path / "runs", "--keep", "tracks")
    printed, errors = process.communicate(timeout=200)
    assert process.returncode == 0, printed + errors
    assert sorted(path.name for path in (tmp_path / "runs" / "first").iterdir()) == [
        "chains.npz",
        "config.yaml",
        "log.txt",
        "manifest.json",
        "outcome.json",
        "overlay.mp4",
        "plate.mp4",
        "report.json",
    ]


def test_missing_weights_stop_a_batch_before_any_clip(videos, tmp_path):
    batch = plan(videos, tmp_path / "runs", overrides=["descriptors.provider=dinov2"])
    with pytest.raises(OmniError, match="dinov2 weights could not be downloaded"):
        run_batch(tmp_path / "runs", 1)
    assert not any(Path(clip.run).exists() for clip in batch.clips)


def test_lists_that_cannot_work_are_refused(tmp_path):
    listed = tmp_path / "list.csv"
    for text, message in (
        ("file\na.mp4\n", "must have a column video"),
        ("video\n", "must have a column video"),
        ("video,run\na.mp4,x\nb.mp4,x\n", "would share the run folder"),
        ("video,run,frames\na.mp4,x,1-50\na.mp4,x,51-100\n", "would share the run folder"),
        ("video,masks\na.mp4,first\na.mp4,second\n", "would share the run folder"),
    ):
        listed.write_text(text)
        with pytest.raises(OmniError, match=message):
            plan([listed], tmp_path / "runs")
    with pytest.raises(OmniError, match="holds no batch"):
        read_batch(tmp_path)


def test_parts_of_one_video_have_run_folders_of_their_own(tmp_path):
    listed = tmp_path / "list.csv"
    listed.write_text("video,frames\nfilm.mp4,1-50\nfilm.mp4,51-100\nfilm.mp4,\n")
    first, second, whole = (clip.run for clip in plan([listed], tmp_path / "runs").clips)
    assert (first, second) == (f"{whole}-1-50", f"{whole}-51-100")


def test_a_clip_is_waiting_again_when_its_settings_change(tmp_path, videos):
    runs = tmp_path / "runs"
    batch = plan(videos[:1], runs, command="track")
    (clip,) = batch.clips
    (folder := runs / clip.run.rpartition("/")[2]).mkdir()
    record = {"key": batch.key_of(clip), "token": "x", "state": "done", "tries": 1}
    (folder / "outcome.json").write_text(json.dumps(record))
    assert outcomes(batch)[0].state == "done"
    more_threads = plan(videos[:1], runs, command="track", overrides=["threads=3"])
    assert outcomes(more_threads)[0].state == "done"
    other = plan(videos[:1], runs, command="track", overrides=["flow.max_gap=4"])
    assert outcomes(other)[0].state == "waiting"


def test_a_clip_is_waiting_again_when_its_file_of_settings_changes(tmp_path, videos):
    settings = tmp_path / "my.yaml"
    settings.write_text("seed: 1")
    batch = plan(videos[:1], tmp_path / "runs", config=str(settings))
    clip = batch.clips[0]
    Path(clip.run).mkdir()
    record = {"key": batch.key_of(clip), "token": "", "state": "done", "tries": 1}
    (Path(clip.run) / "outcome.json").write_text(json.dumps(record))
    assert outcomes(batch)[0].state == "done"
    settings.write_text("seed: 2")
    assert outcomes(plan(videos[:1], tmp_path / "runs", config=str(settings)))[0].state == "waiting"


@pytest.mark.slow
def test_a_run_folder_that_cannot_be_written_stops_no_other_clip(tmp_path, videos):
    (tmp_path / "runs").mkdir()
    (tmp_path / "runs" / f"{videos[0].parent.name}-clip00").write_text(
        "a file where a folder should be"
    )
    process = start(videos[:2], tmp_path / "runs")
    printed, log = process.communicate(timeout=120)
    assert process.returncode == 1 and "1 waiting, 1 done" in printed
    assert "clip00" in log and "Traceback" not in log


def test_a_clip_whose_process_was_killed_is_not_running(tmp_path, videos):
    batch = plan(videos[:1], tmp_path / "runs")
    clip = batch.clips[0]
    with lock_run(Path(clip.run)):
        record = {"key": batch.key_of(clip), "token": batch.token, "state": "started", "tries": 1}
        (Path(clip.run) / "outcome.json").write_text(json.dumps(record))
        assert outcomes(batch)[0].state == "running"
        left = json.loads((Path(clip.run) / "lock").read_text()) | {"pid": 1 << 22}
    (Path(clip.run) / "lock").write_text(json.dumps(left))
    assert outcomes(batch)[0].state == "waiting"


@pytest.mark.slow
def test_a_ray_cluster_finishes_all_clips_when_a_node_is_lost(videos, tmp_path):
    pytest.importorskip("ray", reason='needs ray: pip install "omni-motion[cluster]"')
    script = f"""
import subprocess, sys, threading, time
from ray.cluster_utils import Cluster
cluster = Cluster(initialize_head=True, head_node_args={{"num_cpus": 1}})
node = cluster.add_node(num_cpus=1)
cluster.wait_for_nodes()
command = {[*OMNI, "batch", *map(str, videos[:6]), "-o", str(tmp_path / "runs"), *QUICK]!r}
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
def test_slurm_jobs_run_here_where_there_is_no_slurm(videos, tmp_path):
    pytest.importorskip("submitit", reason='needs submitit: pip install "omni-motion[cluster]"')
    process = start(videos[:4], tmp_path / "runs", "--engine", "slurm")
    printed, errors = process.communicate(timeout=300)
    assert printed.startswith("4 videos: 3 done, 1 failed"), printed + errors
