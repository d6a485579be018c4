"""The sources from which the position of a track can come, and the traits of each.

The step that proposes a position records its source. Later steps ask for a trait of that source,
and never for the source itself. To add a source, declare it at the end of the table below.
"""

from enum import Flag, auto
from typing import NamedTuple

from omni.geometry.coords import Array

__all__ = [
    "CAMERA",
    "CUTOUT",
    "FIELD",
    "IMPORTED",
    "LONG_TRACKS",
    "OWN",
    "REDETECTED",
    "RIGID",
    "SILHOUETTE",
    "SOURCES",
    "STATIC",
    "SURFACE",
    "Source",
    "Trait",
    "has_trait",
]


class Trait(Flag):
    """A property of a source on which later steps depend."""

    ASSUMED = auto()
    """A mask has assigned the point to a model of a whole surface or object. Without this trait, a
    source measures: the images at the point have given the position, or have chosen it."""

    BRIDGES_GAPS = auto()
    """It crosses the frames in which the flow of the whole frame fails."""

    REFUTABLE = auto()
    """Colors that differ from those of the query show that the point is not seen there."""

    SHARES_ERROR = auto()
    """Neighboring tracks have the same error, so their agreement says nothing about it."""

    INDEPENDENT = auto()
    """It needs neither optical flow nor masks, so their faults do not concern it."""

    STATIONARY = auto()
    """The point rests in the scene, whatever the flow says. It can be covered, but not lost."""

    CHAINED = auto()
    """It adds up optical flow, and thus knows no path for a point that is hidden."""

    MATCHED = auto()
    """The appearance of the point has led to the position, which may still be a look-alike."""

    LOCAL = auto()
    """It follows one small object, whose motion the points around it do not share."""

    IN_VOLUME = auto()
    """The position passes through the canonical volume, and has a depth there."""

    EXTERNAL = auto()
    """Another tracker vouches for the position, even if the point's appearance has changed."""


class Source(NamedTuple):
    """The `name` under which the viewer shows a source, and its `traits`."""

    name: str
    traits: Trait


SOURCES: list[Source] = []
"""All sources. Tracks and saved runs hold indices into this list, so its order is fixed."""


def _declare(name: str, traits: Trait) -> int:
    SOURCES.append(Source(name, traits))
    return len(SOURCES) - 1


OWN = _declare("flow chain", Trait.REFUTABLE | Trait.CHAINED)
"""The point's own flow chain."""

CAMERA = _declare("camera motion", Trait.REFUTABLE)
"""The reprojection of the static scene."""

STATIC = _declare("static", Trait.REFUTABLE)
"""A fixed position in the image, as for logos or lens dirt."""

REDETECTED = _declare("re-detected", Trait.REFUTABLE | Trait.BRIDGES_GAPS | Trait.MATCHED)
"""A match of the point after the flow had lost it, or a tracklet that starts at one."""

CUTOUT = _declare("object cutout", Trait.REFUTABLE | Trait.BRIDGES_GAPS | Trait.CHAINED)
"""The flow in the cutout of the point's object."""

IMPORTED = _declare("imported tracks", Trait.INDEPENDENT | Trait.BRIDGES_GAPS | Trait.EXTERNAL)
"""The tracks of another tracker."""

SURFACE = _declare("static surface", Trait.ASSUMED | Trait.STATIONARY)
"""The path of a plain, static surface, on which colors show only the light."""

RIGID = _declare(
    "rigid object", Trait.ASSUMED | Trait.REFUTABLE | Trait.BRIDGES_GAPS | Trait.SHARES_ERROR
)
"""The motion of a rigid object, fitted to its masks and to its confident tracks."""

LONG_TRACKS = _declare("long tracks", Trait.REFUTABLE)
"""Only for a query: the long tracks around it."""

FIELD = _declare("field", Trait.REFUTABLE | Trait.IN_VOLUME)
"""Only for a query: the fitted field."""

SILHOUETTE = _declare("silhouette", Trait.INDEPENDENT | Trait.LOCAL)
"""Only for a query: the silhouette of a small object."""


def has_trait(source: Array, traits: Trait) -> Array:
    """Return a mask (...) of the sources (...) that have at least one of some traits.

    >>> import numpy as np
    >>> has_trait(np.array([OWN, RIGID, IMPORTED]), Trait.ASSUMED | Trait.INDEPENDENT).tolist()
    [False, True, True]
    """
    # Unlike a lookup table, comparisons work on any device without a copy.
    first, *others = (index for index, entry in enumerate(SOURCES) if entry.traits & traits)
    found = source == first
    for index in others:
        found |= source == index
    return found
