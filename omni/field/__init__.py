"""The quasi-3D field of a video and its test-time optimization.

The representation, in `model`:
    `model.bijection`      the invertible map between each frame and the canonical volume
    `model.volume`         the canonical volume of density and color
    `model.field`          both together, rendered along rays by `model.rendering`

Its optimization, in `training`:
    `training.trainer`     the training loop
    `training.losses`      the losses, which `training.objective` evaluates on a batch
    `training.mining`      hard example mining, for the rays that `training.sampling` draws

Its storage and use:
    `windows`              the routes of points through a video's windows, each with its own field
    `checkpoint`           the file of one window
    `loading`              the files of a whole fit, and its progress
    `filling`              the extension of a field from its key frames to all frames
    `reader`               tracks and visibility in one window
    `handover`             tracks across windows
    `motion`               `MotionField`, the public interface to all windows
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
