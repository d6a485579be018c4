"""The stages that `omni.pipeline.method.run_stages` runs, one per module.

In order: `preprocessing`, `matches`, `correspondences` and `fitting`. Each takes the results of
earlier ones as values, writes its own to the run folder, and skips what is up to date; see
`omni.storage.stage`. `workers` processes the windows of a stage in parallel.
"""
