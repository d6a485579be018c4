"""The quality summary names what is lost, and a remedy."""

import json
import shutil

import numpy as np
import pytest
from footage import pan
from tensorboard.backend.event_processing.event_accumulator import EventAccumulator

import omni
from omni.config import Config
from omni.pipeline.outputs.quality import log_quality, record_quality
from omni.pipeline.run import Run


@pytest.fixture
def assess(write_store, tmp_path, monkeypatch):
    """Assess a static clip of frames 1001 to 1012, whose flow is inconsistent in a region."""

    def assess(broken=(), region=np.s_[:], labels=None, black=(), damaged=()):
        frames = np.repeat(pan(12, 0, 0)[:, :48, :64, None], 3, -1).astype(np.uint8)
        frames[list(black)] = 0
        pairs = [(i, j) for i in range(12) for j in range(12) if abs(i - j) == 1]
        flows = {pair: np.zeros((48, 64, 2), np.float32) for pair in pairs}
        for pair in pairs:
            flows[pair][region] = 3 * bool(set(pair) & set(broken))
        store = write_store(tmp_path, frames, pairs, flows)
        store.manifest["video"]["frames"]["numbers"] = list(range(1001, 1013))
        monkeypatch.setattr(type(store), "labels", labels)
        monkeypatch.setattr(type(store), "damaged_frames", np.isin(range(12), damaged))
        monkeypatch.setattr(Run, "store", store)
        return record_quality(Run(tmp_path, Config(device="cpu")))

    return assess


def test_good_result_gives_no_warning(assess, caplog):
    log_quality(record := assess())
    assert record["reliable"] == 1 and record["suggestion"] is None and not caplog.messages


def test_a_background_that_flow_loses_for_good_is_reported(assess, caplog, tmp_path):
    log_quality(record := assess(broken=range(5, 12)))
    assert record["lost_objects"] == [0] and "--tracker bootstapir" in caplog.text
    assert record["frames"]["1004"] == 1 and record["frames"]["1012"] == 0
    assert json.loads((tmp_path / "report.json").read_text())["stages"]["quality"] == record


def test_a_frame_at_which_all_tracks_end_is_named(assess, caplog):
    log_quality(assess(broken=(5,)))
    assert "tracks end before frames 1006" in caplog.text


def test_an_object_whose_confident_points_stay_behind_is_lost(assess, caplog):
    labels = np.zeros((12, 48, 64), np.uint8)
    labels[:, 30:40, 40:50] = 5
    for t in range(12):  # the flow is 0 everywhere, and consistent
        labels[t, 10:18, 10 + 2 * t : 18 + 2 * t] = 3
    log_quality(record := assess(labels=labels))
    assert record["objects"] == {"0": 1, "3": 0, "5": 1} and record["lost_objects"] == [3]
    assert "object 3 0% (lost)" in caplog.text and "data.resolution" in record["suggestion"]


def test_an_object_is_judged_from_its_first_appearance_to_its_last(assess):
    labels = np.zeros((12, 48, 64), np.uint8)
    labels[4:9, 10:20, 10:20] = 3
    assert assess(labels=labels)["objects"]["3"] == 1


@pytest.mark.parametrize("broken, t", [((), 0), (range(12), 0), (range(4), 11)])
@pytest.mark.slow
def test_an_object_with_one_mask_is_judged_in_the_other_frames(assess, broken, t):
    labels = np.full((12, 48, 64), 255, np.uint8)
    labels[t], labels[t, 10:16, 10:16] = 0, 3
    assert assess(broken, labels=labels)["objects"]["3"] == (not broken)


def test_a_black_video_is_not_tracked(assess, caplog):
    log_quality(record := assess(black=range(12)))
    assert record["reliable"] == 0 and "blank frames: 1001-1012" in caplog.text


def test_blank_and_damaged_frames_are_named_and_count_as_untracked(assess, caplog):
    log_quality(record := assess(black=(0, 1), damaged=(8,)))
    assert record["blank_frames"] == [1001, 1002] and record["damaged_frames"] == [1009]
    assert record["reliable"] == 0.75 and "damaged frames: 1009" in caplog.text


@pytest.mark.slow
def test_fitted_run_reports_its_quality_and_convergence(plate_run, tmp_path):
    record = plate_run.report["stages"]["quality"]
    assert record["converged"] and record["reliable"] > 0.8 and not record["lost_objects"]
    assert list(record["objects"]) == ["0", "1"]
    tags = EventAccumulator(str(plate_run.paths.tensorboard)).Reload().Tags()
    assert "quality/reliable" in tags["scalars"]
    run = omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"))
    report = run.report
    report["stages"]["fit"]["held_out"][0]["within_3px"] = 0.4
    run.paths.report.write_text(json.dumps(report))
    record = record_quality(run)
    assert record["converged"] is False and "optim.steps" in record["suggestion"]
