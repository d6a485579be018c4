"""Keypoint transfer between videos and export of DeepLabCut labels."""

import shutil

import numpy as np
import pandas as pd
import pytest
from PIL import Image

import omni
from omni.apps.keypoints import find_points, label_frames, save_points
from omni.apps.keypoints.appearance import track_named_points
from omni.apps.keypoints.deeplabcut_labels import read_best_labeled_frame
from omni.errors import OmniError
from omni.pipeline.optimize import preprocess_video
from omni.tracking.edits.edit import Edit
from omni.tracking.edits.log import EditLog

KEYPOINTS = {"nose": (35.0, 50.0), "ear": (28.0, 62.0), "paw": (45.0, 66.0), "floor": (80.0, 20.0)}


@pytest.fixture
def named_run(plate_run, tmp_path):
    run = omni.load(shutil.copytree(plate_run.folder, tmp_path / "clip"), device="cpu")
    shutil.copytree(plate_run.folder.parent / "plate", tmp_path / "plate")
    run.edits.add(
        *(Edit("name", (0.0, *position), text=name) for name, position in KEYPOINTS.items())
    )
    return run


def test_a_corrected_name_replaces_the_earlier_one(named_run):
    named_run.edits.add(Edit("name", (0.0, *KEYPOINTS["nose"]), text="snout"))
    assert track_named_points(named_run)[0] == ["ear", "paw", "floor", "snout"]


def test_labels_are_written_in_deeplabcut_format(named_run, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    (project / "config.yaml").write_text("Task: dogs\nscorer: 'Anna'\n")
    named_run.edits.add(
        Edit("hide", (0.0, 35.0, 50.0), 3, 3), Edit("pin", (0.0, 80.0, 20.0), 3, x=9, y=70)
    )
    folder = label_frames(named_run, project, count=4)
    assert folder == project / "labeled-data" / "clip"
    table = pd.read_csv(folder / "CollectedData_Anna.csv", header=[0, 1, 2], index_col=[0, 1, 2])
    pd.testing.assert_frame_equal(
        table, pd.read_hdf(folder / "CollectedData_Anna.h5", "df_with_missing"), check_names=False
    )
    assert [row[2] for row in table.index] == [f"img{t:04d}.png" for t in (0, 2, 3, 5)]
    for row in table.index:
        with Image.open(project.joinpath(*row)) as image:
            assert image.size == (128, 96)
    labels = table.loc[("labeled-data", "clip", "img0003.png"), "Anna"].unstack()
    assert labels.loc["nose"].isna().all()
    np.testing.assert_allclose(labels.loc["floor", ["x", "y"]], [8.5, 69.5], atol=0.5)

    names, xy, image = read_best_labeled_frame(project)
    assert names == tuple(KEYPOINTS) and image.shape == (96, 128, 3)
    np.testing.assert_allclose(xy[0], [50, 35], atol=0.01)


@pytest.mark.slow
def test_named_points_are_transferred_to_another_run(named_run, weights_of_the_user, tmp_path):
    if weights_of_the_user["dinov2"] is None:
        pytest.skip("needs the published weights: omni weights get dinov2")
    settings = ["data.resolution=0", "threads=1", "flow.workers=1", "flow.max_gap=8"]
    settings.append(f"descriptors.weights={weights_of_the_user['dinov2'].path}")
    for name in ("one", "other"):
        preprocess_video(tmp_path / "plate", tmp_path / name, config="cpu", overrides=settings)
    EditLog(tmp_path / "one").add(*named_run.edits.active)
    save_points(tmp_path / "one", tmp_path / "points.json")
    label_frames(tmp_path / "one", tmp_path / "project", count=3)
    edits = EditLog(tmp_path / "other")
    for like in (tmp_path / "one", tmp_path / "points.json", tmp_path / "project"):
        matches = find_points(tmp_path / "other", like, frames=[0])
        assert [edit.text for edit, _ in matches] == list(KEYPOINTS)
        positions = np.array([edit.query[1:] for edit, _ in matches])
        errors = np.linalg.norm(positions - list(KEYPOINTS.values()), axis=1)
        assert np.median(errors) < 10, like
        assert len(edits.active) == 8 and edits.undo() and not edits.active
    EditLog(tmp_path / "one").add(*(Edit("reject", (0.0, *KEYPOINTS[n])) for n in ("nose", "ear")))
    (tmp_path / "empty" / "labeled-data").mkdir(parents=True)
    for like, message in (
        (tmp_path / "one", "got 2"),
        (tmp_path / "empty", "CollectedData"),
    ):
        with pytest.raises(OmniError, match=message):
            find_points(tmp_path / "other", like)


def test_points_need_descriptors_and_names(named_run, plate_run, tmp_path):
    with pytest.raises(OmniError, match="omni weights get dinov2"):
        find_points(plate_run.folder, named_run.folder)
    for frames, fact in (([], "frames"), ([8], "frame 8")):
        with pytest.raises(OmniError, match=fact):
            find_points(plate_run.folder, named_run.folder, frames=frames)
    with pytest.raises(OmniError, match="omni view"):
        label_frames(plate_run, tmp_path / "project")
