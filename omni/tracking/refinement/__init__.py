"""Use the frames of the original video as evidence, both for and against a track.

`original_frames` decodes the video once. Then, in this order:

1. `refiner` takes each track as the prior, from which `patch_search` locates the query's patch from
   coarse to fine, by `alignment` or, on a CPU, `alignment_kernel`.
2. `verification` raises sigma, or reports the point as lost, where its patch is clearly missing.
3. `small_objects` replaces the tracks that such an object has left, by the `pursuit` of one of the
   `silhouettes`.

`details` finds the places at which dense tracks and the quality summary need the last two steps.
"""
