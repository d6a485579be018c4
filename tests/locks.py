"""Another process that holds the lock of a folder."""

import subprocess
import sys
from contextlib import contextmanager

SCRIPT = """
import json, pathlib, sys
from omni.storage.lock import lock_run, read_lock

with lock_run(folder := pathlib.Path(sys.argv[1])):
    print("held", json.dumps(read_lock(folder)), sep="\\n", flush=True)
    sys.stdin.read()
"""


@contextmanager
def lock_in_other_process(folder, setup=""):
    """Yield a process that has run the code `setup` and locked `folder`, and then kill it.

    Its next line of output is what it would pass to its workers, as JSON.
    """
    command = [sys.executable, "-c", setup + SCRIPT, str(folder)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout.readline().strip() == b"held"
            yield process
        finally:
            process.kill()
