"""Commands that carry pictures and masks through a video by the motion of a run, or undo it."""

from importlib.util import find_spec
from pathlib import Path

import numpy as np

from omni.editing.mask_refinement import estimate_matte
from omni.errors import OmniError
from omni.io.images.writing import write_image
from omni.io.masks import load_masks, write_labels
from omni.pipeline.checks import check_label
from omni.pipeline.loading import protect_inputs
from omni.pipeline.opening import locate_run
from omni.runtime.arguments import validate_arguments
from omni.runtime.files import make_folder
from omni.runtime.progress import progress_bar
from omni.runtime.threads import map_in_order
from omni.storage.store import UNKNOWN_LABEL
from omni.tasks.annotations import propagate_annotations, read_viewer_masks

__all__ = ["propagate_masks"]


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
    folder, source = locate_run(run, video)
    annotated = read_viewer_masks(folder) if masks is None else load_masks(masks, source)
    kinds = set().union(*(np.unique(labels).tolist() for labels in annotated.values())) - {
        UNKNOWN_LABEL
    }
    if len(kinds) < 2:
        what = "label everything alike" if kinds - {0} else "are empty"
        raise OmniError(f"the masks in {masks or folder} {what}: mask a thing, leave the rest 0")
    things, legible = sorted(kinds - {0}), source.contrast_enhanced()
    carried = propagate_annotations(folder, legible, annotated, unknown, device=device)

    def softened(frame: tuple[np.ndarray, np.ndarray]) -> tuple[np.ndarray, list[np.ndarray]]:
        labels, plate = frame
        return labels, [estimate_matte(plate, labels == value) for value in things]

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
