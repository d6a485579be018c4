"""A real, private Slurm with one node, in network and process namespaces of its own."""

import os
import subprocess
import time
from pathlib import Path

CONFIGURATION = """
ClusterName=test
SlurmctldHost=localhost
AuthInfo=socket={folder}/munge.sock
StateSaveLocation={folder}/state
SlurmdSpoolDir={folder}/spool
SlurmctldPidFile={folder}/slurmctld.pid
SlurmdPidFile={folder}/slurmd.pid
SlurmctldLogFile={folder}/slurmctld.log
SlurmdLogFile={folder}/slurmd.log
ProctrackType=proctrack/linuxproc
SelectType=select/cons_tres
SelectTypeParameters=CR_CPU
SchedulerParameters=sched_interval=1,batch_sched_delay=0
SlurmdParameters=config_overrides
PreemptType=preempt/partition_prio
PreemptMode=CANCEL
NodeName=n1 NodeAddr=127.0.0.1 CPUs=16 RealMemory=16000
PartitionName=main Nodes=n1 MaxTime=300 Default=YES
PartitionName=requeue Nodes=n1 MaxTime=300 PreemptMode=REQUEUE
PartitionName=grace Nodes=n1 MaxTime=300 GraceTime=60
PartitionName=urgent Nodes=n1 MaxTime=300 PriorityTier=2
"""
"""A job in the partition `urgent` that needs the whole node preempts all others."""

ACCOUNTING = """
AccountingStorageType=accounting_storage/slurmdbd
AccountingStoragePass={folder}/munge.sock
"""

DATABASE_CONFIGURATION = """
DbdHost=localhost
AuthInfo=socket={folder}/munge.sock
StorageType=accounting_storage/mysql
StorageHost=127.0.0.1
PidFile={folder}/slurmdbd.pid
"""

START = """
set -e
ip link set lo up
ip address add 127.0.0.2/8 dev lo  # otherwise, getaddrinfo fails
mungekey --create --keyfile "$PWD/key"
munged --force --key-file="$PWD/key" --socket="$PWD/munge.sock" --pid-file="$PWD/munge.pid" \
    --log-file="$PWD/munge.log" --seed-file="$PWD/seed"
if [ -e slurmdbd.conf ]; then
    mariadb-install-db --no-defaults --user=root --datadir="$PWD/db"
    mariadbd --no-defaults --user=root --datadir="$PWD/db" --socket="$PWD/db.sock" \
        --bind-address=127.0.0.1 --skip-grant-tables --pid-file="$PWD/db.pid" &
    until [ -S db.sock ]; do sleep 0.2; done
    slurmdbd
    until sacctmgr --noheader list cluster; do sleep 0.2; done
fi
slurmctld
slurmd -N n1
until sinfo --noheader --format=%T | grep -qx idle; do sleep 0.2; done
touch ready
read -r _  # until the tests close the input, even by crashing
"""
"""The first process of the namespace. Its end stops the daemons and all jobs."""


def wait_until(condition, seconds=120):
    """Return the first true result of `condition()`."""
    deadline = time.monotonic() + seconds
    while not (result := condition()):
        assert time.monotonic() < deadline, f"still waiting after {seconds} s"
        time.sleep(0.1)
    return result


class SlurmCluster:
    """Runs within a `with` block, and keeps its files in a folder with a short path."""

    def __init__(self, folder: Path, accounting: bool):
        self.folder = folder
        configuration = CONFIGURATION + (ACCOUNTING if accounting else "")
        (folder / "slurm.conf").write_text(configuration.format(folder=folder))
        if accounting:
            (folder / "slurmdbd.conf").write_text(DATABASE_CONFIGURATION.format(folder=folder))
            (folder / "slurmdbd.conf").chmod(0o600)

    def __enter__(self):
        log = self.folder / "start.log"
        with log.open("w") as output:
            self._daemons = subprocess.Popen(
                ["unshare", "--net", "--pid", "--mount-proc", "--kill-child", "bash", "-c", START],
                cwd=self.folder,
                env=self._make_environment(),
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
            )
        try:
            wait_until(lambda: (self.folder / "ready").exists() or self._daemons.poll() is not None)
            assert self._daemons.poll() is None, log.read_text()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_):
        self._daemons.kill()
        self._daemons.communicate()

    def start(self, *command, **options):
        """Start a command that reaches this cluster, as a terminal would."""
        enter = ["nsenter", f"--net=/proc/{self._daemons.pid}/ns/net"]
        return subprocess.Popen(
            [*enter, *map(str, command)],
            env=self._make_environment(),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
            **options,
        )

    def run(self, *command):
        """Return the output of a command that must succeed."""
        process = self.start(*command)
        output, _ = process.communicate(timeout=120)
        assert process.returncode == 0, output
        return output.strip()

    def list_jobs(self, *filters):
        """Return the IDs of the jobs in the queue, given options of `squeue`."""
        return self.run("squeue", "--noheader", "--format=%i", *filters).split()

    def _make_environment(self):
        """Return variables that cannot lead to any other cluster."""
        prefixes = ("SLURM", "SBATCH", "SRUN", "SQUEUE", "SCANCEL")
        kept = {name: text for name, text in os.environ.items() if not name.startswith(prefixes)}
        return kept | {"SLURM_CONF": str(self.folder / "slurm.conf")}
