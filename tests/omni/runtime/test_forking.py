"""A process that is forked while other threads of its parent are at work."""

import gc
import multiprocessing
import os
import subprocess
import sys
import threading
import time
from pathlib import Path

import cv2
import numpy as np
import pytest
from footage import ffmpeg
from numba.core.compiler_lock import global_compiler_lock

from omni.errors import BusyError
from omni.io.video.source import open_video
from omni.runtime.kernels import kernel
from omni.runtime.tasks import ThreadExecutor
from omni.runtime.threads import locked_cache, locked_property, single_threaded_opencv
from omni.storage.lock import lock_run

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="other systems do not fork")


def run_forked(function):
    """Call a function in a forked process, which must neither fail nor hang."""
    process = multiprocessing.get_context("fork").Process(target=function)
    process.start()
    process.join(30)
    process.kill()
    assert process.exitcode == 0


def test_a_value_that_a_thread_of_the_parent_is_computing_is_computed_again():
    parent = os.getpid()
    started = threading.Event()
    proceed = threading.Event()

    class Owner:
        @locked_property
        def value(self):
            if os.getpid() == parent:
                started.set()
                proceed.wait()

    owner = Owner()
    look_up = locked_cache(lambda key: owner.value, 1)
    threading.Thread(target=look_up, args=[0]).start()
    started.wait()
    try:
        run_forked(lambda: look_up(0))
    finally:
        proceed.set()


def test_a_kernel_compiles_although_a_thread_of_the_parent_was_compiling():
    started = threading.Event()

    def occupy_compiler():
        with global_compiler_lock:
            started.set()
            time.sleep(0.3)

    threading.Thread(target=occupy_compiler).start()
    started.wait()
    run_forked(kernel(lambda: 1))


def test_the_lock_of_a_run_stays_with_the_parent(tmp_path):
    def try_to_lock():
        with pytest.raises(BusyError), lock_run(tmp_path):
            pass

    with lock_run(tmp_path):
        run_forked(try_to_lock)


def test_limiting_opencv_does_not_crash_another_thread_of_a_forked_process():
    def convert(count):
        for _ in range(count):
            cv2.cvtColor(np.zeros((480, 640, 3), np.uint8), cv2.COLOR_RGB2GRAY)

    def convert_beside_limits():
        thread = threading.Thread(target=convert, args=[3000])
        thread.start()
        while thread.is_alive():
            with single_threaded_opencv():
                time.sleep(1e-5)
            time.sleep(1e-5)
        assert cv2.getNumThreads() == 1

    previous = cv2.getNumThreads()
    cv2.setNumThreads(2)
    try:
        convert(1)  # starts the pool's threads
        run_forked(convert_beside_limits)
        assert cv2.getNumThreads() == 2
    finally:
        cv2.setNumThreads(previous)


def test_decoding_leaves_no_garbage_that_waits_for_threads(tmp_path):
    path = tmp_path / "clip.avi"  # in RGB, which FFmpeg converts with threads
    ffmpeg("-f", "lavfi", "-i", "testsrc=s=640x480:d=0.2", "-c:v", "ffv1", "-pix_fmt", "bgr0", path)
    gc.collect()
    gc.disable()
    try:
        video = open_video(path)
        list(video.native_frames())
        next(video.native_frames())
        run_forked(gc.collect)
    finally:
        gc.enable()


@pytest.mark.skipif(not Path("/proc/self/task").is_dir(), reason="needs Linux")
def test_no_thread_outlives_its_pool_so_that_a_fork_finds_no_lock_held():
    for _ in range(200):
        with ThreadExecutor(1) as pool:
            thread = pool.submit(threading.get_native_id).result()
        assert not Path(f"/proc/self/task/{thread}").exists()


FORK_SERVER = """
import multiprocessing, os, sys, threading, time

def use_threads():
    import cv2, numpy as np, torch

    torch.ones(1 << 20).exp()
    cv2.cvtColor(np.zeros((480, 640, 3), np.uint8), cv2.COLOR_RGB2GRAY)
    return torch.get_num_threads(), cv2.getNumThreads()

def report_threads(forks):
    from omni.runtime.threads import single_threaded_opencv, torch_threads

    with single_threaded_opencv():
        pass
    with torch_threads(2):
        print(*use_threads(), flush=True)
    if forks:
        run_worker("fork", False)

def run_worker(method, forks):
    worker = multiprocessing.get_context(method).Process(target=report_threads, args=[forks])
    worker.start()
    worker.join(60)
    worker.kill()

if __name__ == "__main__":
    os.environ |= {"OMP_NUM_THREADS": "2", "OPENCV_FOR_THREADS_NUM": "2"}
    run_worker("forkserver", True)
else:
    exec(sys.argv[1])  # in the server
"""


@pytest.mark.parametrize(
    ("in_server", "threads"),
    [
        ("import cv2, torch, omni.runtime.threads", 2),
        *(
            pytest.param(*case, marks=pytest.mark.slow)
            for case in [
                ("pass", 2),
                ("threading.Thread(target=time.sleep, args=[300], daemon=True).start()", 2),
                ("use_threads()", 1),
                ("import omni.runtime.threads; use_threads()", 1),
            ]
        ),
    ],
)
def test_a_worker_of_a_fork_server_has_threads_unless_it_inherits_a_pool(
    tmp_path, in_server, threads
):
    """The second line is that of a process which the worker forks."""
    (tmp_path / "main.py").write_text(FORK_SERVER, encoding="utf-8")
    command = [sys.executable, tmp_path / "main.py", in_server]
    result = subprocess.run(command, capture_output=True, text=True, timeout=300)
    assert result.stdout.splitlines() == [f"{threads} {threads}", "1 1"], result.stderr
