"""Write each object and the clean background as RGBA layers."""

import json
import logging
import re
from collections.abc import Collection, Iterator, Mapping
from functools import partial
from itertools import combinations
from os import SEEK_END
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any

import numpy as np

from omni.apps.layers.depth_order import find_occlusions, order_by_occlusion
from omni.apps.layers.object_surfaces import (
    ObjectSurface,
    find_object_surfaces,
    render_canonical_image,
    sort_by_depth,
)
from omni.apps.layers.separation import extract_objects, restore_background
from omni.apps.shared.inpainting.inpainter import InpaintedFrame
from omni.apps.shared.inpainting.removal import Removal
from omni.apps.shared.masks.shadows import label_shadows
from omni.apps.shared.matting.video import estimate_mattes, reshape_mattes
from omni.apps.shared.options import OutlineOptions
from omni.apps.shared.output import EditOutput
from omni.errors import OmniError
from omni.geometry.labels import PackedLabels, find_bounding_box
from omni.io.images.levels import saturate_cast, white_level
from omni.io.images.numbering import format_frame_path
from omni.io.images.writing import write_image
from omni.io.video.source import VideoSource
from omni.pipeline import Run, protect_inputs
from omni.runtime.files import make_folder, make_write_error, report_read_errors, write_atomic
from omni.runtime.progress import progress_bar, with_progress

__all__ = ["MANIFEST_NAME", "check_folder", "plan_background", "write_layers"]

MANIFEST_NAME = "layers.json"
"""Name of the file that lists the layers."""

CANONICAL_FOLDER = "canonical"
"""Name of the folder of canonical images."""

BACKGROUND = 0
"""Label of the background layer."""

MIN_REMOVED_ALPHA = 0.1
"""Alpha from which a pixel is filled in the background. The removal adds a margin."""

_CODECS = {"png": None, "exr": None, "prores": "prores"}
"""Video codec of each output format, or None for an image sequence."""

_LAYER_FILE = re.compile(r"(?:background|object_(?P<label>\d+))\.(?:mov|[-\d]+\.(?:png|exr))")
"""Pattern of the name of a layer's video, or of one of its images."""

log = logging.getLogger(__name__)


def plan_background(
    out: Path, source: VideoSource, format: str, labels: Collection[int] | None
) -> EditOutput:
    """Return the output of the background, given the `labels` of the objects if they are known.

    Raises:
        OmniError: The format cannot be written, or layers of another export would remain in `out`.
    """
    _reject_stale_layers(out, source, format, labels)
    return EditOutput(out / _make_path(BACKGROUND, format), source, "holes", _CODECS[format])


def write_layers(
    run: Run,
    out: Path,
    background: EditOutput,
    labels: PackedLabels,
    others: PackedLabels | None,
    format: str,
    outline: OutlineOptions,
    with_shadow: bool,
) -> dict[str, Any]:
    """Write the layers of the result of `select_objects`, and return the manifest."""
    source = run.video
    dtype = next(source.native_frames()).dtype
    if num_unmasked := len(source) - len(labels):
        log.warning("%d of %d frames have no mask and hold no objects", num_unmasked, len(source))
    motion = run.optional_field
    surfaces = [] if motion is None else find_object_surfaces(motion, run.store.region, labels)
    if not surfaces:
        log.warning(
            "%s has no fitted field, so there are no canonical images: run `omni fit`", run.folder
        )
    behind = _order_objects(labels, surfaces)
    order = list(behind)
    stills = [_describe_canonical(run, surface, format) for surface in surfaces]
    _reject_stale_layers(out, source, format, order, [out / still["path"] for still in stills])
    owners = label_shadows(run, labels) if with_shadow else {}
    shadows = PackedLabels((t, image * (labels[t] == 0)) for t, image in owners.items())
    entries: dict[int, dict[str, Any]] = {
        k: {"name": _name_layer(k), "label": k, "path": _make_path(k, format), "canonical": []}
        for k in (BACKGROUND, *order)
    }
    for k, entry in entries.items():
        entry["in_front_of"] = sorted(behind.get(k, ()))
    make_folder(out)
    try:
        (out / MANIFEST_NAME).unlink(missing_ok=True)  # it marks a complete export
        with TemporaryFile(dir=out) as file:
            spool = _Spool(file, source.size)
            mattes = _Spool(file, source.size, channels=1)
            holes = PackedLabels(_spool_mattes(source, labels, shadows, outline.grow, mattes))
            removal = Removal(run, holes, others)
            clean = removal.render(range(len(source)))
            frames = _split_frames(
                source, clean, mattes, shadows, outline.feather, order, surfaces, background, spool
            )
            with progress_bar("separating", len(source), unit="frames") as bar:
                background.write(with_progress(report_read_errors(frames), bar.update))
            num_images = len(order) * len(source) + len(surfaces)
            with progress_bar("layers", num_images, unit="images") as bar:
                for k in order:
                    output = EditOutput(out / entries[k]["path"], source, "matted", _CODECS[format])
                    images = map(partial(spool.read, k), range(len(source)))
                    output.write(with_progress(images, bar.update))
                for surface, still in with_progress(zip(surfaces, stills, strict=True), bar.update):
                    read_frame = partial(spool.read, surface.label)
                    image = render_canonical_image(run.field, surface, labels, read_frame)
                    _write_canonical(out / still["path"], image, dtype)
                    entries[surface.label]["canonical"].append(still)
    except OSError as error:
        raise make_write_error(out, error) from None
    manifest = {
        "width": source.size[1],
        "height": source.size[0],
        "fps": float(source.timeline.nominal_fps),
        "first_frame": int(source.timeline.numbers[0]),
        "last_frame": int(source.timeline.numbers[-1]),
        "alpha": "premultiplied" if format == "exr" else "straight",
        "unseen_fraction": removal.unseen_fraction,
        "layers": list(entries.values()),
    }
    write_atomic(out / MANIFEST_NAME, f"{json.dumps(manifest, indent=2)}\n".encode())
    return manifest


class _Spool:
    """Images (H, W, C) by label and frame index, cropped to their last channel, which is alpha.

    They wait on disk, because layers are computed together, but encoded one by one. They have the
    `size` (H, W) and C `channels`. Spools of one thread can share a temporary `file`.
    """

    def __init__(self, file: IO[bytes], size: tuple[int, int], channels: int = 4):
        self._file = file
        self._shape = (*size, channels)
        self._index: dict[tuple[int, int], tuple[int, tuple[slice, slice]]] = {}

    def add(self, label: int, t: int, image: np.ndarray) -> None:
        """Store an image."""
        box = find_bounding_box(image[..., -1] > 0)
        self._index[label, t] = self._file.seek(0, SEEK_END), box
        self._file.write(image[box].astype(np.float32).tobytes())

    def read(self, label: int, t: int) -> np.ndarray:
        """Return a float32 image, which is transparent if it was never stored."""
        image = np.zeros(self._shape, np.float32)
        if (label, t) in self._index:
            offset, box = self._index[label, t]
            self._file.seek(offset)
            crop = image[box]
            crop[:] = np.frombuffer(self._file.read(crop.nbytes), np.float32).reshape(crop.shape)
        return image


def _order_objects(
    labels: Mapping[int, np.ndarray], surfaces: list[ObjectSurface]
) -> dict[int, set[int]]:
    """Return the result of `order_by_occlusion`, with a warning if part of it is a guess."""
    behind = order_by_occlusion(sort_by_depth(labels, surfaces), find_occlusions(labels))
    if guessed := [f"{a} and {b}" for a, b in combinations(behind, 2) if a not in behind[b]]:
        log.warning(
            "no occlusion shows the depth order of the objects %s, so their order in %s is a "
            "guess: check it before you move a layer or put something between them",
            ", ".join(guessed[:5]) + (", ..." if len(guessed) > 5 else ""),
            MANIFEST_NAME,
        )
    return behind


def _spool_mattes(
    source: VideoSource,
    labels: Mapping[int, np.ndarray],
    shadows: Mapping[int, np.ndarray],
    grow: int,
    spool: _Spool,
) -> Iterator[tuple[int, np.ndarray]]:
    """Spool the mattes of each frame, and yield its index and the (H, W) mask of what to remove."""
    with progress_bar("mattes", len(source), unit="frames") as bar:
        for t, mattes in enumerate(with_progress(estimate_mattes(source, labels), bar.update)):
            hole = shadows[t] > 0 if t in shadows else np.zeros(source.size, bool)
            for label, alpha in reshape_mattes(mattes, grow, 0).items():
                spool.add(label, t, alpha[..., None])
                hole |= alpha > MIN_REMOVED_ALPHA
            yield t, hole


def _split_frames(
    source: VideoSource,
    inpainted: Iterator[InpaintedFrame],
    mattes: _Spool,
    shadows: Mapping[int, np.ndarray],
    feather: int,
    order: list[int],
    surfaces: list[ObjectSurface],
    output: EditOutput,
    spool: _Spool,
) -> Iterator[np.ndarray]:
    """Yield the background frames for `output`, and spool the objects and the canonical views."""
    views = {t for surface in surfaces if surface.label == BACKGROUND for t in surface.frames}
    frames = source.native_rgba_frames() if source.has_alpha else source.native_frames()
    opaque = np.ones(source.size, bool)
    for t, (frame, clean) in enumerate(zip(frames, inpainted, strict=True)):
        shadow = shadows[t] if t in shadows else np.zeros(source.size, np.uint8)
        shares = {k: share for k in order if (share := mattes.read(k, t)[..., 0]).any()}
        shown, restored = restore_background(frame[..., :3], clean.image, shares, shadow)
        # The colors of a layer are only valid in the color space in which they were solved.
        original = output.to_output_colors(np.dstack([shown, frame[..., 3:]]))
        background = output.to_output_colors(np.dstack([restored, frame[..., 3:]]))
        alpha = frame[..., 3] / white_level(frame.dtype) if source.has_alpha else opaque
        for label, image in extract_objects(original, background, shares, order, shadow, feather):
            image[..., 3] *= alpha
            spool.add(label, t, image)
        if t in views:
            spool.add(BACKGROUND, t, np.dstack([background, alpha]))
        yield np.dstack([restored, opaque])


def _write_canonical(path: Path, image: np.ndarray, source_dtype: np.dtype) -> None:
    """Write a canonical image (H, W, 4), given as float32 with straight alpha."""
    if path.suffix == ".exr":
        image[..., :3] *= image[..., 3:]
    else:
        dtype = np.dtype(np.uint8 if source_dtype == np.uint8 else np.uint16)
        image = saturate_cast(image * white_level(dtype), dtype)
    make_folder(path.parent)
    write_image(path, image)


def _describe_canonical(run: Run, surface: ObjectSurface, format: str) -> dict[str, Any]:
    """Return the manifest entry of a surface's canonical image."""
    suffix = "exr" if format == "exr" else "png"
    first, last = map(int, run.video.timeline.numbers[[surface.span[0], surface.span[-1]]])
    path = f"{CANONICAL_FOLDER}/{_name_layer(surface.label)}.{first:04d}-{last:04d}.{suffix}"
    return {"path": path, "first_frame": first, "last_frame": last}


def check_folder(out: Path, run: Path | str, *inputs: object) -> None:
    """Protect the inputs from every layer that may be written, before the labels are known."""
    folders = [CANONICAL_FOLDER, _name_layer(BACKGROUND)]
    folders += [path.name for path in out.glob("object_*") if path.is_dir()]
    images = (f"{folder}/*.{suffix}" for folder in folders for suffix in ("png", "exr"))
    for name in ("", MANIFEST_NAME, _make_path(BACKGROUND, "prores"), "object_*.mov", *images):
        protect_inputs(out / name, run, *inputs)
    for path in filter(Path.is_file, (out / name for name in ("", *folders))):
        raise OmniError(f"{path} is a file: give another folder for the layers with -o")


def _reject_stale_layers(
    out: Path,
    source: VideoSource,
    format: str,
    labels: Collection[int] | None,
    stills: Collection[Path] | None = None,
) -> None:
    """Raise `OmniError` if `out` holds layer files that this export would not replace.

    The object `labels` and the paths of the canonical `stills` are None while they are unknown.
    Files are recognized by name, because an interrupted export has no manifest.
    """
    patterns = ["*.mov", "background/*", "object_*/*"]
    if stills is not None:
        patterns.append(f"{CANONICAL_FOLDER}/*")
    found = {
        path: int(match["label"] or BACKGROUND)
        for pattern in patterns
        for path in out.glob(pattern)
        if (match := _LAYER_FILE.fullmatch(path.name))
        and path.parent in (out, out / CANONICAL_FOLDER, out / path.name.partition(".")[0])
    }
    planned = {
        format_frame_path(out / _make_path(label, format), number)
        for label in {BACKGROUND, *(found.values() if labels is None else labels)}
        for number in source.timeline.numbers
    }
    if stale := found.keys() - planned.union(stills or ()):
        raise OmniError(
            f"{out} holds layers of another export, such as {min(stale).relative_to(out)}, which "
            "would be mixed with the new ones: give another folder with -o, or move them away"
        )


def _name_layer(label: int) -> str:
    return "background" if label == BACKGROUND else f"object_{label}"


def _make_path(label: int, format: str) -> str:
    """Return the file or the sequence pattern of a layer, relative to the output folder."""
    name = _name_layer(label)
    return f"{name}.mov" if format == "prores" else f"{name}/{name}.%04d.{format}"
