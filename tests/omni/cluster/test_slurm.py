"""Everything that can happen to a job, on a real Slurm with and without accounting."""

import os
import re
import shlex
import shutil
import signal
import sys
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import numpy as np
import psutil
import pytest
from commands import FAST_OPTIONS, OMNI, run_cli, write_clip
from slurm_cluster import SlurmCluster, wait_until

pytestmark = pytest.mark.slow

SETTINGS = [*FAST_OPTIONS, "--set=device=cpu", "--set=optim.steps=600", "--set=threads=1"]
"""A fit that is long enough to be interrupted."""

ON_SLURM = ["--engine=slurm", "--jobs=1", "--cpus-per-job=1", "--time=5m"]

REACTION_SECONDS = 60


@pytest.fixture(scope="module", params=["no_accounting", "accounting"])
def cluster(request, require_program):
    require_program("slurmctld", "slurm-wlm munge iproute2", isolated=True)
    accounting = request.param == "accounting"
    if accounting:
        require_program("slurmdbd", "slurmdbd")
        require_program("mariadbd", "mariadb-server")
    with tempfile.TemporaryDirectory() as folder, SlurmCluster(Path(folder), accounting) as cluster:
        yield cluster


@pytest.fixture
def slurm(cluster, tmp_path, monkeypatch):
    """The cluster, with an empty queue, and `clip.mp4` in the working folder."""
    monkeypatch.chdir(tmp_path)
    write_clip(tmp_path / "clip.mp4", 0, 6)
    yield cluster
    for process in psutil.Process().children():
        with suppress(psutil.Error):
            if "omni.cli" in process.cmdline():
                process.kill()
    cluster.run("scancel", "--user=root")
    wait_until(lambda: not cluster.list_jobs())


@pytest.fixture(scope="module")
def local_tracks(tmp_path_factory):
    clip = write_clip(tmp_path_factory.mktemp("local") / "clip.mp4", 0, 6)
    assert run_cli("optimize", clip, "-o", clip.parent / "run", *SETTINGS) == 0
    return dict(np.load(clip.parent / "run/tracks.npz"))


def start_omni(slurm, command, *options):
    return slurm.start(*OMNI, command, "clip.mp4", "-o", "out", *SETTINGS, *ON_SLURM, *options)


def wait_for_fit(slurm):
    """Return the ID of the job that has begun to fit."""
    wait_until(lambda: list(Path().rglob("events.out.*")))
    return slurm.list_jobs("--states=RUNNING")[-1]


def wait_for_successor(slurm, job):
    wait_until(lambda: set(slurm.list_jobs("--name=omni")) - {job}, REACTION_SECONDS)


def finish(slurm, process, code=0):
    """Return the output of a command, which must end cleanly and leave no job behind."""
    output, _ = process.communicate(timeout=300)
    assert process.returncode == code, output
    assert "Traceback" not in output and "sacct" not in output
    assert not slurm.list_jobs("--name=omni")
    return output


def assert_tracks_equal(expected):
    (path,) = Path().rglob("tracks.npz")
    with np.load(path) as tracks:
        for name in ("tracks", "visible", "sigma"):
            np.testing.assert_array_equal(tracks[name], expected[name])


def list_failure_logs():
    return list(Path("out").glob("slurm-*/*_log.err"))


def kill_task():
    """Kill the Python process of the job, as the system does for lack of memory."""
    for process in psutil.process_iter(["cmdline"]):
        *command, folder = process.info["cmdline"] or [""]
        if command[:1] == [sys.executable] and folder.startswith(str(Path.cwd())):
            process.kill()


def preempt(slurm):
    slurm.run("sbatch", "--partition=urgent", "--cpus-per-task=16", "--wrap=true")


def skip_delay_after_requeue(slurm, job):
    wait_until(lambda: job in slurm.list_jobs("--states=PENDING"), 2 * REACTION_SECONDS)
    time.sleep(2)  # the node refuses a job whose credential it has revoked within this second
    slurm.run("scontrol", "update", f"job={job}", "TimeLimit=5", "StartTime=now")


@pytest.mark.parametrize("command", ["optimize", "batch"])
def test_a_killed_job_is_replaced(slurm, local_tracks, command):
    process = start_omni(slurm, command)
    job = wait_for_fit(slurm)
    kill_task()
    wait_for_successor(slurm, job)
    assert f"Slurm job {job} crashed" in finish(slurm, process)
    assert len(list_failure_logs()) == 1
    assert_tracks_equal(local_tracks)


@pytest.mark.parametrize("partition", ["main", "grace"])
def test_a_job_that_preemption_cancels_is_submitted_again(slurm, local_tracks, partition):
    process = start_omni(slurm, "batch", f"--partition={partition}", "--retries=0")
    job = wait_for_fit(slurm)
    preempt(slurm)
    wait_for_successor(slurm, job)
    assert "crashed" not in finish(slurm, process)
    assert not list_failure_logs()
    assert_tracks_equal(local_tracks)


def test_a_job_that_preemption_requeues_is_awaited(slurm, local_tracks):
    process = start_omni(slurm, "batch", "--partition=requeue", "--retries=0")
    job = wait_for_fit(slurm)
    preempt(slurm)
    skip_delay_after_requeue(slurm, job)
    assert "new job" not in finish(slurm, process)
    assert "Restarts=1" in slurm.run("scontrol", "show", "job", job)
    assert_tracks_equal(local_tracks)


def test_a_suspended_job_is_awaited(slurm, local_tracks):
    process = start_omni(slurm, "optimize")
    job = wait_for_fit(slurm)
    slurm.run("scontrol", "suspend", job)
    assert any("SUSPENDED" in line for line in process.stdout)
    slurm.run("scontrol", "resume", job)
    finish(slurm, process)
    assert_tracks_equal(local_tracks)


def test_a_job_resumes_after_its_time_limit(slurm, local_tracks):
    process = start_omni(slurm, "batch", "--retries=0")
    job = wait_for_fit(slurm)
    reach_time_limit(slurm, job)
    wait_for_successor(slurm, job)
    assert "crashed" not in finish(slurm, process)
    assert_tracks_equal(local_tracks)


def reach_time_limit(slurm, job):
    """Shorten a job's limit, and hold its task until Slurm's next check sends the warning."""
    (task,) = (
        process
        for process in psutil.process_iter(["cmdline", "cwd"])
        if process.info["cwd"] == str(Path.cwd()) and process.parent().name() == "slurmstepd"
        if process.info["cmdline"][0] == sys.executable
    )
    task.suspend()
    slurm.run("scontrol", "update", f"job={job}", "TimeLimit=2")

    def has_pending_signal():
        status = Path(f"/proc/{task.pid}/status").read_text()
        return int(re.search(r"ShdPnd:\s*(\w+)", status)[1], 16) or task.status() != "stopped"

    wait_until(has_pending_signal)
    task.resume()


def test_jobs_are_submitted_from_within_a_job(slurm, local_tracks):
    command = [*OMNI, "batch", "clip.mp4", "-o", "out", *SETTINGS, *ON_SLURM, "--memory-per-job=4G"]
    slurm.run("sbatch", "--wait", "--mem-per-cpu=1G", f"--wrap={shlex.join(command)}")
    assert not list_failure_logs()
    assert_tracks_equal(local_tracks)


def test_the_documented_script_resumes_after_its_time_limit(slurm, local_tracks, pytestconfig):
    guide = (pytestconfig.rootpath / "docs/how-to/batch.md").read_text(encoding="utf-8")
    script = re.search(r"```sh\n(#!/bin/bash\n#SBATCH.*?)```", guide, re.S)[1]
    command = shlex.join([*OMNI, "optimize", "clip.mp4", *SETTINGS])
    Path("job.sh").write_text(script.replace("omni optimize clip.mp4", command))
    slurm.run("sbatch", "job.sh")
    job = wait_for_fit(slurm)
    reach_time_limit(slurm, job)
    skip_delay_after_requeue(slurm, job)
    wait_until(lambda: not slurm.list_jobs())
    assert "JobState=COMPLETED" in slurm.run("scontrol", "show", "job", job)
    assert "stopped by SIGUSR1" in Path(f"slurm-{job}.out").read_text()
    assert_tracks_equal(local_tracks)


def test_scancel_ends_the_command_with_a_message(slurm):
    process = start_omni(slurm, "batch")
    job = wait_for_fit(slurm)
    slurm.run("scancel", job)
    process.wait(REACTION_SECONDS)
    assert f"Slurm job {job} was canceled" in finish(slurm, process, code=2)
    assert len(list_failure_logs()) == 1


@pytest.mark.parametrize("command", ["optimize", "batch"])
def test_a_job_that_keeps_crashing_is_given_up(slurm, command, monkeypatch):
    Path("crash.sh").write_text("echo no such module >&2; exit 1")
    monkeypatch.setenv("BASH_ENV", str(Path("crash.sh").absolute()))  # which each job's script runs
    output = finish(slurm, start_omni(slurm, command), code=2)
    assert output.count("replacing a job") == 3 and "see the logs in" in output.splitlines()[-1]
    assert [path.read_text() for path in list_failure_logs()] == ["no such module\n"] * 4


def test_ctrl_c_returns_as_soon_as_the_jobs_have_ended(slurm):
    process = start_omni(slurm, "batch")
    wait_for_fit(slurm)
    os.killpg(process.pid, signal.SIGINT)
    wait_until(lambda: not slurm.list_jobs())
    ended = time.monotonic()
    finish(slurm, process, code=128 + signal.SIGINT)
    assert time.monotonic() - ended < 5
    assert not list_failure_logs()


def test_slurm_receives_the_request_and_an_impossible_one_is_canceled(slurm):
    defaults = "SBATCH_MEM_PER_CPU=1G SBATCH_TIMELIMIT=10 SBATCH_PARTITION=requeue SBATCH_WAIT=1"
    options = "--cpus-per-job=6 --memory-per-job=1.5G --time=1-02:30:00 --partition=grace"
    command = [*OMNI, "batch", "clip.mp4", "-o", "out", "--engine=slurm", *options.split()]
    process = slurm.start("env", *defaults.split(), *command)
    (job,) = wait_until(slurm.list_jobs)
    request = slurm.run("squeue", "--noheader", f"--jobs={job}", "--format=%c %m %l %P")
    assert request == "6 1.50G 1-02:30:00 grace"
    assert "cannot start (PartitionTimeLimit)" in finish(slurm, process, code=2)
    assert not list(Path("out").glob("slurm-*"))


def test_the_environment_sets_what_omni_does_not_request(slurm):
    command = [*OMNI, "batch", "clip.mp4", "-o", "out", "--command=track", *SETTINGS, *ON_SLURM]
    process = slurm.start("env", "SBATCH_PARTITION=requeue", "SBATCH_EXPORT=NONE", *command)
    wait_until(lambda: slurm.list_jobs("--partition=requeue"))
    assert "1 done" in finish(slurm, process)


@pytest.mark.parametrize(
    ("option", "reason"), [("--partition=other", "invalid partition"), ("--gpus-per-job=1", "gres")]
)
def test_a_rejected_job_is_reported(slurm, option, reason):
    output = finish(slurm, start_omni(slurm, "batch", option), code=2)
    assert "Slurm rejected" in output and reason in output


def test_an_output_folder_that_slurm_would_rename_is_refused(slurm):
    process = slurm.start(*OMNI, "batch", "clip.mp4", "-o", "100%j", *ON_SLURM)
    assert "choose another folder" in finish(slurm, process, code=2)


def wrap_program(name, script, monkeypatch):
    """Put a script before one of Slurm's programs, as many clusters do."""
    Path(name).write_text(f"#!/bin/sh\nreal={shutil.which(name)}\n{script}\n")
    Path(name).chmod(0o755)
    monkeypatch.setenv("PATH", str(Path.cwd()), prepend=os.pathsep)


def miss_controller_once(slurm, name, monkeypatch):
    """Send the first call of a program to a port on which no controller listens."""
    configuration = (slurm.folder / "slurm.conf").read_text()
    Path("deaf.conf").write_text(f"{configuration}SlurmctldPort=1\nMessageTimeout=2\n")
    first_call = "[ -e tried ] || export SLURM_CONF=$PWD/deaf.conf; touch tried"
    wrap_program(name, f'{first_call}; $real "$@"', monkeypatch)


def test_a_submission_is_repeated_if_the_controller_does_not_answer(slurm, monkeypatch):
    miss_controller_once(slurm, "sbatch", monkeypatch)
    assert "trying again" in finish(slurm, start_omni(slurm, "batch", "--command=track"))


def start_held_job(slurm, monkeypatch):
    """Return the process of a batch, and the ID of its job, which stays in the queue."""
    wrap_program("sbatch", '$real --hold "$@"', monkeypatch)
    process = start_omni(slurm, "batch")
    (job,) = wait_until(slurm.list_jobs)
    return process, job


def test_a_job_that_is_canceled_before_its_start_leaves_no_logs(slurm, monkeypatch):
    process, job = start_held_job(slurm, monkeypatch)
    slurm.run("scancel", job)
    message = finish(slurm, process, code=2).splitlines()[-1]
    assert f"Slurm job {job} was canceled" in message and "logs" not in message
    assert not list(Path("out").glob("slurm-*"))


def test_a_cancellation_is_repeated_if_the_controller_does_not_answer(slurm, monkeypatch):
    miss_controller_once(slurm, "scancel", monkeypatch)
    process, _ = start_held_job(slurm, monkeypatch)
    os.killpg(process.pid, signal.SIGINT)
    finish(slurm, process, code=128 + signal.SIGINT)


def test_a_job_that_cannot_be_canceled_is_named(slurm, monkeypatch):
    wrap_program("scancel", '[ "$1" = --user=root ] && $real "$@"', monkeypatch)  # for the fixture
    process, job = start_held_job(slurm, monkeypatch)
    os.killpg(process.pid, signal.SIGINT)
    output, _ = process.communicate(timeout=REACTION_SECONDS)
    assert f"run `scancel {job}`" in output


def test_ctrl_c_during_a_submission_leaves_no_job(slurm, monkeypatch):
    wrap_program("sbatch", 'reply=$($real --hold "$@"); sleep 3; echo "$reply"', monkeypatch)
    process = start_omni(slurm, "optimize")
    wait_until(slurm.list_jobs)
    for _ in range(2):
        os.killpg(process.pid, signal.SIGINT)
        time.sleep(0.7)
    finish(slurm, process, code=128 + signal.SIGINT)
