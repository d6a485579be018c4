"""Transfer named keypoints between videos, and export them as DeepLabCut labels."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from omni.apps.keypoints import appearance
from omni.apps.keypoints.deeplabcut_labels import (
    check_labels_unedited,
    read_best_labeled_frame,
    write_labeled_frames,
)
from omni.apps.keypoints.transfer import KeypointSet
from omni.errors import OmniError
from omni.geometry.queries import check_frames
from omni.geometry.subsampling import evenly_spaced_indices
from omni.pipeline import (
    Run,
    as_run,
    is_preprocessed,
    load,
    locate_run,
    preprocess_video,
    protect_inputs,
    read_display_frames,
)
from omni.preprocess import find_weights
from omni.runtime.arguments import validate_arguments
from omni.storage.layout import RunPaths
from omni.storage.settings import resolve_settings
from omni.tracking import Edit

__all__ = ["find_points", "label_frames", "save_points"]


@validate_arguments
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
    appearance.extract_keypoints(as_run(run)).save(Path(path))


@validate_arguments
def find_points(
    video: Path | str, like: Path | str, *, frames: Sequence[int] | None = None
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
        # Continuing a run also adds its missing descriptors.
        preprocess_video(folder if RunPaths(folder).is_run else source.path, folder)
    run = load(folder, video=source)
    like = Path(like)
    if frames is not None and not frames:
        raise OmniError("there are no frames to search: give at least one, or None for all")
    check_frames(frames or (), run.store.num_frames)
    extractor = None
    if like.suffix == ".json":
        points = KeypointSet.load(like)
    elif (like / "labeled-data").is_dir():
        names, xy, image = read_best_labeled_frame(like)
        extractor = appearance.load_extractor(run)
        points = KeypointSet(names, xy, appearance.extract_point_features(xy, image, extractor))
    else:
        points = appearance.extract_keypoints(load(like))
    extractor = extractor or appearance.load_extractor(run)
    frame, matches = appearance.locate_points(points, run, frames, extractor)
    queries = np.column_stack([np.full(len(matches.xy), frame), matches.xy[:, ::-1]]).tolist()
    named = [Edit("name", tuple(q), text=n) for n, q in zip(points.names, queries, strict=True)]
    # The viewer shows these groups, which directs the review to ambiguous matches.
    groups = [
        Edit("group", edit.query, text="found, ambiguous" if ambiguous else "found")
        for edit, ambiguous in zip(named, matches.ambiguous, strict=True)
    ]
    run.edits.add(*named, *groups)
    return list(zip(named, matches.ambiguous.tolist(), strict=True))


@validate_arguments
def label_frames(run: Run | Path | str, project: Path | str, *, count: int = 20) -> Path:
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
    opened = as_run(run)
    folder = Path(project, "labeled-data", opened.folder.name)
    for pattern in ("img####.png", "CollectedData_*"):
        protect_inputs(folder / pattern, opened)
    check_labels_unedited(Path(project), opened.folder.name)
    names, tracks = appearance.track_named_points(opened)
    pinned = [edit.first for edit in opened.edits.active if edit.kind == "pin"]
    evenly_spaced = evenly_spaced_indices(opened.store.num_frames, count).tolist()
    frames = sorted(list(dict.fromkeys([*pinned, *evenly_spaced]))[:count])
    visible_xy = np.where(tracks.visible[..., None], tracks.tracks, np.nan).swapaxes(0, 1)[frames]
    images = appearance.select_frames(read_display_frames(opened), frames)  # no enhanced contrast
    return write_labeled_frames(Path(project), opened.folder.name, images, names, visible_xy)
