"""Run folder locking under process crashes, clock skew and access from several machines."""

import json
import os
import shutil
import socket
import subprocess
import sys
import threading
import time

import kills
import pytest
import torch
from fits import make_trainer

from omni import export
from omni.cli.main import main
from omni.errors import BusyError, DamagedError, OmniError
from omni.evaluation.truth import load_truth
from omni.runtime.archives import read_arrays
from omni.runtime.files import atomic_path, write_atomic
from omni.storage import lock
from omni.storage.lock import lock_run, require_lock
from omni.storage.store import Store


def test_second_process_is_rejected(tmp_path, capsys):
    script = "import sys, time, omni.storage.lock, pathlib\n"
    script += (
        "with omni.storage.lock.lock_run(pathlib.Path(sys.argv[1])): print('held', flush=True); "
    )
    script += "sys.stdin.read()"
    command = [sys.executable, "-c", script, str(tmp_path / "run")]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    first = subprocess.Popen(command, text=True, **pipes)
    assert first.stdout.readline() == "held\n"
    clip = kills.write_clip(tmp_path / "frames", 2)
    with pytest.raises(SystemExit) as caught:
        main(["optimize", str(clip), "-o", str(tmp_path / "run")])
    assert caught.value.code == 2
    assert (
        capsys.readouterr()
        .err.splitlines()[-1]
        .startswith(
            f"omni: run folder {tmp_path / 'run'} is in use by process {first.pid} on "
            f"{socket.gethostname()}: wait for that process, or choose another folder with -o"
        )
    )
    first.kill()
    first.communicate()
    with lock_run(tmp_path / "run"):
        assert json.loads((tmp_path / "run" / "lock").read_text())["pid"] == os.getpid()
    assert not (tmp_path / "run" / "lock").exists()


DEAD_PID = 1 << 22
"""A process ID above the system limit."""


def write_lock(run, **changes):
    run.mkdir(exist_ok=True)
    (run / "lock").write_text(json.dumps(lock._make_owner_record() | changes))


def lock_as_other_process(folder):
    """Write a lock that is owned by the live parent process."""
    write_lock(folder, pid=os.getppid(), started=lock._process_start_time(os.getppid()))


def test_lock_with_reused_pid_is_stale(tmp_path):
    write_lock(tmp_path, pid=os.getppid(), started=lock._process_start_time(os.getppid()) - 60)
    with lock_run(tmp_path):
        assert json.loads((tmp_path / "lock").read_text())["pid"] == os.getpid()


def test_host_and_boot_time_identify_machine_without_pid_namespace(tmp_path, monkeypatch):
    """On Windows and macOS, the lock of a dead local process is taken over immediately."""
    monkeypatch.setattr(lock, "_pid_namespace", lambda: "")
    write_lock(tmp_path, pid=DEAD_PID)
    with lock_run(tmp_path, wait_for_heartbeat=False):
        pass
    for other in (
        {"host": "elsewhere"},
        {"booted": 1e9},
        {"kernel": "a container of this machine"},
    ):
        write_lock(tmp_path, pid=DEAD_PID, **other)
        with pytest.raises(OmniError, match="in use"), lock_run(tmp_path, wait_for_heartbeat=False):
            pass


@pytest.mark.parametrize("content", ["", "{", "[]", '{"pid": 1e99}', None])
def test_remote_lock_without_heartbeat_is_stale(tmp_path, monkeypatch, content):
    monkeypatch.setattr(lock, "STALE_AFTER_SECONDS", 0.3)
    write_lock(tmp_path, host="elsewhere", kernel="another")
    if content is not None:
        (tmp_path / "lock").write_text(content)
    os.utime(tmp_path / "lock", (4e9, 4e9))
    with lock_run(tmp_path):
        assert json.loads((tmp_path / "lock").read_text())["pid"] == os.getpid()


def test_remote_lock_with_heartbeat_is_respected(tmp_path, monkeypatch):
    """The owner is a real process that appears to be in another PID namespace."""
    monkeypatch.setattr(lock, "STALE_AFTER_SECONDS", 5.0)
    script = (
        "import sys, omni.storage.lock as l, pathlib, time\n"
        "l.HEARTBEAT_SECONDS = 0.1\nl._pid_namespace = lambda: 'another'\n"
        "with l.lock_run(pathlib.Path(sys.argv[1])): print('held', flush=True); sys.stdin.read()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    owner = subprocess.Popen([sys.executable, "-c", script, str(tmp_path)], text=True, **pipes)
    assert owner.stdout.readline() == "held\n"
    with pytest.raises(BusyError, match="process"):
        with lock_run(tmp_path):
            pass
    owner.communicate("")


def test_owner_stops_after_takeover(tmp_path):
    script = (
        "import sys, omni.storage.lock as l, pathlib, time\nl.HEARTBEAT_SECONDS = 0.1\n"
        "with l.lock_run(pathlib.Path(sys.argv[1])):\n    print('held', flush=True)\n"
        "    for _ in range(600): time.sleep(0.05)"
    )
    command = [sys.executable, "-c", script, str(tmp_path)]
    owner = subprocess.Popen(command, text=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    assert owner.stdout.readline() == "held\n"
    write_atomic(tmp_path / "lock", json.dumps(lock._make_owner_record()).encode())
    _, errors = owner.communicate(timeout=20)
    assert owner.returncode != 0 and "KeyboardInterrupt" in errors
    assert json.loads((tmp_path / "lock").read_text())["pid"] == os.getpid()


def test_lock_is_reentrant_but_excludes_other_threads(tmp_path):
    from concurrent.futures import ThreadPoolExecutor

    def enter():
        with lock_run(tmp_path):
            pass

    with lock_run(tmp_path):
        enter()
        assert (tmp_path / "lock").exists()
        with ThreadPoolExecutor(1) as pool, pytest.raises(OmniError, match="in use"):
            pool.submit(enter).result()


def test_lock_survives_hostname_change(tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "HEARTBEAT_SECONDS", 0.02)
    with lock_run(tmp_path):
        monkeypatch.setattr(socket, "gethostname", lambda: "renamed")
        os.utime(tmp_path / "lock", (0, 0))
        time.sleep(0.2)
        assert (tmp_path / "lock").stat().st_mtime > 1e6, "the heartbeat continues"
        require_lock(tmp_path)
    assert not (tmp_path / "lock").exists()


def test_owner_stops_without_recreating_deleted_lock(tmp_path, monkeypatch):
    """Simulate another process that took over the lock and then released it."""
    monkeypatch.setattr(lock, "HEARTBEAT_SECONDS", 0.02)
    with pytest.raises(KeyboardInterrupt), lock_run(tmp_path):
        (tmp_path / "lock").unlink()
        with pytest.raises(OmniError, match="was taken over"):
            require_lock(tmp_path)
        for _ in range(200):
            time.sleep(0.02)
    assert not (tmp_path / "lock").exists()


def test_lost_lock_prevents_checkpoint_and_manifest_writes(small_store, small_config, tmp_path):
    run = shutil.copytree(small_store.run, tmp_path / "run")
    trainer = make_trainer(
        Store.open(run), small_config, run / "checkpoint.safetensors", torch.device("cpu")
    )
    trainer._last_good_state = trainer.state()
    with lock_run(run):
        trainer.save()
        trainer.step = 7
        before = {
            name: (run / name).read_bytes() for name in ("checkpoint.safetensors", "manifest.json")
        }
        lock_as_other_process(run)
        with pytest.raises(OmniError, match=f"process {os.getppid()}"):
            trainer.save()
        with pytest.raises(OmniError, match="nothing was written"):
            trainer.store.update_manifest(video={})
        assert before == {name: (run / name).read_bytes() for name in before}
    assert (run / "lock").exists(), "the new owner's lock must remain"


def test_only_one_thread_takes_over_stale_lock(tmp_path, monkeypatch):
    from concurrent.futures import ThreadPoolExecutor

    monkeypatch.setattr(lock, "TAKEOVER_DELAY_SECONDS", 0.05)
    for _ in range(3):
        write_lock(tmp_path, pid=DEAD_PID)
        inside = []

        def enter(inside=inside):
            with lock_run(tmp_path):
                inside.append(1)
                time.sleep(0.5)

        with ThreadPoolExecutor(2) as pool:
            errors = [task.exception() for task in [pool.submit(enter), pool.submit(enter)]]
        assert len(inside) == 1 and sum(isinstance(error, OmniError) for error in errors) == 1


def test_lock_is_released_if_heartbeat_cannot_start(tmp_path, monkeypatch):
    def fail(self):
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as broken, pytest.raises(RuntimeError, match="new thread"):
        broken.setattr(threading.Thread, "start", fail)
        with lock_run(tmp_path):
            pass
    assert not (tmp_path / "lock").exists()
    with lock_run(tmp_path):
        pass


def test_only_temporary_files_of_dead_processes_are_removed(tmp_path):
    (tmp_path / "store").mkdir()
    orphaned = [".a.npz.4194304.tmp", ".overlay.mp4.4194304.tmp.mp4", "store/.a.json.4194304.tmp"]
    preserved = [
        f".a.{os.getpid()}.tmp",
        ".notes.tmp",
        ".tmp",
        "a.4194304.tmp",
        ".a.4194304.tmp.txt",
    ]
    for name in orphaned + preserved:
        (tmp_path / name).touch()
    with lock_run(tmp_path):
        left = {
            path.relative_to(tmp_path).as_posix() for path in tmp_path.rglob("*") if path.is_file()
        }
    assert left == {*preserved, "lock"}


def test_orphaned_files_of_any_format_are_removed(tmp_path):
    for name in ("tracks.npz", "a.gif", "st.1001.exr", "report.json", "no_extension"):
        with atomic_path(tmp_path / name) as temporary:
            temporary.touch()
            left = temporary.name.replace(f".{os.getpid()}.", ".4194304.")
            (tmp_path / left).touch()
        (tmp_path / name).unlink()
    (tmp_path / ".tracks.4194304.tmp.npz").touch()
    (tmp_path / ".tracks.4194304.tmp.zarr" / "group").mkdir(parents=True)
    with lock_run(tmp_path):
        assert [path.name for path in tmp_path.iterdir()] == ["lock"]


@pytest.mark.skipif(sys.platform == "win32", reason="needs os.mkfifo")
def test_named_pipes_do_not_block(small_store, tmp_path, monkeypatch):
    monkeypatch.setattr(lock, "STALE_AFTER_SECONDS", 0.1)
    os.mkfifo(tmp_path / "lock")
    with lock_run(tmp_path):
        pass
    run = shutil.copytree(small_store.run, tmp_path / "run")
    (run / "store" / "flow.npy").unlink()
    os.mkfifo(run / "store" / "flow.npy")
    with pytest.raises(DamagedError, match=r"flow\.npy"):
        Store.open(run)
    (run / "manifest.json").unlink()
    os.mkfifo(run / "manifest.json")
    with pytest.raises(DamagedError, match="manifest.json is damaged"):
        Store(run)
    os.mkfifo(tmp_path / "clip.pkl")
    with pytest.raises(OmniError, match=r"clip\.pkl"):
        load_truth(tmp_path / "clip.pkl")


def test_concurrent_dense_export_is_rejected(small_store, tmp_path):
    run, path = shutil.copytree(small_store.run, tmp_path / "run"), tmp_path / "dense.npz"
    folder = tmp_path / ".dense.npz.partial"
    lock_as_other_process(folder)
    partial_file = folder / f".dense.npz.{DEAD_PID}.tmp.npz"
    partial_file.write_bytes(b"rows")
    with pytest.raises(BusyError, match=f"process {os.getppid()}"):
        export(run, path, dense=True, grid=8)
    assert partial_file.read_bytes() == b"rows" and not path.exists()
    write_lock(folder, pid=DEAD_PID)  # the first exporter was killed
    export(run, path, dense=True, grid=8)
    assert not folder.exists() and read_arrays(path, ("tracks",))["tracks"].shape == (48, 6, 2)
