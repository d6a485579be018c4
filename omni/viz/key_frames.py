"""What lies around a point in the frames that explain its track, side by side."""

from collections.abc import Iterable

import cv2
import numpy as np

from omni.tracking.explanation import Explanation
from omni.viz.images import draw_label

__all__ = ["draw_moments"]

ACROSS, ROWS = 5, 3
"""Crops in a row, and rows at most."""

SHARE, SIDE = 0.2, 256
"""Side of what a crop shows, short sides of the picture, and of the crop, pixels."""

VISIBLE, HIDDEN = (80, 220, 110), (235, 70, 60)
"""Colours of the frame around a crop."""


def draw_moments(explanation: Explanation, pictures: Iterable[np.ndarray]) -> np.ndarray:
    """Crops (h, w, 3) uint8 of the frames that matter, the query's with a double ring.

    Each says its frame and what the track follows; it is framed green where the point is visible,
    red where it is hidden.

    Args:
        explanation: of a track.
        pictures: all frames of the video (H, W, 3) uint8.
    """
    track, chosen = explanation.track, explanation.moments(ACROSS * ROWS)
    query, crops = round(float(track.query_points[0, 0])), []
    for t, picture in enumerate(pictures):
        if t in chosen:
            text = f"{track.timeline.numbers[t]:g} {explanation.followed[t]}"
            color = VISIBLE if track.visible[0, t] else HIDDEN
            crops.append(_crop(picture, track.tracks[0, t], text, color, t == query))
    crops += [np.zeros_like(crops[0])] * (-len(crops) % min(ACROSS, len(crops)))
    rows = [crops[k : k + ACROSS] for k in range(0, len(crops), ACROSS)]
    return np.concatenate([np.concatenate(row, axis=1) for row in rows])


def _crop(
    picture: np.ndarray, xy: np.ndarray, text: str, color: tuple[int, int, int], is_query: bool
) -> np.ndarray:
    """What lies around a point; beyond the border the picture is black."""
    scale = SIDE / (SHARE * min(picture.shape[:2]))
    middle = SIDE / 2 - 0.5
    shift = middle - scale * (xy - 0.5)
    matrix = np.array([[scale, 0, shift[0]], [0, scale, shift[1]]])
    crop = cv2.warpAffine(picture, matrix, (SIDE, SIDE), flags=cv2.INTER_CUBIC)
    for radius in (8, 13)[: 1 + is_query]:
        for thickness, ring in ((4, (0, 0, 0)), (2, (255, 255, 255))):
            cv2.circle(crop, (SIDE // 2, SIDE // 2), radius, ring, thickness, cv2.LINE_AA)
    crop = draw_label(crop, text)
    cv2.rectangle(crop, (1, 1), (SIDE - 2, SIDE - 2), color, 3)
    return crop
