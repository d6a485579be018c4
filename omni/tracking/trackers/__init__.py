"""The ways to locate a query in other frames, among which the setting `output.source` chooses.

Each implements `omni.tracking.interface.WindowTracker`; `omni.tracking` describes them.
"""
