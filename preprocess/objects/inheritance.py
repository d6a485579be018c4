"""The objects that one span of a long video passes on to the next, so that they keep their labels.

An object is grouped in the span in which it is first found, and stays as it is from then on.
"""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from omni.preprocess.objects.regions import FrameMask
from omni.preprocess.objects.segmenter import Segmenter
from omni.storage.partial import PartialStage
from omni.storage.results import ArrayFile
from omni.storage.store import UNKNOWN_LABEL, Store

__all__ = ["Heir", "Inheritance", "attach_bequests", "bequeath", "inherit", "list_free_labels"]


class Heir(NamedTuple):
    """An object, or a part of one, at an end of a span.

    Attributes:
        label: Label of the object; 0 for a part that belongs to none.
        anchor: A mask that shows all of it.
        latest: Its mask nearest to that end.
        hidden_windows: Number of windows for which it has been hidden.
    """

    label: int
    anchor: FrameMask
    latest: FrameMask
    hidden_windows: int = 0


@dataclass(frozen=True)
class Inheritance:
    """The state with which the labeling of a span starts.

    Attributes:
        heirs: By the label of a part, or else of a given object.
        next_label: The label that follows the latest new one.
        is_backward: Whether they enter at the span's last frame, instead of its first.
    """

    heirs: dict[int, Heir] = field(default_factory=dict)
    next_label: int = 1
    is_backward: bool = False


def list_free_labels(first: int, taken: Collection[int]) -> list[int]:
    """List the labels for new objects. Those of a long video start again after the last.

    >>> list_free_labels(253, [1])[:3]
    [253, 254, 2]
    """
    return [k for k in (*range(first, UNKNOWN_LABEL), *range(1, first)) if k not in taken]


def bequeath(
    store: Store,
    stage: PartialStage,
    frames: np.ndarray,
    heirs: Mapping[int, Heir],
    next_label: int = 1,
    is_backward: bool = False,
) -> None:
    """Save the heirs at the end of a span, or else at its start, whose masks are in `frames`."""
    if store.owner is None:
        return
    shared = 0 if is_backward else len(frames) - 1
    seen: Sequence[FrameMask] = [m for heir in heirs.values() for m in (heir.anchor, heir.latest)]
    rows = [(part, heir.label, heir.hidden_windows) for part, heir in heirs.items()]
    _locate(store, stage.key, is_backward).save(
        {
            "heirs": np.array(rows, int).reshape(-1, 3),
            "images": np.array([frames[each.t] for each in seen]),
            "masks": np.array([each.mask for each in seen]),
            "is_shared": np.array([each.t == shared for each in seen]),
            "next_label": np.array(next_label),
        }
    )


def inherit(neighbor: Store | None, is_backward: bool, segmenter: Segmenter) -> Inheritance:
    """Load what an adjacent span has left, and give its images to the segmenter of this one."""
    if neighbor is None:
        return Inheritance()
    if not (arrays := _locate(neighbor, neighbor.keys["objects"], is_backward).load()):
        return Inheritance()
    shared = len(segmenter.frames) - 1 if is_backward else 0
    times = np.where(arrays["is_shared"], shared, segmenter.add_frames(arrays["images"]))
    seen = list(map(FrameMask, times.tolist(), arrays["masks"], strict=True))
    heirs = {
        part: Heir(label, seen[2 * row], seen[2 * row + 1], hidden)
        for row, (part, label, hidden) in enumerate(arrays["heirs"].tolist())
    }
    return Inheritance(heirs, int(arrays["next_label"]), is_backward)


def attach_bequests(store: Store, stage: PartialStage) -> None:
    """Make the files of `bequeath` a part of a stage, and delete those of another key."""
    for file in (_locate(store, stage.key, is_backward) for is_backward in (False, True)):
        if store.owner and not file.load():
            file.path.unlink(missing_ok=True)
        stage.attachments.append(file.path)


def _locate(store: Store, key: str, is_backward: bool) -> ArrayFile:
    return ArrayFile(store.folder / f"objects.{'first' if is_backward else 'last'}.npz", key)
