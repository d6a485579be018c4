"""Named points of one video, found in others by what they look like."""

from collections.abc import Iterable, Sequence
from itertools import islice
from pathlib import Path

import numpy as np

from omni.core.subsampling import evenly_spaced_indices
from omni.errors import OmniError
from omni.io.deeplabcut_labels import (
    check_labels_unedited,
    read_best_labeled_frame,
    write_labeled_frames,
)
from omni.io.tracks.api import Tracks
from omni.pipeline.loading import load, protect_inputs
from omni.pipeline.opening import is_preprocessed, locate_run
from omni.pipeline.previews import read_display_frames
from omni.pipeline.run import Run
from omni.pipeline.settings import resolve_settings
from omni.pipeline.stages import preprocess_video
from omni.preprocess.descriptors import FeatureExtractor
from omni.pretrained.weights import find_weights
from omni.runtime.progress import progress_bar
from omni.storage.codec import decode_descriptors
from omni.storage.layout import RunPaths
from omni.tracking.corrections import Edit
from omni.tracking.keypoint_transfer import KeypointMatch, KeypointSet, sample_descriptors

__all__ = ["find_points", "label_frames", "track_named_points", "save_points"]

CROP_MARGIN_FRACTION = 0.35
"""Surroundings that are described, as a share of the size of the layout."""

MAX_SEARCH_FRAMES, NUM_REFINED_FRAMES = 100, 5
"""Most frames in which points are looked for, and of them the likeliest that are described anew."""

PATCHES_PER_CROP = 1024
"""About as many describe a part of a picture from close by."""

Box = tuple[int, int, int, int]
"""Left, top, right, bottom, pixels."""


def track_named_points(run: Run) -> tuple[list[str], Tracks]:
    """The tracks that were given names on the page or by `omni edit`, and those names.

    Raises:
        OmniError: there are none.
    """
    named = {edit.text: edit.query for edit in run.edits.active if edit.kind == "name"}
    points = np.array(list(named.values()), np.float32).reshape(-1, 3)
    kept = ~run.predictor.corrections.is_rejected(points)
    names = [name for name, keep in zip(named, kept, strict=True) if name and keep]
    if not names:
        raise OmniError(f"no track of {run.folder} has a name: give some with omni view")
    return names, run.tracks(np.array([named[name] for name in names], np.float32))


def save_points(run: Run | Path | str, path: Path | str) -> None:
    """Write the named points of a run, with what they look like, to find them in other videos.

    Raises:
        OmniError: no such run, fewer than three named points, no descriptors, or it cannot be
            written.
    """
    protect_inputs(path, run)
    _extract_keypoints(run if isinstance(run, Run) else load(run)).save(Path(path))


def find_points(
    video: Path | str, like: Path | str, frames: Sequence[int] | None = None
) -> list[tuple[Edit, bool]]:
    """Find the points of another video of the same thing, and name their tracks.

    Args:
        video: or its run folder; it is preprocessed where it has none yet.
        like: a run with named points, a file of `save_points`, or a DeepLabCut project.
        frames: in one of which they are placed, counted from 0; default any.

    Returns:
        for each point its name and query, as an edit that now holds, and whether other places look
        about as much like it.

    Raises:
        OmniError: as `save_points`; no such video; or its frames have no descriptors.
    """
    folder = Path(video)
    source = None
    if not (RunPaths(folder).is_run and is_preprocessed(folder)):
        folder, source = locate_run(video, None)
        descriptors = resolve_settings(folder).descriptors
        if descriptors.provider == "auto":  # not optional here: fail before preprocessing
            find_weights("dinov2", descriptors.weights)
        preprocess_video(source.path, folder)  # also adds missing descriptors
    run, like = load(folder, video=source), Path(like)
    if like.suffix == ".json":
        points = KeypointSet.load(like)
    elif (like / "labeled-data").is_dir():
        names, xy, picture = read_best_labeled_frame(like)
        points = KeypointSet(
            names, xy, _extract_point_features(xy, picture, _require_extractor(run))
        )
    else:
        points = _extract_keypoints(load(like))
    frame, found = _locate_points(points, run, frames)
    queries = np.column_stack([np.full(len(found.xy), frame), found.xy[:, ::-1]]).tolist()
    named = [Edit("name", tuple(q), text=n) for n, q in zip(points.names, queries, strict=True)]
    # The page lists tracks with their groups: that is where to look first.
    groups = [
        Edit("group", edit.query, text="found, ambiguous" if ambiguous else "found")
        for edit, ambiguous in zip(named, found.ambiguous, strict=True)
    ]
    run.edits.add(*named, *groups)
    return list(zip(named, found.ambiguous.tolist(), strict=True))


def _locate_points(
    points: KeypointSet, run: Run, frames: Sequence[int] | None
) -> tuple[int, KeypointMatch]:
    """The frame that shows the points best, and where they are there."""
    describer, store = _require_extractor(run), run.store
    assert store.descriptors is not None
    (left, top), (height, width) = store.region.corner, store.region.extent
    whole = left, top, left + width, top + height
    every = np.arange(store.num_frames) if frames is None else np.asarray(frames)
    some = evenly_spaced_indices(len(every), MAX_SEARCH_FRAMES)
    seen = []
    with progress_bar("looking for points", len(some), unit="frames") as bar:
        for t in every[some].tolist():
            found = points.find(decode_descriptors(store.descriptors[t]), whole)
            seen.append((found.similarity.mean(), t, found))
            bar.update()
    best = {
        t: found for _, t, found in sorted(seen, key=lambda each: -each[0])[:NUM_REFINED_FRAMES]
    }
    closely = []
    for t, picture in _select_frames(_read_enhanced_frames(run), best).items():
        box = _find_padded_box(best[t].xy, picture)
        found = points.find(_extract_crop_features(picture, box, describer), box)
        closely.append((found.similarity.mean(), t, found))
    _, frame, found = max(closely, key=lambda each: each[0])
    return frame, found


def _extract_keypoints(run: Run) -> KeypointSet:
    """With what each point looks like in its own frame, and the layout of the frame of most."""
    names, tracks = track_named_points(run)
    describer, frames = _require_extractor(run), np.rint(tracks.query_points[:, 0]).astype(int)
    looks = np.concatenate(
        [
            _extract_point_features(tracks.tracks[:, t], picture, describer)[frames == t]
            for t, picture in _select_frames(_read_enhanced_frames(run), frames.tolist()).items()
        ]
    )
    order = np.argsort(np.argsort(frames, kind="stable"), kind="stable")
    shown = int(np.bincount(frames).argmax())
    return KeypointSet(tuple(names), tracks.tracks[:, shown].astype(np.float64), looks[order])


def _extract_point_features(
    xy: np.ndarray, picture: np.ndarray, describer: FeatureExtractor
) -> np.ndarray:
    """Descriptors (N, C) of what lies at points (N, 2) of a picture, seen from close by."""
    box = _find_padded_box(xy, picture)
    return sample_descriptors(_extract_crop_features(picture, box, describer), box, xy)


def _extract_crop_features(
    picture: np.ndarray, box: Box, describer: FeatureExtractor
) -> np.ndarray:
    """Descriptors (C, r, c) of a part of a picture (H, W, 3) uint8, in nearly square patches."""
    left, top, right, bottom = box
    part = np.ascontiguousarray(picture[top:bottom, left:right])
    scale = np.sqrt(PATCHES_PER_CROP / (part.shape[0] * part.shape[1]))
    return describer.extract(part, (round(scale * part.shape[0]), round(scale * part.shape[1])))


def _require_extractor(run: Run) -> FeatureExtractor:
    """Raises OmniError where the run's frames have no descriptors."""
    if run.feature_extractor is None:
        raise OmniError(
            "finding points requires DINOv2 descriptors: run `omni weights get dinov2`, then "
            f"preprocess {run.folder} again with --set descriptors.provider=dinov2"
        )
    return run.feature_extractor


def _find_padded_box(xy: np.ndarray, picture: np.ndarray) -> Box:
    """The part of a picture that shows points (N, 2), and their surroundings."""
    height, width = picture.shape[:2]
    low, high = xy.min(0), xy.max(0)
    margin = CROP_MARGIN_FRACTION * (high - low).max() + 16
    left, top = np.clip(low - margin, 0, (width - 32, height - 32)).astype(int).tolist()
    right, bottom = np.minimum(high + margin, (width, height)).astype(int).tolist()
    return left, top, max(right, left + 32), max(bottom, top + 32)


def _read_enhanced_frames(run: Run) -> Iterable[np.ndarray]:
    """Frames as they are described: the footage's, or smaller ones where that is gone."""
    try:
        return iter(run.enhanced_video)
    except OmniError:
        return map(run.store.to_video_size, run.store.frames)


def _select_frames(video: Iterable[np.ndarray], frames: Iterable[int]) -> dict[int, np.ndarray]:
    """Some frames of a video, by number, in order."""
    wanted = set(frames)
    return {t: p for t, p in enumerate(islice(video, max(wanted) + 1)) if t in wanted}


def label_frames(run: Run | Path | str, project: Path | str, count: int = 20) -> Path:
    """Write frames of a run with its named points, as DeepLabCut is trained with.

    Args:
        run: with named points, or its folder.
        project: of DeepLabCut; see `omni.io.deeplabcut_labels`.
        count: of frames: those with pins, and others evenly spread over the video.

    Returns:
        the folder with the pictures and their labels.

    Raises:
        OmniError: no named points, a library is missing, or it cannot be written.
    """
    if count < 1:
        raise OmniError(f"invalid --count {count}: label at least one frame")
    opened = run if isinstance(run, Run) else load(run)
    folder = Path(project, "labeled-data", opened.folder.name)
    for pattern in ("img####.png", "CollectedData_*"):
        protect_inputs(folder / pattern, opened)
    check_labels_unedited(Path(project), opened.folder.name)
    names, tracks = track_named_points(opened)
    pinned = [edit.first for edit in opened.edits.active if edit.kind == "pin"]
    spread = evenly_spaced_indices(opened.store.num_frames, count).tolist()
    frames = sorted(list(dict.fromkeys([*pinned, *spread]))[:count])
    shown = np.where(tracks.visible[..., None], tracks.tracks, np.nan)[:, frames].swapaxes(0, 1)
    pictures = _select_frames(read_display_frames(opened), frames)  # as DeepLabCut will see them
    return write_labeled_frames(Path(project), opened.folder.name, pictures, names, shown)
