"""Track objects that are too small or too fast for optical flow, such as markers, balls and fish.

The track of a query on such an object stays on the background. This package measures the object by
its colors in every original frame, and combines that with the track.

- `tracker` is the entry point. It runs the pursuits of a batch of queries and corrects the tracks.
- `pursuit` decides, frame by frame, which match is the object, and how certain that is.
- `matching` finds the position, the angle and the bend of a silhouette in another frame.
- `silhouettes` recognizes the object under a point.
- `details` detects the small objects and other blobs of a whole frame, which a grid of queries
  could miss.

See "Small objects" in `docs/method/refinement.md`.
"""
