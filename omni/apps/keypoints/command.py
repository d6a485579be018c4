"""The command `omni points`."""

from pathlib import Path
from typing import Literal

from omni.apps.shared.options import RunOrVideo
from omni.command import loading_libraries
from omni.errors import OmniError, reject_options
from omni.options import OptionalOutput

__all__ = ["COMMANDS"]


def points(
    action: Literal["find", "save", "label"],
    run: RunOrVideo,
    /,
    out: OptionalOutput = None,
    like: Path | None = None,
    count: int | None = None,
) -> None:
    """Transfer named points to another video or to DeepLabCut.

    Name the points first, in `omni view` or with `omni edit --name`.

    Args:
        action: find locates the points of --like (at least three) in a video, adds them to that
            video's run, and prints each name and T,Y,X position. save writes a run's named points
            and their appearance to a JSON file for --like. Both need DINOv2 features, which the
            draft preset omits. label needs -o PROJECT and writes frames and point positions to
            PROJECT/labeled-data as DeepLabCut training data.
        run: Run folder. The action find also accepts a video, which is then preprocessed first.
        out: Output file for save (default: RUN/points.json), or DeepLabCut project for label.
        like: Reference points for find: a run with named points, a file written by `omni points
            save`, or a DeepLabCut project.
        count: Number of frames that label exports (default: 20).

    Examples:
        omni points find mouse2.mp4 --like runs/mouse1
        omni points label runs/mouse1 -o dlc-project --count 30
    """
    from omni.pipeline import check_inputs

    reject_options(
        f"not used by `omni points {action}`",
        out=action == "find" and out,
        like=action != "find" and like,
        count=action != "label" and count,
    )
    check_inputs(run, like=like)
    with loading_libraries():
        from omni.apps.keypoints.task import find_points, label_frames, save_points

    if action == "find":
        if like is None:
            raise OmniError("`omni points find` needs reference points: add --like RUN")
        for edit, ambiguous in find_points(run, like=like):
            position = ",".join(f"{value:.1f}" for value in edit.query)
            remark = "ambiguous" if ambiguous else ""
            print(f"{edit.text:<20}{position:<20}{remark}".rstrip())
    elif action == "save":
        path = out or run / "points.json"
        save_points(run, path)
        print(path)
    else:
        if out is None:
            raise OmniError("`omni points label` needs a DeepLabCut project folder: add -o PROJECT")
        print(label_frames(run, project=out, count=20 if count is None else count))


COMMANDS = {"Measure": [points]}
