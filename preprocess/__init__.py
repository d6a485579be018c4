"""Preprocessing: compute the frames, masks, descriptors, flow and consistency maps of a video.

This folder is imported as `omni.preprocess`. The entry point is `omni.preprocess.pipeline.prepare`,
which writes its results to the run's store, where tracking and optimization read them.
"""
