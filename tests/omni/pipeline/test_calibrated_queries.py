"""Every command reads ImageJ's table in the unit of the stack, also from a run without it."""

import shutil

import numpy as np
import pytest
import tifffile

import omni
from omni.apps.measure import measure
from omni.io.calibration import find_calibration
from tests.commands import FAST_OPTIONS, run_cli
from tests.footage import pan

POINTS = [[0, 20, 60], [2, 50, 32]]


@pytest.fixture(scope="module")
def tracked(tmp_path_factory):
    folder = tmp_path_factory.mktemp("calibrated")
    metadata = {"axes": "TYX", "unit": "micron"}
    stack = folder / "cells.tif"
    tifffile.imwrite(stack, np.uint8(pan(4)), imagej=True, resolution=(4, 4), metadata=metadata)
    (folder / "Results.csv").write_text(" ,X,Y,Slice\n1,15,5,1\n2,8,12.5,3\n")
    options = "--queries", folder / "Results.csv", "--no-previews", *FAST_OPTIONS
    assert run_cli("track", stack, "-o", folder / "run", *options) == 0
    return folder


@pytest.fixture
def run(tracked, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(tracked, tmp_path / "copy"))
    return omni.load("run", device="cpu")


def test_track_and_measure_convert_the_table(run, tmp_path):
    assert omni.Tracks.load("run/chains.npz").query_points.tolist() == POINTS
    columns = measure("run", "motion.csv", queries="Results.csv")
    assert columns["point0_x_px"][0] == pytest.approx(60, abs=0.5)


def test_a_run_converts_the_table_without_its_video(run, tmp_path):
    (tmp_path / "copy/cells.tif").unlink()
    assert run.queries("Results.csv").tolist() == POINTS
    for queries in "Results.csv", None:
        omni.export(run, "out.npz", queries=queries)
        assert omni.Tracks.load("out.npz").query_points.tolist() == POINTS


def test_a_run_that_has_not_recorded_the_calibration_needs_its_video(run, tmp_path):
    del run.store.manifest["video"]["calibration"]
    assert find_calibration(run.store).pixel_size == (0.25, 0.25)
    (tmp_path / "copy/cells.tif").unlink()
    with pytest.raises(omni.OmniError, match=r"scale of .*cells.tif.*X \(px\)"):
        find_calibration(run.store)
