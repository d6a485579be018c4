import json
import os
import shutil
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pytest
import torch
from fits import make_predictor
from PIL import Image
from random_weights import make_dinov2
from safetensors.torch import save_file
from torchvision.models.optical_flow import raft_small

from omni.config import Config, DataConfig, DescriptorConfig, FlowConfig, ObjectConfig
from omni.errors import OmniError
from omni.pipeline.preprocessing import prepare
from omni.preprocess.descriptors import descriptor_weights, load_feature_extractor
from omni.preprocess.flow.registry import resolve_provider
from omni.preprocess.pretrained import weights as published
from omni.preprocess.pretrained.dinov2 import DinoV2
from omni.preprocess.pretrained.sources import hash_file
from omni.storage.codec import decode_descriptors, decode_flow, unpack_consistency
from omni.storage.store import Store

NUM_FRAMES, SIZE = 10, (60, 80)

DRAFT = Config(
    data=DataConfig(resolution=30),
    flow=FlowConfig("search", resolution=60, pairs="sparse", max_gap=4, workers=1),
)


def write_clip(folder, num_frames=NUM_FRAMES, speed=2, seed=0):
    noise = np.random.default_rng(seed).uniform(0, 255, (100, 200, 3)).astype(np.float32)
    image = cv2.normalize(cv2.GaussianBlur(noise, (0, 0), 2), None, 0, 255, cv2.NORM_MINMAX)
    folder.mkdir()
    for t in range(num_frames):
        left = 60 - speed * t
        frame = image[:60, left : left + 80].astype(np.uint8)
        Image.fromarray(frame).save(folder / f"{t:03}.png")
    return folder


def make_config(resolution=40, workers=2, max_gap=4, pairs="log", **flow):
    flow |= {"max_gap": max_gap, "workers": workers, "pairs": pairs}
    return Config(
        data=DataConfig(resolution=resolution), flow=FlowConfig("dis", resolution=60, **flow)
    )


def read_files(run):
    files = sorted(p for p in run.rglob("*") if p.is_file())
    return {str(p.relative_to(run)): p.read_bytes() for p in files}


@pytest.fixture(scope="module")
def clip(tmp_path_factory):
    return write_clip(tmp_path_factory.mktemp("clip") / "frames")


@pytest.fixture(scope="module")
def finished(clip, tmp_path_factory):
    run = tmp_path_factory.mktemp("finished") / "run"
    prepare(clip, run, make_config(), progress=False)
    return run


@pytest.mark.parametrize("size", [(2, 20_000), (20_000, 2), (40, 33_000)])
def test_frames_that_cannot_be_warped_are_refused(size, tmp_path):
    np.save(tmp_path / "clip.npy", np.zeros((2, *size, 3), np.uint8))
    with pytest.raises(OmniError, match="at most 32000 px.*--region"):
        prepare(tmp_path / "clip.npy", tmp_path / "run", DRAFT, progress=False)


def test_store_holds_frames_flow_and_consistency_at_processing_size(finished):
    store = Store.open(finished)
    assert store.frames.shape == (10, 40, 53, 3)
    adjacent, far = (store.pairs.tolist().index(pair) for pair in ([0, 1], [0, 4]))
    assert store.flow[adjacent].shape == (40, 53, 2) and store.flow[far].shape == (20, 27, 2)
    assert store.consistency[adjacent].shape == (40, 53) and store.consistency[far].shape == (
        20,
        27,
    )
    assert len(store.pairs) == 46 and store.masks is None
    assert (store.video_size, store.num_frames) == (SIZE, 10) and np.isnan(store.timeline.fps)
    assert store.manifest["source"]["name"] == "frames"


def test_flow_measures_the_motion_of_every_gap(finished):
    """The scene moves right by 2 pixels of 80, i.e. 1.325 of 53, per frame."""
    store = Store.open(finished)
    for k, (source, target) in enumerate(store.pairs):
        flow = decode_flow(store.flow[k])[8:-8, 12:-12]
        expected = (target - source) * 2 * 53 / 80
        np.testing.assert_allclose(np.median(flow, axis=(0, 1)), [expected, 0], atol=0.15)


def test_consistency_maps_report_reliable_flow(finished):
    store = Store.open(finished)
    meta = store.meta("evidence")
    for checks in map(unpack_consistency, store.consistency):
        assert np.mean(checks.valid & (checks.error <= meta["threshold"])) > 0.8
        assert np.median(checks.error[checks.valid]) < 0.2
    assert list(meta["sigma"]) == ["1", "2", "4"]
    assert all(0.005 < floor < 0.3 and 0.4 < slope < 3 for floor, slope in meta["sigma"].values())
    far = unpack_consistency(store.consistency[store.pairs.tolist().index([0, 4])])
    assert not far.valid[:, -2:].any() and far.valid[:, 3:20].all()


def test_result_does_not_depend_on_the_number_of_threads(clip, finished, tmp_path):
    threads = cv2.getNumThreads()
    prepare(clip, tmp_path / "run", make_config(workers=1), progress=False)
    assert read_files(tmp_path / "run") == read_files(finished)
    assert cv2.getNumThreads() == threads


def test_running_again_writes_nothing(clip, finished):
    before = {p: p.stat().st_mtime_ns for p in finished.rglob("*")}
    prepare(clip, finished, make_config(), progress=False)
    assert {p: p.stat().st_mtime_ns for p in finished.rglob("*")} == before


@pytest.mark.slow
def test_killed_run_resumes_to_identical_bytes(clip, finished, tmp_path):
    run = tmp_path / "run"
    code = (
        "import sys, tests.preprocess.test_pipeline as t\n"
        "from omni.pipeline.preprocessing import prepare\n"
        "import time; from omni.preprocess.flow.dis import DisFlow\n"
        "original = DisFlow.estimate\n"
        "def slow(*a, **k):\n    time.sleep(0.03); return original(*a, **k)\n"
        "DisFlow.estimate = slow\n"
        "prepare(sys.argv[1], sys.argv[2], t.make_config(), progress=False)\n"
    )
    kills = 0
    for target in (4, 30):
        command = [sys.executable, "-c", code, str(clip), str(run)]
        root = Path(__file__).parents[2]
        environment = os.environ | {"PYTHONPATH": str(root / "tests")}
        process = subprocess.Popen(command, cwd=root, env=environment)
        done = run / "store" / "flow.done"
        while process.poll() is None:
            if (run / "store" / "flow.partial.npy").exists() and count_done_items(done) >= target:
                process.kill()
                kills += 1
                break
            time.sleep(0.003)
        process.wait()
    assert kills == 2 and count_done_items(done) < 46
    prepare(clip, run, make_config(), progress=False)
    assert read_files(run) == read_files(finished)


def count_done_items(path):
    try:
        return np.count_nonzero(np.frombuffer(path.read_bytes(), np.uint64))
    except FileNotFoundError:
        return 0


def test_only_affected_stages_are_recomputed(clip, finished, tmp_path):
    run = shutil.copytree(finished, tmp_path / "run")

    def modification_times():
        return {p.stem: p.stat().st_mtime_ns for p in (run / "store").iterdir()}

    first = modification_times()
    prepare(clip, run, make_config(cycle_threshold=1.0), progress=False)
    second = modification_times()
    assert {n for n in second if second[n] != first[n]} == {"evidence"}
    prepare(clip, run, make_config(cycle_threshold=1.0, max_gap=1), progress=False)
    third = modification_times()
    assert {n for n in third if third[n] != second[n]} == {"flow", "evidence"}


def test_full_run_recovers_a_small_fast_object_that_the_draft_missed(tmp_path):
    video = write_clip(tmp_path / "frames", 2, speed=0)
    patch = np.kron(np.random.default_rng(1).integers(0, 2, (4, 4, 3)), np.full((3, 3, 1), 255))
    for path, left in zip(sorted(video.iterdir()), (20, 35), strict=True):
        frame = np.array(Image.open(path))
        frame[24:36, left : left + 12] = patch
        Image.fromarray(frame).save(path)

    def error(config):
        store = prepare(video, tmp_path / "run", config, progress=False)
        flow = decode_flow(store.flow[store.pairs.tolist().index([0, 1])])
        scale = len(flow) / SIZE[0]
        return np.linalg.norm(flow[round(30 * scale), round(26 * scale)] / scale - (15, 0))

    assert error(DRAFT) > 5
    assert error(make_config(resolution=60)) < 0.5


def test_an_earlier_draft_does_not_change_the_flow(tmp_path):
    video = write_clip(tmp_path / "frames", 3)
    prepare(video, tmp_path / "run", DRAFT, progress=False)
    for name in ("run", "fresh"):
        prepare(video, tmp_path / name, make_config(), progress=False)
    assert read_files(tmp_path / "run") == read_files(tmp_path / "fresh")


@pytest.mark.slow
def test_new_video_replaces_all_data_in_the_run_folder(tmp_path):
    run = tmp_path / "run"
    prepare(write_clip(tmp_path / "a", 6), run, make_config(), progress=False)
    other = write_clip(tmp_path / "b", 6, speed=1, seed=1)
    prepare(other, run, make_config(), progress=False)
    prepare(other, tmp_path / "fresh", make_config(), progress=False)
    assert read_files(run) == read_files(tmp_path / "fresh")


def test_masks_are_stored_and_invalidate_flow_between_objects(clip, finished, tmp_path):
    masks = tmp_path / "masks"
    masks.mkdir()
    label = np.zeros(SIZE, np.uint8)
    label[:, :40] = 255
    Image.fromarray(label).save(masks / "000.png")
    Image.fromarray(255 - label).save(masks / "001.png")
    run = shutil.copytree(finished, tmp_path / "run")
    store = prepare(clip, run, make_config(), masks=masks, progress=False)
    assert store.masks.shape == (10, 40, 53)
    assert set(np.unique(store.masks[0])) == {0, 1}
    assert (store.masks[2:] == 255).all(), "frames without a mask are unknown"
    pairs = store.pairs.tolist()
    assert not unpack_consistency(store.consistency[pairs.index([0, 1])]).valid[:, 5:20].any()
    assert unpack_consistency(store.consistency[pairs.index([0, 2])]).valid[:, 5:20].all()
    again = prepare(clip, run, make_config(), progress=False)
    assert again.masks is None


@pytest.mark.parametrize(("pairs", "count"), [("log", 10), ("exhaustive", 12)])
@pytest.mark.slow
def test_flow_by_raft_is_stored_and_needs_no_weights_once_it_is_finished(tmp_path, pairs, count):
    torch.manual_seed(0)
    weights = tmp_path / "weights.safetensors"
    save_file(raft_small(weights=None).state_dict(), weights)
    flow = FlowConfig("raft", str(weights), "small", raft_resolution=40, pairs=pairs, max_gap=2)
    config = Config(device="cpu", data=DataConfig(resolution=40), flow=flow)
    clip, run = write_clip(tmp_path / "clip", 4), tmp_path / "run"
    store = prepare(clip, run, config, progress=False)
    assert len(store.pairs) == count and store.meta("flow")["provider"].startswith("raft-small-")
    adjacent = decode_flow(store.flow[store.pairs.tolist().index([0, 1])])
    expected = resolve_provider(flow, "cpu").estimate(*np.array(store.frames[:2]))
    np.testing.assert_allclose(adjacent, expected, atol=0.02)
    before = {p: p.stat().st_mtime_ns for p in (run / "store").iterdir()}
    weights.unlink()  # as after a move to another machine
    prepare(clip, run, config, progress=False)
    assert {p: p.stat().st_mtime_ns for p in (run / "store").iterdir()} == before


def test_no_flow_crosses_a_cut(tmp_path):
    clip = write_clip(tmp_path / "a", 5)
    other = write_clip(tmp_path / "b", 5, seed=7)
    for path in sorted(other.iterdir()):
        path.rename(clip / f"1{path.name}")
    store = prepare(clip, tmp_path / "run", DRAFT, progress=False)
    assert store.meta("frames")["cuts"] == [5]
    assert ((store.pairs < 5).all(axis=1) | (store.pairs >= 5).all(axis=1)).all()


def test_a_single_frame_is_refused(tmp_path):
    with pytest.raises(OmniError, match="2"):
        prepare(write_clip(tmp_path / "a", 1), tmp_path / "run", make_config(), progress=False)


def test_a_one_pixel_wide_video_is_processed(tmp_path):
    clip = tmp_path / "thin"
    clip.mkdir()
    for t in range(3):
        Image.fromarray(np.full((9, 1, 3), 40 * t, np.uint8)).save(clip / f"{t}.png")
    store = prepare(clip, tmp_path / "run", make_config(resolution=1), progress=False)
    assert [flow.shape for flow in store.flow] == 4 * [(9, 1, 2)] + 2 * [(5, 1, 2)]


def test_manifest_names_the_source_without_its_folder(clip, finished):
    text = (finished / "manifest.json").read_text()
    assert str(clip.parent) not in text
    assert json.loads(text)["source"]["fingerprint"]


def test_higher_flow_resolution_improves_thin_structures(tmp_path):
    """Posts 6 px wide move against their background; stored frames have a third of the size."""
    background, foreground = (write_clip(tmp_path / f"{seed}", 1, seed=seed) for seed in (1, 2))
    background, foreground = (
        cv2.resize(cv2.imread(str(f / "000.png")), (160, 120)) for f in (background, foreground)
    )
    folder, posts = tmp_path / "frames", range(12, 140, 24)
    folder.mkdir()
    for t in range(2):
        frame = background.copy()
        for left in posts:
            frame[:, left + 3 * t : left + 3 * t + 6] = foreground[:, left : left + 6]
        cv2.imwrite(str(folder / f"{t}.png"), frame)
    errors = []
    for side in (40, 120):
        flow = FlowConfig("dis", max_gap=1, resolution=side)
        config = Config(data=DataConfig(resolution=40), flow=flow)
        store = prepare(folder, tmp_path / f"run-{side}", config, progress=False)
        names = {path.stem for path in store.folder.iterdir()}
        assert names == {"frames", "flow", "evidence"}, "larger frames are only kept while needed"
        post_flow = decode_flow(store.flow[0])[5:-5, [(left + 3) // 3 for left in posts]]
        errors.append(np.abs(post_flow - [1, 0]).mean())
    assert errors[1] < 0.7 * errors[0]


@pytest.fixture
def dinov2(tmp_path):
    """Write random weights for a small DINOv2 model."""
    torch.manual_seed(0)
    path = tmp_path / "dinov2.pth"
    torch.save(make_dinov2().state_dict(), path)
    return path


@pytest.mark.parametrize("provider", ["auto", "dinov2"])
@pytest.mark.slow
def test_weights_are_downloaded_only_for_unfinished_work(
    provider, clip, dinov2, tmp_path, monkeypatch
):
    entry, downloads = published.PUBLISHED["dinov2"], []
    source = replace(entry.source, digest=hash_file(dinov2))
    monkeypatch.setitem(published.PUBLISHED, "dinov2", replace(entry, source=source))
    # The cache stays empty, as if each call ran on a new machine.
    monkeypatch.setattr(published, "download_once", lambda *_: downloads.append(1) or dinov2)
    config = replace(
        make_config(), descriptors=DescriptorConfig(provider), objects=ObjectConfig("none")
    )
    # The full tracker would ask for the weights of its appearance model too.
    config = replace(config, sampling=replace(config.sampling, tracker="chains"))
    for _ in range(2):
        assert prepare(clip, tmp_path / "run", config, progress=False).descriptors is not None
        assert len(downloads) == 1


def test_descriptors_are_stored_when_weights_are_available(clip, dinov2, tmp_path, monkeypatch):
    """They are kept when the weights disappear, and dropped only when disabled."""
    run, descriptor_config = tmp_path / "run", DescriptorConfig(weights=str(dinov2))
    store = prepare(
        clip, run, replace(make_config(), descriptors=descriptor_config), progress=False
    )
    assert store.descriptors.shape == (10, 64, 16, 21)
    extractor = load_feature_extractor(descriptor_weights(descriptor_config), "cpu")
    last = extractor.extract(cv2.imread(str(clip / "009.png"))[..., ::-1].copy())
    similarity = (decode_descriptors(store.descriptors[9]) * last).sum(0)
    np.testing.assert_allclose(similarity, 1, atol=2e-3)
    before = read_files(run)
    moved = DescriptorConfig(weights=str(tmp_path / "gone.safetensors"))
    prepare(clip, run, replace(make_config(), descriptors=moved), progress=False)
    assert read_files(run) == before
    disabled = replace(make_config(), descriptors=DescriptorConfig("none"))
    assert prepare(clip, run, disabled, progress=False).descriptors is None


@pytest.mark.parametrize("size", [(1, 9), (9, 1), (40, 2000)])
@pytest.mark.slow
def test_patch_count_is_bounded_for_any_aspect_ratio(dinov2, tmp_path, size):
    folder = tmp_path / "frames"
    folder.mkdir()
    for t in range(2):
        Image.fromarray(np.full((*size, 3), 90 + t, np.uint8)).save(folder / f"{t}.png")
    config = replace(make_config(), descriptors=DescriptorConfig(weights=str(dinov2)))
    store = prepare(folder, tmp_path / "run", config, progress=False)
    assert np.isfinite(store.descriptors).all() and store.descriptors[0, 0].size <= 2100
    tracks = make_predictor(store).tracks(np.array([[0, 0.5, 0.5]])).tracks
    assert np.isfinite(tracks).all()


@pytest.mark.slow
def test_frames_between_the_described_ones_repeat_their_descriptors(clip, dinov2, tmp_path):
    settings = DescriptorConfig(weights=str(dinov2), stride=4)
    config = replace(make_config(max_gap=1), descriptors=settings)
    store = prepare(clip, tmp_path / "run", config, progress=False)
    assert store.described_frames.tolist() == [2, 5, 8]
    changes = np.diff(store.descriptors, axis=0).any((1, 2, 3))
    assert np.flatnonzero(changes).tolist() == [3, 6]


@pytest.mark.slow
def test_descriptor_extraction_resumes_after_an_interruption(clip, dinov2, tmp_path, monkeypatch):
    config = replace(make_config(max_gap=1), descriptors=DescriptorConfig(weights=str(dinov2)))
    prepare(clip, tmp_path / "whole", config, progress=False)
    original, calls = DinoV2.extract_batch, []

    def interrupted(*arguments):
        calls.append(1)
        if len(calls) == 6:
            raise KeyboardInterrupt
        return original(*arguments)

    monkeypatch.setattr(DinoV2, "extract_batch", interrupted)
    with pytest.raises(KeyboardInterrupt):
        prepare(clip, tmp_path / "run", config, progress=False)
    calls[:] = [1] * 10
    prepare(clip, tmp_path / "run", config, progress=False)
    assert len(calls) == 10 + 10 - 5, "only the frames still missing"
    assert read_files(tmp_path / "run") == read_files(tmp_path / "whole")


def test_weights_of_another_network_are_refused_before_any_work(clip, tmp_path):
    weights = tmp_path / "weights.safetensors"
    save_file({"layer": torch.zeros(1)}, weights)
    for name, message in ((weights, "does not hold DINOv2"), (tmp_path / "none", "not a file")):
        config = replace(make_config(), descriptors=DescriptorConfig(weights=str(name)))
        with pytest.raises(OmniError, match=message):
            prepare(clip, tmp_path / "run", config, progress=False)
    assert not (tmp_path / "run" / "store").exists()
    for name in ("dinov2", "dinov2-base"):
        config = replace(make_config(), descriptors=DescriptorConfig(name))
        with pytest.raises(OmniError, match=f"omni weights get {name}`.*descriptors.weights"):
            prepare(clip, tmp_path / "run", config, progress=False)


@pytest.mark.parametrize("content", [None, b"torn"])
@pytest.mark.slow
def test_missing_or_corrupt_flow_is_recomputed(clip, finished, tmp_path, content):
    run = shutil.copytree(finished, tmp_path / "run")
    path = run / "store" / "flow.npy"
    path.unlink()
    if content:
        path.write_bytes(content)
    prepare(clip, run, make_config(), progress=False).check()
    assert path.read_bytes() == (finished / "store" / "flow.npy").read_bytes()
