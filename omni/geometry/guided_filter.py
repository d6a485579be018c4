"""Average an image locally without crossing the edges of a guide image, in NumPy or PyTorch.

Source: He, Sun and Tang, "Guided Image Filtering", TPAMI 2013; He and Sun, "Fast Guided Filter",
2015.
"""

from collections.abc import Callable

from omni.geometry.coords import Array

__all__ = ["make_guided_filter"]


def make_guided_filter(
    guide: Array,
    average: Callable[[Array], Array],
    contrast: float,
    enlarged: tuple[Array, Callable[[Array], Array]] | None = None,
) -> Callable[[Array], Array]:
    """Return a function that filters images whose shape broadcasts with that of the guide.

    Args:
        guide: Images in any layout.
        average: Computes the local means of such images.
        contrast: Standard deviation of the guide above which an edge is preserved.
        enlarged: A guide at a higher resolution, and an `average` whose results have that size.
            The filter then enlarges its images along the edges of this guide.
    """
    center = average(guide)
    variance = average(guide * guide) - center * center + contrast**2

    sharp, spread = enlarged or (guide, average)

    def apply(values: Array) -> Array:
        mean = average(values)
        slope = (average(values * guide) - center * mean) / variance
        return spread(slope) * sharp + spread(mean - slope * center)

    return apply
