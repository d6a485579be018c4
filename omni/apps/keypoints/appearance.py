"""Describe the named points of a run by their appearance, and search a run for such points."""

from collections.abc import Iterable, Sequence
from itertools import islice

import numpy as np

from omni.apps.keypoints.transfer import Box, KeypointMatch, KeypointSet, sample_descriptors
from omni.errors import OmniError
from omni.geometry.subsampling import evenly_spaced_indices
from omni.io.tracks.api import Tracks
from omni.pipeline import Run
from omni.preprocess import DinoV2, descriptor_weights, load_feature_extractor
from omni.runtime.arguments import validate_arguments
from omni.runtime.progress import progress_bar, with_progress
from omni.storage.codec import decode_descriptors

__all__ = [
    "extract_keypoints",
    "extract_point_features",
    "load_extractor",
    "locate_points",
    "select_frames",
    "track_named_points",
]

CROP_MARGIN_FRACTION = 0.35
"""Padding of the crop around the keypoints, as a fraction of their extent."""

MAX_SEARCH_FRAMES = 100
"""Maximum number of frames searched with the stored low-resolution features."""

NUM_REFINED_FRAMES = 5
"""Number of best frames searched again with features extracted from a crop."""

PATCHES_PER_CROP = 1024
"""Approximate number of feature patches per crop."""


@validate_arguments
def track_named_points(run: Run) -> tuple[list[str], Tracks]:
    """Return the names and tracks of the points named in the viewer or with `omni edit`.

    Raises:
        OmniError: The run has no named points.
    """
    named = {edit.text: edit.query for edit in run.edits.active if edit.kind == "name"}
    points = np.array(list(named.values()), np.float32).reshape(-1, 3)
    corrections = run.corrections
    is_latest = np.array(corrections.get_labels("name", points), str) == np.array(list(named), str)
    accepted = is_latest & ~corrections.is_rejected(points)
    names = [name for name, keep in zip(named, accepted, strict=True) if name and keep]
    if not names:
        raise OmniError(f"no track of {run.folder} has a name: name tracks in `omni view` first")
    return names, run.tracks(np.array([named[name] for name in names], np.float32))


def load_extractor(run: Run) -> DinoV2:
    """Load the feature extractor that a run's settings name, or raise `OmniError` without one."""
    weights = descriptor_weights(run.config.descriptors)
    if weights is None:
        raise OmniError(
            "finding points requires DINOv2 descriptors: run `omni weights get dinov2`, then "
            f"preprocess {run.folder} again with --set descriptors.provider=dinov2"
        )
    return load_feature_extractor(weights, str(run.device))


def extract_keypoints(run: Run) -> KeypointSet:
    """Build a keypoint template from the named points of a run.

    Each descriptor comes from the point's query frame. The spatial layout comes from the frame with
    the most queries.
    """
    names, tracks = track_named_points(run)
    extractor = load_extractor(run)
    frames = np.rint(tracks.query_points[:, 0]).astype(int)
    images = select_frames(_read_enhanced_frames(run), frames.tolist())
    found = {t: extract_point_features(tracks.tracks[:, t], images[t], extractor) for t in images}
    features = np.stack([found[t][k] for k, t in enumerate(frames)])
    layout = tracks.tracks[:, np.bincount(frames).argmax()].astype(np.float64)
    return KeypointSet(tuple(names), layout, features)


def extract_point_features(xy: np.ndarray, image: np.ndarray, extractor: DinoV2) -> np.ndarray:
    """Extract (N, C) descriptors at (N, 2) points from a crop around them."""
    return sample_descriptors(*_describe_crop(xy, image, extractor), xy)


def locate_points(
    points: KeypointSet, run: Run, frames: Sequence[int] | None, extractor: DinoV2
) -> tuple[int, KeypointMatch]:
    """Return the index of the frame that best matches the keypoints, and the matches in it."""
    store = run.store
    left, top = store.region.corner
    height, width = store.region.extent
    full_box = left, top, left + width, top + height
    stored = store.descriptors
    described = [] if stored is None else store.meta("descriptors").get("frames") or store.span
    usual = described or store.key_frames[:: run.config.descriptors.stride]
    candidates = np.asarray(usual if frames is None else frames)
    patches = extractor.shape(store.region.extent)[1:]
    sampled = evenly_spaced_indices(len(candidates), MAX_SEARCH_FRAMES)
    coarse = []
    with progress_bar("looking for points", len(sampled), unit="frames") as bar:
        for t in with_progress(candidates[sampled].tolist(), bar.update):
            if stored is not None and t in described:  # the others repeat another frame
                features = decode_descriptors(stored[t])
            else:
                features = extractor.extract(np.array(store.frames[t]), patches)
            coarse.append((t, points.find(features, full_box)))
    best = dict(sorted(coarse, key=lambda item: -item[1].similarity.mean())[:NUM_REFINED_FRAMES])
    images = select_frames(_read_enhanced_frames(run), best)
    refined = [(t, points.find(*_describe_crop(best[t].xy, images[t], extractor))) for t in images]
    return max(refined, key=lambda item: item[1].similarity.mean())


def select_frames(video: Iterable[np.ndarray], frames: Iterable[int]) -> dict[int, np.ndarray]:
    """Read the requested frames into a mapping ordered by frame index."""
    wanted = set(frames)
    return {t: image for t, image in enumerate(islice(video, max(wanted) + 1)) if t in wanted}


def _describe_crop(xy: np.ndarray, image: np.ndarray, extractor: DinoV2) -> tuple[np.ndarray, Box]:
    """Return features (C, h, w) of an (H, W, 3) uint8 image around (N, 2) points, and their box."""
    height, width = image.shape[:2]
    low = xy.min(0)
    high = xy.max(0)
    margin = CROP_MARGIN_FRACTION * (high - low).max() + 16
    left, top = np.clip(low - margin, 0, (width - 32, height - 32)).astype(int).tolist()
    right, bottom = np.minimum(high + margin, (width, height)).astype(int).tolist()
    right, bottom = max(right, left + 32), max(bottom, top + 32)
    crop = np.ascontiguousarray(image[top:bottom, left:right])
    scale = np.sqrt(PATCHES_PER_CROP / (crop.shape[0] * crop.shape[1]))
    patches = round(scale * crop.shape[0]), round(scale * crop.shape[1])
    return extractor.extract(crop, patches), (left, top, right, bottom)


def _read_enhanced_frames(run: Run) -> Iterable[np.ndarray]:
    """Read the contrast-enhanced source frames, or upscale stored ones if the video is missing."""
    try:
        return iter(run.video.contrast_enhanced())
    except OmniError:
        return map(run.store.to_video_size, run.store.frames)
