"""The query modes and the methods that can be scored.

This module imports no numerical library, so that the command line can list them at once.
"""

from typing import Literal, get_args

__all__ = ["FITTED_METHODS", "METHODS", "Baseline", "Method", "Mode"]

Mode = Literal["first", "strided", "given"]
"""Query mode.

- `first`: query each track in its first visible frame, and score the later frames.
- `strided`: query each track in every fifth frame where it is visible, and score all other frames.
- `given`: use the queries of the ground truth, and score all other frames.
"""

Baseline = Literal["mft", "chain", "direct"]
"""A tracker of `omni.evaluation.baselines`."""

FittedMethod = Literal["optimize", "dense", "field"]
"""A tracker that needs a fitted run."""

Method = Literal[FittedMethod, "track", Baseline, "lk"]
"""A tracker of `omni benchmark`."""

FITTED_METHODS: tuple[FittedMethod, ...] = get_args(FittedMethod)
"""Names of the trackers that need a fitted run."""

METHODS: tuple[Method, ...] = get_args(Method)
"""Names of all trackers."""
