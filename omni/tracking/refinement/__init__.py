"""Refine tracks to a fraction of a pixel by aligning patches in the original frames.

Trackers work on reduced frames. Refinement takes their result as a prior, and improves its
position, Jacobian and error ellipse. It never changes whether a point is visible.

From the entry point downward:

- `refiner` moves along each track, propagates the correction, and renews outdated templates.
- `patch_search` locates a template in another frame, from coarse to fine pyramid levels.
- `alignment` takes the Gauss-Newton steps on one level, with tensors on any device.
- `alignment_kernel` is a faster implementation of `alignment` for CPUs.

The frames come from `omni.tracking.original_frames`. See `docs/method/refinement.md`.
"""
