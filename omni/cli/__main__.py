"""Entry point of `python -m omni.cli`."""

from omni.cli import run_program

run_program()
