"""Named points of a thing, found in pictures of another one of the same kind by their looks.

Each point has a descriptor. Many parts look alike, such as four legs, so that points are placed
together: by the affine map of their layout under which they look most alike, found by random
sampling (RANSAC, Fischler and Bolles, 1981), and then each near its place there.

Letters: N points, C channels, r x c patches, M maps that are tried. Positions are raster pixels.
"""

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Self

import numpy as np

from omni.errors import OmniError
from omni.geometry.coords import length
from omni.runtime.files import read_json, write_atomic

__all__ = ["KeypointMatch", "KeypointSet", "sample_descriptors"]

VERSION = 1

TRIALS = 3000
"""M."""

LIKELIEST = 5
"""Patches that look most like a point, from which maps are drawn."""

LARGEST, SMALLEST, FLATTEST = 3.0, 0.33, 2.5
"""Bounds of the two scales of a map, and of their ratio: the same thing, seen from elsewhere."""

FEWEST = 3
"""Points that a layout needs."""

CONTRAST = 0.05
"""Difference in cosine similarity by which a patch is e times as likely."""

NEAR = 0.12
"""Standard deviation of a point from its place in the layout, as a share of the layout's size."""

SAME, UNIQUE = 0.2, 0.7
"""Share of the layout's size within which a place is the same, and share of all that looks like a
point which must lie there."""


@dataclass(frozen=True)
class KeypointMatch:
    """A set of points in a picture.

    Attributes:
        xy: (N, 2) positions.
        likeness: (N,) cosine similarity of what lies there.
        ambiguous: (N,) bool, whether other places look about as much like it.
    """

    xy: np.ndarray
    similarity: np.ndarray
    ambiguous: np.ndarray


@dataclass(frozen=True)
class KeypointSet:
    """Named points of a thing, and what lies around them.

    Attributes:
        names: N of them.
        xy: (N, 2) their layout in one picture.
        looks: (N, C) descriptors of unit length.
    """

    names: tuple[str, ...]
    xy: np.ndarray
    descriptors: np.ndarray

    def find(
        self, descriptors: np.ndarray, box: tuple[float, float, float, float]
    ) -> KeypointMatch:
        """Where the points are in a picture.

        Args:
            descriptors: (C, r, c) of its patches.
            box: left, top, right and bottom of what they describe.

        Raises:
            OmniError: there are too few points, or they were described in another way.
        """
        if len(self.names) < FEWEST:
            raise OmniError(f"there are {len(self.names)} named points: a layout needs {FEWEST}")
        if self.descriptors.shape[1] != len(descriptors):
            raise OmniError("the points were described by another network: omni points save again")
        count, (rows, columns) = len(self.xy), descriptors.shape[1:]
        corner = np.array(box[:2], np.float64)
        patch = (np.array(box[2:]) - corner) / (columns, rows)
        flat = descriptors.reshape(len(descriptors), -1).astype(np.float32)
        flat = flat / np.maximum(np.linalg.norm(flat, axis=0), 1e-6)
        alike = self.descriptors @ flat
        cells = np.stack(np.meshgrid(np.arange(columns), np.arange(rows)), -1).reshape(-1, 2)
        places = (cells + 0.5) * patch + corner
        size = float(np.linalg.norm(np.ptp(self.xy, axis=0)))

        expected = self._mapped(alike, places)
        cell = np.floor((expected - corner) / patch).astype(int)
        inside = ((cell >= 0) & (cell < (columns, rows))).all(-1)
        column, row = np.moveaxis(cell.clip(0, (columns - 1, rows - 1)), -1, 0)
        support = np.where(inside, alike[np.arange(count), row * columns + column], 0).mean(1)
        expected = expected[support.argmax()]

        away = length(places - expected[:, None]) / (NEAR * size)
        odds = alike / CONTRAST - 0.5 * away**2
        weight = np.exp(odds - odds.max(1, keepdims=True))
        weight /= weight.sum(1, keepdims=True)
        xy = weight @ places
        near = length(places - xy[:, None]) < SAME * size
        # The layout may be wrong: this is by looks alone.
        free = np.exp((alike - alike.max(1, keepdims=True)) / CONTRAST)
        share = (free * near).sum(1) / free.sum(1)
        return KeypointMatch(xy, (weight * alike).sum(1), share < UNIQUE)

    def _mapped(self, alike: np.ndarray, places: np.ndarray) -> np.ndarray:
        """Layouts (M, N, 2) under maps that take three points to patches that look like them."""
        random, count = np.random.default_rng(0), len(self.xy)
        likely = np.argsort(-alike, axis=1)[:, :LIKELIEST]
        three = random.random((TRIALS, count)).argsort(1)[:, :FEWEST]
        chosen = likely[three, random.integers(likely.shape[1], size=three.shape)]
        layout = np.column_stack([self.xy, np.ones(count)])
        source = layout[three]
        flat = np.abs(np.linalg.det(source)) < 1e-2 * np.ptp(self.xy, axis=0).max() ** 2
        source[flat] = np.eye(3)
        maps = np.linalg.solve(source, places[chosen])
        large, small = np.linalg.svd(maps[:, :2], compute_uv=False).T
        plausible = (large < LARGEST) & (small > SMALLEST) & (large < FLATTEST * small) & ~flat
        # Where no map is: the layout as it is, in the middle of what looks alike.
        middle = np.median(places[likely[:, 0]], axis=0) - self.xy.mean(0)
        return np.concatenate([layout @ maps[plausible], (self.xy + middle)[None]])

    def save(self, path: Path) -> None:
        """Write a JSON file that any other run can be asked with.

        Raises:
            OmniError: it cannot be written.
        """
        rows = zip(self.names, self.xy.tolist(), self.descriptors.round(4).tolist(), strict=True)
        points = [{"name": n, "x": x, "y": y, "looks": looks} for n, (x, y), looks in rows]
        write_atomic(path, json.dumps({"version": VERSION, "points": points}).encode())

    @classmethod
    def load(cls, path: Path) -> Self:
        """Read what `save` has written.

        Raises:
            OmniError: it is no such file.
        """
        found = read_json(path)
        try:
            if found["version"] != VERSION:
                raise ValueError
            points = found["points"]
            names = tuple(str(point["name"])[:100] for point in points)
            xy = np.array([[point["x"], point["y"]] for point in points], np.float64)
            looks = np.array([point["looks"] for point in points], np.float32)
            if xy.shape != (len(names), 2) or looks.ndim != 2 or not np.isfinite(xy).all():
                raise ValueError
        except (KeyError, TypeError, ValueError, OverflowError):
            raise OmniError(f"{path} is no set of points: omni points save makes one") from None
        return cls(names, xy, looks)


def sample_descriptors(
    descriptors: np.ndarray, box: tuple[float, float, float, float], xy: np.ndarray
) -> np.ndarray:
    """Descriptors (N, C) of unit length at positions (N, 2), bilinear between patches (C, r, c)."""
    rows, columns = descriptors.shape[1:]
    left, top, right, bottom = box
    place = (xy - (left, top)) / (right - left, bottom - top) * (columns, rows) - 0.5
    x, y = place.clip(0, (columns - 1, rows - 1)).T
    x0, y0 = (np.minimum(v.astype(int), most - 2).clip(0) for v, most in ((x, columns), (y, rows)))
    x1, y1 = np.minimum(x0 + 1, columns - 1), np.minimum(y0 + 1, rows - 1)
    values = descriptors.astype(np.float32)
    upper = values[:, y0, x0] * (1 - x + x0) + values[:, y0, x1] * (x - x0)
    lower = values[:, y1, x0] * (1 - x + x0) + values[:, y1, x1] * (x - x0)
    found = (upper * (1 - y + y0) + lower * (y - y0)).T
    return (found / np.maximum(np.linalg.norm(found, axis=1, keepdims=True), 1e-6)).astype(
        np.float32
    )
