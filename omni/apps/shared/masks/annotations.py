"""Read what the user selected: `--masks`, `--object`, `--label` and drawings in the viewer.

Clicks reuse the masks of the objects that a run already knows.
"""

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import reduce
from pathlib import Path
from typing import Literal

import numpy as np

from omni.apps.shared.masks.detail import add_detail
from omni.apps.shared.masks.logos import covers_static_logo
from omni.apps.shared.masks.video import propagate_labels
from omni.apps.shared.sampling import read_samples
from omni.errors import OmniError
from omni.geometry.labels import PackedLabels
from omni.io.mask_arrays import MaskSource
from omni.io.video.source import VideoSource
from omni.pipeline import Run, is_preprocessed, open_run, require_label
from omni.preprocess import (
    Objects,
    find_segmenter_weights,
    match_known_objects,
    parse_clicks,
    resolve_masks,
)
from omni.storage.stage import FIT, FLOW
from omni.storage.store import UNKNOWN_LABEL, Store
from omni.tracking import EditLog, get_labels
from omni.viz.selection import save_selection

__all__ = [
    "Selection",
    "describe_origin",
    "label_selection",
    "list_viewer_images",
    "read_viewer_masks",
    "resolve_selection",
    "select_objects",
    "select_target",
]

MAX_MASKED_FRACTION = 0.9
"""Masks that cover more of the frame are rejected, because too little background remains."""

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Selection:
    """Selected objects as (H, W) uint8 labels by frame index. Either part may be empty.

    Attributes:
        annotated: Labels that were given or segmented, often of only a few frames.
        known: Labels of the run's objects in all frames, starting with the clicked ones.
    """

    annotated: Mapping[int, np.ndarray] = field(default_factory=dict)
    known: Mapping[int, np.ndarray] = field(default_factory=dict)

    def combine(self) -> Mapping[int, np.ndarray]:
        """Return both parts together, in the frames that have either."""
        if not (self.annotated and self.known):
            return self.annotated or self.known
        frames = dict.fromkeys([*self.annotated, *self.known])
        stacked = ((t, _stack_labels(self.annotated.get(t), self.known[t])) for t in frames)
        return PackedLabels(stacked)


def list_viewer_images(folder: Path, kind: Literal["paint", "mask"]) -> dict[int, Path]:
    """Return the paths of the paint layers or masks drawn in the viewer, by frame index.

    Raises:
        OmniError: The run has no image of this kind.
    """
    edits = EditLog(folder)
    if not (paths := edits.image_paths(kind)):
        edits.warn_about_unusual_edits()
        option = "--image" if kind == "paint" else "--masks or --object"
        raise OmniError(
            f"no {kind} is saved in {folder}: pass {option}, or draw in `omni view {folder}`"
        )
    return paths


def read_viewer_masks(folder: Path) -> dict[int, np.ndarray]:
    """Read the (H, W) uint8 label maps drawn in the viewer, by frame index."""
    list_viewer_images(folder, "mask")  # raises if there are none
    return EditLog(folder).read_masks()


def describe_origin(masks: MaskSource, folder: Path) -> str:
    """Say for a message where masks come from: a path, arrays, or else the run `folder`."""
    origin = folder if masks is None else masks
    return f"in {origin}" if isinstance(origin, Path | str) else "in the given arrays"


def resolve_selection(
    run: Path | str | None,
    folder: Path,
    source: VideoSource,
    masks: MaskSource,
    objects: Objects,
    device: str | None,
    on_validated: Callable[[], object] = lambda: None,
) -> Selection:
    """Load masks, or select the clicked objects: those of the run, and the others with SAM 2.

    `run` is what was passed to `locate_run`, if the command needs the run anyway. It is then
    preprocessed first, so that a click selects the same object as in later commands. Before that,
    `on_validated` is called. The run `folder` need not exist.

    Raises:
        OmniError: See `resolve_masks`.
    """
    clicks = parse_clicks(objects, source, masks)
    store = None
    if any(click.is_point for click in clicks):
        if is_preprocessed(folder, source):
            run = folder
        elif run is not None:
            find_segmenter_weights()
            on_validated()
        if run is not None:
            opened = open_run(run, source, FLOW, device)
            opened.find_objects()
            store = opened.store
    if store is None or not (matches := match_known_objects(store, clicks)):
        return Selection(resolve_masks(masks, objects, source, folder, device) or {})

    table = np.zeros(UNKNOWN_LABEL + 1, np.uint8)
    table[[*matches.values(), UNKNOWN_LABEL]] = [*matches, UNKNOWN_LABEL]
    first = [clicks[number - 1].frame for number in matches]
    known = PackedLabels((t, table[labels]) for t, labels in _read_run_labels(store, first))
    is_complete = len(known) == len(source)
    if not is_complete and len(matches) < len(clicks):  # one tracker must then follow all objects
        return Selection(resolve_masks(None, objects, source, folder, device) or {})
    for number, label in matches.items():
        log.info(
            "object %d at %s is the run's object %d (a box T,Y0,X0,Y1,X1 selects a part of it)",
            *(number, clicks[number - 1], label),
        )
    if not is_complete:
        return Selection(known)
    return Selection(resolve_masks(None, objects, source, folder, device, matches) or {}, known)


def select_objects(
    run: Path | str,
    folder: Path,
    source: VideoSource,
    masks: MaskSource,
    objects: Objects,
    label: int | None,
    static_mask: bool | None,
    device: str | None,
    for_layers: bool = False,
    on_validated: Callable[[], object] = lambda: None,
) -> tuple[Run, PackedLabels, PackedLabels | None]:
    """Validate a selection of objects, then complete the run and track the masks if necessary.

    `folder` and `source` are the result of `locate_run`. `for_layers`, an empty selection stands
    for all of the run's objects, these get `add_detail`, and a new run is fitted. `on_validated` is
    called before the tracking. See `omni inpaint` for the other arguments.

    Returns:
        The run; (H, W) uint8 labels by frame index, which are 0 outside the selected objects; and
        the labels of the objects that `label` leaves out, unless the run has them itself.

    Raises:
        OmniError: The masks are missing, empty or nearly full, or the label does not exist.
    """
    if static_mask:  # it is the mask of the clicked frame, not the path of an object
        selection = Selection(resolve_masks(masks, objects, source, folder, device) or {})
    else:
        selection = resolve_selection(run, folder, source, masks, objects, device, on_validated)
    label_maps = selection.combine()
    is_sparse = len(label_maps) <= 1 or bool(objects)
    is_unmasked = not label_maps and not EditLog(folder).image_paths("mask")
    if is_unmasked and (for_layers or label is not None):
        label_maps = _read_run_objects(run, source, label, device)
        if not any(labels.any() for labels in label_maps.values()):
            raise OmniError(
                f"no moving objects were found in {source.path}: "
                "select one with --object or --masks"
            )
        is_sparse = len(label_maps) < len(source)
        if not is_sparse:
            selection = Selection(known=_keep_selected(label_maps, label))
    label_maps = label_maps or read_viewer_masks(folder)
    require_label(label_maps.values(), label)
    selected = _keep_selected(label_maps, label)
    if static_mask:  # the union is what must leave some background
        selected = PackedLabels([(0, reduce(np.maximum, selected.values()))])
    masked_fraction = float(np.mean([(labels > 0).mean() for labels in selected.values()]))
    if not 0 < masked_fraction < MAX_MASKED_FRACTION:
        problem = "cover nearly everything" if masked_fraction else "are empty"
        origin = "from --object" if objects else describe_origin(masks, folder)
        raise OmniError(f"the masks {origin} {problem}: mask only the objects")
    on_validated()
    save_selection(folder, source, selected)
    # First, so that it caches the propagated masks.
    opened = open_run(run, source, FIT if for_layers else FLOW, device)
    if static_mask or (static_mask is None and _is_logo_mask(selected, source)):
        mask = next(iter(selected.values()))
        selected = PackedLabels((t, mask) for t in range(len(source)))
    elif selection.known or static_mask is False or is_sparse:
        selection = selection if selection.known else Selection(label_maps)
        tracked = label_selection(opened, source, selection, for_layers, device=device)
        label_maps = PackedLabels(enumerate(tracked))
        selected = _keep_selected(label_maps, label)
    if label is None or (is_unmasked and not is_sparse):
        return opened, selected, None
    others = ((t, k * ((k != label) & (k != UNKNOWN_LABEL))) for t, k in label_maps.items())
    return opened, selected, PackedLabels(others)


def label_selection(
    run: Run | Path,
    source: VideoSource,
    selection: Selection,
    detailed: bool,
    unknown: int | None = None,
    device: str | None = None,
) -> Iterator[np.ndarray]:
    """Yield the (H, W) uint8 labels of a selection in every frame.

    With `detailed`, the run's objects get `add_detail`. See `propagate_labels` for the rest.
    """
    known: Iterator[np.ndarray] = (selection.known[t] for t in range(len(source)))
    if not (detailed or selection.annotated):
        return known
    enhanced = source.contrast_enhanced()
    if detailed and selection.known:
        folder = run.folder if isinstance(run, Run) else run
        known = add_detail(folder, enhanced, selection.known, unknown, device)
    if not selection.annotated:
        return known
    tracked = propagate_labels(run, enhanced, selection.annotated, unknown, device)
    return map(_stack_labels, tracked, known, strict=True) if selection.known else tracked


def select_target(
    run: Path | str,
    folder: Path,
    source: VideoSource,
    masks: MaskSource,
    objects: Objects,
    label: int | None,
    device: str | None,
) -> Mapping[int, np.ndarray] | None:
    """Select an object on which points will be tracked, so that its masks need no tracking.

    The arguments are those of `select_objects`.

    Returns:
        (H, W) uint8 labels by frame index, starting with the clicked frames. None if nothing is
        selected, or if `label` names an object of the run.

    Raises:
        OmniError: The masks or clicks are invalid, or the label does not exist.
    """
    label_maps = resolve_selection(run, folder, source, masks, objects, device).combine()
    if not label_maps and label is None:
        return None
    shown = label_maps or _read_run_objects(run, source, label, device)
    require_label(shown.values(), label)
    save_selection(folder, source, _keep_selected(shown, label))
    return label_maps or None


def _read_run_objects(
    run: Path | str, source: VideoSource, label: int | None, device: str | None
) -> PackedLabels:
    """Preprocess a run without fitting it, and return the labels (H, W) of its objects by frame.

    Raises:
        OmniError: The run cannot be opened, or it has no object with the given `label`.
    """
    opened = open_run(run, source, FLOW, device)
    opened.find_objects(required=label is None and opened.store.labels is None)
    if label is not None:
        require_label(get_labels(opened.store), label)
    return PackedLabels(_read_run_labels(opened.store))


def _keep_selected(label_maps: Mapping[int, np.ndarray], label: int | None) -> PackedLabels:
    """Set the unknown pixels to 0 and, if `label` is given, the other objects too."""
    return PackedLabels(
        (t, labels * (labels != UNKNOWN_LABEL if label is None else labels == label))
        for t, labels in label_maps.items()
    )


def _is_logo_mask(masks: Mapping[int, np.ndarray], source: VideoSource) -> bool:
    """Test whether there is a single mask (H, W) and it covers a logo fixed to the screen."""
    if len(masks) != 1:
        return False
    frames = read_samples(source, np.unique(np.linspace(0, len(source) - 1, 12).astype(int)))
    is_logo = covers_static_logo(next(iter(masks.values())) > 0, frames)
    if is_logo:
        log.info("the mask covers a static logo and stays in place (--track-mask tracks it)")
    return is_logo


def _read_run_labels(store: Store, first: Iterable[int] = ()) -> Iterator[tuple[int, np.ndarray]]:
    """Yield the index and (H, W) labels of each frame that a run has labeled, `first` first."""
    assert store.labels is not None
    for t in dict.fromkeys([*sorted(first), *range(store.num_frames)]):
        if (store.labels[t] != UNKNOWN_LABEL).any():
            yield t, store.labels_to_video_size(store.labels[t])


def _stack_labels(first: np.ndarray | None, second: np.ndarray) -> np.ndarray:
    """Merge the (H, W) uint8 labels of different objects, of which `first` may be missing.

    Smaller objects go on top, so that a ball is not lost in the mask of the hand that holds it.
    """
    if first is None:
        return second
    area = np.bincount(first.ravel(), minlength=256) + np.bincount(second.ravel(), minlength=256)
    area[[UNKNOWN_LABEL, 0]] = area.max() + np.array([1, 2])
    return np.where(area[second] < area[first], second, first)
