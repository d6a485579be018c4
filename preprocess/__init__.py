"""Preprocessing: from a video to the store of frames, masks, flow and evidence.

This folder is the package `omni.preprocess`, as `configs` is `omni.configs`: in the repository they
lie beside `omni`, in the wheel inside it (see `omni/__init__.py` and `pyproject.toml`).

`prepare` (in `omni.preprocess.pipeline`) is all that the rest of `omni` uses; the fit reads the
store that it leaves, never its objects. It is imported on first use, so that flow can be computed
on a machine without the libraries that read and write videos.
"""
