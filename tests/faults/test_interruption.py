"""Recovery from real kills, signals and full disks."""

import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import damage
import kills
import pytest

import omni
from omni.errors import OmniError
from omni.io.tracks.api import Tracks
from omni.io.video.source import open_video
from omni.runtime.signals import Interrupted, interruptible
from omni.storage.lock import is_locked

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform == "win32", reason="requires POSIX signals"),
]

REPO = Path(__file__).resolve().parents[2]


@pytest.fixture(scope="module")
def reference(tmp_path_factory):
    """Return a clip, its uninterrupted run, and the duration of each stage."""
    folder = tmp_path_factory.mktemp("reference")
    clip = kills.write_clip(folder / "frames")
    seconds = kills.time_stages(clip, folder / "run")
    return clip, folder / "run", seconds


def have_identical_tracks(run, other):
    return (run / "tracks.npz").read_bytes() == (other / "tracks.npz").read_bytes()


# Killed


@pytest.mark.parametrize(
    ("stage", "name"),
    [("flow", "SIGUSR1"), ("fit", "SIGTERM")],
)
def test_interrupted_run_resumes_to_identical_tracks(reference, tmp_path, stage, name):
    """For all stages and signals, run `python tests/faults/kills.py`."""
    clip, uninterrupted, seconds = reference
    run = tmp_path / "run"
    killed, output = kills.kill_once(clip, run, stage, 0.3 * seconds[stage], signal.Signals[name])
    assert killed and not (run / "tracks.npz").exists(), (seconds, output)
    last = f"omni: stopped by {name}; run the same command again to continue"
    assert output.strip().splitlines()[-1] == last
    assert not is_locked(run)
    assert kills.run_to_completion(clip, run).returncode == 0
    assert have_identical_tracks(run, uninterrupted)


def test_killed_moved_and_corrupted_run_resumes_to_identical_tracks(
    reference, tmp_path, monkeypatch
):
    """Combine changed timestamps, moved folders and one flipped bit in the flow."""
    clip, uninterrupted, _ = reference
    # A measured delay would outlast the run if the machine was busier for the reference.
    monkeypatch.setitem(
        kills.STAGE_STARTED, "fit", lambda run: (run / "checkpoint.safetensors").exists()
    )
    assert kills.kill_once(clip, tmp_path / "a", "fit", 0, signal.SIGKILL)[0]
    video, run = tmp_path / "elsewhere" / "clip", tmp_path / "elsewhere" / "run"
    shutil.copytree(clip, video)
    (tmp_path / "a").rename(run)
    for index, path in enumerate(sorted(run.rglob("*"))):
        os.utime(path, (0, 0) if index % 2 else (4e9, 4e9))
    flow = run / "store" / "flow.npy"
    damage.flip(flow, flow.stat().st_size // 2)
    result = kills.run_to_completion(video, run)
    assert result.returncode == 0, result.stderr
    assert "flow in" in result.stderr and "damaged" in result.stderr
    assert have_identical_tracks(run, uninterrupted)


def test_truncated_manifest_checkpoint_and_report_are_rebuilt(reference, tmp_path):
    clip, uninterrupted, _ = reference
    run = shutil.copytree(uninterrupted, tmp_path / "run")
    for name in ("manifest.json", "checkpoint.safetensors", "report.json", "tracks.npz"):
        content = (run / name).read_bytes()
        (run / name).write_bytes(content[: len(content) // 2])
    result = kills.run_to_completion(clip, run)
    assert result.returncode == 0, result.stderr
    for name in ("manifest.json", "checkpoint.safetensors"):
        assert f"{name} is damaged" in result.stderr
    assert have_identical_tracks(run, uninterrupted)
    stages = (
        json.loads((path / "report.json").read_text())["stages"] for path in (run, uninterrupted)
    )
    assert next(stages).keys() == next(stages).keys() - {"long_tracks"}  # which were intact


def test_run_resumes_without_video_after_preprocessing(reference, tmp_path):
    clip, uninterrupted, seconds = reference
    video, run = shutil.copytree(clip, tmp_path / clip.name), tmp_path / "run"
    assert kills.kill_once(video, run, "fit", 0.2 * seconds["fit"], signal.SIGKILL)[0]
    shutil.rmtree(video)
    result = kills.run_to_completion(video, run, "--set=data.resolution=32")
    assert result.returncode == 2 and "does not exist" in result.stderr
    result = kills.run_to_completion(video, run)
    assert result.returncode == 0 and "no longer exists" in result.stderr
    tracks = omni.Tracks.load(run / "tracks.npz")
    expected = omni.load(uninterrupted).unrefined().tracks(tracks.query_points)
    assert not tracks.refined and (tracks.tracks == expected.tracks).all()


def test_frame_deleted_during_reading_raises_clear_error(tmp_path):
    clip = kills.write_clip(tmp_path / "frames")
    frames = iter(open_video(clip))
    next(frames)
    (clip / "004.png").unlink()
    with pytest.raises(OmniError, match=r"004\.png"):
        list(frames)


# Signals


@pytest.mark.parametrize("name", ["SIGHUP", "SIGUSR2", "SIGXCPU"])
def test_termination_signal_exits_with_one_line_message(name):
    script = (
        "import os, signal, omni.cli, omni.cli.doctor.machine as doctor\n"
        f"doctor.examine_machine = lambda run: os.kill(os.getpid(), signal.{name})\n"
        "omni.cli.main(['doctor'])"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert result.stderr == f"omni: stopped by {name}; run the same command again to continue\n"
    assert result.returncode == 128 + getattr(signal, name)


@pytest.mark.parametrize(
    "discarding",
    ["with contextlib.suppress(BaseException): stop()", "weakref.finalize(set(), stop)"],
)
def test_signal_stops_process_even_if_its_exception_is_suppressed(discarding):
    script = (
        "import contextlib, signal, time, weakref, omni.cli.doctor.machine\n"
        "stop = lambda: signal.raise_signal(signal.SIGTERM)\n"
        "def work(run):\n"
        f"    {discarding}\n"
        "    for _ in range(200): time.sleep(0.1)\n"
        "omni.cli.doctor.machine.examine_machine = work\n"
        "omni.cli.main(['doctor'])"
    )
    result = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True)
    assert result.returncode == 128 + signal.SIGTERM and "stopped by SIGTERM" in result.stderr


def test_sighup_is_ignored_under_nohup():
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with interruptible():
            os.kill(os.getpid(), signal.SIGHUP)
            with pytest.raises(Interrupted):
                os.kill(os.getpid(), signal.SIGTERM)
    finally:
        signal.signal(signal.SIGHUP, before)


# Disks


def run_in_mount_namespace(script, *arguments):
    """Run a shell script in a private mount namespace, or skip the test if that is unsupported."""
    if not shutil.which("unshare") or subprocess.run(["unshare", "-rm", "true"]).returncode:
        pytest.skip("needs unshare -rm")
    command = ["unshare", "-rm", "bash", "-euc", script, "bash", *map(str, arguments)]
    return subprocess.run(command, capture_output=True, text=True, timeout=600)


def test_full_disk_raises_clear_error_and_run_resumes(reference, tmp_path):
    """The disk is first too small for the store, then for the checkpoint, then large enough."""
    clip, uninterrupted, _ = reference
    disk, out = tmp_path / "disk", tmp_path / "out"
    disk.mkdir(), out.mkdir()
    omni_command = " ".join(f"'{part}'" for part in kills.command(clip, disk / "run"))
    result = run_in_mount_namespace(
        f"mount -t tmpfs -o size=600k tmpfs {disk}\n"
        f"set +e; {omni_command} 2>{out}/first; echo $? >{out}/first.code; set -e\n"
        f"mount -o remount,size=1700k {disk}\n"
        f"set +e; {omni_command} 2>{out}/second; echo $? >{out}/second.code; set -e\n"
        f"mount -o remount,size=50m {disk}\n"
        f"{omni_command} 2>{out}/third\n"
        f"cp {disk}/run/tracks.npz {out}"
    )
    assert result.returncode == 0, result.stderr
    for attempt, reason in (("first", "are free"), ("second", "No space left on device")):
        lines = (out / attempt).read_text().strip().splitlines()
        assert (out / f"{attempt}.code").read_text() == "2\n", lines
        assert lines[-1].startswith("omni: ") and reason in lines[-1]
        assert "Traceback" not in "".join(lines)
    assert have_identical_tracks(out, uninterrupted)


def test_read_only_run_can_be_exported_but_not_modified(reference, tmp_path):
    _, uninterrupted, _ = reference
    run, out = tmp_path / "run", tmp_path / "out.npz"
    run.mkdir()
    result = run_in_mount_namespace(
        f"mount --bind -o ro {uninterrupted} {run}; mount -o remount,ro,bind {run}\n"
        f"{sys.executable} -m omni.cli export {run} -o {out} --grid 32\n"
        f"{sys.executable} -c 'import omni; omni.load(\"{run}\").tracks([[0, 5, 5]])'\n"
        f"{sys.executable} -m omni.cli visualize {run}"
    )
    assert result.returncode == 2, result.stderr
    assert len(Tracks.load(out).tracks) == 6
    last = result.stderr.strip().splitlines()[-1]
    assert last.startswith("omni: ") and str(run) in last and "Read-only file system" in last


def test_stage_preallocates_disk_space(tmp_path):
    """Writing to a sparse memory map on a full disk would kill the process."""
    result = run_in_mount_namespace(
        "mount -t tmpfs -o size=1m tmpfs $1; cd $2; $3 -c '"
        "import sys, numpy as np; from omni.storage.store import Store\n"
        "from omni.errors import OmniError\n"
        "try:\n"
        '    with Store(sys.argv[1]).stage("a", "k", {"a": ((2000, 1000), np.uint8)}, 2): pass\n'
        "except OmniError as error: print(error)' $1",
        tmp_path,
        REPO,
        sys.executable,
    )
    assert "cannot write" in result.stdout and "No space left" in result.stdout, result.stderr
