"""Names stay text in a spreadsheet, and come back unchanged."""

import csv
import json

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from omni.apps.shared.tables import write_table
from omni.geometry.timeline import Timeline
from omni.io.tables.escaping import escape_text, unescape_text
from omni.io.tables.writing import write_csv
from omni.io.tracks.api import Tracks
from omni.io.tracks.queries import read_queries

CONVERTED = ["=1+1", "+cmd", "-x", "@SUM(1)", "007", "1e3", "1/2", "1.50", "SEPT2", "true", "'=1"]
PLAIN = ["nose", "12", "#1", "'tail'", "'", "marker1", "0001.png", "3rd", "e1", "left-ear", "may"]
AWKWARD = ["a,b", "a;=1", 'say "hi"', "a\nb", "a\r\nb", "\t=1", " ear ", "Käfer", "a\u2028b", "# a"]


def make_tracks(count):
    ones = np.ones((count, 1), np.float32)
    queries = ones * np.float32([0, 10, -2])
    xy = queries[:, None, :0:-1]
    return Tracks(xy, ones > 0, ones, ones, ones, queries, (48, 64), Timeline.uniform(1))


def read_rows(path):
    with open(path, newline="", encoding="utf-8") as file:
        return list(csv.reader(file))


def test_only_text_that_a_spreadsheet_would_change_is_marked():
    assert [escape_text(name) for name in CONVERTED] == [f"'{name}" for name in CONVERTED]
    assert [escape_text(name) for name in PLAIN] == PLAIN == [unescape_text(n) for n in PLAIN]


@settings(max_examples=300, deadline=None)
@given(st.text("' =1e.\n\ta#", max_size=6) | st.text(max_size=6))
def test_escaping_is_reversible_and_leaves_no_formula(text):
    cell = escape_text(text)
    assert unescape_text(cell) == text
    assert not cell.startswith(tuple("=+-@\t\r\n "))


def test_names_of_exported_tracks_come_back_unchanged(tmp_path):
    names = CONVERTED + PLAIN + AWKWARD
    make_tracks(len(names)).save(tmp_path / "t.csv", names=names)
    points, read_names = read_queries(tmp_path / "t.csv")
    assert read_names == names and points.tolist() == [[0, 10, -2]] * len(names)


def test_every_writer_marks_names_and_leaves_negative_numbers(tmp_path):
    tracks = make_tracks(1)
    tracks.save(tmp_path / "t.csv", names=["=1+1"])
    row = dict(zip(*read_rows(tmp_path / "t.csv")[1:], strict=True))
    assert (row["name"], row["x"], row["visible"], row["seconds"]) == ("'=1+1", "-2.0", "1", "")
    tracks.save(tmp_path / "d.csv", format="deeplabcut", names=["-x"])
    _, parts, _, values = read_rows(tmp_path / "d.csv")
    assert parts == ["bodyparts", *["'-x"] * 3] and values == ["0", "-2.5", "9.5", "1.0"]
    write_table(tmp_path / "m.csv", {"@a_x": np.array([-1 / 3]), "b": np.array([np.nan])}, {})
    assert read_rows(tmp_path / "m.csv") == [["'@a_x", "b"], ["-0.3333333", ""]]


@pytest.mark.parametrize("name", ["a;=1", "a\t=1"])
def test_text_with_another_separator_is_quoted(tmp_path, name):
    write_csv(tmp_path / "t.csv", [[name]], [[np.array([name])]])
    assert (tmp_path / "t.csv").read_text() == f'"{name}"\n' * 2


def test_metadata_starts_no_formula_when_it_is_split(tmp_path):
    metadata = {"still": "a,=1+1;@b,-2", "origin": [1, -2]}
    write_csv(tmp_path / "t.csv", [["a"]], [], metadata)
    line = (tmp_path / "t.csv").read_text().splitlines()[0]
    assert json.loads(line[2:]) == metadata
    assert not any(cell[0] in "=+-@" for cell in line.replace(";", ",").split(","))
