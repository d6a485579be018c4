"""Load the renderers of drawn paint and masks, which applications provide as entry points."""

from collections.abc import Callable
from importlib.metadata import entry_points
from pathlib import Path
from typing import Literal, Protocol

import numpy as np

from omni.errors import OmniError
from omni.pipeline.run import Run

__all__ = ["LayerKind", "LayerRenderer", "load_renderer"]

ENTRY_POINT_GROUP = "omni.viewer_layers"
"""Group of the entry points that register layer renderers."""

LayerKind = Literal["paint", "mask"]


class LayerRenderer(Protocol):
    """Propagates the images that were drawn on some frames to any other frame."""

    def render(
        self, run: Run, frame: int, images: dict[int, Path], preview: bool
    ) -> tuple[np.ndarray, bool]:
        """Render the layer of one frame, without waiting for long work.

        Args:
            run: Run that provides the motion.
            frame: Zero-based index of the target frame.
            images: Paths of one or more drawn images by frame index.
            preview: Whether accuracy may be traded for speed.

        Returns:
            (H, W, 4) uint8 colors with straight alpha or (H, W) uint8 labels, and whether they are
            final. If not, the viewer requests the frame again.
        """


def load_renderer(kind: LayerKind, read_frame: Callable[[int], np.ndarray]) -> LayerRenderer:
    """Create the renderer that is registered for a kind of layer.

    Args:
        kind: Name of the entry point.
        read_frame: The renderer's only argument. It returns the (H, W, 3) uint8 RGB frame with a
            given index.

    Raises:
        OmniError: No such renderer is installed, or it cannot be imported.
    """
    problem = f"the viewer cannot show {kind} layers"
    advice = "run `pip install .` in omni's checkout"
    plugins = entry_points(group=ENTRY_POINT_GROUP)
    if kind not in plugins.names:
        raise OmniError(f"{problem}, because {ENTRY_POINT_GROUP} has no such entry point: {advice}")
    try:
        create: Callable[..., LayerRenderer] = plugins[kind].load()
    except (ImportError, AttributeError) as error:
        raise OmniError(f"{problem} ({error}): {advice}") from error
    return create(read_frame)
