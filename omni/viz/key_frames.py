"""What lies around a point in the frames that explain its track, side by side."""

from collections.abc import Iterable

import cv2
import numpy as np

from omni.tracking.explanation import Explanation
from omni.viz.images import draw_label

__all__ = ["draw_key_frames"]

MAX_COLUMNS, MAX_ROWS = 5, 3
"""Crops in a row, and rows at most."""

CROP_FRACTION, TILE_SIZE_PX = 0.2, 256
"""Side of what a crop shows, short sides of the picture, and of the crop, pixels."""

VISIBLE_COLOR, OCCLUDED_COLOR = (80, 220, 110), (235, 70, 60)
"""Colours of the frame around a crop."""


def draw_key_frames(explanation: Explanation, pictures: Iterable[np.ndarray]) -> np.ndarray:
    """Crops (h, w, 3) uint8 of the frames that matter, the query's with a double ring.

    Each says its frame and what the track follows; it is framed green where the point is visible,
    red where it is hidden.

    Args:
        explanation: of a track.
        pictures: all frames of the video (H, W, 3) uint8.
    """
    track, chosen = explanation.track, explanation.select_key_frames(MAX_COLUMNS * MAX_ROWS)
    query, crops = round(float(track.query_points[0, 0])), []
    for t, picture in enumerate(pictures):
        if t in chosen:
            text = f"{track.timeline.numbers[t]:g} {explanation.source[t]}"
            color = VISIBLE_COLOR if track.visible[0, t] else OCCLUDED_COLOR
            crops.append(_draw_tile(picture, track.tracks[0, t], text, color, t == query))
    crops += [np.zeros_like(crops[0])] * (-len(crops) % min(MAX_COLUMNS, len(crops)))
    rows = [crops[k : k + MAX_COLUMNS] for k in range(0, len(crops), MAX_COLUMNS)]
    return np.concatenate([np.concatenate(row, axis=1) for row in rows])


def _draw_tile(
    picture: np.ndarray, xy: np.ndarray, text: str, color: tuple[int, int, int], is_query: bool
) -> np.ndarray:
    """What lies around a point; beyond the border the picture is black."""
    scale = TILE_SIZE_PX / (CROP_FRACTION * min(picture.shape[:2]))
    middle = TILE_SIZE_PX / 2 - 0.5
    shift = middle - scale * (xy - 0.5)
    matrix = np.array([[scale, 0, shift[0]], [0, scale, shift[1]]])
    crop = cv2.warpAffine(picture, matrix, (TILE_SIZE_PX, TILE_SIZE_PX), flags=cv2.INTER_CUBIC)
    for radius in (8, 13)[: 1 + is_query]:
        for thickness, ring in ((4, (0, 0, 0)), (2, (255, 255, 255))):
            cv2.circle(
                crop, (TILE_SIZE_PX // 2, TILE_SIZE_PX // 2), radius, ring, thickness, cv2.LINE_AA
            )
    crop = draw_label(crop, text)
    cv2.rectangle(crop, (1, 1), (TILE_SIZE_PX - 2, TILE_SIZE_PX - 2), color, 3)
    return crop
