"""The quasi-3D field of a video and its test-time optimization.

The representation, in `model`:
    `model.bijection`      the invertible map between each frame and the canonical volume
    `model.volume`         the canonical volume of density and color
    `model.field`          both together, rendered along rays by `model.rendering`

Its optimization, in `training`:
    `training.trainer`     the training loop
    `training.losses`      the losses, which `training.objective` evaluates on a batch
    `training.mining`      hard example mining, for the rays that `training.sampling` draws

A video is split into `windows`, each with its own field and `checkpoint`; `progress` finds out how
far their fit has come. `reader` reads tracks from one window, `handover` follows points across
windows, and `motion` is the public interface to all of them.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
