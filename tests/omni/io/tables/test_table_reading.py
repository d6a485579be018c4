"""Query tables as people save them: the right points, or the row and the cause."""

import csv
import io

import numpy as np
import pytest

from omni.errors import OmniError
from omni.geometry.region import Region
from omni.geometry.timeline import Timeline
from omni.io.tracks.queries import read_queries, read_valid_queries

POINTS = [[0, 72.5, 1052.25], [3, 20, 100]]


@pytest.fixture
def read(tmp_path):
    def read_text(text, encoding="utf-8"):
        (tmp_path / "q.csv").write_bytes(text.encode(encoding))
        points, names = read_queries(tmp_path / "q.csv")
        return points.tolist(), names

    return read_text


@pytest.mark.parametrize(
    "text",
    [
        "t,y,x\r\n0,72.5,1052.25\r\n,,\r\n3,20,100\r\n,,\r\n",
        "\n \nt,y,x\r0,72.5,1052.25\r \r3,20,100",
        "t,y,x,,\n0,72.5,1052.25,,\n3,20,100,,check this\n",
        "t,y,x\n0,72.5,1052.25,,\n3,20,100,\n",
        "My points, 2024;;\n;;\n X ;T;Y \n1052,25;0;72,5\n100;3;20\n",
        "sep=|\nt|y|x\n0|72,5|1052,25\n3|20|100\n",
        "t;y;x\n0;72,5;1.052,25\n3;20;100\n",
        "t;y;x\n0;72,500;1\xa0052,25\n3;20,000;100\n",
        '"t","y","x"\n"0" ,"72.5","1,052.25"\n3,20,100\n',
        't,y,x\n0,"72,5","1052,25"\n3,20,100\n',
        "t\ty\tx\n0\t72,5\t1052.25\n3\t20\t100\n",
        "  t     y        x\n  0  72.5  1052.25 \n  3    20      100\n",
        "#,t,y,x\n1,0,72.5,1052.25\n2,3,20,100\n",
        "id,t,y,x\n#1,0,72.5,1052.25\n#2,3,20,100\n",
        "# x,y,t\nt,y,x\n0,72.5,1052.25\n#1,2,3\n# a, b, c, d\n3,20,100\n",
        "# t,y,x\n0,72.5,1052.25\n# t,y,x\n3,20,100\n",
        "index,axis-0,axis-1,axis-2\n0,0,72,1051.75\n#1,0,5,5\n2,3,19.5,99.5\n",
        " \tX\tY\tFrame\n1\t1052.250\t72.500\t1\n2\t100.000\t20.000\t4\n",
    ],
)
def test_saved_forms_give_the_same_points(read, text):
    assert read(text) == (POINTS, None)


@pytest.mark.parametrize("header", ["t,y,x", "t y x", "points\nt, y, x"])
@pytest.mark.parametrize("delimiter", " ,\t;")
def test_numpy_files_are_read_with_any_delimiter(read, header, delimiter):
    np.savetxt(file := io.StringIO(), POINTS, delimiter=delimiter, header=header, footer="end")
    assert read(file.getvalue()) == (POINTS, None)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_short_western_tables_keep_their_names(read, encoding):
    for name in ("é", "tête", "Fuß", "àèìòù", "l’œil", "€", "ñ", "Schnäuzchen"):
        assert read(f"t;y;x;name\r\n0;72;52;{name}\r\n", encoding)[1] == [name]


@pytest.mark.parametrize("name", ["Ã©", "左耳", "нос", "👩‍🔧 ✅", "\x1b[1mé\x00", "№℃㎡" * 99])
def test_valid_utf8_is_never_taken_for_another_encoding(read, name):
    assert read(f"t,y,x,name\n0,1,2,{name}\n")[1] == [name]


def test_names_are_neither_comments_nor_dropped(read):
    text = "name,t,y,x\n#1,0,1,2\n# left side\n# a note,,,\n,0,3,4\n# 2,0,5,6\nNA,0,7,8\n"
    points, names = read(text)
    assert names == ["#1", "", "# 2", "NA"] and [y for _, y, _ in points] == [1, 3, 5, 7]
    assert read("t,y,x,name\n0,1,2\n0,3,4, a #b \n")[1] == ["", "a #b"]
    assert read("t,y,x,name\n0,1,2,\n")[1] is None


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("t,y,x\n0,72,5,52,25\n", "row 2: there are more cells"),
        ("t,y,x,,\n0,72,5,52,25\n", "row 2: there are more cells"),
        ("t y x name\n0 1 2 left ear\n", "row 2: there are more cells"),
        ("t,y,x\n\n0,1\n", "row 3: x is empty"),
        ("name,t,y,x\n#1,,,\n", "row 2: t is empty"),
        ('name,t,y,x\n"a\nb",0,1,2\nc,0,1 px,2\n', "row 4: y is '1 px'"),
        ("t,y,x\n#REF!,1,2\n", "row 2: t is '#REF!'"),
        ("t,y,x\n0,nan,2\n", "row 2: y is 'nan'"),
        ("t,y,x\n0,1e39,2\n", "row 2: y is '1e39'"),
        ("t;y;x\n0;72;1,234\n", "row 2: x is '1,234'.*1234 or 1,2340"),
        ("t;y;x\n0;72;1.234\n", "row 2: x is '1.234'"),
        ("t\ty\tx\n0\t72,5\t1.234\n", "row 2: x is '1.234'"),
        ('t,y,x\n0,72.5,"1,234"\n', "row 2: x is '1,234'"),
        ('t,y,x,name\n0,1,2,"a\n0,3,4,b\n', "row 2: a quote is not closed"),
        ('t,y,x,name\n0,1,2,"a\n0,3,4,"b\n0,5,6,c\n', "row 2: a quote is not closed"),
        ("0,1,2\nt,y,x\n0,3,4\n", "row 1: there are values above the header in row 2"),
        ("# t,y,x\n0,1,2\n# t,x,y\n0,3,4\n", "row 2: there are values above"),
        ("name,t,y,x\na,0,1,2\nb,0,3,4\nTotal,0,4,6\n", "row 4: this is the total"),
        ("t,y,x,X\n0,1,2,3\n", "several columns x"),
        ("0,1,2\n", "header with the columns t, y and x; row 1 is '0,1,2'"),
        (",frame,y,x\n0,0,1,2\n", "needs a header"),  # pandas counts from 0, unlike ImageJ
    ],
)
def test_an_ambiguous_table_is_refused_with_row_and_cause(read, text, message):
    with pytest.raises(OmniError, match=message):
        read(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("t,y,x\n0,72,1.125\n", [0, 72, 1.125]),
        ("t\ty\tx\n0\t72\t1.125\n", [0, 72, 1.125]),
        ("t;y;x\n0;72,5;1,125\n", [0, 72.5, 1.125]),
        ("t;y;x\n0;72.5;1.125\n", [0, 72.5, 1.125]),
        ("t;y;x\n0;172,125;1,125\n", [0, 172.125, 1.125]),
        ("name,t,y,x\na,0,1,2\nb,0,3,4\nc,0,4,6\n", [0, 4, 6]),
        ("name,t,y,x\na,0,1,2\nb,0,3,4\ntotal,0,9,9\n", [0, 9, 9]),
    ],
)
def test_decimals_and_sums_that_leave_no_doubt_are_read(read, text, expected):
    assert read(text)[0][-1] == expected


def test_the_stated_frame_size_survives_a_spreadsheet(tmp_path):
    text = '# {"made_by": "omni", "format_version": 1, "width": 64, "height": 48}\ntime,x,y\n0,8,6'
    csv.writer(saved := io.StringIO(), delimiter=";").writerows(csv.reader(text.splitlines()))
    for form in (text, saved.getvalue()):
        (tmp_path / "q.csv").write_bytes(form.encode())
        region = Region((96, 128), (0, 0), (96, 128), (96, 128))
        points, _ = read_valid_queries(tmp_path / "q.csv", Timeline.uniform(2), region)
        assert points.tolist() == [[0, 12, 16]]


@pytest.mark.parametrize(
    ("limit", "value", "message"),
    [
        ("MAX_TABLE_BYTES", 24, "limit of 23 bytes"),
        ("MAX_TABLE_ROWS", 4, "limit of 3 rows"),
        ("MAX_TABLE_CELLS", 12, "limit of 11 cells"),
        ("MAX_HEADER_CHARACTERS", 6, "first 5 characters"),
    ],
)
def test_a_table_is_read_up_to_each_limit(read, monkeypatch, limit, value, message):
    text = "t,y,x\n" + "0,1,2\n" * 3
    monkeypatch.setattr(f"omni.io.tables.reading.{limit}", value)
    assert len(read(text)[0]) == 3
    monkeypatch.setattr(f"omni.io.tables.reading.{limit}", value - 1)
    with pytest.raises(OmniError, match=message):
        read(text)


def test_surplus_cells_count_toward_the_limit_but_alignment_does_not(read, monkeypatch):
    monkeypatch.setattr("omni.io.tables.reading.MAX_TABLE_CELLS", 9)
    assert read("t      y      x\n0      1      2\n")[0] == [[0, 1, 2]]
    with pytest.raises(OmniError, match="limit of 9 cells"):
        read("t,y,x\n0,1,2" + "," * 9)


def test_missing_and_binary_files_are_refused(tmp_path):
    with pytest.raises(OmniError, match="cannot read"):
        read_queries(tmp_path / "q.csv")
    (tmp_path / "q.csv").write_bytes(bytes(range(256)))
    with pytest.raises(OmniError, match="is not text"):
        read_queries(tmp_path / "q.csv")
