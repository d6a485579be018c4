"""Mark text with apostrophes where a spreadsheet or a table reader would change it.

Whether a text needs a mark does not depend on the apostrophes that it already has. Marking is
therefore reversible for every text, and a typed name such as `'tail'` is left alone.
"""

import re

__all__ = ["escape_text", "unescape_text"]

_FORMULA_STARTS = tuple("=+-@＝＋－＠")

_MONTHS = (
    "jan(?:uary)?|feb(?:ruary)?|mar(?:ch)?|apr(?:il)?|may|june?|july?|aug(?:ust)?"
    "|sep(?:t|tember)?|oct(?:ober)?|nov(?:ember)?|dec(?:ember)?"
)
_VALUE = re.compile(
    r"true|false|#n/a|#[a-z/0]+[!?]"
    rf"|(?=\D*\d)(?:[\d .,:/%$€£()+-]|(?<=[\d.])e(?=[+-]?\d)|(?<=[\d ])[ap]m|{_MONTHS})+",
    re.IGNORECASE,
)
"""Text that a spreadsheet converts to a truth value, error, number, amount, date or time."""

_PLAIN_INTEGER = re.compile(r"0|[1-9][0-9]{0,8}")
"""Numbers that a spreadsheet shows and saves exactly as they are written."""


def escape_text(text: str) -> str:
    """Return the cell that holds a text.

    >>> print(*map(escape_text, ["nose", "=1+1", "007", "'007", "12", " ear"]))
    nose '=1+1 '007 ''007 12 ' ear'
    """
    if _is_padded(text):
        return f"'{text}'"
    return f"'{text}" if _is_converted(text) else text


def unescape_text(cell: str) -> str:
    """Return the text of a cell, without the spaces around it; this reverses `escape_text`.

    >>> print(*map(unescape_text, [" nose ", "'=1+1", "''007", "'tail'"]))
    nose =1+1 '007 'tail'
    """
    cell = cell.strip()
    if not cell.startswith("'"):
        return cell
    if cell.endswith("'") and _is_padded(cell):
        return cell[1:-1]
    return cell[1:] if _is_converted(cell) else cell


def _is_padded(text: str) -> bool:
    """Tell whether a text starts or ends with white space, which readers remove."""
    text = text.strip("'")
    return text != text.strip()


def _is_converted(text: str) -> bool:
    """Tell whether a spreadsheet would evaluate or reformat a text."""
    text = text.lstrip("'")
    is_reformatted = _VALUE.fullmatch(text) and not _PLAIN_INTEGER.fullmatch(text)
    return text.startswith(_FORMULA_STARTS) or bool(is_reformatted)
