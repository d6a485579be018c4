"""Average an image locally without crossing the edges of a guide image, in NumPy or PyTorch.

Source: He, Sun and Tang, "Guided Image Filtering", TPAMI 2013.
"""

from collections.abc import Callable

from omni.geometry.coords import Array

__all__ = ["make_guided_filter"]


def make_guided_filter(
    guide: Array, average: Callable[[Array], Array], contrast: float
) -> Callable[[Array], Array]:
    """Return a function that filters images whose shape broadcasts with that of the guide.

    Args:
        guide: Images in any layout.
        average: Computes the local means of such images.
        contrast: Standard deviation of the guide above which an edge is preserved.
    """
    center = average(guide)
    variance = average(guide * guide) - center * center + contrast**2

    def apply(values: Array) -> Array:
        mean = average(values)
        slope = (average(values * guide) - center * mean) / variance
        return average(slope) * guide + average(mean - slope * center)

    return apply
