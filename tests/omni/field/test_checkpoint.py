import json
import math
import os

import psutil
import pytest
import torch
from safetensors import safe_open
from safetensors.torch import save
from training_helpers import both_models, diff_states, make_cpu_trainer

from omni.errors import DamagedError, OmniError
from omni.field.checkpoint import FORMAT_VERSION, load_checkpoint, load_field, save_checkpoint

STATE = {"field": {"w": torch.arange(6.0).view(2, 3)}, "step": 7, "rate": 0.5, "history": []}
STATE |= {"key": "k", "frames_key": "k", "num_frames": 6, "windows": [[0, 6]], "window": 0}
STATE |= {"rollbacks": 0, "halvings": 0, "finished": False}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "checkpoint.safetensors"


def test_checkpoint_round_trip(path):
    weights = STATE["field"]["w"]
    views = {"shared": weights, "transposed": weights.T, "empty": weights[:0]}
    others = {"scalar": torch.tensor(True), "nothing": {}, "limit": math.inf, "third": 1 / 3}
    state = STATE | {"nested": {"views": views, **others}}
    save_checkpoint(path, state)
    assert diff_states(load_checkpoint(path), state | {"format_version": FORMAT_VERSION}) == []
    assert list(path.parent.iterdir()) == [path], "no temporary file is left"


def test_other_programs_can_read_a_checkpoint(path):
    save_checkpoint(path, STATE)
    with safe_open(path, "numpy") as file:
        assert file.get_tensor("field/w").tolist() == [[0, 1, 2], [3, 4, 5]]
        assert json.loads(file.metadata()["state"])["step"] == 7


def test_a_loaded_checkpoint_does_not_depend_on_its_file(path):
    save_checkpoint(path, STATE)
    loaded = load_checkpoint(path)
    assert str(path) not in [file.path for file in psutil.Process().open_files()]
    with open(path, "r+b") as file:
        file.write(bytes(path.stat().st_size))
    assert torch.equal(loaded["field"]["w"], STATE["field"]["w"])


class MaliciousPayload:
    def __init__(self, marker):
        self.marker = marker

    def __reduce__(self):
        return os.mkdir, (str(self.marker),)


def test_a_malicious_pickle_is_rejected_and_not_executed(path):
    marker = path.with_name("executed")
    torch.save({"format_version": FORMAT_VERSION, "field": MaliciousPayload(marker)}, path)
    with pytest.raises(DamagedError, match=path.name):
        load_checkpoint(path)
    assert not marker.exists()


def test_every_truncation_and_a_flipped_bit_in_any_byte_are_detected(path):
    save_checkpoint(path, STATE)
    data = path.read_bytes()
    for index, byte in enumerate(data):
        for content in data[:index], data[:index] + bytes([byte ^ 1]) + data[index + 1 :]:
            path.write_bytes(content)
            with pytest.raises(DamagedError, match="is damaged"):
                load_checkpoint(path)


def make_file(header):
    return len(header).to_bytes(8, "little") + header + bytes(4)


def make_tensor_file(dtype, shape, end=4):
    tensor = {"dtype": dtype, "shape": shape, "data_offsets": [0, end]}
    return make_file(json.dumps({"w": tensor}).encode())


MALFORMED = {
    "text": b"not a checkpoint",
    "a huge header": (1 << 62).to_bytes(8, "little") + b"{}",
    "invalid JSON": make_file(b'{"w": '),
    "deeply nested JSON": make_file(b"[" * 100_000),
    "a huge shape": make_tensor_file("F32", [1 << 40]),
    "a shape that overflows": make_tensor_file("F32", [1 << 62, 1 << 62]),
    "data beyond the end": make_tensor_file("F32", [1 << 40], 1 << 42),
    "an unknown dtype": make_tensor_file("O", [1]),
    "other weights": save({"w": torch.ones(1)}),
    "no checksum": save({"w": torch.ones(1)}, {"state": "{}"}),
}


@pytest.mark.parametrize("name", MALFORMED)
def test_a_malformed_file_raises_an_error_that_names_it(path, name):
    path.write_bytes(MALFORMED[name])
    with pytest.raises(DamagedError, match=f"{path.name} is damaged"):
        load_checkpoint(path)


@pytest.mark.parametrize("version", [FORMAT_VERSION + 1, "x", None])
def test_another_format_is_rejected(path, version):
    save_checkpoint(path, {"format_version": version})
    with pytest.raises(OmniError, match="another version"):
        load_checkpoint(path)


def test_a_missing_file_error_suggests_a_command(tmp_path):
    with pytest.raises(OmniError, match="does not exist: run"):
        load_checkpoint(tmp_path / "checkpoint.safetensors")


@both_models
def test_a_field_loads_unless_its_weights_contradict_its_settings(
    small_store, tiny_config, path, short_distillation
):
    cpu = torch.device("cpu")
    state = make_cpu_trainer(small_store, tiny_config, path).state()
    weights, shape = state["field"], (small_store.num_frames, small_store.size)
    save_checkpoint(path, state)
    torch.testing.assert_close(load_field(path, *shape, cpu).state_dict(), weights)
    with pytest.raises(OmniError, match="belongs to a video of 6 frames"):
        load_field(path, 7, small_store.size, cpu)
    huge = state["config"]["model"] | {"grid_nodes": 256, "hidden": 4096}
    for changes in (
        {"config": state["config"] | {"model": huge}},
        {"field": {name: value.double() for name, value in weights.items()}},
        {"field": torch.zeros(1)},
        {"step": 1.5},
        {"step": -1},
        {"config": 3},
    ):
        save_checkpoint(path, state | changes)
        with pytest.raises(OmniError, match="checkpoint.safetensors"):
            load_field(path, *shape, cpu)


def test_a_file_that_cannot_be_written_is_an_error(tmp_path):
    with pytest.raises(OmniError, match="cannot write"):
        save_checkpoint(tmp_path / "no" / "folder" / "checkpoint.safetensors", STATE)
