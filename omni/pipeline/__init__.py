"""Compute a run stage by stage, and read it through `Run`.

`runner` runs the stages that `omni.storage.stage` declares. A `request` says what to compute,
`validation` checks it, and `optimize` carries it out. `run` tracks points with the results, and
`outputs` writes files from them. `opening` completes the stages that an application needs.
`prechecks` and `locating` report the mistakes that can be found before PyTorch is loaded.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
