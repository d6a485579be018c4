"""Measure one small object in every frame, in one direction of time.

Each frame takes the same steps, whatever the earlier ones have given:

1. The silhouette is aligned where the object is expected.
2. If it does not fit well there, it is sought nearby at any angle. If the object has vanished from
   an unchanged background, it may have been thrown or struck, and is sought far around.
3. A match counts only if no look-alike explains it: neither another match nearby, nor an object
   that was beside this one when it was last seen.
4. Failing that, it may have come out from behind something, on its former course.

Positions are in original pixels from the corner of the processed region. `_PX` constants are in
processing pixels at a 256 px short side.
"""

import math
from collections import deque
from typing import NamedTuple

import numpy as np

from omni.geometry.coords import inside, length, tolerance_scale
from omni.tracking.small_objects.matching import Match, Matcher, make_rotation
from omni.tracking.small_objects.silhouettes import MIN_CONTRAST, Silhouette

__all__ = ["Pursuit", "Sighting"]

MISSING_SCORE = 0.4
"""`Match.score` below which an object is missing."""

FOUND_SCORE = 0.7
"""Score above which a match is certain."""

FRESH_SCORE = 0.85
"""Score below which a silhouette is outdated and is renewed."""

SEARCH_PX = 12.0
"""Radius of the search around a predicted position."""

SEARCH_GROWTH = 0.3
"""Growth of the search radius per pixel of predicted motion."""

WIDE_SEARCH_PX = 72.0
"""Radius of the search for an object whose motion is unknown."""

NEAR_RADII = 2.0
"""Distance from the prediction, in radii of the object, within which a poor match will do."""

NUM_PATH_MATCHES = 3
"""Number of recent matches from which the motion is predicted. Three determine a parabola."""

NUM_CLEAR_VIEWS = 8
"""Number of good matches over which the velocity for a long occlusion is averaged."""

RIVAL_RATIO = 2.0
"""Factor by which any other explanation of a match must be farther from its prediction."""

MAX_SCORE_CHANGE = 0.3
"""Amount by which the score of a look-alike may rise between two sightings."""

UNCHANGED_FRACTION = 0.15
"""Median change of the background, in color tolerances, up to which nothing covers or shades it."""

MAX_HIDDEN_FRAMES = 12
"""Time for which an object is sought after its last sighting. Later, it must return on course."""

MAX_BRIEF_GAP_FRAMES = 3
"""Time after which its predicted position no longer vouches for a poor match."""

SIGMA_COEFFICIENTS = 0.11, 0.43
"""Sigma of a perfect match in samples, and its growth in radii per unit of the score's loss.
`scripts/calibrate_small_objects.py` fits both."""

TURN_PER_FRAME = 0.05
"""Standard deviation, in radians, of the spin that a round silhouette does not show."""

AGREEMENT_SIGMAS = 3.0
"""Distance from the track that the error of a match can explain."""

RECOVERY_PER_FRAME = 0.01
"""Rate at which the loss of score in a poor match is forgotten."""

DRIFT_RADII = 0.5
"""Standard deviation of the centroid within an object that deforms, as a fish or a sleeve does."""


class Sighting(NamedTuple):
    """The result of a pursuit in one frame.

    Attributes:
        xy: (2,) position of the point.
        jacobian: (2, 2) its derivative by the position of the query.
        sigma: Standard deviation of the position. It is infinite if the object has left its track
            and was not found, so that the position is only extrapolated.
        refutes_track: Whether the track is farther from the object than its error explains.
    """

    xy: np.ndarray
    jacobian: np.ndarray
    sigma: float
    refutes_track: bool


class _PathPoint(NamedTuple):
    """The centroid (2,) of the object in a frame, as measured and as its track predicts it."""

    frame: int
    xy: np.ndarray
    on_track: np.ndarray


class Pursuit:
    """The pursuit of one point on a small object, in one direction of time.

    Args:
        matcher: The object in the frame of the point.
        frame: Index of the frame of the point.
        xy: (2,) position of the point.

    Attributes:
        start: Frame of the point.
        frame: Latest frame that has been examined.
        sightings: Results by frame. There is none where an object that has stayed on its track is
            missing, because the track knows better whether it is occluded or has changed.
    """

    def __init__(self, matcher: Matcher, frame: int, xy: np.ndarray):
        self.start = frame
        self.frame = frame
        self.sightings: dict[int, Sighting] = {}

        self._first_matcher = matcher
        self._first = matcher.silhouette
        self._offset = xy - self._first.xy  # from the centroid to the point
        self._region = self._first.video.region
        # Converts the `_PX` constants to original pixels.
        self._scale = tolerance_scale(self._region.size) / self._region.scale

        self._matcher = matcher
        self._angle = 0.0  # of the object, relative to the current silhouette
        self._earlier_turn = 0.0  # of that silhouette, relative to the first
        self._current_offset = self._offset  # in that silhouette
        self._lowest_score = 1.0
        self._path = deque([_PathPoint(frame, self._first.xy, self._first.xy)], NUM_PATH_MATCHES)
        self._clear_views = deque(self._path, NUM_CLEAR_VIEWS)

    def advance(self, frame: int, xy: np.ndarray, jacobian: np.ndarray) -> None:
        """Examine the next frame.

        Args:
            frame: Index of the frame.
            xy: (2,) position of the track in the frame.
            jacobian: (2, 2) derivative of this position by the position of the query.
        """
        self.frame = frame
        on_track = xy - jacobian @ self._offset
        match = self._find_returned(on_track) or self._find(on_track) or self._find_on_course()
        if match is not None:
            self.sightings[frame] = self._describe(self._adapt(match, on_track), xy, on_track)
        elif self._has_own_path:
            expected = self._extrapolate() + self._offset
            self.sightings[frame] = Sighting(expected, np.eye(2), math.inf, refutes_track=True)

    @property
    def _silhouette(self) -> Silhouette:
        return self._matcher.silhouette

    @property
    def _next_frame(self) -> int | None:
        following = self.frame + (1 if self.frame > self.start else -1)
        return following if 0 <= following < self._first.video.num_frames else None

    @property
    def _has_own_path(self) -> bool:
        """Whether the object was off its track when it was last seen."""
        last = self._path[-1]
        return math.dist(last.xy, last.on_track) > self._silhouette.radius + 2 * self._drift

    @property
    def _is_steady(self) -> bool:
        """Whether the object's last two steps were about the same."""
        if len(self._path) < NUM_PATH_MATCHES:
            return False
        first, middle, last = (point.xy for point in self._path)
        return math.dist(last - middle, middle - first) < self._silhouette.radius / 2

    @property
    def _drift(self) -> float:
        """Standard deviation of the centroid within an object whose silhouette has changed."""
        change = min(1, (1 - self._lowest_score) / (1 - FRESH_SCORE))
        return DRIFT_RADII * self._silhouette.radius * change**2

    def _find(self, on_track: np.ndarray) -> Match | None:
        """Return the object in the current frame, given the centroid (2,) on its track."""
        last = self._path[-1]
        gap = abs(self.frame - last.frame)
        radius = self._silhouette.radius
        with_track = last.xy + on_track - last.on_track
        expected = self._extrapolate() if self._has_own_path else with_track

        # In a row of look-alikes, a track that leaves the object's course has slipped to the next.
        predictions = [expected]
        if gap == 1 and self._is_steady:
            on_course = self._extrapolate()
            if math.dist(on_course, expected) > NEAR_RADII * radius:
                predictions = [on_course, expected]
        for xy in predictions:
            aligned = self._matcher.align(self.frame, xy, self._angle)
            is_in_place = math.dist(aligned.xy, xy) < radius / (1 if gap == 1 else 2)
            if is_in_place and aligned.score > FOUND_SCORE:
                return aligned

        is_leaving = not inside(expected + [[radius], [-radius]], self._region.extent).all()
        if gap > MAX_HIDDEN_FRAMES or (is_leaving and not self._has_own_path):
            return None

        # If its surroundings have changed too, the object is rather covered than gone. Flow may
        # have dragged the track a part of the way as the object set off.
        was_resting = math.dist(self._path[0].xy, last.xy) < radius
        places = [with_track, last.xy] if was_resting or self._has_own_path else [with_track]
        is_in_open = gap <= MAX_BRIEF_GAP_FRAMES and any(map(self._is_open, places))
        if not (is_in_open or self._has_own_path):
            return None
        if len(self._path) > 1:
            expected = self._extrapolate()
        match = self._search(expected, on_track, SEARCH_PX)
        if match is None and is_in_open:
            match = self._search(last.xy, on_track, WIDE_SEARCH_PX)
            if match is not None and self._is_bystander(match, (with_track - last.xy) / gap):
                return None
        if match is None or self._is_on_occluder(match):
            return None
        if math.dist(match.xy, expected) < NEAR_RADII * radius:
            return match

        if not (self._has_own_path or self._is_credible_leap(match)):
            return None
        self._path = deque([last], NUM_PATH_MATCHES)  # its earlier motion no longer applies
        return match

    def _find_returned(self, on_track: np.ndarray) -> Match | None:
        """Return the object if it is back on its track after one frame, as after a tap."""
        if not self._has_own_path or self._is_steady:
            return None
        before = self._path[-2]
        tolerance = self._silhouette.radius / 2
        if abs(self.frame - before.frame) > 2 or math.dist(before.xy, before.on_track) > tolerance:
            return None
        match = self._matcher.align(self.frame, on_track, self._angle)
        is_back = match.score > FRESH_SCORE and math.dist(match.xy, on_track) < tolerance
        return match if is_back else None

    def _find_on_course(self) -> Match | None:
        """Return the object if it reappears, after any time, where its last clear views lead."""
        first, last = self._clear_views[0], self._clear_views[-1]
        velocity = (last.xy - first.xy) / max(1, abs(last.frame - first.frame))
        expected = last.xy + abs(self.frame - last.frame) * velocity
        match = self._matcher.align(self.frame, expected, self._angle)
        if match.score < FRESH_SCORE or math.dist(match.xy, expected) > self._silhouette.radius:
            return None
        has_moved = math.dist(match.xy, last.xy) > NEAR_RADII * self._silhouette.radius
        if has_moved and self._is_seen(last.frame, match):
            return None
        self._path = deque([last], NUM_PATH_MATCHES)  # half-covered views have bent the path
        return match

    def _is_on_occluder(self, match: Match) -> bool:
        """Return whether a poor match is rather a spot on something that has covered the object."""
        if match.score > FOUND_SCORE:
            return False
        last = self._path[-1]
        before = np.median(self._silhouette.read_background(last.frame, last.xy), 0)
        now = np.median(self._silhouette.read_background(self.frame, match.xy), 0)
        return math.dist(before, now) > MIN_CONTRAST

    def _is_bystander(self, match: Match, drift: np.ndarray) -> bool:
        """Return whether a far match rests, or drifts (2,) with the track, instead of flying."""
        following = self._next_frame
        if following is None:
            return self._is_seen(self._path[-1].frame, match)
        drifted = match._replace(xy=match.xy + drift)
        return self._is_seen(following, match) or self._is_seen(following, drifted)

    def _is_seen(self, frame: int, match: Match) -> bool:
        """Return whether another frame shows such an object in the place of a match."""
        return self._matcher.align(frame, match.xy, match.angle).score > MISSING_SCORE

    def _is_credible_leap(self, match: Match) -> bool:
        """Return whether a far match is the object, and not one glint lighting up after another."""
        if match.score > FRESH_SCORE:
            return True
        if self._lowest_score < FRESH_SCORE:
            return False

        # A struck ball is blurred, but the next frame shows it flying on.
        last = self._path[-1]
        following = self._next_frame
        velocity = (match.xy - last.xy) / abs(self.frame - last.frame)
        if following is None:
            return False
        radius = self._scale * SEARCH_PX + SEARCH_GROWTH * math.hypot(*velocity)
        found = self._list_matches(following, match.xy + velocity, radius)
        return any(other.score > FOUND_SCORE for other in found)

    def _is_open(self, xy: np.ndarray) -> bool:
        """Return whether a position (2,) has the surroundings in which the object was last seen."""
        last = self._path[-1]
        before = self._silhouette.read_background(last.frame, last.xy)
        now = self._silhouette.read_background(self.frame, xy)
        changes = np.sort(np.linalg.norm(now - before, axis=1))
        limit = UNCHANGED_FRACTION * self._silhouette.palette.tolerances.max()
        return bool(changes[len(changes) // 2] < limit and inside(xy, self._region.extent))

    def _extrapolate(self) -> np.ndarray:
        """Extrapolate the centroid (2,) to the current frame along a parabola, as in flight."""
        times = [abs(point.frame - self.start) for point in self._path]
        xy = np.array([point.xy for point in self._path])
        now = min(abs(self.frame - self.start), times[-1] + MAX_HIDDEN_FRAMES)

        # Newton's divided differences. With only two matches, the parabola is a line.
        velocity = np.diff(xy, axis=0) / np.diff(times)[:, None]
        half_acceleration = (velocity[-1] - velocity[0]) / (times[-1] - times[0])
        match_noise = self._silhouette.radius / 8
        half_acceleration *= length(half_acceleration) > match_noise
        return xy[-1] + (now - times[-1]) * (velocity[-1] + (now - times[-2]) * half_acceleration)

    def _search(self, expected: np.ndarray, on_track: np.ndarray, radius_px: float) -> Match | None:
        """Return the match around an expected centroid (2,), unless it is missing or ambiguous."""
        last = self._path[-1]
        radius = self._scale * radius_px + SEARCH_GROWTH * math.dist(expected, last.xy)
        radius = min(radius, self._scale * WIDE_SEARCH_PX)
        matches = self._list_matches(self.frame, expected, radius)
        if not matches:
            return None

        xy = np.array([match.xy for match in matches])
        scores = np.array([match.score for match in matches])
        distance = length(xy - expected)
        is_recent = abs(self.frame - last.frame) <= MAX_BRIEF_GAP_FRAMES
        is_predicted = is_recent & (distance < NEAR_RADII * self._silhouette.radius)
        plausible = (scores > FOUND_SCORE) | is_predicted

        # Unless a match lies right at the prediction, look-alikes must be ruled out.
        if plausible.any() and distance[plausible].min() > self._silhouette.radius / 2:
            # A look-alike may be static, or move with the background or with the object.
            shifts = np.array([(0, 0), on_track - last.on_track, expected - last.xy])
            reach = min(2 * radius + length(shifts).max(), 1.5 * self._scale * WIDE_SEARCH_PX)
            required = np.minimum(RIVAL_RATIO * distance, distance.clip(SEARCH_PX * self._scale))
            for rival in self._list_matches(last.frame, expected, reach):
                if math.dist(rival.xy, last.xy) > self._silhouette.radius:
                    gaps = length(xy[:, None] - rival.xy - shifts).min(1)
                    is_similar = rival.score > scores - MAX_SCORE_CHANGE
                    is_explained = (gaps == gaps.min()) & (gaps <= required)
                    if gaps.min() > self._silhouette.radius:  # it has left its place too
                        is_explained |= RIVAL_RATIO * gaps < distance
                    plausible &= ~(is_similar & is_explained)
        if not plausible.any():
            return None

        best, *runners_up = np.flatnonzero(plausible)[distance[plausible].argsort()]
        if runners_up and distance[runners_up[0]] < RIVAL_RATIO * distance[best]:
            return None
        return matches[best]

    def _list_matches(self, frame: int, xy: np.ndarray, radius: float) -> list[Match]:
        """List what could be the object within a distance of a position (2,)."""
        matches = self._matcher.search(frame, xy, self._angle, radius)
        return [m for m in matches if m.score > MISSING_SCORE and inside(m.xy, self._region.extent)]

    def _adapt(self, match: Match, on_track: np.ndarray) -> Match:
        """Adapt the silhouette and the path to a match, and return it with its final centroid."""
        self._lowest_score = min(self._lowest_score + RECOVERY_PER_FRAME, match.score)
        if match.score < FRESH_SCORE:
            match = self._return_to_first(match) or self._renew(match) or match
        self._angle = match.angle
        self._path.append(_PathPoint(self.frame, match.xy, on_track))
        if match.score > FRESH_SCORE:
            self._clear_views.append(self._path[-1])
        return match

    def _return_to_first(self, match: Match) -> Match | None:
        """Use the first silhouette again if it fits, which ends the drift of the renewed ones."""
        if self._matcher is self._first_matcher:
            return None
        radius = self._first.radius
        turn = self._earlier_turn + match.angle
        for found in self._first_matcher.search(self.frame, match.xy, turn, radius):
            if (
                found.score > max(match.score, FOUND_SCORE)
                and math.dist(found.xy, match.xy) < radius
            ):
                self._matcher = self._first_matcher
                self._earlier_turn = 0.0
                self._current_offset = self._offset
                return found
        return None

    def _renew(self, match: Match) -> Match | None:
        """Segment the object again, unless it is partly occluded or touches another."""
        renewed = self._silhouette.renew(self.frame, match.xy)
        if renewed is None:
            return None
        growth = renewed.radius / self._silhouette.radius
        self._current_offset = growth * self._matcher.transform(self._current_offset, match)
        self._matcher = Matcher(renewed)
        self._earlier_turn += match.angle
        return match._replace(xy=renewed.xy, angle=0.0, bend=0.0)

    def _estimate_sigma(self, match: Match) -> float:
        floor, growth = SIGMA_COEFFICIENTS
        silhouette = self._silhouette
        return floor * silhouette.spacing + growth * silhouette.radius * (1 - match.score)

    def _describe(self, match: Match, track_xy: np.ndarray, on_track: np.ndarray) -> Sighting:
        """Return the sighting on a match, given the point and centroid on the track."""
        turn = self._earlier_turn + self._angle
        jacobian = make_rotation(turn) * self._silhouette.radius / self._first.radius
        offset = self._matcher.transform(self._current_offset, match)
        lever = math.hypot(*offset)
        xy = match.xy + offset

        # Errors of the angle and of the scale grow with the distance from the centroid.
        sigma = math.hypot(self._estimate_sigma(match), self._drift)
        sigma *= math.hypot(1, lever / self._silhouette.radius)
        limit = AGREEMENT_SIGMAS * sigma
        distance = math.dist(xy, track_xy)
        if self._matcher.shows_turn:
            return Sighting(xy, jacobian, sigma, distance > limit)

        # Only the track may know how a disk has turned, so it suffices if their centroids agree.
        distance = min(distance, math.dist(match.xy, on_track))
        spin = min(1, TURN_PER_FRAME * abs(self.frame - self.start))
        with_spin = math.hypot(sigma, spin * lever / 2)
        return Sighting(xy, jacobian, with_spin, distance > limit)
