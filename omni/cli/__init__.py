"""The `omni` command line.

A command imports its implementation when it is called and has checked its options, so that neither
`--help` nor a mistake waits for torch.
"""

from omni.cli.main import main, run_program

__all__ = ["main", "run_program"]
