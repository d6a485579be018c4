"""Named trackers, with stand-ins for the authors' packages on a local file server."""

import hashlib
import shutil
import sys
import threading
import zipfile
from dataclasses import replace
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from types import ModuleType

import numpy as np
import pytest
import torch
from commands import run_cli, write_clip
from fits import import_into
from huggingface_hub import constants

from omni.correspondences.imported import named
from omni.correspondences.imported.named import NAMED_TRACKERS, NamedTracker
from omni.errors import OmniError
from omni.pipeline.loading import open_preprocessed
from omni.pipeline.optimize import preprocess_video
from omni.preprocess.pretrained.weights import PUBLISHED

# The only weight of each model is its speed to the right, in widths per frame.
MOTION = """
import torch

class Motion(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.speed = torch.nn.Parameter(torch.zeros(()))

    def move(self, t, xy, frames, width):
        assert not self.training
        gap = torch.arange(frames) - t[..., None]
        return xy[:, :, None] + gap[..., None] * self.speed * torch.tensor([width, 0])
"""
TAPIR = """
import tree
from tapnet.motion import Motion, torch

class TAPIR(Motion):
    def __init__(self, pyramid_level, extra_convs=True):
        super().__init__()

    def forward(self, video, queries):
        torch.randperm(100)
        tracks = self.move(queries[..., 0], queries[..., [2, 1]], video.shape[1], video.shape[3])
        logits = torch.full(tracks.shape[:-1], -9.0)
        return {"tracks": tracks, "occlusion": logits, "expected_dist": logits}
"""
COTRACKER = """
from cotracker.motion import Motion, torch

class CoTrackerPredictor(torch.nn.Module):
    def __init__(self, checkpoint, window_len):
        super().__init__()
        self.model = Motion()

    def forward(self, video, queries, backward_tracking):
        tracks = self.model.move(queries[..., 0], queries[..., 1:], video.shape[1], video.shape[4])
        return tracks.transpose(1, 2), torch.ones(tracks.shape[:-1], dtype=bool).transpose(1, 2)
"""
PACKAGES = {
    "tapnet": {"torch/__init__.py": "", "torch/tapir_model.py": TAPIR},
    "cotracker": {"predictor.py": COTRACKER},
}
VIDEO, QUERIES = np.zeros((3, 48, 72, 3), np.uint8), np.array([[1, 20, 30]], np.float32)
CPU = torch.device("cpu")


def write_archive(path, package, motion=MOTION):
    """Write a repository's archive, and return the SHA-256 of the listing of `sha256sum`."""
    files, listing = {"__init__.py": "", "motion.py": motion, **PACKAGES[package]}, ""
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("repository-commit/README.md", "")
        for name, text in sorted(files.items()):
            archive.writestr(f"repository-commit/{package}/{name}", text)
            listing += f"{hashlib.sha256(text.encode()).hexdigest()}  {package}/{name}\n"
    return hashlib.sha256(listing.encode()).hexdigest()


@pytest.fixture
def host(tmp_path, monkeypatch):
    """Publish the stand-ins, enable downloads into an empty cache, and yield the served folder."""
    (folder := tmp_path / "host").mkdir()
    monkeypatch.setenv("TORCH_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
    monkeypatch.setattr(SimpleHTTPRequestHandler, "log_message", lambda *_: None)
    named._warn_about_license.cache_clear()
    handler = partial(SimpleHTTPRequestHandler, directory=folder)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        for name, recipe in list(NAMED_TRACKERS.items()):
            entry, package = PUBLISHED[name], PUBLISHED[name].code.package
            torch.save({"speed": torch.tensor(2 / 72)}, path := folder / f"{name}.pt")
            digest = hashlib.sha256(path.read_bytes()).hexdigest()[:8]
            source = replace(entry.source, url=f"{url}/{name}.pt", digest=digest)
            digest = write_archive(folder / f"{package}.zip", package)
            code = replace(entry.code, url=f"{url}/{package}.zip", digest=digest)
            monkeypatch.setitem(PUBLISHED, name, replace(entry, source=source, code=code))
            monkeypatch.setitem(NAMED_TRACKERS, name, replace(recipe, requirements=()))
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield folder
        server.shutdown()


@pytest.mark.parametrize("name", NAMED_TRACKERS)
def test_first_use_downloads_and_later_use_works_offline(name, host, monkeypatch, caplog):
    key = NamedTracker(name, CPU).cache_key
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)
    tracker = NamedTracker(name, CPU)
    with torch.autocast("cpu"):
        tracks, visible = tracker(VIDEO, QUERIES)
    np.testing.assert_allclose(tracks, [[(28, 20), (30, 20), (32, 20)]], atol=1e-4)
    assert visible.all() and tracker.cache_key == key
    assert caplog.text.count("non-commercial") == (name == "cotracker3")


def test_the_weights_command_fetches_and_lists_the_code_too(host, capsys):
    assert run_cli("weights", "get", "tapir") == 0
    paths = capsys.readouterr().out.splitlines()
    shutil.rmtree(host)
    NamedTracker("tapir", CPU)
    run_cli("weights", "list", "tapir")
    listing = capsys.readouterr().out
    assert len(paths) == 2 and all(path in listing for path in paths)


def test_other_code_is_never_imported(host):
    cached = PUBLISHED["tapir"].code
    NamedTracker("tapir", CPU)
    write_archive(path := cached.find(), "tapnet", "raise SystemExit")
    NamedTracker("tapir", CPU)  # downloads it again
    path.unlink()
    write_archive(host / "tapnet.zip", "tapnet", "raise SystemExit")
    with pytest.raises(OmniError, match="tapir code .*wrong checksum"):
        NamedTracker("tapir", CPU)
    assert not path.exists()


def test_other_weights_are_not_downloaded(host):
    torch.save({"speed": torch.tensor(0.0)}, host / "tapir.pt")
    with pytest.raises(OmniError, match="tapir weights .*wrong checksum"):
        NamedTracker("tapir", CPU)


def test_weights_that_the_user_puts_in_the_cache_have_their_own_key(host):
    key = NamedTracker("tapir", CPU).cache_key
    torch.save({"other": torch.tensor(0.0)}, PUBLISHED["tapir"].source.find())
    assert (tracker := NamedTracker("tapir", CPU)).cache_key != key
    with pytest.raises(OmniError, match="does not hold tapir weights.*omni weights get tapir"):
        tracker(VIDEO, QUERIES)


def test_an_installed_version_is_neither_used_nor_replaced(host, monkeypatch):
    monkeypatch.setitem(sys.modules, "tapnet", installed := ModuleType("tapnet"))
    NamedTracker("tapir", CPU)(VIDEO, QUERIES)
    assert sys.modules["tapnet"] is installed and "tapnet.motion" not in sys.modules


def test_tapir_needs_no_dm_tree_and_leaves_an_imported_one_alone(host, monkeypatch):
    monkeypatch.delitem(sys.modules, "tree", raising=False)
    NamedTracker("tapir", CPU)
    assert "tree" not in sys.modules
    monkeypatch.setitem(sys.modules, "tree", installed := ModuleType("tree"))
    NamedTracker("tapir", CPU)
    assert sys.modules["tree"] is installed


@pytest.mark.parametrize("name", NAMED_TRACKERS)
def test_a_call_leaves_the_random_numbers_alone(name, host):
    before = torch.get_rng_state()
    NamedTracker(name, CPU)(VIDEO, QUERIES)
    assert torch.equal(torch.get_rng_state(), before)


def test_missing_packages_are_named_before_any_work(tmp_path, monkeypatch, capsys):
    monkeypatch.setitem(sys.modules, "einshape", None)
    clip, run = write_clip(tmp_path / "clip.mp4"), tmp_path / "run"
    assert run_cli("optimize", clip, "-o", run, "--tracker", "bootstapir") == 2
    assert "`pip install einshape`" in capsys.readouterr().err and not run.exists()


def test_a_reopened_run_reuses_the_tracks(host, tmp_path, caplog):
    settings = "data.resolution=0 threads=1 flow.workers=1 device=cpu".split()
    run = preprocess_video(
        write_clip(tmp_path / "clip.mp4"), tmp_path / "run", config="draft", overrides=settings
    )
    import_into(run, tracker="bootstapir")
    with caplog.at_level("INFO", "omni"):
        import_into(run.folder, tracker="bootstapir")
    assert "reusing the tracks of the tracker bootstapir" in caplog.text
    steps = np.diff(open_preprocessed(run.folder).matches.tracks, axis=1)
    np.testing.assert_allclose(steps - [2, 0], 0, atol=1e-3)
