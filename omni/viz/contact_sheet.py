"""Draw a contact sheet of a tracked point in its notable frames."""

from collections.abc import Iterable

import cv2
import numpy as np

from omni.tracking.edits.explanation import Explanation
from omni.viz.images import draw_label

__all__ = ["draw_contact_sheet"]

MAX_COLUMNS = 5
"""Maximum number of crops in a row."""


MAX_ROWS = 3
"""Maximum number of rows of crops."""


CROP_FRACTION = 0.2
"""Side length of a crop as a fraction of the short side of the frame."""

TILE_SIZE_PX = 256
"""Side length of a crop in the contact sheet."""

VISIBLE_COLOR = (80, 220, 110)
"""RGB color of the border of a crop in which the point is visible."""


OCCLUDED_COLOR = (235, 70, 60)
"""RGB color of the border of a crop in which the point is not visible."""


def draw_contact_sheet(explanation: Explanation, frames: Iterable[np.ndarray]) -> np.ndarray:
    """Draw a grid of crops around a tracked point.

    Each crop is labeled with its frame number and the source of the prediction. Its border is green
    if the point is visible and red if it is occluded. A double ring marks the query frame.

    Args:
        explanation: Per-frame diagnostics of one track.
        frames: All (H, W, 3) uint8 RGB frames of the video.

    Returns:
        (h, w, 3) uint8 RGB image.
    """
    track = explanation.track
    chosen = explanation.select_notable_frames(MAX_COLUMNS * MAX_ROWS)
    query = round(float(track.query_points[0, 0]))
    crops = []
    for t, frame in enumerate(frames):
        if t in chosen:
            text = f"{track.timeline.numbers[t]:g} {explanation.source[t]}"
            color = VISIBLE_COLOR if track.visible[0, t] else OCCLUDED_COLOR
            crops.append(_draw_tile(frame, track.tracks[0, t], text, color, t == query))
    crops += [np.zeros_like(crops[0])] * (-len(crops) % min(MAX_COLUMNS, len(crops)))
    rows = [crops[k : k + MAX_COLUMNS] for k in range(0, len(crops), MAX_COLUMNS)]
    return np.concatenate([np.concatenate(row, axis=1) for row in rows])


def _draw_tile(
    frame: np.ndarray, xy: np.ndarray, text: str, color: tuple[int, int, int], is_query: bool
) -> np.ndarray:
    """Draw a labeled crop centered on `xy`, padded with black outside the frame."""
    scale = TILE_SIZE_PX / (CROP_FRACTION * min(frame.shape[:2]))
    center = TILE_SIZE_PX / 2 - 0.5
    shift = center - scale * (xy - 0.5)
    matrix = np.array([[scale, 0, shift[0]], [0, scale, shift[1]]])
    crop = cv2.warpAffine(frame, matrix, (TILE_SIZE_PX, TILE_SIZE_PX), flags=cv2.INTER_CUBIC)
    radii = [8, 13] if is_query else [8]
    for radius in radii:
        for thickness, ring in ((4, (0, 0, 0)), (2, (255, 255, 255))):
            cv2.circle(
                crop, (TILE_SIZE_PX // 2, TILE_SIZE_PX // 2), radius, ring, thickness, cv2.LINE_AA
            )
    crop = draw_label(crop, text)
    cv2.rectangle(crop, (1, 1), (TILE_SIZE_PX - 2, TILE_SIZE_PX - 2), color, 3)
    return crop
