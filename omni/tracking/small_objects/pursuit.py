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

MISSING_SCORE = 0.4
"""`Silhouette.score` below which an object is missing."""

FOUND_SCORE = 0.7
"""Score above which a match is certain."""

FRESH_SCORE = 0.85
"""Score below which a silhouette is outdated and is renewed."""

SEARCH_PX = 8.0
"""Radius of the search around a predicted position."""

SEARCH_GROWTH = 0.3
"""Growth of the search radius per pixel of predicted motion."""

WIDE_SEARCH_PX = 72.0
"""Radius of the search for an object whose motion is unknown."""

MAX_RIVAL_SEARCH_FACTOR = 1.5
"""Largest radius of the search for look-alikes, relative to `WIDE_SEARCH_PX`."""

NUM_PATH_MATCHES = 3
"""Number of recent matches from which the motion is predicted. Three determine a parabola."""

RIVAL_RATIO = 2.0
"""Factor by which any other explanation of a match must be farther from its prediction."""

MAX_SCORE_CHANGE = 0.3
"""Amount by which the score of a look-alike may rise between two sightings."""

UNCHANGED_FRACTION = 0.15
"""Median change of the background, in color tolerances, up to which nothing covers or shades it."""

NUM_CONFIRMATIONS = 3
"""Number of matches in a row after which an object has departed."""

DEPARTURE_RADII = 2.0
"""Distance from the track that a departure requires, in radii of the object. One radius suffices
if only the background remains on the track."""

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
    """The result of a pursuit in one frame, which replaces the track there.

    Attributes:
        xy: (2,) position of the point.
        sigma: Standard deviation of the position; undefined if `lost`.
        lost: Whether the object was not found, so that the position is only extrapolated.
    """

    xy: np.ndarray
    sigma: float = np.nan
    lost: bool = False


class _Match(NamedTuple):
    """The object in one frame.

    Attributes:
        frame: Index of the frame.
        xy: (2,) centroid of the object.
        on_track: (2,) centroid that the track predicts.
        score: `Silhouette.score` at `xy`; undefined if `is_assumed`.
        is_assumed: Whether `xy` is only assumed to equal `on_track`, which saves a search.
    """

    frame: int
    xy: np.ndarray
    on_track: np.ndarray
    score: float = np.nan
    is_assumed: bool = False


class Pursuit:
    """The pursuit of one point on a small object, in one direction of time.

    Args:
        silhouette: The object in the frame of the point.
        frame: Index of the frame of the point.
        xy: (2,) position of the point.

    Attributes:
        start: Frame of the point.
        frame: Latest frame that has been examined.
        sightings: Replacements for the track, by frame. Empty while the object stays on the track.
    """

    def __init__(self, silhouette: Silhouette, frame: int, xy: np.ndarray):
        self.start = frame
        self.frame = frame
        self.sightings: dict[int, Sighting] = {}

        self._silhouette = silhouette
        self._offset = xy - silhouette.xy  # from the centroid to the point
        self._first_radius = silhouette.radius
        self._region = silhouette.video.region
        # Converts the `_PX` constants to original pixels.
        self._scale = tolerance_scale(self._region.size) / self._region.scale

        self._last_on_track = _Match(frame, xy=silhouette.xy, on_track=silhouette.xy, score=1)
        # The latest reliable matches, which predict the motion.
        self._path = deque([self._last_on_track], maxlen=NUM_PATH_MATCHES)
        # The matches that become sightings if the object turns out to have departed.
        self._unreported: deque[_Match] = deque(maxlen=MAX_REVISED_FRAMES)
        self._confirmations = 0  # matches off the track since the last one on it
        self._left_background = False  # whether the track has shown only background since then
        self._has_departed = False

    def advance(self, frame: int, xy: np.ndarray, jacobian: np.ndarray) -> None:
        """Examine the next frame. This may also add sightings in earlier frames.

        Args:
            frame: Index of the frame.
            xy: (2,) position of the track in the frame.
            jacobian: (2, 2) derivative of this position by the position of the query.
        """
        self.frame = frame
        on_track = xy - jacobian @ self._offset
        if self._has_departed:
            self._follow(on_track)
        else:
            self._watch(on_track)

    def settle(self) -> None:
        """Finish a window, so that later calls of `advance` do not revise its frames."""
        may_be_departing = self._confirmations > 0 and not self._has_departed
        if may_be_departing and self._unreported:
            self.sightings |= self._look_ahead()
        self._unreported.clear()

    def _watch(self, on_track: np.ndarray) -> None:
        """Check whether the object is still at the centroid (2,) that its track predicts."""
        # Once the object is off its track, whatever arrives there may be a look-alike.
        match = self._search_off_track(on_track) if self._confirmations else None
        is_apart = match is not None and length(match.xy - on_track) > self._silhouette.radius
        if not is_apart:
            score = self._silhouette.score(self.frame, on_track)
            if score >= MISSING_SCORE:
                self._record_on_track(on_track, score)
                return

        match = match or self._search_off_track(on_track)
        if match is None:
            self._unreported.clear()
        else:
            self._record_off_track(match)

    def _follow(self, on_track: np.ndarray) -> None:
        """Add the sighting of a departed object in the current frame."""
        expected = self._predict()
        match = self._search(expected, on_track)
        if match is None:
            self.sightings[self.frame] = Sighting(expected + self._offset, lost=True)
        else:
            self._report(self._accept(match))

    def _record_on_track(self, on_track: np.ndarray, score: float) -> None:
        """Record that the object is on its track, and drop any evidence of a departure."""
        if score < FRESH_SCORE and self.frame % WATCH_RENEWAL_INTERVAL == 0:
            self._silhouette = self._silhouette.renew(self.frame, on_track) or self._silhouette

        match = _Match(self.frame, xy=on_track, on_track=on_track, is_assumed=True)
        self._last_on_track = match
        self._path.append(match)
        self._unreported.append(match)
        self._confirmations = 0
        self._left_background = False

    def _record_off_track(self, match: _Match) -> None:
        """Record a match off the track. If it confirms a departure, report the recent matches."""
        self._unreported.append(self._accept(match))
        self._confirmations += 1
        self._left_background = self._left_background or self._has_vanished(match.on_track)

        if self._is_departure(match):
            self._has_departed = True
            for recent in self._unreported:
                located = self._pinpoint(recent)
                if not located.is_assumed:
                    self._report(located)

    def _look_ahead(self) -> dict[int, Sighting]:
        """Return sightings for the unreported matches, if the next frames confirm a departure.

        The track is not known beyond the window, so a copy of the pursuit extrapolates it.
        """
        pending_frames = [match.frame for match in self._unreported]
        scout = copy.copy(self)
        scout._path = self._path.copy()
        scout._unreported = self._unreported.copy()
        scout.sightings = {}

        *_, before, last = self._path
        step = last.frame - before.frame
        velocity = last.on_track - before.on_track
        no_offset = np.zeros((2, 2))  # as a Jacobian, because the positions are already centroids
        for count in range(1, 2 * NUM_CONFIRMATIONS):
            frame = last.frame + count * step
            if 0 <= frame < self._silhouette.video.num_frames:
                scout.advance(frame, last.on_track + count * velocity, no_offset)
        return {t: scout.sightings[t] for t in pending_frames if t in scout.sightings}

    def _is_departure(self, match: _Match) -> bool:
        """Return whether the object has left, unlike a highlight that merely shifts."""
        radii = float(length(match.xy - match.on_track)) / self._silhouette.radius
        has_left = self._left_background and radii > 1
        if self._confirmations < NUM_CONFIRMATIONS:
            # At either end of the video, no more confirmations can come.
            return has_left and match.frame in (0, self._silhouette.video.num_frames - 1)
        return has_left or radii > DEPARTURE_RADII

    def _pinpoint(self, match: _Match) -> _Match:
        """Replace an assumed match by a measured one, if the silhouette matches well nearby."""
        if not match.is_assumed:
            return match
        silhouette = self._silhouette
        peaks, scores = silhouette.search(match.frame, match.xy, silhouette.radius, FOUND_SCORE)
        if not len(peaks):
            return match
        return match._replace(xy=peaks[scores.argmax()], score=scores.max(), is_assumed=False)

    def _has_vanished(self, xy: np.ndarray) -> bool:
        """Return whether a position (2,) shows the former background without the object."""
        if not inside(xy, self._region.extent):
            return False

        silhouette = self._silhouette
        before = silhouette.read_background(self._last_on_track.frame, self._last_on_track.xy)
        now = silhouette.read_background(self.frame, xy)
        changes = np.linalg.norm(now - before, axis=1)
        median_change = np.sort(changes)[len(changes) // 2]
        is_unchanged = median_change < UNCHANGED_FRACTION * silhouette.tolerance
        return is_unchanged and not silhouette.is_blurred_at(self.frame, xy)

    def _search_off_track(self, on_track: np.ndarray) -> _Match | None:
        """Find an object that has not departed so far, if it was seen in the previous frame."""
        *earlier, last = self._path
        if abs(self.frame - last.frame) > 1:
            return None
        last = self._pinpoint(last)
        if last.is_assumed:
            return None  # it was fading, or being covered

        self._path = deque([*map(self._pinpoint, earlier), last], maxlen=NUM_PATH_MATCHES)
        expected = self._predict() if earlier else on_track
        match = self._search(expected, on_track)
        if match is not None or self._confirmations:
            return match

        # An object that has vanished without being covered may have been thrown or struck.
        if not (self._has_vanished(on_track) or self._has_vanished(last.xy)):
            return None
        match = self._search(last.xy, on_track, WIDE_SEARCH_PX)
        if match is not None:
            # Its earlier motion then says nothing about the next.
            self._path = deque([last], maxlen=NUM_PATH_MATCHES)
        return match

    def _predict(self) -> np.ndarray:
        """Extrapolate the centroid (2,) to the current frame along a parabola, as in flight."""
        times = [abs(match.frame - self.start) for match in self._path]
        xy = np.array([match.xy for match in self._path])
        now = min(abs(self.frame - self.start), times[-1] + MAX_HIDDEN_FRAMES)

        # Newton's divided differences. With only two matches, the parabola is a line.
        velocity = np.diff(xy, axis=0) / np.diff(times)[:, None]
        half_acceleration = (velocity[-1] - velocity[0]) / (times[-1] - times[0])
        match_noise = self._silhouette.radius / 8
        half_acceleration *= length(half_acceleration) > match_noise
        return xy[-1] + (now - times[-1]) * (velocity[-1] + (now - times[-2]) * half_acceleration)

    def _search(
        self, expected: np.ndarray, on_track: np.ndarray, radius_px: float = SEARCH_PX
    ) -> _Match | None:
        """Return the match around an expected centroid (2,), unless it is missing or ambiguous."""
        silhouette = self._silhouette
        last = self._path[-1]
        gap = abs(self.frame - last.frame)
        radius = self._scale * radius_px + SEARCH_GROWTH * float(length(expected - last.xy))
        radius = min(radius, self._scale * WIDE_SEARCH_PX)
        nearest_in_frame = expected.clip(0, self._region.extent[::-1])
        if gap > MAX_HIDDEN_FRAMES or length(nearest_in_frame - expected) > radius:
            return None

        peaks, scores = silhouette.search(self.frame, expected, radius, MISSING_SCORE)
        distance = length(peaks - expected)
        is_in_flight = self._has_departed and gap <= NUM_CONFIRMATIONS
        is_predicted = is_in_flight & (distance < 2 * silhouette.radius)  # a poor match will do
        plausible = ((scores > FOUND_SCORE) | is_predicted) & inside(peaks, self._region.extent)

        # Unless a peak lies right at the prediction, look-alikes must be ruled out.
        if plausible.any() and distance[plausible].min() > silhouette.radius / 2:
            rival_distance = self._measure_rivals(peaks, scores, expected, on_track, radius)
            required = np.minimum(RIVAL_RATIO * distance, distance.clip(SEARCH_PX * self._scale))
            plausible &= rival_distance > required
        if not plausible.any():
            return None

        best, *runners_up = np.flatnonzero(plausible)[distance[plausible].argsort()]
        if runners_up and distance[runners_up[0]] < RIVAL_RATIO * distance[best]:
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
        """Return the distance (K,) of each peak from the predicted position of a look-alike.

        Look-alikes are sought in the frame of the last match. The distance is infinite if none of
        them explains the peak.

        Args:
            peaks: (K, 2) peaks of a search in the current frame.
            scores: (K,) scores of the peaks.
            expected: (2,) center of the search.
            on_track: (2,) centroid that the track predicts.
            radius: Radius of the search.
        """
        silhouette = self._silhouette
        last = self._path[-1]
        # A look-alike may be static, or move with the background or with the object.
        shifts = np.array([(0, 0), on_track - last.on_track, expected - last.xy])
        max_reach = MAX_RIVAL_SEARCH_FACTOR * self._scale * WIDE_SEARCH_PX
        reach = min(2 * radius + length(shifts).max(), max_reach)
        rivals, rival_scores = silhouette.search(last.frame, expected, reach, MISSING_SCORE)

        distance = length(peaks[:, None, None] - rivals[:, None] - shifts).min(2)  # (K, rivals)
        is_similar = rival_scores > scores[:, None] - MAX_SCORE_CHANGE
        is_nearest_peak = distance == distance.min(0)
        is_other_object = length(rivals - last.xy) > silhouette.radius
        explains = is_similar & is_nearest_peak & is_other_object
        return distance.min(1, initial=np.inf, where=explains)

    def _accept(self, match: _Match) -> _Match:
        """Adapt the silhouette and the path to a match, and return it with its final centroid."""
        # A partly occluded or merged object has a biased centroid, which would bend its path.
        is_reliable = match.score > FOUND_SCORE
        if match.score < FRESH_SCORE:
            renewed = self._silhouette.renew(match.frame, match.xy)
            if renewed is not None:
                self._silhouette = renewed
                match = match._replace(xy=renewed.xy)
                is_reliable = True

        if is_reliable:
            self._path.append(match)
        return match

    def _report(self, match: _Match) -> None:
        """Add the sighting of the point on a matched object."""
        silhouette = self._silhouette
        offset = self._offset * silhouette.radius / self._first_radius

        floor, growth = SIGMA_COEFFICIENTS
        match_sigma = floor * silhouette.spacing + growth * silhouette.radius * (1 - match.score)
        # A silhouette shows no spin, which moves a point that is off the centroid.
        spin_angle = min(1, TURN_PER_FRAME * abs(match.frame - self.start))
        spin_sigma = spin_angle * length(offset) / 2
        sigma = float(np.hypot(match_sigma, spin_sigma))
        self.sightings[match.frame] = Sighting(match.xy + offset, sigma)
