"""The stages that leave their results in the run folder; `omni.storage.stage` declares them.

`additions` decides which networks a run may get.
"""
