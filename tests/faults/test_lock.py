"""Commands on one run exclude each other, and a killed one does not block the next."""

import errno
import json
import os
import shutil
import socket
import sys
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import Mock

import kills
import pytest
import torch
from fits import make_trainer
from locks import lock_in_other_process

from omni import export
from omni.cli.main import main
from omni.errors import BusyError, DamagedError, OmniError
from omni.evaluation.truth import load_truth
from omni.runtime.archives import read_arrays
from omni.runtime.files import atomic_path
from omni.storage.lock import borrow_lock, is_locked, lock_run
from omni.storage.store import Store

DEAD_PID = 1 << 22
"""A process ID above the system limit."""


def enter(folder):
    with lock_run(folder):
        assert is_locked(folder)


def test_second_command_is_rejected_until_the_first_is_killed(tmp_path, capsys):
    run, clip = tmp_path / "run", kills.write_clip(tmp_path / "frames", 2)
    command = ["preprocess", str(clip), "-o", str(run), "--config", "draft"]
    with lock_in_other_process(run) as first:
        with pytest.raises(SystemExit) as caught:
            main(command)
        assert is_locked(run) and not (run / "store").exists()
    assert caught.value.code == 2
    message = f"{run} is in use by process {first.pid} on {socket.gethostname()}: wait"
    assert message in capsys.readouterr().err
    assert not is_locked(run)
    main(command)
    assert Store.open(run).num_frames == 2 and not is_locked(run)


def test_lock_is_reentrant_but_excludes_other_threads(tmp_path):
    with ThreadPoolExecutor(1) as pool:
        with lock_run(tmp_path):
            enter(tmp_path / ".." / tmp_path.name)
            with pytest.raises(BusyError):
                pool.submit(enter, tmp_path).result()
        pool.submit(enter, tmp_path).result()


def test_an_interruption_releases_the_lock(tmp_path):
    with pytest.raises(KeyboardInterrupt), lock_run(tmp_path):
        raise KeyboardInterrupt
    with lock_in_other_process(tmp_path):
        assert is_locked(tmp_path)


def test_asking_for_the_status_creates_nothing(tmp_path):
    assert not is_locked(tmp_path) and not is_locked(tmp_path / "missing")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("content", [b"", b"{", b"[]", b'{"pid": 1e99}', b"\xff"])
def test_files_damaged_by_a_crash_do_not_block(tmp_path, content):
    with lock_run(tmp_path):
        files = list(tmp_path.iterdir())
    for path in files:
        path.write_bytes(content)
    assert not is_locked(tmp_path)
    enter(tmp_path)


def test_a_read_only_run_is_not_reported_as_in_use(tmp_path, monkeypatch):
    enter(tmp_path)
    with monkeypatch.context() as patch:  # permissions would not stop root
        error = OSError(errno.EROFS, "Read-only file system")
        patch.setattr("filelock.FileLock.acquire", Mock(side_effect=error))
        assert not is_locked(tmp_path)
        with pytest.raises(OmniError, match="cannot write .*Read-only"):
            enter(tmp_path)


@pytest.mark.skipif(sys.platform == "win32", reason="needs fcntl")
@pytest.mark.parametrize("code", [errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP])
def test_a_file_system_without_locks_still_excludes_and_resumes(tmp_path, monkeypatch, code):
    monkeypatch.setattr("fcntl.flock", Mock(side_effect=OSError(code, "")))
    setup = f"import fcntl\ndef flock(*_): raise OSError({code}, '')\nfcntl.flock = flock"
    with lock_in_other_process(tmp_path, setup):
        assert is_locked(tmp_path)
        with pytest.raises(BusyError):
            enter(tmp_path)
    assert not is_locked(tmp_path)
    enter(tmp_path)


def test_an_orphaned_worker_saves_only_until_the_next_command(small_store, small_config, tmp_path):
    run = shutil.copytree(small_store.run, tmp_path / "run")
    files = run / "checkpoint.safetensors", run / "manifest.json"
    trainer = make_trainer(Store.open(run), small_config, files[0], torch.device("cpu"))
    trainer._last_good_state = trainer.state()
    with lock_in_other_process(run) as parent:
        owner = json.loads(parent.stdout.readline())
    with borrow_lock(run, owner):
        trainer.save()
        before = [path.read_bytes() for path in files]
        trainer.step = 7
        with lock_in_other_process(run) as successor:
            with pytest.raises(OmniError, match=f"process {successor.pid}"):
                trainer.save()
            successor.communicate()
        with pytest.raises(OmniError, match="nothing was written"):
            trainer.store.update_manifest(video={})
    assert [path.read_bytes() for path in files] == before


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
    enter(tmp_path)
    assert [name for name in orphaned + preserved if (tmp_path / name).exists()] == preserved


def test_orphaned_files_of_any_format_are_removed(tmp_path):
    for name in ("tracks.npz", "a.gif", "st.1001.exr", "report.json", "no_extension"):
        with atomic_path(tmp_path / name) as temporary:
            temporary.touch()
            left = temporary.name.replace(f".{os.getpid()}.", ".4194304.")
            (tmp_path / left).touch()
        (tmp_path / name).unlink()
    (tmp_path / ".tracks.4194304.tmp.npz").touch()
    (tmp_path / ".tracks.4194304.tmp.zarr" / "group").mkdir(parents=True)
    enter(tmp_path)
    assert not list(tmp_path.glob(".*"))


@pytest.mark.skipif(sys.platform == "win32", reason="needs os.mkfifo")
def test_named_pipes_do_not_block(small_store, tmp_path):
    os.mkfifo(tmp_path / "lock")
    os.mkfifo(tmp_path / "lock.owner")
    enter(tmp_path)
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
    partial_file = folder / f".dense.npz.{DEAD_PID}.tmp.npz"
    with lock_in_other_process(folder):
        partial_file.write_bytes(b"rows")
        with pytest.raises(BusyError):
            export(run, path, dense=True, grid=8)
        assert is_locked(folder)
    assert partial_file.read_bytes() == b"rows" and not path.exists()
    export(run, path, dense=True, grid=8)
    assert not folder.exists() and read_arrays(path, ("tracks",))["tracks"].shape == (48, 6, 2)
