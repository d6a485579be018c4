"""Declare the setting that switches a mechanism of the method off.

A mechanism is a part of the method that can be left out, so that its worth can be measured. Each
has exactly one switch: a setting whose type is annotated with `Switch`. Like any setting, it is
listed by the stages that read it, in `omni.storage.stage`.
"""

from dataclasses import dataclass

__all__ = ["Switch"]


@dataclass(frozen=True)
class Switch:
    """Marks a setting as the switch of a mechanism.

    Attributes:
        mechanism: Name of the mechanism.
        off: Value that switches it off, as written after `--set KEY=`.
    """

    mechanism: str
    off: str = "false"
