"""Compute a run stage by stage, and read it through `Run`.

Start at `optimize.run_stages`, which calls the `stages` in order. From the bottom up: `inputs`
validates the arguments, `stages` compute the results, `run` tracks points with them, `loading`
opens runs, and `outputs` writes files from them. `opening` completes the stages that an application
needs.
"""

import lazy_loader

__getattr__, __dir__, __all__ = lazy_loader.attach_stub(__name__, __file__)
