"""The table of mechanisms is complete, and shows what was recorded."""

from benchmarks import mechanisms
from benchmarks.accuracy.suites import select_suites

STUDIES = mechanisms.read_studies()
ROWS = mechanisms.read_rows()


def test_every_mechanism_has_evidence():
    assert {study.switch for study in STUDIES} == set(mechanisms.SWITCHES)
    planned = {(study.name, clip) for study in STUDIES for clip in (*study.real, *study.generated)}
    assert {(row["mechanism"], row["clip"]) for row in ROWS} == planned
    for study in STUDIES:
        assert study.real or study.generated or study.real_note or study.generated_note
        select_suites([*study.real, *study.generated])


def test_the_document_shows_the_record():
    text = mechanisms.DOCUMENT.read_text(encoding="utf-8")
    assert mechanisms.fill_table(text, STUDIES, ROWS) == text
    assert mechanisms.fill_table(text, STUDIES, ROWS[1:]) != text
