"""Choose the key frames, on which the expensive stages run.

- `choice` is the entry point. It makes each interval as long as two tests allow.
- `distance` tests whether flow can still match the key frames at both ends of an interval.
- `prediction` tests whether they explain the frames between them.
- `steps` computes the coarse flow of adjacent frames, and compares colors, for both tests.

Distances are in pixels of frames with a short side of at most 256.
"""
