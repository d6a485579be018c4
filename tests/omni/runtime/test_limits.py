"""The documented limits are those of the code."""

import csv
from pathlib import Path

from omni.io import masks
from omni.runtime import limits
from omni.viewer import api, app


def test_the_docs_state_every_limit():
    page = (Path(__file__).parents[3] / "docs" / "files.md").read_text(encoding="utf-8")
    section = page.partition("## Limits")[2]
    values = [value for name, value in vars(limits).items() if name.startswith("MAX_")]
    values += [csv.field_size_limit(), masks._MAX_OBJECTS]
    values += [api._MAX_QUERIES, app._MAX_REQUEST_BYTES]
    for value in values:
        spellings = (f" {value:,} ", f" {value / 2**10:g} KiB", f" {value / 2**20:g} MiB")
        assert any(spelling in section for spelling in spellings), value
