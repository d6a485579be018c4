"""Commands that carry pictures and masks through a video by the motion of a run, or undo it."""

import logging
from collections.abc import Collection, Iterator
from functools import reduce
from importlib.util import find_spec
from pathlib import Path
from typing import Literal

import cv2
import numpy as np

from omni.core.timeline import Timeline
from omni.editing.logos import covers_static_logo
from omni.editing.mask_refinement import soft_mask
from omni.editing.painting import paintings
from omni.editing.propagation import Propagation
from omni.editing.stabilization import Model, Transforms
from omni.errors import OmniError, reject_options
from omni.geometry.coords import mapped
from omni.io.key_frames import read_key_frame
from omni.io.masks import frames_of, load_masks, write_labels
from omni.io.tables import write_table
from omni.io.tracks.cornerpin import corner_pin
from omni.io.video.images import list_images, read_layer, read_mask
from omni.io.video.output import EditOutput, check_output_format
from omni.io.video.plates import write_image
from omni.io.video.source import VideoSource
from omni.pipeline.checks import check_label
from omni.pipeline.edit_log import Edits
from omni.pipeline.inputs import Queries
from omni.pipeline.mask_tracking import can_follow, carry_labels
from omni.pipeline.opening import footage_of, is_preprocessed, open_run
from omni.pipeline.queries import object_queries, things_in
from omni.pipeline.run import inference_device, protect_inputs, settings_of
from omni.pipeline.state import RunStage
from omni.runtime.arguments import validate_arguments
from omni.runtime.device import choose_device
from omni.runtime.files import make_folder, write_atomic
from omni.runtime.progress import progress_bar, watched
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN, Store, shots_of

__all__ = [
    "inpaint_video",
    "paint_video",
    "propagate_masks",
    "stabilise_video",
]

TRANSFORMS = (".csv", ".parquet", ".nk")
"""Files that hold the transforms instead of the picture."""

MOST_MASKED = 0.9
"""Share of all pixels from which masks cannot mean one thing among others."""

log = logging.getLogger(__name__)


@validate_arguments
def paint_video(
    run: Path | str,
    out: Path | str,
    pictures: Path | str | None = None,
    frame: int | None = None,
    keep_light: bool = False,
    layer: bool = False,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    device: str | None = None,
) -> None:
    """Write a video with what is painted on one or several of its frames on all of them.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: a video file or `NAME.####.EXT`; see `omni.io.video.output.EditOutput`.
        pictures: one of the size of the video, or a folder of them: with transparency, or changed
            copies of frames, whose difference counts; default what was painted on the page.
        frame: the number of the frame that a single picture belongs to, as the footage counts;
            default by its name, else the first.
        keep_light: whether paint becomes lighter and darker as the surface under it does.
        layer: write what is painted alone, with alpha; premultiplied in EXR.
        video: what the run was made from, where that has been moved.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`; the default follows source and extension.
        crf: constant rate factor of `h264`, `hevc` and `vp9`; 0 is lossless, the default is 16.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: a picture of another size or without a frame; nothing is painted, or nothing on
            frames beyond a cut; or as `omni.run.video_of` and `EditOutput`.
    """
    if pictures is None:
        reject_options("no --picture is given", frame=frame)
    protect_inputs(out, run, pictures, video)
    out = Path(out)
    check_output_format(out, layer, codec=codec, crf=crf)
    folder, source = footage_of(run, video)
    if pictures is None:
        given = {t: read_layer(path) for t, path in _by_hand(folder, "paint").items()}
    else:
        given = _pictures(Path(pictures), frame, source)
    painted = paintings(given, source)  # refuses what cannot be meant before the long work
    _check_shots(given, folder, source)
    adds_color = any(np.ptp(each.layer[..., :3], axis=2).any() for each in painted)
    output = EditOutput(out, source, "layer" if layer else "edited", codec, crf, adds_color)
    frames = open_run(run, source, device=device).painted(painted, keep_light, layer)
    with progress_bar("painting", len(source), unit="frames") as bar:
        output.write(watched(frames, bar.update))


@validate_arguments
def inpaint_video(
    run: Path | str,
    out: Path | str,
    masks: Path | str | None = None,
    label: int | None = None,
    holes: bool = False,
    plate: int | None = None,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    static_mask: bool | None = None,
    device: str | None = None,
) -> float:
    """Write a video in which masked things are replaced by what other frames show behind them.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: a video file or `NAME.####.EXT`; see `omni.io.video.output.EditOutput`.
        masks: one mask, which is carried to all frames, or a folder or video of masks for each
            frame in which the thing is; no input of the run; default those of the page, too.
        label: of the thing in the masks; default everything that is masked.
        holes: write alpha, which is 0 where no frame shows what is behind.
        plate: the number of a frame, as the footage counts, which alone is written, to `NAME.EXT`.
        video: what the run was made from, where that has been moved.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`; the default follows source and extension.
        crf: constant rate factor of `h264`, `hevc` and `vp9`; 0 is lossless, the default is 16.
        static_mask: True applies the mask (the union of several) to every frame without tracking
            it; False tracks it. By default, a single mask over a fixed logo is recognized.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Returns:
        the share of all that is masked that no frame shows: OpenCV continues its surroundings.

    Raises:
        OmniError: no such masks or frame, nothing in them or everything; or as `omni.run.video_of`.
    """
    protect_inputs(out, run, masks, video)
    out = Path(out)
    check_output_format(out, holes, plate is not None, codec, crf)
    folder, source = footage_of(run, video)
    wanted = range(len(source)) if plate is None else [source.timeline.index(plate)]
    still = None if plate is None else wanted[0]
    output = EditOutput(out, source, "holes" if holes else "edited", codec, crf, still=still)
    found = _masks(folder) if masks is None else load_masks(masks, source)
    things = things_in(found, label)
    share = float(np.mean([thing.mean() for thing in things.values()]))
    if not 0 < share < MOST_MASKED:
        what = "cover nearly everything" if share else "are empty"
        raise OmniError(f"the masks in {masks or folder} {what}: mask the thing to remove")
    if static_mask or (static_mask is None and _is_logo_mask(things, source)):
        things = dict.fromkeys(range(len(source)), reduce(np.logical_or, things.values()))
    elif static_mask is False or masks is None or len(found) == 1:
        things = things_in(
            dict(enumerate(_carried(folder, source.legible(), found, device=device))), label
        )
    if plate is None and len(things) < len(source):
        left = len(source) - len(things)
        log.warning("%d of %d frames have no mask and stay as they are", left, len(source))
    opened, unseen = open_run(run, source, device=device), 0

    def frames() -> Iterator[np.ndarray]:
        nonlocal unseen
        for t, result in zip(wanted, opened.inpaint(things, wanted), strict=True):
            if t in things:  # the filled region is dilated; count only the mask itself
                unseen += int(result.unseen[things[t] > 0].sum())
            yield np.dstack([result.picture, ~result.unseen]) if holes else result.picture

    with progress_bar("inpainting", len(wanted), unit="frames") as bar:
        output.write(watched(frames(), bar.update))
    masked = sum(int(things[t].sum()) for t in wanted if t in things)
    return unseen / max(1, masked)


@validate_arguments
def propagate_masks(
    run: Path | str,
    out: Path | str,
    masks: Path | str | None = None,
    unknown: int | None = None,
    matte: bool = False,
    video: Path | str | None = None,
    device: str | None = None,
) -> None:
    """Write the labels of one or several annotated frames for all frames.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: folder for an indexed PNG for each frame, called as the frame.
        masks: one mask, or a folder with those of some frames; no input of the run; default those
            that were painted on the page.
        unknown: the value of pixels whose label is not sure; default the likeliest label.
        matte: write soft masks, too, for hair and blur: NAME.exr, or LABEL/NAME.exr of several.
        video: what the run was made from, where that has been moved.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Raises:
        OmniError: no such masks, nothing in them or everything; they are in `out`; pymatting is not
            installed; or as `omni.run.video_of`.
    """
    check_label("--unknown", unknown)
    out = Path(out)
    protect_inputs(out / "*.png", run, masks, video)
    if matte:
        for place in (out, *(path for path in out.glob("*") if path.name.isdigit())):
            protect_inputs(place / "*.exr", run, masks, video)
    if matte and find_spec("pymatting") is None:
        raise OmniError('soft masks need pymatting: pip install "omni-motion[matting]"')
    folder, source = footage_of(run, video)
    annotated = _masks(folder) if masks is None else load_masks(masks, source)
    kinds = set().union(*(np.unique(labels).tolist() for labels in annotated.values())) - {UNKNOWN}
    if len(kinds) < 2:
        what = "label everything alike" if kinds - {0} else "are empty"
        raise OmniError(f"the masks in {masks or folder} {what}: mask a thing, leave the rest 0")
    things, legible = sorted(kinds - {0}), source.legible()
    carried = _carried(folder, legible, annotated, unknown, device=device)

    def softened(frame: tuple[np.ndarray, np.ndarray]) -> tuple[np.ndarray, list[np.ndarray]]:
        labels, plate = frame
        return labels, [soft_mask(plate, labels == value) for value in things]

    timeline = source.timeline
    names = [
        Path(name).stem if name else f"{position:05.0f}"
        for name, position in zip(timeline.names.tolist(), timeline.positions, strict=True)
    ]
    places = [out / str(value) if len(things) > 1 else out for value in things]
    for place in (out, *(places if matte else [])):
        make_folder(place)
    with progress_bar("masks", len(source), unit="frames") as bar:
        plain = ((labels, list[np.ndarray]()) for labels in carried)
        frames = map_in_order(softened, zip(carried, legible, strict=True)) if matte else plain
        for name, (labels, mattes) in zip(names, frames, strict=True):
            write_labels(out / f"{name}.png", labels)
            for place, alpha in zip(places, mattes, strict=False):
                write_image(place / f"{name}.exr", alpha, half=True)
            bar.update()


@validate_arguments
def stabilise_video(
    run: Path | str,
    out: Path | str,
    masks: Path | str | None = None,
    label: int | None = None,
    queries: Queries = None,
    frame: int | None = None,
    model: Model = "similarity",
    smooth: str = "",
    crop: bool = False,
    video: Path | str | None = None,
    codec: str | None = None,
    crf: int | None = None,
    device: str | None = None,
) -> float:
    """Write a video in which an object, a region or the background holds still.

    Args:
        run: Run folder or video; see `omni.pipeline.opening.open_run`.
        out: a video file or `NAME.####.EXT`; see `omni.io.video.output.EditOutput`; or the
            transforms as a table (`.csv`, `.parquet`) or a CornerPin2D of Nuke (`.nk`).
        masks: folder or video of masks, or one mask, with the object; no input of the run.
        label: of the object in the masks; default everything that is masked.
        queries: points on it instead.
        frame: the number of the frame, as the footage counts, in which it is where it stays;
            default the first that is masked or has points, else the first.
        model: of the motion that is taken out.
        smooth: leaves slow motion, as a calm camera: over `24` frames, or `1s`.
        crop: enlarges the picture until every frame fills it, else other frames fill its borders.
        video: what the run was made from, where that has been moved.
        codec: `h264`, `hevc`, `prores`, `ffv1` or `vp9`; the default follows source and extension.
        crf: constant rate factor of `h264`, `hevc` and `vp9`; 0 is lossless, the default is 16.
        device: auto, cpu, cuda or cuda:N. Defaults to the run's setting.

    Returns:
        the share of the pictures that no frame shows, which is black.

    Raises:
        OmniError: no such masks or frame, too few points; or as `omni.run.video_of`.
    """
    if queries is not None:
        reject_options("the points already select the target", label=label)
    protect_inputs(out, run, masks, queries, video)
    out, is_table = Path(out), Path(out).suffix.lower() in TRANSFORMS
    if is_table and model == "warp":
        raise OmniError("a warp is no matrix: choose another model, or write the video")
    if not is_table:
        check_output_format(out, codec=codec, crf=crf)
    elif codec is not None or crf is not None:
        raise OmniError(f"--codec and --crf apply only to video files: omit them for {out}")
    if masks is not None and queries is not None:
        raise OmniError("masks and points both say what shall hold still: give one of them")
    folder, source = footage_of(run, video)
    output = None if is_table else EditOutput(out, source, "warped", codec, crf)
    window = _window(smooth, source.timeline)
    kept = None if frame is None else source.timeline.index(frame)
    found = None if masks is None else load_masks(masks, source)
    tracks_object = any(option is not None for option in (masks, label, queries))
    opened = open_run(
        run, source, RunStage.FIT if tracks_object else RunStage.PREPROCESS, device=device
    )
    points = None if queries is None else opened.queries(queries)
    if found is not None or label is not None:
        points = object_queries(opened, found, label, kept)
    if kept is None:
        kept = 0 if points is None else int(points[0, 0])
    transforms = opened.transforms(kept, model, points)
    if window:
        times = source.timeline.seconds * source.timeline.fps
        transforms = transforms.smoothed(
            window, source.size, times if np.isfinite(times).all() else None
        )
    transforms = transforms.cropped(source.size) if crop else transforms
    if output is None:
        _write_transforms(out, transforms, source)
        return 0.0
    unseen = 0.0

    def frames() -> Iterator[np.ndarray]:
        nonlocal unseen
        for picture, missing in opened.stabilise(transforms, fill=not crop, alpha=True):
            unseen += float(missing.mean()) / len(source)
            yield picture

    with progress_bar("stabilising", len(source), unit="frames") as bar:
        output.write(watched(frames(), bar.update))
    return unseen


def _window(text: str, timeline: Timeline) -> float:
    """Frames of a span such as `24` or `1s`; 0 without.

    Raises:
        OmniError: it is no number, or the rate is unknown.
    """
    try:
        span = float(text.removesuffix("s") or 0) * (timeline.fps if text.endswith("s") else 1)
    except ValueError:
        span = -1.0
    if np.isnan(span):
        raise OmniError(f"the rate of the video is unknown: give frames instead of {text}")
    if not 0 <= span < np.inf:
        raise OmniError(f"{text!r} is no span of time: write 24 (frames) or 1s")
    return span


def _write_transforms(out: Path, transforms: Transforms, source: VideoSource) -> None:
    """The matrices of all frames as a table, or as what they do to the corners of the picture."""
    (height, width), timeline = source.size, source.timeline
    if out.suffix.lower() == ".nk":
        corners = np.array([[0, height], [width, height], [width, 0], [0, 0]], np.float64)
        moved = mapped(transforms.whole, np.repeat(corners[:, None], len(timeline.times), 1))
        numbers = np.rint(timeline.numbers).astype(int)
        make_folder(out.parent)
        write_atomic(out, corner_pin(corners, moved, numbers, height).encode())
        return
    entries = {f"m{i + 1}{j + 1}": transforms.whole[:, i, j] for i, j in np.ndindex(3, 3)}
    columns = {"frame": timeline.numbers, "seconds": timeline.seconds, **entries}
    facts = {
        "made_by": "omni",
        "width": width,
        "height": height,
        "convention": "m (x, y, 1) is where a pixel of the frame is shown; the centre of the upper "
        "left one is 0.5, 0.5, y points down",
    }
    write_table(out, columns, facts)


def _carried(
    folder: Path,
    legible: VideoSource,
    masks: dict[int, np.ndarray],
    unknown: int | None = None,
    device: str | None = None,
) -> Iterator[np.ndarray]:
    """Propagate masks to labels (H, W) uint8 of all frames; compute flow only without SAM 2."""
    cut = legible.region(0).cut
    sam_device = choose_device(inference_device(settings_of(folder), device))
    propagation = Propagation({t: cut(labels) for t, labels in masks.items()})
    run = folder if is_preprocessed(folder, legible) else None
    if not can_follow(propagation, sam_device, run):
        opened = open_run(folder, legible, RunStage.PREPROCESS, device=device)
        propagation, run = opened.propagation(masks), folder
    return carry_labels(propagation, legible, sam_device, unknown, run)


def _is_logo_mask(masks: dict[int, np.ndarray], source: VideoSource) -> bool:
    """Test whether there is a single mask (H, W) and it covers a logo fixed to the screen."""
    if len(masks) != 1:
        return False
    sampled = set(np.linspace(0, len(source) - 1, 12).astype(int).tolist())
    frames = (frame for t, frame in enumerate(source) if t in sampled)
    is_logo = covers_static_logo(next(iter(masks.values())), frames)
    if is_logo:
        log.info("the mask covers a static logo and stays in place (--track-mask tracks it)")
    return is_logo


def _by_hand(folder: Path, kind: Literal["paint", "mask"]) -> dict[int, Path]:
    """The pictures that were made on the page, by frame, counted from 0."""
    found = Edits(folder).pictures(kind)
    if not found:
        raise OmniError(f"no {kind} was made in {folder}: give pictures, or see omni view {folder}")
    return found


def _masks(folder: Path) -> dict[int, np.ndarray]:
    """The labels (H, W) uint8 that were painted on the page, by frame."""
    return {t: read_mask(path)[0] for t, path in _by_hand(folder, "mask").items()}


def _pictures(path: Path, frame: int | None, source: VideoSource) -> dict[int, np.ndarray]:
    """The pictures that somebody painted, by frame, counted from 0."""
    files = list_images(path) if path.is_dir() else [path]
    if not all(file.is_file() for file in files):
        raise OmniError(f"{path} does not exist: give a picture, or a folder of pictures")
    if frame is not None and len(files) > 1:
        raise OmniError(f"{path} holds {len(files)} pictures: their names tell their frames")
    frames = frames_of(files, source) if frame is None else [source.timeline.index(frame)]
    return {t: read_key_frame(file, source) for t, file in zip(frames, files, strict=True)}


def _check_shots(painted: Collection[int], folder: Path, source: VideoSource) -> None:
    """Refuse to leave a shot as it is because nobody thought of its cut."""
    if is_preprocessed(folder, source):
        shots = Store.open(folder).shots
    else:
        from omni.preprocess.shots import find_cuts, number_shots

        small = np.stack([cv2.resize(frame, (96, 64)) for frame in source])
        cuts = find_cuts(small)
        shots = shots_of(cuts, number_shots(small, cuts), len(source))
    left = np.flatnonzero(~np.isin(shots, shots[list(painted)]))
    if len(left):
        number = source.timeline.numbers[left[0]]
        raise OmniError(
            f"frame {number:g} lies beyond a cut, where nothing is painted: add a picture "
            "of that shot (its frame as it is, if nothing shall change there)"
        )
