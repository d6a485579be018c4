"""Dense optical flow for the frame pairs of a video.

`provider` defines the interface that `dis` and `raft` implement, and `registry`
selects an implementation. `pairs` schedules the frame pairs, and `compute` processes them.
"""
