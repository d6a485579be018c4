"""Recognize clicks on the objects that a run has already labeled."""

from collections import Counter
from collections.abc import Sequence

from omni.preprocess.objects.clicks import Click
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["match_known_objects"]


def match_known_objects(store: Store, clicks: Sequence[Click]) -> dict[int, int]:
    """Return the run's label for each click that selects one of its objects.

    A box never does, so that it can select a part. Nor do several points in one object, which ask
    for its parts, such as a horse and its rider.

    Returns:
        The run's labels by the number of the click, from 1.

    Raises:
        OmniError: A click is outside the video or the processed region.
    """
    if store.labels is None:
        return {}
    height, width = store.region.extent
    matches = {}
    for number, click in enumerate(clicks, 1):
        xy = click.locate(store.num_frames, store.region)
        if click.is_point:
            labels = store.region.crop(store.labels_to_video_size(store.labels[click.frame]))
            matches[number] = int(labels[min(int(xy[1]), height - 1), min(int(xy[0]), width - 1)])
    counts = Counter(matches.values())
    return {
        number: label
        for number, label in matches.items()
        if 0 < label < UNKNOWN_LABEL and counts[label] == 1
    }
