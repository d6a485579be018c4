import json
import os
import shutil
import sys
from pathlib import Path

import numpy as np
import pytest
import torch

from omni.errors import DamagedError, OmniError
from omni.storage.codec import (
    Consistency,
    decode_flow,
    encode_flow,
    pack_consistency,
    unpack_consistency,
)
from omni.storage.store import Store

ARRAYS = {"a": ((4, 3), np.float32), "b": ((4,), np.uint8)}


class Stopped(Exception):
    pass


def write_items(run, key, items, arrays=ARRAYS, stop=False):
    """Write `items` of a stage and return the items that were already finished."""
    try:
        with Store(run).stage("one", key, arrays, 4) as stage:
            already_done = np.flatnonzero(stage.done).tolist()
            for item in items:
                for array in stage.arrays.values():
                    array[item] = item + 1
                stage.mark_done(item)
            if stop:
                raise Stopped
    except Stopped:
        pass
    return already_done


def test_interrupted_stage_resumes(tmp_path):
    assert write_items(tmp_path, "k", [0, 2], stop=True) == []
    assert not Store(tmp_path).has("one")
    assert not (tmp_path / "store" / "a.npy").exists()
    assert write_items(tmp_path, "k", [1, 3]) == [0, 2]
    assert Store(tmp_path).has("one", "k")
    written = np.load(tmp_path / "store" / "a.npy")
    assert written.tolist() == [[i + 1] * 3 for i in range(4)]
    assert np.load(tmp_path / "store" / "b.npy").tolist() == [1, 2, 3, 4]
    assert sorted(p.name for p in (tmp_path / "store").iterdir()) == ["a.npy", "b.npy"]


@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
def test_retained_exception_does_not_keep_files_mapped(tmp_path):
    """Notebooks retain exceptions, and Windows cannot replace a mapped file."""

    def fill(stage):
        values = stage.arrays["b"]
        raise Stopped(len(values))

    with pytest.raises(Stopped) as caught, Store(tmp_path).stage("one", "k", ARRAYS, 4) as stage:
        fill(stage)
    assert caught.value and str(tmp_path) not in Path("/proc/self/maps").read_text()


@pytest.mark.parametrize(
    "key, arrays", [("other", ARRAYS), ("k", {**ARRAYS, "a": ((4, 5), np.float32)})]
)
def test_partial_work_with_other_key_or_shape_is_discarded(tmp_path, key, arrays):
    write_items(tmp_path, "k", [0, 2], stop=True)
    assert write_items(tmp_path, key, [1], arrays) == []
    assert np.load(tmp_path / "store" / "b.npy").tolist() == [0, 2, 0, 0]


def test_partial_work_with_missing_array_is_discarded(tmp_path):
    write_items(tmp_path, "k", [0, 2], stop=True)
    (tmp_path / "store" / "a.partial.npy").unlink()
    assert write_items(tmp_path, "k", [], stop=True) == []


def test_recomputing_preserves_old_file_until_finished(tmp_path):
    write_items(tmp_path, "k", range(4))
    write_items(tmp_path, "new", [0], stop=True)
    assert np.load(tmp_path / "store" / "b.npy").tolist() == [1, 2, 3, 4]
    assert not Store(tmp_path).has("one")


def test_has_requires_matching_key_and_intact_files(tmp_path):
    write_items(tmp_path, "k", range(4))
    store, path = Store(tmp_path), tmp_path / "store" / "a.npy"
    assert store.has("one") and store.has("one", "k")
    assert not store.has("one", "other") and not store.has("two")
    path.write_bytes(path.read_bytes()[:-1])
    assert not store.has("one", "k")
    path.unlink()
    assert not store.has("one", "k")


@pytest.mark.parametrize("text", ["", "{", "[]", '{"stages": 3}', '{"format_version": 2}', "\xff"])
def test_damaged_manifest_is_rejected(tmp_path, text):
    (tmp_path / "manifest.json").write_bytes(text.encode("latin1"))
    with pytest.raises(OmniError, match="manifest.json is damaged"):
        Store(tmp_path)


@pytest.mark.parametrize(
    ("stage", "changes"),
    [
        ("frames", {"cuts": None}),
        ("frames", {"cuts": [-1]}),
        ("frames", {"cuts": [1.5]}),
        ("frames", {"cuts": [1 << 70]}),
        ("flow", {"provider": 3}),
        ("flow", {"provider": ["dis"]}),
        ("flow", {"pairs": [[0, 1, 2]]}),
        ("flow", {"pairs": [0, 1]}),
        ("flow", {"pairs": [[0, True]]}),
        ("flow", {"size": [4, "4"]}),
        ("evidence", {"sigma": {"one": [0.3, 0.6]}}),
        ("evidence", {"sigma": {"01": ["anything"]}}),
        ("evidence", {"sigma": {"9" * 5000: [0.3, 0.6]}}),
        ("evidence", {"sigma": 3}),
        ("video", {"size": [1 << 14, 1 << 14]}),
        ("video", {"size": [0, 4]}),
        ("video", {"fps": "24"}),
        ("video", {"region": [60, 0, 8, 8]}),
        ("video", {"num_frames": 99}),
        ("video", {"damaged": [99]}),
        ("video", {"damaged": [-1]}),
        ("video", {"damaged": "all"}),
        ("frames", {"shots": [0, 1]}),
    ],
)
def test_invalid_manifest_with_valid_checksum_is_rejected(small_store, tmp_path, stage, changes):
    run = shutil.copytree(small_store.run, tmp_path / "run")
    store = Store(run)
    (store.manifest[stage] if stage == "video" else store.meta(stage)).update(changes)
    store.update_manifest()
    with pytest.raises(DamagedError, match="manifest.json"):
        Store.open(run)
    if stage != "video":
        assert Store.create(run).manifest["stages"] == {}, "preprocessing restarts"


def make_external_file(tmp_path):
    """Create a file outside the run folder that must stay unchanged."""
    path = tmp_path / "elsewhere"
    path.write_bytes(b"keep" * 100)
    return path


@pytest.mark.parametrize("name", ["a.done", "a.partial.npy", "a.partial.json", "a.npy"])
@pytest.mark.parametrize("link", [os.symlink, os.link])
@pytest.mark.skipif(sys.platform == "win32", reason="symbolic links need privileges")
def test_stage_never_writes_through_links(tmp_path, name, link):
    run, victim = tmp_path / "run", make_external_file(tmp_path)
    write_items(run, "k", [0, 2], stop=True)
    planted, folder = run / "store" / name, run / "store"
    if name == "a.npy":  # a valid header makes the file a candidate for resuming
        (folder / "a.partial.npy").replace(victim)
    elif planted.suffix == ".npy" or name == "a.done":
        planted.replace(victim)
    before = victim.read_bytes()
    planted.unlink(missing_ok=True)
    link(victim, planted)
    write_items(run, "k", range(4))
    assert victim.read_bytes() == before
    assert Store(run).has("one", "k") and not (folder / "a.npy").is_symlink()


def test_interrupted_stage_resumes_after_another_stage(tmp_path):
    write_items(tmp_path, "k", [0, 2], stop=True)
    with Store(tmp_path).stage("two", "k", {"other": ((3,), np.uint8)}, 3) as stage:
        for item in range(3):
            stage.mark_done(item)
    assert write_items(tmp_path, "k", [1, 3]) == [0, 2]


def test_item_modified_after_completion_is_recomputed(tmp_path):
    with pytest.raises(DamagedError, match="was changed while it was written"):
        with Store(tmp_path).stage("one", "k", ARRAYS, 4) as stage:
            for item in range(4):
                stage.mark_done(item)
            stage.arrays["a"][2] = 7
    assert not Store(tmp_path).has("one")
    assert write_items(tmp_path, "k", [2]) == [0, 1, 3]


@pytest.mark.parametrize("version", [1, 4])
@pytest.mark.parametrize("open_store", [Store, Store.create])
def test_other_format_version_is_rejected(tmp_path, version, open_store):
    (tmp_path / "manifest.json").write_text(json.dumps({"format_version": version, "stages": {}}))
    with pytest.raises(OmniError, match=f"written in format {version}"):
        open_store(tmp_path)
    assert (tmp_path / "manifest.json").exists()


def test_open_requires_finished_preprocessing(tmp_path):
    with pytest.raises(OmniError, match="does not exist"):
        Store.open(tmp_path / "nothing")
    with pytest.raises(OmniError, match="no finished preprocessing"):
        Store.open(tmp_path)


def test_damaged_array_error_names_file(tmp_path):
    arrays = {"frames": ((4, 3), np.uint8)}
    write_items(tmp_path, "k", range(4), arrays)
    (tmp_path / "store" / "frames.npy").write_bytes(b"not an array")
    with pytest.raises(OmniError, match="frames.npy cannot be read"):
        _ = Store(tmp_path).frames


def test_pickled_array_is_rejected(tmp_path):
    (tmp_path / "store").mkdir()
    np.save(tmp_path / "store" / "frames.npy", np.array([{"a": 1}], dtype=object))
    with pytest.raises(OmniError, match="frames.npy cannot be read"):
        _ = Store(tmp_path).frames


def test_video_metadata_survives_reopening(small_store, scene):
    store = Store.open(small_store.run)
    assert store.num_frames == scene.num_frames and store.timeline.fps == 25
    assert (store.size, store.video_size) == (scene.size, (48, 64))
    assert store.pairs.shape == (22, 2) and store.masks is None
    assert store.meta("evidence")["threshold"] == 1.5


def test_mapped_arrays_are_copy_on_write(small_store):
    store = Store.open(small_store.run)
    before = int(store.frames[0, 0, 0, 0])
    store.frames[0, 0, 0, 0] = before ^ 255
    assert Store.open(small_store.run).frames[0, 0, 0, 0] == before


def test_flow_quantization_error_and_saturation():
    flow = np.random.default_rng(0).uniform(-1000, 1000, (50, 2)).astype(np.float32)
    assert np.abs(decode_flow(encode_flow(flow)) - flow).max() <= 1 / 64
    extreme = decode_flow(encode_flow(np.array([1e6, -1e6, 1023.9, 0])))
    assert extreme == pytest.approx([1023.97, -1023.97, 1023.9, 0], abs=0.02)


def test_consistency_round_trip():
    error = np.linspace(0, 9, 2001)
    flags = np.arange(2001)
    packed = pack_consistency(Consistency(error, flags % 2 > 0, flags % 3 > 0))
    decoded = unpack_consistency(packed)
    assert packed.dtype == np.uint8
    assert (decoded.occluded == (flags % 2 > 0)).all() and (decoded.valid == (flags % 3 > 0)).all()
    assert (np.diff(decoded.error) >= 0).all()
    assert (np.abs(decoded.error - error) <= 0.0296 * (error + 0.25)).all()


def test_large_and_nan_errors_saturate():
    error = np.array([50.0, np.inf, np.nan, -1.0])
    decoded = unpack_consistency(pack_consistency(Consistency(error, error > 0, error > 0))).error
    assert decoded[:3] == pytest.approx(9.26, abs=0.01) and decoded[3] == 0


def test_consistency_unpacks_equally_in_numpy_and_torch():
    codes = np.arange(256, dtype=np.uint8)
    from_array, from_tensor = unpack_consistency(codes), unpack_consistency(torch.from_numpy(codes))
    for name in ("error", "occluded", "valid"):
        np.testing.assert_allclose(
            getattr(from_array, name), getattr(from_tensor, name).numpy(), rtol=1e-5, err_msg=name
        )
