"""The quality summary names what is poorly tracked, and a remedy."""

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

    def assess(broken=(), region=np.s_[:], labels=None):
        frames = np.repeat(pan(12, 0, 0)[:, :48, :64, None], 3, -1).astype(np.uint8)
        pairs = [(i, j) for i in range(12) for j in range(12) if abs(i - j) == 1]
        flows = {pair: np.zeros((48, 64, 2), np.float32) for pair in pairs}
        for pair in pairs:
            flows[pair][region] = 3 * bool(set(pair) & set(broken))
        store = write_store(tmp_path, frames, pairs, flows)
        store.manifest["video"]["frames"]["numbers"] = list(range(1001, 1013))
        monkeypatch.setattr(type(store), "labels", labels)
        monkeypatch.setattr(Run, "store", store)
        return record_quality(Run(tmp_path, Config(device="cpu")))

    return assess


def test_good_result_gives_no_warning(assess, caplog):
    log_quality(record := assess())
    assert record["reliable"] == 1 and record["suggestion"] is None and not caplog.messages


def test_poor_frames_are_named_by_source_number(assess, caplog, tmp_path):
    log_quality(record := assess(broken=(5, 6)))
    assert {1006, 1007} <= set(record["poor_frames"]) and record["frames"]["1005"] > 0.9
    assert "1006-1007" in caplog.text and "--tracker" in caplog.text
    assert json.loads((tmp_path / "report.json").read_text())["stages"]["quality"] == record


def test_small_poor_object_is_named(assess):
    labels = np.zeros((12, 48, 64), np.uint8)
    labels[:, 10:16, 10:16], labels[:, 30:40, 40:50] = 3, 5
    record = assess(range(12), np.s_[6:28, 6:28], labels)
    assert record["poor_objects"] == [3] and record["objects"]["5"] == 1
    assert "data.resolution" in record["suggestion"]


@pytest.mark.parametrize("broken", [(), range(12)])
def test_object_without_samples_is_judged_by_tracking_it(assess, monkeypatch, broken):
    monkeypatch.setattr("omni.pipeline.outputs.quality._sample_flow", lambda run: ())
    labels = np.full((12, 48, 64), 255, np.uint8)
    labels[0], labels[0, 10:16, 10:16] = 0, 3
    record = assess(broken, labels=labels)
    assert list(record["objects"]) == ["3"] and record["poor_objects"] == [3] * bool(broken)


@pytest.mark.slow
def test_fitted_run_reports_its_quality_and_convergence(plate_run, tmp_path):
    record = plate_run.report["stages"]["quality"]
    assert record["converged"] and record["reliable"] > 0.8 and not record["poor_frames"]
    assert list(record["objects"]) == ["0", "1"]
    tags = EventAccumulator(str(plate_run.paths.tensorboard)).Reload().Tags()
    assert "quality/reliable" in tags["scalars"]
    run = omni.load(shutil.copytree(plate_run.folder, tmp_path / "run"))
    report = run.report
    report["stages"]["fit"]["held_out"][0]["within_3px"] = 0.4
    run.paths.report.write_text(json.dumps(report))
    record = record_quality(run)
    assert record["converged"] is False and "optim.steps" in record["suggestion"]
