"""Refine tracks to a fraction of a pixel in the frames of the original video.

`original_frames` decodes the video once. `refiner` takes each track as the prior, from which
`alignment` locates the query's patch in those frames, from coarse to fine.
"""
