"""Dense flow between two frames, and between all scheduled pairs of a video.

`provider` is the interface that every flow method implements, `dis`, `raft` and `gmflow` are the
methods, `mixed` joins the first with another, and `registry` selects one of them. May import
`omni.errors`, `omni.config`, `omni.maths`, `omni.system`, `omni.storage.store`, `omni.preprocess.weights`
and `omni.preprocess.parallel`.
"""
