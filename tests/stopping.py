"""Interrupt a stage of the preprocessing at a chosen item."""

from contextlib import contextmanager

import pytest

from omni.storage.partial import PartialStage


@contextmanager
def interrupted_at(array, stop):
    """Expect a block to be interrupted when the stage that writes `array` finishes item `stop`."""
    mark_done = PartialStage.mark_done

    def interrupt(stage, item):
        if array in stage.arrays and item == stop:
            raise KeyboardInterrupt
        mark_done(stage, item)

    with pytest.MonkeyPatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(PartialStage, "mark_done", interrupt)
        yield
