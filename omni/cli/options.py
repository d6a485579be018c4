"""Types of the options that several commands share: one name means one thing in all of them."""

from pathlib import Path
from typing import Annotated, Any, Literal

from tyro.conf import UseAppendAction, arg

from omni import config

__all__ = [
    "Codec",
    "Color",
    "ColorSpace",
    "Device",
    "File",
    "Frames",
    "Groups",
    "Known",
    "Map",
    "Model",
    "Names",
    "Number",
    "Out",
    "Overrides",
    "Pixels",
    "Points",
    "Rate",
    "Region",
    "Result",
    "Settings",
    "Size",
    "Span",
    "Still",
    "Tensor",
    "Text",
    "Times",
    "given",
]


def given(metavar: str, *aliases: str) -> Any:
    """An option without a value of its own, which the help would show as `None`."""
    return arg(metavar=metavar, aliases=aliases, help_behavior_hint="")


Device = Annotated[str | None, given("DEVICE")]
File = Annotated[Path | None, given("PATH")]
Out = Annotated[Path | None, given("PATH", "-o")]
Result = Annotated[Path, arg(aliases=["-o"], metavar="FILE")]
Settings = Annotated[str | None, given("NAME|FILE")]
Overrides = UseAppendAction[Annotated[list[str], arg(name="set", metavar="KEY=VALUE")]]
Frames = Annotated[str, given("1001-1096")]
ColorSpace = Annotated[config.ColorSpace | None, given("auto|display|linear")]
Text = Annotated[str, given("NAME")]
Number = Annotated[int | None, given("N")]
Pixels = Annotated[float | None, given("PIXELS")]
Rate = Annotated[float | None, given("RATE")]
Size = Annotated[tuple[int, int] | None, given("HEIGHT WIDTH")]
Points = Annotated[tuple[str, ...], given("T,Y,X ...")]
Names = Annotated[tuple[str, ...], given("NAME ...")]
Span = Annotated[str, given("24|1s")]
Still = Annotated[str, given("camera|PATH")]
Region = Annotated[str, given("X,Y,W,H")]
Groups = Annotated[tuple[str, ...], given("NAME,NAME ...")]
Known = Annotated[str, given("T,Y,X:...=LENGTH")]
Times = Annotated[tuple[float, ...], given("T ...")]
Model = Literal["translation", "similarity", "affine", "perspective", "warp"]
Codec = Annotated[
    Literal["h264", "hevc", "prores", "ffv1", "vp9"] | None, given("h264|hevc|prores|ffv1|vp9")
]
Tensor = Annotated[Literal["green-lagrange", "small"] | None, given("green-lagrange|small")]
Color = Annotated[
    Literal["track", "sigma", "speed", "visibility"] | None, given("track|sigma|speed|visibility")
]
_MAPS = "stmap|stmap_back|motion|smartvector|sigma|visibility"
Map = Annotated[
    Literal["stmap", "stmap_back", "motion", "smartvector", "sigma", "visibility"] | None,
    given(_MAPS),
]
