"""The `omni` command line.

Commands import their implementation when they are called, so that `--help` does not load torch.
"""

from omni.cli.main import main

__all__ = ["main"]
