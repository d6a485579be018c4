"""Export tracks as a USD stage with one animated point cloud.

One unit is one pixel, and y points up from the bottom of the frame. z is 0 because omni does not
estimate metric depth.
"""

from collections.abc import Sequence
from pathlib import Path

import numpy as np
from pxr import Sdf, Tf, Usd, UsdGeom, Vt

from omni.io.tracks.data import TrackData
from omni.io.tracks.metadata import build_metadata

__all__ = ["write"]


def write(tracks: TrackData, names: Sequence[str], path: Path) -> None:
    """Write the stage. Occluded points have zero width and a false `visible` primvar."""
    stage = Usd.Stage.CreateInMemory()
    numbers = tracks.timeline.numbers.tolist()  # time codes may be fractional
    rate = tracks.timeline.rate
    if np.isfinite(rate):
        stage.SetFramesPerSecond(rate)
        stage.SetTimeCodesPerSecond(rate)
    if numbers:
        stage.SetStartTimeCode(min(numbers))
        stage.SetEndTimeCode(max(numbers))
    UsdGeom.SetStageUpAxis(stage, UsdGeom.Tokens.y)
    cloud = UsdGeom.Points.Define(stage, "/omni/tracks")
    stage.SetDefaultPrim(stage.GetPrimAtPath("/omni"))
    cloud.GetPrim().SetCustomData(
        {name: str(value) for name, value in build_metadata(tracks).items()}
    )
    cloud.CreateIdsAttr(Vt.Int64Array(range(len(names))))
    primvars = UsdGeom.PrimvarsAPI(cloud)
    labels = primvars.CreatePrimvar("name", Sdf.ValueTypeNames.StringArray, UsdGeom.Tokens.vertex)
    labels.Set(Vt.StringArray(list(names)))
    visible_primvar = primvars.CreatePrimvar(
        "visible", Sdf.ValueTypeNames.BoolArray, UsdGeom.Tokens.vertex
    )
    for t, number in enumerate(numbers):
        xyz = np.zeros((len(names), 3), np.float32)
        xyz[:, 0] = tracks.tracks[:, t, 0]
        xyz[:, 1] = tracks.size[0] - tracks.tracks[:, t, 1]
        cloud.GetPointsAttr().Set(Vt.Vec3fArray.FromNumpy(xyz), number)
        visible = tracks.visible[:, t]
        cloud.GetWidthsAttr().Set(Vt.FloatArray.FromNumpy(visible.astype(np.float32) * 3), number)
        visible_primvar.Set(Vt.BoolArray(visible.tolist()), number)
    try:
        stage.GetRootLayer().Export(str(path))
    except Tf.ErrorException as error:
        raise OSError(error.args[0].commentary) from None
