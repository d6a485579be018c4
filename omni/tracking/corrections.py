"""Corrections made by hand, which hold for all tracks that are read out.

An edit belongs to a query `(t, y, x)`, whose track it corrects. A pin says where the point is in
another frame: its track is then joined from those that start at the query and at the pins, and
leads tracks beside it that are trusted less.

Letters: N points, T times. Positions are pixels of the original video.
"""

from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import Literal, get_args

import numpy as np
from scipy.ndimage import gaussian_filter1d, maximum_filter1d

from omni.maths import length
from omni.tracking.tracks import ARRAYS, Tracks

__all__ = ["KINDS", "ControlPoints", "Corrections", "Edit", "Pinned", "doubt", "is_same"]

SAME = 0.5
"""Pixels between two queries that are the same."""

BESIDE, REACH = 0.02, 0.04
"""Standard deviations of the distance over which a pinned track leads others, and over which it
leads warps, short sides of the picture."""

ALIKE, BEGINNING = 0.004, 10
"""Difference in motion up to which two tracks are alike, short sides of the picture, in as many
frames before and after the query's."""

LEADING = 0.25
"""Least trust, weighted by nearness, with which a pinned track leads another: one that has left the
picture has no trust at all, and would follow any pin, however far away."""

CROSSING = 5
"""Frames that two tracks must spend together to make one mistake: others only cross."""

LEAST_VARIANCE, LEAST_TRUST = 1e-3, 0.01
"""The variance of a step of a track is the odds that it is wrong; these keep it positive and
finite."""

HELPED = 4.0
"""Frames on either side that a pin helps: standard deviation."""

Query = tuple[float, float, float]
"""t, y, x"""

Kind = Literal["pin", "hide", "show", "split", "reject", "name", "group", "color", "paint", "mask"]
KINDS: tuple[Kind, ...] = get_args(Kind)

Ask = Callable[[np.ndarray, np.ndarray], Tracks]
"""Tracks of queries `(N, 3)` at times `(T,)` as they are without corrections."""

AtRest = Callable[[Tracks, np.ndarray], Tracks | None]
"""One track that leads through queries `(S, 3)`, as it is if its point rests; None if it moves."""


@dataclass(frozen=True)
class Edit:
    """One correction.

    Attributes:
        kind: `pin`: the point is at `x`, `y` in frame `first`. `hide`, `show`: it is hidden, or
            visible, from frame `first` to `last`. `split`: from frame `first` on, where the track
            is at `x`, `y`, it follows another point. `reject`: the track is wrong throughout.
            `name`, `group`, `color`: the track has this `text`. `paint`, `mask`: `text` is the name
            of a picture that belongs on frame `first`.
        query: t, y, x of the track.
        first, last: frames.
        x, y: pixels of the video.
        text: see `kind`.
    """

    kind: Kind
    query: Query = (0.0, 0.0, 0.0)
    first: int = 0
    last: int = 0
    x: float = 0.0
    y: float = 0.0
    text: str = ""

    @property
    def place(self) -> Query:
        """t, y, x that the edit names besides its query."""
        return float(self.first), self.y, self.x

    def __str__(self) -> str:
        """As `omni edit` takes and lists it; positions are t,y,x.

        >>> str(Edit("hide", (0, 35, 55), 3, 8))
        'hide 0,35,55 from 3 to 8'
        """
        query, place = (",".join(f"{v:g}" for v in each) for each in (self.query, self.place))
        match self.kind:
            case "pin" | "split":
                return f"{self.kind} {query} at {place}"
            case "hide" | "show":
                return f"{self.kind} {query} from {self.first} to {self.last}"
            case "paint" | "mask":
                return f"{self.kind} frame {self.first}"
        return f"{self.kind} {query} {self.text}".rstrip()


@dataclass(frozen=True)
class Pinned:
    """One track before and after it was pinned, each as `Tracks` of one point.

    Attributes:
        query: that it belongs to.
        wrong: without the pins.
        right: through all of them.
        starts: (S, 3) queries of the tracks that `right` is joined from: its own, then the pins.
        part: (T,) which of them it follows.
        rests: whether the point rests; then `right` follows the camera's motion instead.
    """

    query: Query
    wrong: Tracks
    right: Tracks
    starts: np.ndarray
    part: np.ndarray
    rests: bool


@dataclass(frozen=True)
class ControlPoints:
    """P points that were pinned: warps between frames lead through them, and through their
    surroundings, as in S. Schaefer et al., "Image deformation using moving least squares", 2006.

    Attributes:
        xy: (P, T, 2) in every frame.
        mistaken: (P, T, 2) where they were before the pins.
        visible: (P, T) bool.
        reach: distance over which their weight falls (Gaussian), pixels.
    """

    xy: np.ndarray
    mistaken: np.ndarray
    visible: np.ndarray
    reach: float

    def correct(
        self, target: int, source: int, points: np.ndarray, there: np.ndarray
    ) -> tuple[np.ndarray, np.ndarray]:
        """Correct where a warp takes points `(N, 2)` of one frame in another one.

        Args:
            target: frame of the points.
            source: the other one.
            points: their positions.
            there: (N, 2) as the warp has them in the source.

        Returns:
            positions (N, 2) in the source, and (N,) what is known of them: 1, they are seen there;
            -1, they are not; 0, nothing.
        """
        found, known = there.copy(), np.zeros(len(points), np.float32)
        for xy, mistaken, visible in zip(self.xy, self.mistaken, self.visible, strict=True):
            motion = xy[source] - xy[target]
            if length(mistaken[source] - mistaken[target] - motion) < SAME:
                continue  # the warp may well be right, and knows how the surface turns
            near = self._weight(points, xy[target])
            # What is taken for the point elsewhere is another one.
            taken = self._weight(there, xy[source]) * (1 - near)
            found += near[:, None] * (points + motion - there)
            known = (1 - near - taken) * known + near * visible[[source, target]].all() - taken
        return found, known

    def _weight(self, points: np.ndarray, centre: np.ndarray) -> np.ndarray:
        return np.exp(-0.5 * (length(points - centre) / self.reach) ** 2)


class Corrections:
    """The corrections of a run, ready to be applied to its tracks.

    Args:
        edits: in the order in which they were made.
    """

    def __init__(self, edits: Sequence[Edit]):
        self.edits = tuple(edits)
        self._times, self._found = b"", dict[tuple[Edit, ...], Pinned]()

    def updated(self, edits: Sequence[Edit]) -> "Corrections":
        """Other corrections of the same tracks; those that stay are not looked up again."""
        other = Corrections(edits)
        other._times, other._found = self._times, self._found.copy()
        return other

    def apply(self, tracks: Tracks, ask: Ask, at_rest: AtRest) -> Tracks:
        """The same tracks as corrected. Those rejected are hidden in every frame.

        Args:
            tracks: as read out, at every frame at least: corrections depend on the whole track.
            ask: answers further queries the same way.
            at_rest: tells which pinned points rest, and where they are then.
        """
        if not self.edits:
            return tracks
        found = self.pinned(tracks.timeline.times, ask, at_rest)
        corrected = deepcopy(tracks)
        for pinned in found:
            corrected.tracks[:] = _led(corrected, pinned)
        for pinned in found:
            for name, values in corrected.arrays.items():
                values[is_same(tracks.query_points, pinned.query)] = pinned.right.arrays[name]
        for edit in self.edits:
            self._show(corrected, edit)
        return corrected

    def pinned(self, times: np.ndarray, ask: Ask, at_rest: AtRest) -> list[Pinned]:
        """Every pinned track, at times in frames."""
        if times.tobytes() != self._times:
            self._times, self._found = times.tobytes(), {}
        # A dense export asks for one part of the picture after the other.
        pins, kept = self._pins(), self._found
        self._found = {each: kept.get(each) or _pinned(each, times, ask, at_rest) for each in pins}
        return list(self._found.values())

    def rejected(self, query_points: np.ndarray) -> np.ndarray:
        """(N,) bool, which of the queries (N, 3) have a track that was rejected."""
        wrong = [is_same(query_points, e.query) for e in self.edits if e.kind == "reject"]
        return np.any([np.zeros(len(query_points), bool), *wrong], axis=0)

    def kept(self, query_points: np.ndarray) -> np.ndarray:
        """The queries (N, 3) without those rejected, and with those of the points that their tracks
        follow from a split on.
        """
        points = np.asarray(query_points, np.float32)
        for edit in self.edits:
            if edit.kind == "split" and is_same(points, edit.query).any():
                if not is_same(points, edit.place).any():
                    points = np.concatenate([points, np.array([edit.place], np.float32)])
        return points[~self.rejected(points)]

    def told(self, kind: Kind, query_points: np.ndarray) -> list[str]:
        """The `name`, `group` or `color` of queries (N, 3), empty where none was given."""
        texts = [""] * len(query_points)
        for edit in self.edits:
            if edit.kind == kind:
                for row in np.flatnonzero(is_same(query_points, edit.query)):
                    texts[row] = edit.text
        return texts

    def _pins(self) -> list[tuple[Edit, ...]]:
        """The pins of each track, which may be named by slightly different queries."""
        pins = [edit for edit in self.edits if edit.kind == "pin"]
        queries = np.array([pin.query for pin in pins]).reshape(-1, 3)
        found: dict[Query, list[Edit]] = {}
        for pin in pins:
            first = pins[int(is_same(queries, pin.query).argmax())]
            found.setdefault(first.query, []).append(pin)
        return [tuple(each) for each in found.values()]

    def _show(self, tracks: Tracks, edit: Edit) -> None:
        """Hide or show what an edit says, in place."""
        moments, own = tracks.timeline.times, is_same(tracks.query_points, edit.query)
        if edit.kind == "reject":
            _set_visible(tracks, own, moments >= 0, False)
        elif edit.kind == "split":
            _set_visible(tracks, own, moments >= edit.first, False)
            later = is_same(tracks.query_points, edit.place)
            _set_visible(tracks, later, moments < edit.first, False)
        elif edit.kind in ("hide", "show"):
            some = (moments >= edit.first) & (moments <= edit.last)
            _set_visible(tracks, own, some, edit.kind == "show")


def doubt(tracks: Tracks) -> np.ndarray:
    """(N, T) how much a pin in each frame is expected to help; 0 where one has been placed.

    That is the probability that the point is seen and its position wrong, in this frame and around
    it, as a pin helps the frames beside it, too.
    """
    wrong = (tracks.visibility - tracks.trust).clip(0)
    return gaussian_filter1d(wrong, HELPED, axis=1, mode="constant") * (wrong > 0)


def is_same(queries: np.ndarray, query: Query) -> np.ndarray:
    """(N,) bool, whether queries (N, 3) are another one, up to rounding."""
    apart = length(queries[:, 1:] - np.array(query[1:], np.float32))
    return (np.abs(queries[:, 0] - query[0]) < 0.5) & (apart < SAME)


def _set_visible(tracks: Tracks, rows: np.ndarray, times: np.ndarray, visible: bool) -> None:
    """Hide or show some tracks (N,) at some times (T,), in place."""
    where = np.ix_(rows, times)
    tracks.visible[where] = visible
    tracks.visibility[where] = tracks.trust[where] = float(visible)


def _pinned(pins: Sequence[Edit], times: np.ndarray, ask: Ask, at_rest: AtRest) -> Pinned:
    """One track as its pins have it."""
    query = pins[0].query
    latest = {pin.first: pin.place for pin in pins}  # of two in one frame the later one holds
    # One in the query's own frame says where the point is that is meant.
    start = latest.pop(round(query[0]), query)
    found = ask(np.array([start, *latest.values()], np.float32), times)
    joined, part = _joined(found)
    resting = at_rest(joined, found.query_points) if latest else None
    right, rests = (joined, False) if resting is None else (resting, True)
    return Pinned(query, found.subset(slice(0, 1)), right, found.query_points, part, rests)


def _joined(found: Tracks) -> tuple[Tracks, np.ndarray]:
    """One track through the queries of all, and which of them (T,) it follows.

    From one query to the next it moves as both of their tracks do, above all as the one that is
    trusted more. By what it would miss the second query then is spread over its steps by their
    variance, as the error of a closed loop of poses is.
    """
    order = np.argsort(found.query_points[:, 0], kind="stable")
    moments, trust = found.timeline.times, found.trust
    at = np.abs(moments[:, None] - found.query_points[order, 0]).argmin(0)
    xy, part = found.tracks[order[0]].copy(), np.full(len(moments), order[0])
    for first, second, start, end in zip(order, order[1:], at, at[1:], strict=False):
        both, between = [first, second], slice(start, end + 1)
        wrong = (1 - trust[both, between]) / (trust[both, between] + LEAST_TRUST)
        variance = np.maximum(wrong[:, 1:], wrong[:, :-1]) + LEAST_VARIANCE
        weight = 1 / (variance * np.diff(moments[between]))[..., None]
        steps = np.diff(found.tracks[both, between], axis=1)
        steps = (weight * steps).sum(0) / weight.sum(0)
        missed = found.tracks[second, end] - found.tracks[first, start] - steps.sum(0)
        share = 1 / weight.sum(0)
        steps += missed * share / share.sum()
        xy[start:] = found.tracks[second, start:]
        xy[start:end] = found.tracks[first, start] + steps.cumsum(0) - steps
        part[start:] = second
        part[start:end] = np.where(wrong[0] <= wrong[1], first, second)[:-1]
    main = part, np.arange(len(moments))
    values = {name: getattr(found, name)[main][None] for name in ARRAYS} | {"tracks": xy[None]}
    return replace(found.subset(slice(0, 1)), **values), part


def _led(tracks: Tracks, pinned: Pinned) -> np.ndarray:
    """Positions (N, T, 2) after one track was pinned.

    It leads those that begin beside it and move like it at first, wherever it is trusted more than
    they are around that time; and near its pins they are trusted less where they make its mistake.
    """
    short, moments = min(tracks.size), tracks.timeline.times
    away = np.abs(moments - pinned.starts[:, :1])
    start = away[0].argmin()

    def beside(track: np.ndarray) -> np.ndarray:
        """Where (N, T, 2) those points are that keep their distance from a track."""
        return track + (tracks.tracks[:, start] - track[start])[:, None]

    wrong, right, trust = pinned.wrong.tracks[0], pinned.right.tracks[0], pinned.right.trust[0]
    apart = length(tracks.tracks - beside(wrong)) / (ALIKE * short)
    offset = length(tracks.tracks[:, start] - right[start]) / (BESIDE * short)
    early = away[0] <= BEGINNING
    # While both rest they may as well belong to two things, of which one goes later.
    moves = length(wrong[early] - wrong[start]).max() > ALIKE * short
    weight = np.exp(-0.5 * offset**2) * (moves & (apart[:, early].max(1) < 1))
    apart = maximum_filter1d(apart, CROSSING, axis=1)
    mistaken = weight[:, None] * np.exp(-0.5 * (apart**2 + (away.min(0) / HELPED) ** 2))
    own = maximum_filter1d(tracks.trust, CROSSING, axis=1)  # a moment's doubt takes no track away
    leads = weight[:, None] * trust > np.maximum(own * (1 - mistaken), LEADING)
    return np.where(leads[..., None], beside(right), tracks.tracks).astype(np.float32)
