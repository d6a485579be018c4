"""Watch a small object along its track, and follow its silhouette if it leaves the track.

1. While the silhouette matches on the track, the track stands.
2. Otherwise it is sought where its motion leads. If it has vanished from an unchanged background,
   it may have been thrown or struck, and is sought far around.
3. A match counts only if no look-alike explains it: neither another match nearby, nor an object
   that was beside this one when it was last seen.
4. After several good matches in a row off the track, the object has departed. Its own path then
   replaces the track, also in the frames in which it began to move.

Positions are in original pixels from the corner of the processed region. `_PX` constants are in
processing pixels at a 256 px short side.
"""

import copy
from collections import deque
from typing import NamedTuple

import numpy as np

from omni.geometry.coords import inside, length, tolerance_scale
from omni.tracking.small_objects.silhouettes import Silhouette

__all__ = ["MAX_REVISED_FRAMES", "Pursuit", "Sighting"]

MISSING_SCORE, FOUND_SCORE, FRESH_SCORE = 0.4, 0.7, 0.85
"""Scores below which an object is missing, is no certain match, and gets a new silhouette."""

SEARCH_PX, SEARCH_GROWTH, WIDE_SEARCH_PX = 8.0, 0.3, 72.0
"""Radius of a search, its growth per pixel of predicted motion, and that for an unknown motion."""

RIVAL_RATIO = 2.0
"""Factor by which any other explanation of a match must be farther from its prediction."""

MAX_SCORE_CHANGE = 0.3
"""Amount by which the score of a look-alike may rise between two sightings."""

UNCHANGED_FRACTION = 0.15
"""Median change of the background, in color tolerances, up to which nothing covers or shades it."""

NUM_CONFIRMATIONS = 3
"""Number of matches in a row after which an object has departed."""

DEPARTURE_RADII = 2.0
"""Distance from the track that this also takes. One radius does if the track shows bare ground."""

WATCH_RENEWAL_INTERVAL = 8
"""Frames between two renewals of a silhouette that is on its track."""

MAX_HIDDEN_FRAMES = 12
"""Time for which a departed object is sought after its last sighting."""

MAX_REVISED_FRAMES = 24
"""Number of earlier frames that a departure changes."""

SIGMA_COEFFICIENTS = 0.11, 0.43
"""Sigma of a perfect match in samples, and its growth in radii per unit of the score's loss.
`scripts/calibrate_small_objects.py` fits both."""

TURN_PER_FRAME = 0.05
"""Standard deviation, in radians, of the spin that a silhouette does not show."""


class Sighting(NamedTuple):
    """The position (2,) of a point in one frame, and its sigma, which is infinite if it is lost."""

    xy: np.ndarray
    sigma: float


class _Match(NamedTuple):
    """The centroid (2,) of the object in a frame, where (2,) the track expected it, and the score.

    That is 0 if the centroid is only assumed to be on the track, which saves a search.
    """

    frame: int
    xy: np.ndarray
    on_track: np.ndarray
    score: float


class Pursuit:
    """The pursuit of one point on a small object, in one direction of time.

    Args:
        silhouette: The object in the frame of the point.
        frame: That frame.
        xy: (2,) position of the point.

    Attributes:
        start: Frame of the point.
        frame: Latest frame that has been examined.
        sightings: By frame, what replaces the track.
    """

    def __init__(self, silhouette: Silhouette, frame: int, xy: np.ndarray):
        self.frame = frame
        self.sightings = dict[int, Sighting]()
        self._silhouette = silhouette
        self.start = frame
        self._offset = xy - silhouette.xy
        self._first_radius = silhouette.radius
        self._region = region = silhouette.video.region
        self._scale = tolerance_scale(region.size) / region.scale
        self._last_on_track = _Match(frame, silhouette.xy, silhouette.xy, 1)
        self._matches = deque([self._last_on_track], 3)
        self._unreported = deque[_Match](maxlen=MAX_REVISED_FRAMES)
        self._confirmations = 0
        self._left_background = False
        self._has_departed = False

    def advance(self, frame: int, xy: np.ndarray, jacobian: np.ndarray) -> None:
        """Examine the next frame.

        Args:
            frame: Its index.
            xy: (2,) position of the track in it.
            jacobian: (2, 2) Jacobian of the track.
        """
        self.frame, on_track = frame, xy - jacobian @ self._offset
        if self._has_departed:
            if found := self._search(self._predict(), on_track):
                self._report(self._accept(found))
            else:
                self.sightings[frame] = Sighting(self._predict() + self._offset, np.inf)
            return
        # Once the object is off its track, what arrives there may be a look-alike.
        found = self._search_off_track(on_track) if self._confirmations else None
        is_apart = found and length(found.xy - on_track) > self._silhouette.radius
        if not is_apart and (score := self._silhouette.score(frame, on_track)) >= MISSING_SCORE:
            if score < FRESH_SCORE and frame % WATCH_RENEWAL_INTERVAL == 0:
                self._silhouette = self._silhouette.renew(frame, on_track) or self._silhouette
            self._last_on_track = _Match(frame, on_track, on_track, 0)
            self._confirmations = 0
            self._left_background = False
            self._matches.append(self._last_on_track)
            self._unreported.append(self._last_on_track)
        elif found := found or self._search_off_track(on_track):
            self._unreported.append(self._accept(found))
            self._confirmations += 1
            if self._is_departure(found):
                self._has_departed = True
                for match in filter(lambda m: m.score, map(self._pinpoint, self._unreported)):
                    self._report(match)
        else:
            self._unreported.clear()

    def settle(self) -> None:
        """Make the sightings so far final, at the end of a window.

        A departure that has just begun is decided by the next frames, along an extrapolated track.
        """
        if self._confirmations and self._unreported and not self._has_departed:
            scout = copy.copy(self)
            *_, before, last = self._matches
            scout._matches = self._matches.copy()
            scout.sightings = {}
            step = last.frame - before.frame
            velocity = last.on_track - before.on_track
            frames = [match.frame for match in self._unreported]
            for k in range(1, 2 * NUM_CONFIRMATIONS):
                if 0 <= last.frame + k * step < self._silhouette.video.num_frames:
                    scout.advance(
                        last.frame + k * step, last.on_track + k * velocity, np.zeros((2, 2))
                    )
            self.sightings |= {t: scout.sightings[t] for t in frames if t in scout.sightings}
        self._unreported.clear()

    def _is_departure(self, match: _Match) -> bool:
        """Tell an object that leaves from a highlight or a patch of color that merely shifts."""
        self._left_background = self._left_background or self._has_vanished(match.on_track)
        radii = float(length(match.xy - match.on_track)) / self._silhouette.radius
        has_left = self._left_background and radii > 1
        if self._confirmations < NUM_CONFIRMATIONS:
            return has_left and match.frame in (0, self._silhouette.video.num_frames - 1)
        return has_left or radii > DEPARTURE_RADII

    def _pinpoint(self, match: _Match) -> _Match:
        """Locate an object that was only seen to be about on its track, if it matches well."""
        if match.score:
            return match
        silhouette = self._silhouette
        peaks, scores = silhouette.search(match.frame, match.xy, silhouette.radius, FOUND_SCORE)
        if not len(peaks):
            return match
        return match._replace(xy=peaks[scores.argmax()], score=scores.max())

    def _has_vanished(self, xy: np.ndarray) -> bool:
        """Return whether a position (2,) shows the object's former background, and not it."""
        silhouette = self._silhouette
        last = self._last_on_track
        if not inside(xy, self._region.extent):
            return False
        before, now = map(silhouette.read_background, (last.frame, self.frame), (last.xy, xy))
        change = np.sort(np.linalg.norm(now - before, axis=1))[len(now) // 2]
        is_unchanged = change < UNCHANGED_FRACTION * silhouette.tolerance
        return is_unchanged and not silhouette.is_blurred_at(self.frame, xy)

    def _search_off_track(self, on_track: np.ndarray) -> _Match | None:
        """Find an object that has not departed so far, if it was seen in the previous frame."""
        if abs(self.frame - self._matches[-1].frame) > 1:
            return None
        if not (last := self._pinpoint(self._matches[-1])).score:
            return None  # it was fading, or being covered
        self._matches = deque([*map(self._pinpoint, list(self._matches)[:-1]), last], 3)
        expected = self._predict() if len(self._matches) > 1 else on_track
        found = self._search(expected, on_track)
        if found or self._confirmations:
            return found
        if not (self._has_vanished(on_track) or self._has_vanished(last.xy)):
            return None
        if found := self._search(last.xy, on_track, WIDE_SEARCH_PX):
            self._matches = deque([last], 3)  # its earlier motion says nothing about the next
        return found

    def _predict(self) -> np.ndarray:
        """Extrapolate the centroid (2,) to the current frame, as in free flight."""
        times = [abs(match.frame - self.start) for match in self._matches]
        xy = np.array([match.xy for match in self._matches])
        now = min(abs(self.frame - self.start), times[-1] + MAX_HIDDEN_FRAMES)
        velocity = np.diff(xy, axis=0) / np.diff(times)[:, None]
        bend = (velocity[-1] - velocity[0]) / (times[-1] - times[0])
        bend *= length(bend) > self._silhouette.radius / 8  # less is the noise of the matches
        return xy[-1] + (now - times[-1]) * (velocity[-1] + (now - times[-2]) * bend)

    def _search(
        self, expected: np.ndarray, on_track: np.ndarray, radius_px: float = SEARCH_PX
    ) -> _Match | None:
        """Return the only plausible match around a position (2,)."""
        silhouette = self._silhouette
        last = self._matches[-1]
        gap = abs(self.frame - last.frame)
        motion = expected - last.xy
        radius = self._scale * radius_px + SEARCH_GROWTH * float(length(motion))
        radius = min(radius, self._scale * WIDE_SEARCH_PX)
        nearest = expected.clip(0, self._region.extent[::-1])
        if gap > MAX_HIDDEN_FRAMES or length(nearest - expected) > radius:
            return None
        peaks, scores = silhouette.search(self.frame, expected, radius, MISSING_SCORE)
        distance = length(peaks - expected)
        is_in_flight = self._has_departed and gap <= NUM_CONFIRMATIONS
        is_predicted = is_in_flight & (distance < 2 * silhouette.radius)  # a poor match will do
        kept = ((scores > FOUND_SCORE) | is_predicted) & inside(peaks, self._region.extent)
        if kept.any() and distance[kept].min() > silhouette.radius / 2:
            rival = self._measure_rivals(peaks, scores, expected, on_track, radius)
            kept &= rival > np.minimum(
                RIVAL_RATIO * distance, distance.clip(SEARCH_PX * self._scale)
            )
        if not kept.any():
            return None
        best, *rest = np.flatnonzero(kept)[distance[kept].argsort()]
        if rest and distance[rest[0]] < RIVAL_RATIO * distance[best]:
            return None
        return _Match(self.frame, peaks[best], on_track, scores[best])

    def _measure_rivals(
        self,
        peaks: np.ndarray,
        scores: np.ndarray,
        expected: np.ndarray,
        on_track: np.ndarray,
        radius: float,
    ) -> np.ndarray:
        """Return how far (K,) the peaks (K, 2) of a search are from where look-alikes should be."""
        silhouette = self._silhouette
        last = self._matches[-1]
        # A look-alike may rest, or move with the background or with the object.
        shifts = np.array([(0, 0), on_track - last.on_track, expected - last.xy])
        reach = min(2 * radius + length(shifts).max(), 1.5 * self._scale * WIDE_SEARCH_PX)
        others, likeness = silhouette.search(last.frame, expected, reach, MISSING_SCORE)
        distance = length(peaks[:, None, None] - others[:, None] - shifts).min(2)
        explains = (likeness > scores[:, None] - MAX_SCORE_CHANGE) & (distance == distance.min(0))
        explains &= length(others - last.xy) > silhouette.radius
        return distance.min(1, initial=np.inf, where=explains)

    def _accept(self, match: _Match) -> _Match:
        """Record a match, and adapt the silhouette to it."""
        renewed = match.score < FRESH_SCORE and self._silhouette.renew(match.frame, match.xy)
        if renewed:
            self._silhouette = renewed
            match = match._replace(xy=renewed.xy)
        # A partly hidden or merged object has a biased centroid, which would bend its course.
        if renewed or match.score > FOUND_SCORE:
            self._matches.append(match)
        return match

    def _report(self, match: _Match) -> None:
        """Locate the point on the matched object."""
        silhouette = self._silhouette
        floor, growth = SIGMA_COEFFICIENTS
        offset = self._offset * silhouette.radius / self._first_radius
        spin = min(1, TURN_PER_FRAME * abs(match.frame - self.start)) * length(offset) / 2
        sigma = floor * silhouette.spacing + growth * silhouette.radius * (1 - match.score)
        self.sightings[match.frame] = Sighting(match.xy + offset, float(np.hypot(sigma, spin)))
