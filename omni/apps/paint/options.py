"""Check the options of painting, without waiting for the libraries."""

from omni.errors import OmniError

__all__ = ["check_shutter"]


def check_shutter(degrees: float | None) -> None:
    """Raise `OmniError` unless a shutter angle is possible, or left to be measured."""
    if degrees is not None and not 0 <= degrees <= 360:
        raise OmniError(f"invalid --shutter {degrees:g}: give an angle from 0 to 360 degrees")
