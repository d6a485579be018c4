"""Entry point of `python -m omni.cli`."""

from omni.cli import main

main()
