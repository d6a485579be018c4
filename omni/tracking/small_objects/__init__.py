"""Track objects that are too small or too fast for optical flow, such as markers and balls.

The track of a query on such an object stays on the background. This package finds the object by its
color in the original frames, and replaces the track once the object has left it.

- `tracker` is the entry point. It runs the pursuits of a batch of queries and corrects the tracks.
- `pursuit` decides, frame by frame, whether one object has left its track and where it has gone.
- `silhouettes` recognizes the object under a point, and matches it in other frames.
- `details` detects the small objects and other blobs of a whole frame, which a grid of queries
  could miss.

See "Small objects" in `docs/method.md`.
"""
