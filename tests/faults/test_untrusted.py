"""Handling of corrupt, incompatible, malicious and oversized inputs."""

import os
import shutil
import socket
import subprocess
import sys
import zipfile
from pathlib import Path

import damage
import fuzz
import input_readers
import kills
import numpy as np
import pytest
import readers
import tifffile
import torch
from fits import make_predictor, make_trainer
from PIL import Image

from omni.cli import main
from omni.config import load_config
from omni.errors import DamagedError, OmniError
from omni.evaluation.truth import load_truth
from omni.field.checkpoint import FORMAT_VERSION, load_checkpoint, save_checkpoint
from omni.io.images.reading import list_images, read_image
from omni.io.masks import load_masks
from omni.io.tracks.api import Tracks
from omni.io.video import decoding
from omni.io.video.source import open_video
from omni.io.video.writing import write_video
from omni.pipeline.videos import default_folder
from omni.runtime import memory
from omni.runtime.archives import read_arrays
from omni.storage.store import Store

CPU = torch.device("cpu")


@pytest.mark.parametrize("name", ["frames", "flow", "evidence"])
def test_flipped_bit_in_store_is_detected_on_open(small_store, tmp_path, name):
    run = shutil.copytree(small_store.run, tmp_path / "run")
    damage.flip(run / "store" / f"{name}.npy", -5)
    with pytest.raises(DamagedError, match=rf"{name}\.npy"):
        Store.open(run)


def test_modified_manifest_is_detected(small_store, tmp_path):
    run = shutil.copytree(small_store.run, tmp_path / "run")
    text = (run / "manifest.json").read_text()
    assert '"fps": 25.0' in text
    (run / "manifest.json").write_text(text.replace('"fps": 25.0', '"fps": 26.0'))
    with pytest.raises(DamagedError, match="manifest.json"):
        Store.open(run)


def test_item_lost_in_power_failure_is_rewritten(tmp_path):
    """After a power loss an item may be marked as done although its data was lost."""

    def attempt(items, stop):
        with Store(tmp_path).stage("a", "k", {"a": ((4, 3), np.uint8)}, 4) as stage:
            done = stage.done.tolist()
            for item in items:
                stage.arrays["a"][item] = item + 1
                stage.mark_done(item)
            if stop:
                raise InterruptedError
        return done

    with pytest.raises(InterruptedError):
        attempt([0, 1, 2], stop=True)
    damage.flip(tmp_path / "store" / "a.partial.npy", -8)
    assert attempt([1, 3], stop=False) == [True, False, True, False]
    assert np.load(tmp_path / "store" / "a.npy")[:, 0].tolist() == [1, 2, 3, 4]


def test_a_checkpoint_of_a_newer_format_is_neither_used_nor_replaced(
    small_store, small_config, tmp_path
):
    path = tmp_path / "checkpoint.safetensors"
    save_checkpoint(path, {"format_version": FORMAT_VERSION + 1, "key": "k"})
    before = path.read_bytes()
    with pytest.raises(OmniError, match="another version"):
        make_trainer(small_store, small_config, path, CPU).run()
    assert path.read_bytes() == before


def test_tracks_of_a_newer_format_are_refused(tmp_path):
    np.savez(
        tmp_path / "t.npz", **input_readers.make_track_arrays() | {"format_version": np.int64(2)}
    )
    with pytest.raises(OmniError, match="format 2"):
        Tracks.load(tmp_path / "t.npz")


def test_npz_with_oversized_header_is_rejected(tmp_path):
    path = tmp_path / "liar.npz"
    with zipfile.ZipFile(path, "w") as archive, archive.open("tracks.npy", "w") as member:
        header = {"descr": "<f8", "fortran_order": False, "shape": (1 << 40, 3)}
        np.lib.format.write_array_header_1_0(member, header)
        member.write(bytes(64))
    with pytest.raises(OmniError, match="liar.npz.* 64 bytes"):
        read_arrays(path, ())


def test_npz_decompression_bomb_is_rejected(tmp_path):
    path = tmp_path / "bomb.npz"
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        for index in range(200):
            archive.writestr(f"{index}.npy", bytes(10))
    content = bytearray(path.read_bytes())
    offset = 0
    while (offset := content.find(b"PK\x01\x02", offset)) >= 0:
        content[offset + 24 : offset + 28] = (0xFFFFFFF0).to_bytes(4, "little")
        offset += 46
    path.write_bytes(content)
    with pytest.raises(OmniError, match=r"bomb\.npz.* 1718\.\d GB"):
        read_arrays(path, ())


@pytest.mark.parametrize("name", ["..mp4", "....mp4", "/", "a/../..mp4", ". .mp4", "\x1b]0;x.mp4"])
def test_video_name_cannot_escape_runs_folder(name):
    run_folder = default_folder(name, None)
    assert run_folder.resolve().parent == Path("runs").resolve()


def test_error_messages_escape_terminal_control_codes(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    with pytest.raises(SystemExit) as exit_info:
        main(["optimize", "a\x1b]0;gotcha\x07\nsecond line.mp4"])
    stderr = capsys.readouterr().err
    assert exit_info.value.code == 2 and len(stderr.splitlines()) == 1
    assert "\x1b" not in stderr and "gotcha" in stderr


def test_eps_disguised_as_png_is_rejected(tmp_path):
    path = tmp_path / "0.png"
    Image.new("RGB", (4, 4)).save(path, "EPS")
    with Image.open(path) as image:
        assert image.format == "EPS", "Pillow would hand it to Ghostscript"
    with pytest.raises(OmniError, match=r"0\.png"):
        read_image(path)


@pytest.mark.skipif(sys.platform == "win32", reason="requires named pipes")
def test_named_pipe_in_frame_folder_is_skipped(tmp_path):
    os.mkfifo(tmp_path / "0.png")
    Image.new("RGB", (4, 4)).save(tmp_path / "1.png")
    assert [path.name for path in list_images(tmp_path)] == ["1.png"]


def test_a_config_of_more_than_a_megabyte_is_refused_before_it_is_parsed(tmp_path):
    path = tmp_path / "config.yaml"
    path.write_text("seed: 1\n" + "#" * (1 << 20))
    with pytest.raises(OmniError, match=r"config\.yaml"):
        load_config(str(path))
    path.write_text("seed: 1\n" + "#" * 1000)
    assert load_config(str(path)).seed == 1


def test_a_playlist_does_not_reach_the_network(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(0.2)
        address = f"http://127.0.0.1:{server.getsockname()[1]}/a.mp4"
        for name, content in (
            ("a.m3u8", f"#EXTM3U\n#EXT-X-TARGETDURATION:1\n#EXTINF:1,\n{address}\n#EXT-X-ENDLIST"),
            ("a.mp4", f"ffconcat version 1.0\nfile {address}\n"),
        ):
            (tmp_path / name).write_text(content)
            with pytest.raises(OmniError, match="video"):
                open_video(tmp_path / name)
        with pytest.raises(TimeoutError):
            server.accept()


def test_a_video_whose_frames_do_not_fit_in_memory_is_refused(tmp_path, monkeypatch):
    clip = tmp_path / "clip.mp4"
    write_video(clip, iter(np.zeros((3, 64, 64, 3), np.uint8)), 10.0)
    monkeypatch.setattr(decoding, "require_memory", lambda *_: None)
    monkeypatch.setattr(decoding, "available_memory", lambda: 12 * 64 * 64 - 1)
    with pytest.raises(OmniError, match=r"clip\.mp4"):
        open_video(clip)  # simulates frames larger than the header declares
    monkeypatch.undo()
    monkeypatch.setattr(memory, "available_memory", lambda: 12 * 64 * 64 - 1)
    with pytest.raises(OmniError, match=r"clip\.mp4.* memory"):
        open_video(clip)


def test_stacks_that_do_not_fit_in_memory_are_refused(tmp_path, monkeypatch):
    frames = np.zeros((5, 64, 64), np.uint8)
    tifffile.imwrite(tmp_path / "a.tif", frames)
    np.savez(tmp_path / "b.npz", video=frames)
    assert len(open_video(tmp_path / "a.tif")) == len(open_video(tmp_path / "b.npz")) == 5
    monkeypatch.setattr(memory, "available_memory", lambda: 12_000)
    monkeypatch.setattr("omni.runtime.archives.UNCHECKED_BYTES", 0)
    for name in ("a.tif", "b.npz"):
        with pytest.raises(OmniError, match=rf"{name}.* memory"):
            open_video(tmp_path / name)


def test_masks_and_tracks_that_do_not_fit_in_memory_are_refused(tmp_path, monkeypatch):
    source, masks = open_video(kills.write_clip(tmp_path / "frames")), tmp_path / "masks"
    masks.mkdir()
    for t in range(8):
        Image.new("L", (96, 64)).save(masks / f"{t:03d}.png")
    assert len(load_masks(masks, source)) == 8
    arrays = {"tracks": np.zeros((1000, 1000, 2), np.int8), "visible": np.zeros((1000, 1000), bool)}
    np.savez(tmp_path / "t.npz", **arrays, query_points=np.zeros((1000, 3)), size=[4, 4])
    monkeypatch.setattr(memory, "available_memory", lambda: 16 * 64 * 96 - 1)
    with pytest.raises(OmniError, match="masks.* memory"):
        load_masks(masks, source)
    monkeypatch.setattr(memory, "available_memory", lambda: 10_000_000)
    for read in (Tracks.load, load_truth):
        with pytest.raises(OmniError, match=r"t\.npz.* memory"):
            read(tmp_path / "t.npz")


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="requires SIGALRM")
@pytest.mark.parametrize("name", readers.READERS)
def test_fuzzed_files_load_or_raise_clear_error(name, tmp_path):
    """For 20,000 inputs per reader, run `python tests/faults/fuzz.py`."""
    (tmp_path / "work").mkdir()
    result = fuzz.fuzz(name, 30, tmp_path / "work")
    assert result["inputs"] >= 30 and fuzz.count_failures(result) == 0, result["examples"]


# Memory


MEMORY_LIMITED_SCRIPT = """
import resource, sys, logging, torch, numpy as np
from pathlib import Path
from omni.config import load_config
from omni.geometry.coords import grid_queries
from omni.field.motion import MotionField
from omni.pipeline.motion.fitting import Fit
from omni.pipeline.motion.correspondences import compute_long_tracks
from omni.storage.store import Store
from omni.pipeline.run import Run
logging.basicConfig(level=logging.INFO, format="%(message)s")
torch.set_num_threads(1)
store = Store.open(sys.argv[1])
config = load_config("cpu", ["optim.steps=2", "optim.warm_start_steps=0",
                             "sampling.color_rays=%s" % sys.argv[3]])
files = compute_long_tracks(store, config)
fit = Fit(config, Path(sys.argv[2]), [store.span], files, "key")
trainer = fit.make_trainer(store, torch.device("cpu"))
def limit_memory(megabytes):
    used = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used + (megabytes << 20), resource.RLIM_INFINITY))
limit_memory(200)
trainer.run()
limit_memory(4000)  # freed memory still occupies address space, which oneDNN's JIT needs
field = MotionField.single(store, trainer.field)
config = load_config(config, ["tracking.refinement=false", "output.chunk=16384"])
factory = Run(store.run, config, "cpu").get_predictor_factory()
predictor = factory.build(config, field)
tracker = factory.get_tracker(config, field)
points = grid_queries(store.video_size, 0, 1)
predictor.tracks(points[::50])
track = tracker.track
def track_greedily(state, *arguments):
    torch.empty(len(state), 1 << 18)  # a megabyte per point, as with a very large field
    return track(state, *arguments)
tracker.track = track_greedily
limit_memory(400)  # enough for the result, but not for all points in one chunk
assert len(predictor.tracks(points).tracks) == len(points)
"""


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="requires /proc and RLIMIT_AS")
def test_out_of_memory_halves_batches_and_chunks(small_store, tmp_path):
    """Simulate a small GPU with an address space limit, so that allocations really fail."""
    command = [
        sys.executable,
        "-c",
        MEMORY_LIMITED_SCRIPT,
        str(small_store.run),
        str(tmp_path / "c.safetensors"),
        str(1 << 20),
    ]
    # Unmap freed arrays immediately, so that the remaining memory is independent of training.
    environment = os.environ | {"MALLOC_MMAP_THRESHOLD_": str(1 << 20)}
    result = subprocess.run(command, capture_output=True, text=True, timeout=300, env=environment)
    assert result.returncode == 0, result.stderr[-2000:]
    assert "out of memory" in result.stderr
    assert "continuing in chunks of 8192" in result.stderr
    assert load_checkpoint(tmp_path / "c.safetensors")["halvings"] > 0


def test_oversized_prediction_is_rejected_early(small_store, monkeypatch):
    monkeypatch.setattr("omni.tracking.predictor.check_queries", lambda queries, *_: queries)
    points = np.broadcast_to(np.float32([0, 5, 5]), (1 << 30, 3))
    with pytest.raises(OmniError, match="1073741824 queries.* memory"):
        predictor = make_predictor(small_store)
        predictor.tracks(points)
