"""DeepLabCut projects as their users' editors and spreadsheets leave them."""

import numpy as np
import pytest
from PIL import Image

from omni.apps.keypoints.deeplabcut_labels import (
    check_labels_unedited,
    read_best_labeled_frame,
    write_labeled_frames,
)
from omni.errors import OmniError

LABELS = (
    "scorer,me,me,me,me\nbodyparts,tête,tête,#2,#2\ncoords,x,y,x,y\n"
    "labeled-data/clip/img0.png,1,2,,\nlabeled-data/clip/img1.png,52.5,72,3,4\n"
)


@pytest.fixture
def read(tmp_path):
    folder = tmp_path / "labeled-data" / "clip"
    folder.mkdir(parents=True)
    Image.new("RGB", (8, 6)).save(folder / "img1.png")

    def read_text(text, encoding="utf-8"):
        (folder / "CollectedData_me.csv").write_bytes(text.encode(encoding))
        return read_best_labeled_frame(tmp_path)

    return read_text


@pytest.mark.parametrize(
    ("text", "encoding"),
    [
        (LABELS.replace("/", "\\").replace("\n", "\r\n"), "cp1252"),
        (LABELS.replace(",", ";").replace("52.5", "52,5"), "utf-8-sig"),
        (LABELS.replace(",", "\t"), "utf-16"),
        (LABELS.replace("\n", ",\n") + ",,,,,\n", "utf-8"),
        (LABELS.replace("\n", ",a note\n"), "utf-8"),
        (LABELS.replace("\n", ",\n").replace("4,\n", "4,blurred\n"), "utf-8"),
        ("Mouse 3\n\n" + LABELS.replace("2,,", "2,NaN,NaN"), "utf-8"),
    ],
)
def test_saved_forms_give_the_same_labels(read, text, encoding):
    names, xy, image = read(text, encoding)
    assert names == ("tête", "#2") and xy.tolist() == [[53, 72.5], [3.5, 4.5]]
    assert image.shape == (6, 8, 3)


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("bodyparts", "individuals,a,a,b,b\nbodyparts", "one animal"),
        ("coords", "axes", "must start with bodyparts and coords"),
        ("52.5", "52,5", "row 5: there are more cells"),
        ("52.5", "left", "row 5: x of 'tête' is 'left'"),
        ("52.5", "", "row 5: 'tête' has only one of x and y"),
        ("#2,#2", "tête,tête", "row 2: column 4 repeats"),
        ("#2,#2", "#2,", "row 2: column 5 has no name"),
        ("#2,#2", "#2,#3", "'#2' needs the two columns"),
        ("labeled-data/clip/img1.png", "1", "row 5: no image"),
        (LABELS[LABELS.index("labeled") :], "", "has no labels"),
    ],
)
def test_a_malformed_table_is_refused_with_its_cause(read, old, new, message):
    with pytest.raises(OmniError, match=message):
        read(LABELS.replace(old, new))


@pytest.mark.parametrize(
    ("line", "scorer", "encoding"),
    [
        ("scorer: Jürgen # me", "Jürgen", "cp1252"),
        ("scorer: 007", "007", "utf-16"),
        ("scorer: O'Brien", "O'Brien", "utf-8-sig"),
        ("scorer:", "omni", "utf-8"),
    ],
)
def test_the_scorer_is_read_from_any_saved_config(tmp_path, line, scorer, encoding):
    text = f"{line}\r\nvideo_sets:\r\n  C:\\Käfer\\a.mp4:\r\n    crop: 0, 8, 0, 6\r\n"
    (tmp_path / "config.yaml").write_bytes(text.encode(encoding))
    (tmp_path / "labeled-data" / "clip").mkdir(parents=True)
    (tmp_path / "labeled-data" / "clip" / f"CollectedData_{scorer}.csv").write_text("typed")
    with pytest.raises(OmniError, match=f"_{scorer}.csv holds labels that omni did not write"):
        check_labels_unedited(tmp_path, "clip")


@pytest.mark.parametrize(
    ("text", "message"), [("scorer: a\nscorer: b", "line 2"), ("scorer: ../a", "file name")]
)
def test_an_unusable_scorer_is_refused(tmp_path, text, message):
    (tmp_path / "config.yaml").write_text(text)
    with pytest.raises(OmniError, match=message):
        check_labels_unedited(tmp_path, "clip")


def test_written_labels_hold_no_formula_and_keep_their_names(tmp_path):
    pd = pytest.importorskip("pandas")
    names = ("=1+1", "007", "'-x", 'a,"b"\n;c', " ear")
    xy = np.arange(10.0).reshape(1, 5, 2)
    folder = write_labeled_frames(tmp_path, "@clip", {0: np.zeros((6, 8, 3), np.uint8)}, names, xy)
    text = (folder / "CollectedData_omni.csv").read_text()
    assert "'=1+1" in text and ",'@clip," in text
    read_names, read_xy, _ = read_best_labeled_frame(tmp_path)
    assert read_names == names and read_xy.tolist() == xy[0].tolist()
    stored = pd.read_hdf(folder / "CollectedData_omni.h5")
    assert tuple(stored.columns.unique("bodyparts")) == names
