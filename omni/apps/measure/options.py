"""The options of the two modes of `omni measure`."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Literal

from omni.options import Arg, Names, Objects, Rate, Region

__all__ = ["CenterOptions", "KinematicsOptions", "StrainOptions"]


@dataclass(frozen=True)
class CenterOptions:
    """The objects whose centers are measured.

    Attributes:
        masks: Measure the center of each object in these masks: one image, whose objects are then
            tracked, or a folder or video of per-frame masks.
        label: Measure the center of the object with this label, in --masks or as numbered by
            `omni segment`.
    """

    masks: Path | None = None
    objects: Objects = ()
    label: int | None = None

    @property
    def is_given(self) -> bool:
        """Whether any object is selected."""
        return self.masks is not None or bool(self.objects) or self.label is not None

    def list_labels(self) -> list[int] | None:
        """Return the labels of the selected objects, or None if only the masks can tell."""
        if self.label is not None:
            return [self.label]
        return list(range(1, len(self.objects) + 1)) if self.masks is None else None


@dataclass(frozen=True)
class KinematicsOptions:
    """The quantities to measure on points, and their coordinate system.

    Attributes:
        names: One name for each point and then each object, for use in --distance, --angle and
            --frequency (default: the names in --queries, or those of the run's tracks).
        distance: Measure the distance between two named points, such as hip,knee.
        angle: Measure the angle at the middle of three named points, such as hip,knee,ankle.
        frequency: Measure the oscillation frequency of these named points.
        scale: Calibrate with a known distance between two points: 0,100,50:0,100,450=42mm.
        plane: Correct for perspective with a rectangle of known size. Give its four corners in
            order, starting at the top left, and a size such as 210x297mm.
        axis: Define the coordinate system by its origin and a point on the positive x axis
            (default: x points right and y points up from the bottom-left corner of the frame, or of
            the --plane rectangle).
        still: Motion to subtract before measuring. Use `--still camera` to measure relative to the
            background when the camera moves, or give an object's masks, a point on it or a box
            T,Y0,X0,Y1,X1 to measure relative to that object (default: subtract nothing).
        fps: Capture frame rate, if it differs from the playback rate, as in slow motion.
        cutoff: Cutoff of the low-pass filter in Hz; 0 disables it (default: estimated for each
            point from its tracking noise).
        min_confidence: Leave out the positions that are right with a lower probability than this. 0
            keeps all that are visible (default: 0.5).
        max_sigma: Leave out the positions whose uncertainty, sigma, exceeds this many pixels.
        fill_gaps: Interpolate gaps of up to this many frames, and flag them in the column
            NAME_interpolated (default: none).
    """

    names: Names = ()
    distance: Annotated[tuple[str, ...], Arg(metavar="NAME,NAME ...")] = ()
    angle: Annotated[tuple[str, ...], Arg(metavar="NAME,NAME,NAME ...")] = ()
    frequency: Names = ()
    scale: Annotated[str, Arg(metavar="POINT:POINT=LENGTH")] = ""
    plane: Annotated[str, Arg(metavar="POINT:POINT:POINT:POINT=SIZE")] = ""
    axis: Annotated[str, Arg(metavar="POINT:POINT")] = ""
    still: Annotated[str, Arg(metavar="camera|PATH|T,Y,X")] = ""
    fps: Rate = None
    cutoff: Rate = None
    min_confidence: Annotated[float | None, Arg(metavar="PROBABILITY")] = None
    max_sigma: Annotated[float | None, Arg(metavar="PIXELS")] = None
    fill_gaps: Annotated[int | None, Arg(metavar="FRAMES")] = None


@dataclass(frozen=True)
class StrainOptions:
    """Where and how strain is measured.

    Attributes:
        region: With --strain, the rectangle to measure, in pixels (default: the whole frame).
        reference: With --strain, the frame number of the undeformed state (default: the first).
        step: With --strain, the spacing of the measured points in pixels (default: 8).
        window: With --strain, the side length in pixels of the square around each point over which
            strain is computed. Larger windows reduce noise but blur detail (default: 40).
        tensor: With --strain, the strain measure: Green-Lagrange or the small-strain approximation
            (default: green-lagrange).
    """

    region: Region = ""
    reference: int | None = None
    step: int | None = None
    window: int | None = None
    tensor: Literal["green-lagrange", "small"] | None = None
