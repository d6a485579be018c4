"""The outcome of each state of a Slurm job, as the manual of `squeue` lists them."""

import time

import pytest

from omni.cluster.slurm_queue import Action, Queue, Status

STATES = {
    Action.WAIT: "CONFIGURING COMPLETING EXPEDITING PENDING POWER_UP_NODE REQUEUED REQUEUE_FED "
    "REQUEUE_HOLD RESIZING RESV_DEL_HOLD RUNNING SIGNALING STAGE_OUT STOPPED SUSPENDED UPDATE_DB",
    Action.REQUEUE: "PREEMPTED TIMEOUT",
    Action.REPLACE: "BOOT_FAIL COMPLETED FAILED NODE_FAIL OUT_OF_MEMORY SPECIAL_EXIT",
    Action.FAIL: "CANCELLED DEADLINE REVOKED",
}


@pytest.mark.parametrize(
    ("state", "action"), [(state, action) for action in STATES for state in STATES[action].split()]
)
def test_each_state_has_an_outcome(state, action):
    status = Status(state, "None", "main")
    assert status.action is action
    assert status.has_ended == (action is not Action.WAIT and state != "SPECIAL_EXIT")


@pytest.mark.parametrize(
    ("reason", "partitions", "action"),
    [
        ("Priority", "main", Action.WAIT),
        ("JobHeldAdmin", "main", Action.WAIT),
        ("QOSMaxJobsPerUserLimit", "main", Action.WAIT),
        ("QOSMaxWallDurationPerJobLimit", "main", Action.FAIL),
        ("PartitionTimeLimit", "short", Action.FAIL),
        ("PartitionTimeLimit", "short,long", Action.WAIT),
        ("launch failed requeued held", "main", Action.REPLACE),
    ],
)
def test_the_reason_decides_about_a_pending_job(reason, partitions, action):
    status = Status("PENDING", reason, partitions)
    assert status.action is action and not status.has_ended


def test_a_job_is_awaited_while_the_controller_cannot_be_asked(monkeypatch, tmp_path):
    monkeypatch.setenv("PATH", str(tmp_path))
    assert Queue().read_status("7", since=time.monotonic()).action is Action.WAIT
