"""The manual shows whole suites, and the detailed tables show every recorded figure."""

import pytest

from benchmarks.accuracy.documents import Entry, fill_tables
from omni.errors import OmniError

ENTRIES = [
    Entry("1080p", "", "given", "optimize", "abc", {"AJ": 11, "median sigma": 1}),
    Entry("markers", "", "given", "optimize", "abc", {"median px": 22}),
    Entry("markers", "", "given", "dense", "abc", {"median px": 33}),
    Entry("markers", "ball", "given", "optimize", "abc", {"median px": 44}),
]


def fill(names):
    return fill_tables(f"<!-- accuracy:{names} -->\n<!-- /accuracy -->", ENTRIES)


def test_a_table_of_several_suites_omits_their_parts_and_dense_tracks():
    table = fill("1080p markers")
    assert "| median px | AJ | median sigma |" in table
    assert "| - | 11.0 | 1.00 |" in table and "| 22.00 | - | - |" in table
    assert "33" not in table and "44" not in table


def test_the_details_show_every_entry():
    details = fill("all")
    assert all(figure in details for figure in ("11.0", "22.00", "33.00", "44.00"))
    assert details.count("## ") == 2


def test_an_unknown_suite_is_refused():
    with pytest.raises(OmniError, match="marker"):
        fill("1080p marker")
