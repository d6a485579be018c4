"""Transfer named keypoints between videos, and export them as DeepLabCut labels."""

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
"""Padding of the crop around the keypoints, as a fraction of their extent."""

MAX_SEARCH_FRAMES = 100
"""Maximum number of frames searched with the stored low-resolution features."""

NUM_REFINED_FRAMES = 5
"""Number of best frames searched again with features extracted from a crop."""

PATCHES_PER_CROP = 1024
"""Approximate number of feature patches per crop."""

Box = tuple[int, int, int, int]
"""Left, top, right and bottom of a crop, in pixels."""


def track_named_points(run: Run) -> tuple[list[str], Tracks]:
    """Return the names and tracks of the points named in the viewer or with `omni edit`.

    Raises:
        OmniError: The run has no named points.
    """
    named = {edit.text: edit.query for edit in run.edits.active if edit.kind == "name"}
    points = np.array(list(named.values()), np.float32).reshape(-1, 3)
    accepted = ~run.predictor.corrections.is_rejected(points)
    names = [name for name, keep in zip(named, accepted, strict=True) if name and keep]
    if not names:
        raise OmniError(f"no track of {run.folder} has a name: name tracks in `omni view` first")
    return names, run.tracks(np.array([named[name] for name in names], np.float32))


def save_points(run: Run | Path | str, path: Path | str) -> None:
    """Save the named points of a run with their appearance descriptors, for `find_points`.

    Args:
        run: Run or run folder with named points.
        path: Output JSON file.

    Raises:
        OmniError: The run is missing, has fewer than three named points or has no descriptors, or
            the file cannot be written.
    """
    protect_inputs(path, run)
    _extract_keypoints(run if isinstance(run, Run) else load(run)).save(Path(path))


def find_points(
    video: Path | str, like: Path | str, frames: Sequence[int] | None = None
) -> list[tuple[Edit, bool]]:
    """Locate the keypoints of a reference in another video and add them to its run.

    Args:
        video: Video or run folder to search. It is preprocessed if necessary.
        like: Reference keypoints: a run with named points, a file written by `save_points`, or a
            DeepLabCut project.
        frames: Indices of the frames to search. Defaults to the whole video.

    Returns:
        For each point, the added edit with its name and query, and whether the match is ambiguous.

    Raises:
        OmniError: The video or reference cannot be read, the reference has fewer than three points,
            or DINOv2 descriptors are unavailable.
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
        names, xy, image = read_best_labeled_frame(like)
        points = KeypointSet(names, xy, _extract_point_features(xy, image, _require_extractor(run)))
    else:
        points = _extract_keypoints(load(like))
    frame, matches = _locate_points(points, run, frames)
    queries = np.column_stack([np.full(len(matches.xy), frame), matches.xy[:, ::-1]]).tolist()
    named = [Edit("name", tuple(q), text=n) for n, q in zip(points.names, queries, strict=True)]
    # The viewer shows these groups, which directs the review to ambiguous matches.
    groups = [
        Edit("group", edit.query, text="found, ambiguous" if ambiguous else "found")
        for edit, ambiguous in zip(named, matches.ambiguous, strict=True)
    ]
    run.edits.add(*named, *groups)
    return list(zip(named, matches.ambiguous.tolist(), strict=True))


def _locate_points(
    points: KeypointSet, run: Run, frames: Sequence[int] | None
) -> tuple[int, KeypointMatch]:
    """Return the index of the frame that best matches the keypoints, and the matches in it."""
    extractor, store = _require_extractor(run), run.store
    assert store.descriptors is not None
    (left, top), (height, width) = store.region.corner, store.region.extent
    full_box = left, top, left + width, top + height
    candidates = np.arange(store.num_frames) if frames is None else np.asarray(frames)
    sampled = evenly_spaced_indices(len(candidates), MAX_SEARCH_FRAMES)
    coarse_results = []
    with progress_bar("looking for points", len(sampled), unit="frames") as bar:
        for t in candidates[sampled].tolist():
            matches = points.find(decode_descriptors(store.descriptors[t]), full_box)
            coarse_results.append((matches.similarity.mean(), t, matches))
            bar.update()
    best = {
        t: matches
        for _, t, matches in sorted(coarse_results, key=lambda result: -result[0])[
            :NUM_REFINED_FRAMES
        ]
    }
    refined_results = []
    for t, image in _select_frames(_read_enhanced_frames(run), best).items():
        box = _find_padded_box(best[t].xy, image)
        matches = points.find(_extract_crop_features(image, box, extractor), box)
        refined_results.append((matches.similarity.mean(), t, matches))
    _, frame, matches = max(refined_results, key=lambda result: result[0])
    return frame, matches


def _extract_keypoints(run: Run) -> KeypointSet:
    """Build a keypoint template from the named points of a run.

    Each descriptor comes from the point's query frame. The spatial layout comes from the frame with
    the most queries.
    """
    names, tracks = track_named_points(run)
    extractor, frames = _require_extractor(run), np.rint(tracks.query_points[:, 0]).astype(int)
    features = np.concatenate(
        [
            _extract_point_features(tracks.tracks[:, t], image, extractor)[frames == t]
            for t, image in _select_frames(_read_enhanced_frames(run), frames.tolist()).items()
        ]
    )
    order = np.argsort(np.argsort(frames, kind="stable"), kind="stable")
    layout_frame = int(np.bincount(frames).argmax())
    return KeypointSet(
        tuple(names), tracks.tracks[:, layout_frame].astype(np.float64), features[order]
    )


def _extract_point_features(
    xy: np.ndarray, image: np.ndarray, extractor: FeatureExtractor
) -> np.ndarray:
    """Extract (N, C) descriptors at (N, 2) points from a crop around them."""
    box = _find_padded_box(xy, image)
    return sample_descriptors(_extract_crop_features(image, box, extractor), box, xy)


def _extract_crop_features(image: np.ndarray, box: Box, extractor: FeatureExtractor) -> np.ndarray:
    """Extract a (C, h, w) feature map from a crop of an (H, W, 3) uint8 image."""
    left, top, right, bottom = box
    crop = np.ascontiguousarray(image[top:bottom, left:right])
    scale = np.sqrt(PATCHES_PER_CROP / (crop.shape[0] * crop.shape[1]))
    return extractor.extract(crop, (round(scale * crop.shape[0]), round(scale * crop.shape[1])))


def _require_extractor(run: Run) -> FeatureExtractor:
    """Return the run's feature extractor, or raise `OmniError` if the run has no descriptors."""
    if run.feature_extractor is None:
        raise OmniError(
            "finding points requires DINOv2 descriptors: run `omni weights get dinov2`, then "
            f"preprocess {run.folder} again with --set descriptors.provider=dinov2"
        )
    return run.feature_extractor


def _find_padded_box(xy: np.ndarray, image: np.ndarray) -> Box:
    """Return the padded bounding box of (N, 2) points within an image."""
    height, width = image.shape[:2]
    low, high = xy.min(0), xy.max(0)
    margin = CROP_MARGIN_FRACTION * (high - low).max() + 16
    left, top = np.clip(low - margin, 0, (width - 32, height - 32)).astype(int).tolist()
    right, bottom = np.minimum(high + margin, (width, height)).astype(int).tolist()
    return left, top, max(right, left + 32), max(bottom, top + 32)


def _read_enhanced_frames(run: Run) -> Iterable[np.ndarray]:
    """Read the contrast-enhanced source frames, or upscale stored ones if the video is missing."""
    try:
        return iter(run.enhanced_video)
    except OmniError:
        return map(run.store.to_video_size, run.store.frames)


def _select_frames(video: Iterable[np.ndarray], frames: Iterable[int]) -> dict[int, np.ndarray]:
    """Read the requested frames into a mapping ordered by frame index."""
    wanted = set(frames)
    return {t: image for t, image in enumerate(islice(video, max(wanted) + 1)) if t in wanted}


def label_frames(run: Run | Path | str, project: Path | str, count: int = 20) -> Path:
    """Export frames and their named points as DeepLabCut training data.

    Args:
        run: Run or run folder with named points.
        project: DeepLabCut project folder.
        count: Number of frames. Frames with pins come first; the rest are evenly spaced.

    Returns:
        The folder that contains the images and labels.

    Raises:
        OmniError: The run has no named points, a dependency is missing, or writing fails.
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
    evenly_spaced = evenly_spaced_indices(opened.store.num_frames, count).tolist()
    frames = sorted(list(dict.fromkeys([*pinned, *evenly_spaced]))[:count])
    visible_xy = np.where(tracks.visible[..., None], tracks.tracks, np.nan)[:, frames].swapaxes(
        0, 1
    )
    images = _select_frames(read_display_frames(opened), frames)  # without contrast enhancement
    return write_labeled_frames(Path(project), opened.folder.name, images, names, visible_xy)
