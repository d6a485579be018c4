import io
import os
import zipfile

import numpy as np
import pytest
import torch
from training_helpers import both_models, make_cpu_trainer

from omni.errors import DamagedError, OmniError
from omni.field.checkpoint import FORMAT_VERSION, load_checkpoint, load_field, save_checkpoint

STATE = {"field": {"w": torch.arange(6.0).view(2, 3)}, "step": 7, "rate": 0.5, "history": []}
STATE |= {"key": "k", "frames_key": "k", "num_frames": 6, "windows": [[0, 6]], "window": 0}
STATE |= {"rollbacks": 0, "halvings": 0, "finished": False}


def test_checkpoint_round_trip(tmp_path):
    path = tmp_path / "checkpoint.pt"
    save_checkpoint(path, STATE)
    loaded = load_checkpoint(path)
    assert torch.equal(loaded["field"]["w"], STATE["field"]["w"])
    assert (loaded["step"], loaded["rate"]) == (7, 0.5)
    assert [p.name for p in tmp_path.iterdir()] == ["checkpoint.pt"], "no temporary file is left"


class MaliciousPayload:
    def __init__(self, marker):
        self.marker = marker

    def __reduce__(self):
        return os.mkdir, (str(self.marker),)


def test_a_malicious_pickle_is_rejected_and_not_executed(tmp_path):
    path, marker = tmp_path / "checkpoint.pt", tmp_path / "executed"
    torch.save({"format_version": FORMAT_VERSION, "field": MaliciousPayload(marker)}, path)
    with pytest.raises(OmniError, match="checkpoint.pt"):
        load_checkpoint(path)
    assert not marker.exists()
    torch.load(path, weights_only=False)
    assert marker.exists(), "an unsafe load must execute the payload"


def make_checkpoint_bytes():
    buffer = io.BytesIO()
    torch.save({"format_version": FORMAT_VERSION, **STATE}, buffer)
    return buffer.getvalue()


def make_zip_bytes():
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("archive/other", b"x")
    return buffer.getvalue()


def make_npz_bytes():
    buffer = io.BytesIO()
    np.savez(buffer, a=np.zeros(3))
    return buffer.getvalue()


@pytest.mark.parametrize(
    "content",
    [
        b"",
        b"\x80",
        b"not a checkpoint",
        bytes(range(256)) * 40,
        make_checkpoint_bytes()[:10],
        make_checkpoint_bytes()[: len(make_checkpoint_bytes()) // 2],
        make_checkpoint_bytes()[:-1],
        make_zip_bytes(),
        make_npz_bytes(),
    ],
    ids=["empty", "byte", "text", "noise", "start", "half", "cut", "zip", "npz"],
)
def test_a_damaged_file_raises_an_error_that_names_it(tmp_path, content):
    path = tmp_path / "checkpoint.pt"
    path.write_bytes(content)
    with pytest.raises(OmniError, match="checkpoint.pt"):
        load_checkpoint(path)


@pytest.mark.parametrize(
    "state",
    [
        {"format_version": FORMAT_VERSION + 1},
        {"format_version": torch.ones(2)},
        {"key": torch.ones(2)},
        {"step": 1},
        [1, 2],
        3.0,
    ],
)
def test_another_format_is_rejected(tmp_path, state):
    path = tmp_path / "checkpoint.pt"
    torch.save(state, path)
    with pytest.raises(OmniError, match="another version"):
        load_checkpoint(path)


def test_a_missing_file_error_suggests_a_command(tmp_path):
    with pytest.raises(OmniError, match="does not exist: run"):
        load_checkpoint(tmp_path / "checkpoint.pt")


@both_models
def test_a_field_loads_unless_it_is_larger_than_its_stored_weights(
    small_store, tiny_config, tmp_path, short_transfer
):
    """A zero expanded to the shape of a network takes no space in the file."""
    path, cpu = tmp_path / "checkpoint.pt", torch.device("cpu")
    trainer = make_cpu_trainer(small_store, tiny_config, path)
    state, parameters = trainer.state(), dict(trainer.field.named_parameters())
    weights, shape = state["field"], (small_store.num_frames, small_store.size)
    save_checkpoint(path, state)
    torch.testing.assert_close(load_field(path, *shape, cpu)[0].state_dict(), weights)
    with pytest.raises(OmniError, match="belongs to a video of 6 frames"):
        load_field(path, 7, small_store.size, cpu)
    shared_zero = torch.zeros(1)
    for make_storage in (lambda: torch.zeros(1), lambda: shared_zero):
        empty = {name: make_storage().expand(weights[name].shape) for name in parameters}
        save_checkpoint(path, state | {"field": weights | empty})
        with pytest.raises(DamagedError, match="is inconsistent"):
            load_field(path, *shape, cpu)
    for changes in ({"field": shared_zero}, {"step": 1.5}, {"step": -1}, {"config": 3}):
        save_checkpoint(path, state | changes)
        with pytest.raises(OmniError, match="checkpoint.pt"):
            load_field(path, *shape, cpu)


def test_a_file_that_cannot_be_written_is_an_error(tmp_path):
    with pytest.raises(OmniError, match="cannot write"):
        save_checkpoint(tmp_path / "no" / "folder" / "checkpoint.pt", STATE)
