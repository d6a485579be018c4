"""The stages that `omni.pipeline.optimize.run_stages` runs, one per module.

In order: `request` opens the video, then `preprocessing`, `matches` (only with another tracker; see
`trackers`), `long_tracks`, `fitting` and `tracks` write their results to the run folder. A stage
skips work that is complete for the same inputs and settings, so calling it again resumes it.
`workers` processes the windows of the long tracks and of the fit in parallel.
"""
