"""The quasi-3D field of a video and its test-time optimization.

`model` holds the bijection, the canonical volume and volume rendering. `initialization` estimates a
pseudo-depth and warm-starts them. `sampling`, `mining`, `losses` and `objective` define a training
step, which `trainer` repeats. `reader` reads tracks from one window, and `motion` is the public
interface to all windows.
"""
