"""`omni doctor` reports problems and completes its checks even if components are broken."""

import os
import shutil
import subprocess
import sys

import pytest
from commands import OMNI

from omni.cli.doctor.machine import examine_machine
from omni.cli.doctor.pipeline import diagnose_pipeline


@pytest.mark.slow
def test_doctor_finds_a_second_opencv_and_a_damaged_run(small_store, tmp_path):
    run = shutil.copytree(small_store.run, tmp_path / "run")
    flow = bytearray((run / "store" / "flow.npy").read_bytes())
    flow[-5] ^= 1
    (run / "store" / "flow.npy").write_bytes(flow)
    extra = tmp_path / "site" / "opencv_contrib_python-9.9.dist-info"
    extra.mkdir(parents=True)
    (extra / "METADATA").write_text(
        "Metadata-Version: 2.1\nName: opencv-contrib-python\nVersion: 9.9"
    )
    paths = os.pathsep.join([str(tmp_path / "site"), os.environ.get("PYTHONPATH", "")])
    result = subprocess.run(
        [*OMNI, "doctor", str(run)],
        capture_output=True,
        text=True,
        env={**os.environ, "PYTHONPATH": paths},
    )
    assert result.returncode == 1, result.stderr
    assert "OpenCV is installed 2 times" in result.stdout
    assert "pip uninstall -y" in result.stdout
    assert "flow.npy" in result.stdout
    assert "H.264 encoding and decoding" in result.stdout


def test_doctor_explains_missing_weights():
    missing = [str(finding) for finding in diagnose_pipeline() if "not cached" in finding.message]
    assert "re-detection" in missing[0]
    assert "omni weights get resnet18" in missing[1]
    assert "object segmentation" in missing[2] and "omni weights get sam2" in missing[2]


def test_doctor_accepts_unfitted_run(small_store):
    codecs, *_, store, checkpoint = diagnose_pipeline(small_store.run)
    assert [finding.status for finding in (codecs, store, checkpoint)] == ["ok", "ok", "note"]
    assert "not fitted" in checkpoint.message


def test_doctor_reports_broken_torch_and_continues(monkeypatch, tmp_path):
    monkeypatch.setitem(sys.modules, "torch", None)
    findings = list(examine_machine(tmp_path))
    broken = [f for f in findings if f.message.startswith("torch does not import")]
    assert [f.status for f in broken] == ["problem"] and len(findings) >= 4


@pytest.mark.slow
def test_doctor_passes_on_this_machine():
    result = subprocess.run([*OMNI, "doctor"], capture_output=True, text=True)
    assert result.returncode == 0, result.stdout + result.stderr
    for what in ("torch", "OpenCV", "H.264", "of memory available", "GB free at", "tiny-cuda-nn"):
        assert what in result.stdout
