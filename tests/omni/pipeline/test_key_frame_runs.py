"""A shaky, slow clip with few key frames, which nothing after the fit may notice."""

import logging
import shutil

import cv2
import numpy as np
import pytest
import torch
from commands import run_cli
from random_weights import make_dinov2
from simulated.devices import simulated

import omni
from benchmarks.key_frames import score_applications, score_tracks
from omni.apps.keypoints.appearance import load_extractor, locate_points
from omni.apps.keypoints.transfer import KeypointSet, sample_descriptors
from omni.apps.layers.command import layers
from omni.apps.measure.command import measure
from omni.correspondences.sources import IMPORTED
from omni.errors import DamagedError
from omni.field.checkpoint import load_checkpoint, save_checkpoint
from omni.field.filling import interpolate_field
from omni.geometry.coords import length
from omni.pipeline.full_flow import open_full_flow
from omni.pipeline.optimize import preprocess_video
from omni.preprocess.objects.filling import fill_labels
from omni.storage.partial import PartialStage
from omni.storage.store import Store
from scripts.synthetic.slow_clips import DISK, SlowClip

CLIP = SlowClip(("shake", "vibration"), 40, (72, 96))
SETTINGS = """
    data.resolution=72 threads=1 flow.workers=1 descriptors.provider=none model.window=4
    sampling.num_tracks=600 optim.steps=10 optim.warm_start_steps=30
""".split()
NO_OBJECTS = [*SETTINGS, "objects.provider=none"]
MASKS = np.uint8([CLIP.segment(t) == DISK for t in range(CLIP.num_frames)])


def save(clip, folder):
    np.save(folder / "clip.npy", clip.render())
    return folder / "clip.npy"


def measure_errors(clip, tracks):
    xy, visible = clip.track(tracks.query_points)
    return length(tracks.tracks - xy)[visible]


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    folder = tmp_path_factory.mktemp("slow")
    np.save(folder / "masks.npy", MASKS)
    request = {
        "config": "cpu",
        "overrides": SETTINGS,
        "masks": folder / "masks.npy",
        "previews": False,
    }
    run = omni.optimize(save(CLIP, folder), folder / "run", **request)
    record = run.report["stages"]["preprocess"]
    assert record["num_key_frames"] <= 8 and not {3, 34} & {*run.store.key_frames}
    assert len(run.report["stages"]["fit"]["windows"]) > 1
    return run


@pytest.fixture
def folder(run, tmp_path):
    """A copy of the run, beside a copy of its inputs."""
    return shutil.copytree(run.folder.parent, tmp_path / "copy") / "run"


def test_tracks_keep_the_shake_and_the_vibration(run):
    scores = score_tracks(CLIP, run)
    assert scores["median px"] < 0.12 and scores["amplitude"] > 0.9
    queries = run.store.region.grid_queries(3, 6)
    # Interpolating between the key frames would miss the shake by 1.5 px.
    for view in (run.without_fit().unrefined(), run.with_source("field")):
        assert np.median(measure_errors(CLIP, view.tracks(queries))) < 0.25
    assert np.median(measure_errors(CLIP, run.dense(34))) < 0.15


def test_a_track_between_key_frames_does_not_depend_on_the_other_times(run):
    queries = run.store.region.grid_queries(3, 12)
    expected = run.tracks(queries).tracks[:, [34]]
    np.testing.assert_allclose(run.tracks(queries, [34]).tracks, expected, atol=0.01)


def test_held_out_errors_include_the_frames_between_key_frames(run):
    state = load_checkpoint(run.folder / "checkpoint.safetensors")
    reported = run.report["stages"]["fit"]["held_out"][0]["median"]
    assert reported == state["held_out"]["median"] != state["history"][-1]["median"]
    assert reported < 0.4


def test_a_thin_pole_hides_what_it_passes_between_key_frames(tmp_path):
    frames = SlowClip((), 1, CLIP.size).render(DISK).repeat(31, axis=0)
    for t, frame in enumerate(frames):
        frame[:, 30 + t : 36 + t] = frames[0, ::-1, :6] // (1, 2, 3)
    np.save(video := tmp_path / "clip.npy", frames)
    run = omni.track(video, tmp_path / "run", config="cpu", overrides=NO_OBJECTS, previews=False)
    queries = np.array([(0, y, x + 0.5) for y in (20, 35, 50) for x in range(40, 60)])
    visible = run.tracks(queries).visible
    distance = np.abs(queries[:, 2:] - 33 - np.arange(31))
    assert len(run.store.key_frames) <= 8
    assert visible[distance < 2].mean() < 0.25 and visible[distance > 6].mean() > 0.9


def test_the_filled_field_is_cycle_consistent(run):
    xy = np.float32([[20, 10], [36, 36], [80, 60]])
    np.testing.assert_allclose(run.field(run.field(xy, 3, 7), 7, 3), xy, atol=0.05)


def test_labels_are_filled_in_along_the_flow(run):
    keys, labels = run.store.key_frames, np.zeros_like(MASKS)
    labels[keys] = MASKS[keys]
    list(fill_labels(run.store, keys, labels, np.zeros(len(labels), bool)))
    assert ((labels & MASKS).sum((1, 2)) / (labels | MASKS).sum((1, 2))).min() > 0.88


def test_a_mask_between_key_frames_is_kept_and_propagated(sam2, folder):
    (masks := folder.parent / "one").mkdir()
    cv2.imwrite(str(masks / "00003.png"), 255 * MASKS[3])
    flow = Store(folder).keys["flow"]
    store = preprocess_video(folder, masks=masks, overrides=["objects.cutouts=0"]).store
    labels = store.objects > 0
    assert store.keys["flow"] == flow and (labels[3] == MASKS[3]).all()
    assert (labels & MASKS).sum() / (labels | MASKS).sum() > 0.85


def test_paint_masks_removal_and_stabilization(run, tmp_path):
    scores = score_applications(CLIP, run, tmp_path)
    assert scores["paint px"] < 0.4 and scores["mask IoU"] > 0.85
    assert scores["removal error"] < 5 and scores["stabilization error"] < 2


def test_layers_and_measurements(run, tmp_path):
    assert len(layers(run, tmp_path / "layers", label=1)["layers"]) == 2
    points = {"points": ["3,10,30", "3,10,80"], "names": ["a", "b"], "distance": ["a,b"]}
    table = measure(run, tmp_path / "gap.csv", **points)
    np.testing.assert_allclose(table["a_b_distance_px"], 50, atol=0.25)


def test_keypoints_are_found_in_a_frame_without_descriptors(folder, tmp_path):
    torch.save(make_dinov2().state_dict(), weights := tmp_path / "dinov2.pth")
    settings = ["descriptors.provider=dinov2", f"descriptors.weights={weights}"]
    run = preprocess_video(folder, overrides=settings)
    assert {*run.store.described_frames} < {*run.store.key_frames}
    extractor, xy = load_extractor(run), np.array([[10.0, 10], [85, 12], [40, 36], [20, 60]])
    features = sample_descriptors(extractor.extract(CLIP.render()[3], (21, 28)), (0, 0, 96, 72), xy)
    frame, match = locate_points(KeypointSet(tuple("abcd"), xy, features), run, [3], extractor)
    assert frame == 3 and np.median(length(match.xy - xy)) < 10  # the network is untrained


def test_baselines_and_vectors_get_the_flow_of_every_frame(folder, tmp_path):
    assert run_cli("baseline", folder, "-o", tmp_path / "mft.npz") == 0
    store = open_full_flow(omni.load(folder))
    assert [3, 19] in store.pairs.tolist() and len(store.key_frames) == CLIP.num_frames
    assert np.median(measure_errors(CLIP, omni.Tracks.load(tmp_path / "mft.npz"))) < 0.3
    omni.export_maps(folder, tmp_path / "vectors.####.exr", kind="smartvector")
    assert len(list(tmp_path.glob("vectors.*.exr"))) == CLIP.num_frames


@pytest.mark.parametrize("between_only", [False, True])
def test_imported_tracks_count_between_key_frames(run, folder, between_only):
    tracks = run.tracks(run.store.region.grid_queries(3, 8))
    tracks.tracks[:], tracks.visible[:] = CLIP.track(tracks.query_points)
    tracks.sigma[:] = 0.01
    between = np.setdiff1d(run.store.span, run.store.key_frames)
    imported = omni.track(folder, matches=tracks.select_times(between) if between_only else tracks)
    sources = imported.long_tracks.read(range(CLIP.num_frames)).source.numpy()
    assert (sources[:, between] == IMPORTED).mean() > 0.1
    assert np.median(measure_errors(CLIP, imported.unrefined().tracks(tracks.query_points))) < 0.15


@pytest.mark.parametrize("items", [55, 100, 165])  # the choice, the cheap flow, and the full flow
def test_interrupted_preprocessing_resumes_with_the_same_result(run, tmp_path, monkeypatch, items):
    mark_done, calls = PartialStage.mark_done, []

    def interrupt(stage, item):
        calls.append(item)
        if len(calls) == items:
            raise KeyboardInterrupt
        mark_done(stage, item)

    monkeypatch.setattr(PartialStage, "mark_done", interrupt)
    with pytest.raises(KeyboardInterrupt):
        preprocess_video(run.video.path, tmp_path / "run", config="cpu", overrides=NO_OBJECTS)
    store = preprocess_video(tmp_path / "run").store
    np.testing.assert_array_equal(store.flow.values, run.store.flow.values)
    assert len(calls) <= 3 * CLIP.num_frames + 2 * len(store.pairs) + 10


@pytest.mark.parametrize("index", [0, -1])
def test_missing_tracks_and_windows_are_restored(run, folder, index):
    sorted(folder.glob("long_tracks/*.npz"))[index].unlink()
    next(folder.glob("windows/*")).unlink()
    queries = [CLIP.query_center(DISK, 3)]
    np.testing.assert_array_equal(
        omni.fit(folder).tracks(queries).tracks, run.tracks(queries).tracks
    )


def test_a_setting_that_chooses_the_same_frames_repeats_nothing(run, folder, caplog):
    caplog.set_level(logging.INFO)
    omni.fit(folder, overrides=["flow.key_frame_motion=12.001"])
    assert "the fit is up to date" in caplog.text
    assert omni.load(folder).store.key_frames.tolist() == run.store.key_frames.tolist()


def test_inconsistent_key_frames_are_rejected(folder):
    state = load_checkpoint(path := folder / "checkpoint.safetensors")
    state["key_frames"][-1] = 10**9
    save_checkpoint(path, state)
    with pytest.raises(DamagedError):
        omni.load(folder)
    (store := Store(folder)).meta("flow")["key_frames"][1] += 1
    store.update_manifest()
    with pytest.raises(DamagedError):
        Store.open(folder)


def test_tracks_bridge_a_foreign_frame_between_few_key_frames(tmp_path):
    frames = (clip := SlowClip((), 30, CLIP.size)).render(DISK)
    frames[15] = 255 - frames[15, ::-1]
    np.save(video := tmp_path / "clip.npy", frames)
    settings = [*NO_OBJECTS, "model.window=100"]
    run = omni.track(video, tmp_path / "run", config="cpu", overrides=settings, previews=False)
    tracks = run.tracks([(3, 12, 60)])
    assert len(run.store.key_frames) <= 7 and tracks.visible[:, 16:].all()
    assert measure_errors(clip, tracks)[16:].max() < 0.5


def test_exhaustive_flow_and_mlps_work_on_both_sides_of_a_cut(tmp_path):
    clip = SlowClip(("cut", "shake"), 30, CLIP.size)
    settings = """
        flow.pairs=exhaustive flow.chain=true sampling.tracker=chains model.conditioner=mlp
        model.hidden=16 optim.lr_warm_start=1e-3 optim.lr_bijection=1e-4 output.source=field
    """.split()
    request = {"config": "cpu", "overrides": [*NO_OBJECTS, *settings], "previews": False}
    run = omni.optimize(save(clip, tmp_path), tmp_path / "run", **request)
    assert {15, 16} < {*run.store.key_frames} and len(run.store.key_frames) <= 10
    tracks = run.tracks([(3, 12, 60), (20, 12, 60)])
    assert (tracks.visible == clip.track(tracks.query_points)[1]).all()
    assert np.median(measure_errors(clip, tracks)) < 0.4
    field, times = run.field.window_fields.get_reader(0).field, torch.arange(16)
    longer, point = interpolate_field(field, 3 * times.numpy()), torch.tensor([30.0, 30, 0])
    torch.testing.assert_close(longer.bijection(point, 3 * times), field.bijection(point, times))


@pytest.mark.simulated
def test_key_frames_on_cuda(run, tmp_path):
    settings = [
        *NO_OBJECTS,
        "flow.provider=dis",
        "model.window=9",
        "optim.steps=2",
        "optim.warm_start_steps=2",
    ]
    with simulated():
        preprocess_video(
            run.video.path, tmp_path / "run", config="cpu", overrides=[*settings, "device=cuda"]
        )
        fitted = omni.fit(tmp_path / "run")
        tracks = fitted.tracks([(3, 12, 60)], source="field")
        assert fitted.device.type == "cuda" and np.median(measure_errors(CLIP, tracks)) < 0.4
